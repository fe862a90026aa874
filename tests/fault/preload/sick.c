// A disk that a test makes slow or nearly full while the process runs.
//
// Preloaded into a process, this library delays syncs, limits the free space that the system reports, and blocks
// writes. Each call reads the file SICK_DISK: three 64-bit integers, of which 0 changes nothing.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <unistd.h>

enum field { SYNC_MS, FREE_BYTES, IS_FROZEN };

#define STEP_MS 20

static int state = -1;

__attribute__((constructor)) static void start(void) {
    const char *path = getenv("SICK_DISK");
    if (path) state = open(path, O_RDONLY | O_CLOEXEC);
}

static uint64_t get(enum field field) {
    uint64_t value;
    if (pread(state, &value, sizeof value, field * sizeof value) != sizeof value) abort();
    return value;
}

// In steps, so that a sync which hangs ends when the disk is healed.
static int sync_late(long call, int fd) {
    for (uint64_t waited = 0; waited < get(SYNC_MS); waited += STEP_MS) usleep(STEP_MS * 1000);
    return (int)syscall(call, fd);
}

int fsync(int fd) { return sync_late(SYS_fsync, fd); }

int fdatasync(int fd) { return sync_late(SYS_fdatasync, fd); }

// The log is on another disk.
ssize_t write(int fd, const void *bytes, size_t count) {
    struct stat file;
    while (fd > STDERR_FILENO && get(IS_FROZEN) && fstat(fd, &file) == 0 && S_ISREG(file.st_mode)) usleep(STEP_MS * 1000);
    return syscall(SYS_write, fd, bytes, count);
}

int statvfs64(const char *restrict path, struct statvfs64 *restrict found) {
    int (*real)(const char *, struct statvfs64 *) = dlsym(RTLD_NEXT, "statvfs64");
    int result = real(path, found);
    uint64_t free_bytes = get(FREE_BYTES);
    if (result == 0 && free_bytes) found->f_bavail = free_bytes / found->f_frsize;
    return result;
}
