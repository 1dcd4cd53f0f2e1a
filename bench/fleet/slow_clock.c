/* Gives processes a common clock that slow_clock.py can slow down; preloaded.
 *
 * The file (BENCH_CLOCK) is mapped into memory. Its setting says how far the clock was behind at an
 * instant, and its speed since then. With BENCH_ONE_CORE, a process that has used more CPU time
 * than has passed on this clock sleeps when it reads the time. BENCH_CORE_SPEED divides its CPU time.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <sched.h>
#include <semaphore.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#define MS 1000000LL
#define SECOND (1000 * MS)
/* The library's own function of a name. */
#define REAL(name) ({ static __typeof__(name) *f; f ? f : (f = dlsym(RTLD_NEXT, #name)); })

/* `version` is odd while the other fields are written. */
struct setting { int64_t version, since_ns, behind_ns; double speed; };

static const struct setting true_time = {.speed = 1};
static const volatile struct setting *setting = &true_time;
static __thread int has_one_core;
static double core_speed = 1;

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("BENCH_CLOCK");
    int fd = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (fd < 0)
        return;
    void *mapped = mmap(NULL, sizeof *setting, PROT_READ, MAP_SHARED, fd, 0);
    close(fd);
    if (mapped != MAP_FAILED)
        setting = mapped;
    has_one_core = getenv("BENCH_ONE_CORE") != NULL;
    if (getenv("BENCH_CORE_SPEED"))
        core_speed = atof(getenv("BENCH_CORE_SPEED"));
}

static int64_t ns_of(const struct timespec *at) { return at->tv_sec * SECOND + at->tv_nsec; }

static struct timespec time_of(int64_t ns) { return (struct timespec){ns / SECOND, ns % SECOND}; }

static int64_t real_ns(clockid_t id) {
    struct timespec at;
    REAL(clock_gettime)(id, &at);
    return ns_of(&at);
}

/* Return the monotonic time of the slow clock, and how far it is behind. */
static int64_t slow_ns(int64_t *behind_ns) {
    for (;; sched_yield()) {
        int64_t version = __atomic_load_n(&setting->version, __ATOMIC_ACQUIRE);
        int64_t now_ns = real_ns(CLOCK_MONOTONIC);
        int64_t lost_ns = (now_ns - setting->since_ns) * (1 - setting->speed);
        *behind_ns = setting->behind_ns + lost_ns;
        __atomic_thread_fence(__ATOMIC_ACQUIRE);
        if (version % 2 == 0 && version == setting->version)
            return now_ns - *behind_ns;
    }
}

/* Sleep until the CPU time of all threads is that of one core. Up to 1 ms can be saved up. */
static void keep_to_one_core(int64_t now_ns) {
    static int64_t looked_ns, used_ns, credit_ns;
    int64_t behind_ns;
    if (now_ns - looked_ns < MS / 4)
        return;
    for (;; now_ns = slow_ns(&behind_ns)) {
        int64_t cpu_ns = real_ns(CLOCK_PROCESS_CPUTIME_ID);
        credit_ns += (now_ns - looked_ns) - (cpu_ns - used_ns) / core_speed;
        credit_ns = credit_ns < MS ? credit_ns : MS;
        looked_ns = now_ns, used_ns = cpu_ns;
        if (credit_ns > -MS)
            return;
        int64_t sleep_ns = -credit_ns / setting->speed;
        struct timespec pause = time_of(sleep_ns < 20 * MS ? sleep_ns : 20 * MS);
        nanosleep(&pause, NULL);
    }
}

int clock_gettime(clockid_t id, struct timespec *at) {
    int is_wall = id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE;
    if (!is_wall && id != CLOCK_MONOTONIC && id != CLOCK_MONOTONIC_COARSE)
        return REAL(clock_gettime)(id, at);
    int64_t behind_ns, now_ns = slow_ns(&behind_ns);
    if (has_one_core) {
        keep_to_one_core(now_ns);
        now_ns = slow_ns(&behind_ns);
    }
    *at = time_of(is_wall ? real_ns(CLOCK_REALTIME) - behind_ns : now_ns);
    return 0;
}

/* An event loop that wakes early waits again, so it soon notices a higher speed. */
static int longer_ms(int timeout_ms) {
    double slow_ms = timeout_ms / setting->speed;
    return timeout_ms <= 0 ? timeout_ms : slow_ms < timeout_ms + 20. ? slow_ms : timeout_ms + 20;
}

int epoll_wait(int fd, struct epoll_event *events, int count, int timeout_ms) {
    return REAL(epoll_wait)(fd, events, count, longer_ms(timeout_ms));
}

int epoll_pwait(int fd, struct epoll_event *events, int count, int timeout_ms, const sigset_t *mask) {
    return REAL(epoll_pwait)(fd, events, count, longer_ms(timeout_ms), mask);
}

/* The deadlines of threads are times of the slow clock. To the kernel they would lie in the past. */
static struct timespec real_deadline(const struct timespec *at) {
    int64_t behind_ns;
    slow_ns(&behind_ns);
    return time_of(ns_of(at) + behind_ns);
}

int pthread_cond_timedwait(pthread_cond_t *cond, pthread_mutex_t *mutex, const struct timespec *at) {
    /* On x86-64, `dlsym` may find the version from before 2003. */
    static __typeof__(pthread_cond_timedwait) *f;
    if (!f && !(f = dlvsym(RTLD_NEXT, "pthread_cond_timedwait", "GLIBC_2.3.2")))
        f = REAL(pthread_cond_timedwait);
    struct timespec deadline = real_deadline(at);
    return f(cond, mutex, &deadline);
}

int sem_clockwait(sem_t *semaphore, clockid_t id, const struct timespec *at) {
    struct timespec deadline = real_deadline(at);
    return REAL(sem_clockwait)(semaphore, id, &deadline);
}

int sem_timedwait(sem_t *semaphore, const struct timespec *at) {
    struct timespec deadline = real_deadline(at);
    return REAL(sem_timedwait)(semaphore, &deadline);
}

int clock_nanosleep(clockid_t id, int flags, const struct timespec *at, struct timespec *left) {
    struct timespec deadline = flags & TIMER_ABSTIME ? real_deadline(at) : *at;
    return REAL(clock_nanosleep)(id, flags, &deadline, left);
}
