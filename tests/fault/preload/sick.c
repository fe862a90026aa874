// A disk that a test makes slow or nearly full while the process runs.
//
// Preloaded into a process, this library delays syncs, limits the free space that the system reports, and blocks
// writes. The file SICK_DISK has three 64-bit integers, of which 0 changes nothing. The benchmarks use this library
// too, so it maps the file into memory instead of adding a system call to each write.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <unistd.h>

enum field { SYNC_MS, FREE_BYTES, IS_FROZEN, FIELDS };

#define STEP_MS 20

static const volatile uint64_t *state;

__attribute__((constructor)) static void start(void) {
    const char *path = getenv("SICK_DISK");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    void *mapped = mmap(nullptr, FIELDS * sizeof *state, PROT_READ, MAP_SHARED, file, 0);
    if (mapped != MAP_FAILED) state = mapped;
    if (file >= 0) close(file);
}

static uint64_t get(enum field field) {
    if (!state) abort();
    return state[field];
}

// In steps, so that a sync which hangs ends when the disk is healed.
static int sync_late(long call, int fd) {
    for (uint64_t waited = 0, delay; waited < (delay = get(SYNC_MS)); waited += STEP_MS) {
        uint64_t left = delay - waited;
        usleep((left < STEP_MS ? left : STEP_MS) * 1000);
    }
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
