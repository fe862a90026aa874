// A wall clock that a test sets while the process runs.
//
// Preloaded into a process, this library adds a number of milliseconds to the system's wall clock and says
// whether that is synchronised. Both are read at each call from the file WALL_CLOCK: two 64-bit integers. The
// clocks that do not jump stay as they are.

#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/timex.h>
#include <time.h>
#include <unistd.h>

struct wall {
    int64_t ahead_ms;
    int64_t is_synchronised;
};

static const volatile struct wall *wall;

__attribute__((constructor)) static void start(void) {
    const char *path = getenv("WALL_CLOCK");
    if (!path) return;
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    void *mapped = mmap(nullptr, sizeof *wall, PROT_READ, MAP_SHARED, fd, 0);
    if (fd < 0 || mapped == MAP_FAILED) {
        perror("WALL_CLOCK");
        abort();
    }
    close(fd);
    wall = mapped;
}

int clock_gettime(clockid_t id, struct timespec *at) {
    int result = (int)syscall(SYS_clock_gettime, id, at);
    if (result == 0 && wall && (id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE)) {
        int64_t ms = (int64_t)at->tv_sec * 1000 + at->tv_nsec / 1000000 + wall->ahead_ms;
        at->tv_sec = ms / 1000;
        at->tv_nsec = ms % 1000 * 1000000 + at->tv_nsec % 1000000;
    }
    return result;
}

int gettimeofday(struct timeval *restrict at, void *restrict zone) {
    (void)zone;
    struct timespec now;
    int result = clock_gettime(CLOCK_REALTIME, &now);
    at->tv_sec = now.tv_sec;
    at->tv_usec = now.tv_nsec / 1000;
    return result;
}

time_t time(time_t *at) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (at) *at = now.tv_sec;
    return now.tv_sec;
}

int adjtimex(struct timex *timex) {
    int state = (int)syscall(SYS_adjtimex, timex);
    if (state < 0 || !wall) return state;
    timex->maxerror = wall->is_synchronised ? 1000 : 16000000;
    return wall->is_synchronised ? TIME_OK : TIME_ERROR;
}
