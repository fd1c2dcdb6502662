/* Preloaded into a process under test, to shift its wall clock and to slow its disk.
 * testbed/src/host_faults.rs sets both through the file $TIDEWIRE_HOST_FAULTS/PID. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

struct faults {
    int64_t clock_offset_seconds;
    int64_t fsync_delay_ms;
};

static const struct faults no_faults;
static const volatile struct faults *faults = &no_faults;

/* The C library's own version of a function. */
#define ORIGINAL(name) \
    ({ \
        static __typeof__(name) *original; \
        original ? original : (original = dlsym(RTLD_NEXT, #name)); \
    })

__attribute__((constructor)) static void map_faults(void) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%d", getenv("TIDEWIRE_HOST_FAULTS"), getpid());
    int file = open(path, O_RDWR | O_CREAT | O_TRUNC, 0600);
    if (file < 0 || ftruncate(file, sizeof no_faults) != 0) {
        abort();
    }
    faults = mmap(NULL, sizeof no_faults, PROT_READ, MAP_SHARED, file, 0);
    close(file);
}

/* Rust reads the time with this function. librdkafka uses others for its deadlines, which the kernel
 * compares with the real time. */
int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = ORIGINAL(clock_gettime)(clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) {
        time->tv_sec += faults->clock_offset_seconds;
    }
    return result;
}

int fsync(int file) {
    usleep(faults->fsync_delay_ms * 1000);
    return ORIGINAL(fsync)(file);
}

int fdatasync(int file) {
    usleep(faults->fsync_delay_ms * 1000);
    return ORIGINAL(fdatasync)(file);
}
