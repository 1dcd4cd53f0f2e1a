/* Replaces the wall clock of a process; preloaded, so that its functions come before the C library's.
 *
 * The file (JEPSEN_LIKE_CLOCK) is mapped into memory and has six 64-bit words, written by clock.py:
 *
 *   since_ns    an instant of CLOCK_MONOTONIC; 0: the real time
 *   wall_ns     the wall clock at that instant
 *   rate        speed of the clock since then (a double)
 *   strobe_ns   size of a periodic jump; period_ns: time between jumps; 0: no jumps
 *   check       XOR of all others; a reader that meets a write in progress tries again
 *
 * CLOCK_MONOTONIC and all timeouts are unchanged. (libfaketime also changes timeouts, which slows
 * down the threads of CPython 3.11.)
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <semaphore.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NS 1000000000LL
#define TRIES_MAX 10000

struct setting {
    int64_t since_ns, wall_ns;
    double rate;
    int64_t strobe_ns, period_ns;
    uint64_t check;
};

static const volatile uint64_t *words;
/* How far the wall clock was ahead when this thread last read it. */
static __thread int64_t ahead_ns;
static int (*real_timedwait)(sem_t *, const struct timespec *);
static int (*real_gettime)(clockid_t, struct timespec *);

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("JEPSEN_LIKE_CLOCK");
    int fd = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    real_gettime = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    real_timedwait = (int (*)(sem_t *, const struct timespec *))dlsym(RTLD_NEXT, "sem_timedwait");
    if (fd < 0)
        return;
    void *mapped = mmap(NULL, sizeof(struct setting), PROT_READ, MAP_SHARED, fd, 0);
    close(fd);
    if (mapped != MAP_FAILED)
        words = mapped;
}

static int true_time(clockid_t id, struct timespec *at) {
    return real_gettime ? real_gettime(id, at) : (int)syscall(SYS_clock_gettime, id, at);
}

/* A setting that was written whole; 0 when the clock is true. */
static int read_setting(struct setting *found) {
    for (int try = 0; words && try < TRIES_MAX; try++) {
        uint64_t copy[6], check = 0;
        for (int i = 0; i < 6; i++)
            copy[i] = words[i];
        for (int i = 0; i < 5; i++)
            check ^= copy[i];
        if (check == copy[5]) {
            memcpy(found, copy, sizeof copy);
            return found->since_ns != 0;
        }
    }
    return 0;
}

static int64_t moved_ns(const struct setting *setting) {
    struct timespec now;
    true_time(CLOCK_MONOTONIC, &now);
    int64_t passed_ns = now.tv_sec * SECOND_NS + now.tv_nsec - setting->since_ns;
    int64_t wall_ns = setting->wall_ns + (int64_t)((double)passed_ns * setting->rate);
    if (setting->period_ns > 0 && passed_ns / setting->period_ns % 2 == 0)
        wall_ns += setting->strobe_ns;
    return wall_ns > 0 ? wall_ns : 0;
}

int clock_gettime(clockid_t id, struct timespec *at) {
    struct setting setting;
    int result = true_time(id, at);
    if (id != CLOCK_REALTIME && id != CLOCK_REALTIME_COARSE)
        return result;
    int64_t true_ns = at->tv_sec * SECOND_NS + at->tv_nsec;
    int64_t wall_ns = read_setting(&setting) ? moved_ns(&setting) : true_ns;
    ahead_ns = wall_ns - true_ns;
    at->tv_sec = wall_ns / SECOND_NS;
    at->tv_nsec = wall_ns % SECOND_NS;
    return 0;
}

/* A Python that was built for an old C library gives its locks a deadline of the wall clock. */
int sem_timedwait(sem_t *restrict semaphore, const struct timespec *restrict at) {
    int64_t true_ns = at->tv_sec * SECOND_NS + at->tv_nsec - ahead_ns;
    struct timespec deadline = {true_ns / SECOND_NS, true_ns % SECOND_NS};
    return real_timedwait(semaphore, &deadline);
}

int gettimeofday(struct timeval *restrict at, void *restrict zone) {
    struct timespec now;
    (void)zone;
    int result = clock_gettime(CLOCK_REALTIME, &now);
    at->tv_sec = now.tv_sec;
    at->tv_usec = now.tv_nsec / 1000;
    return result;
}

time_t time(time_t *at) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (at)
        *at = now.tv_sec;
    return now.tv_sec;
}
