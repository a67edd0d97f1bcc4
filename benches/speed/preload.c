/* A library that the speed guard preloads into the server, so that its work repeats from run to run.
 *
 * Time. All clocks run NODEDB_SPEED_SLOWDOWN times slower, and timeouts are as much longer. So timers and time budgets
 * see about the speed that the server has without Valgrind.
 *
 * Randomness. The seeds of hash tables and of the placement of keys are fixed.
 *
 * Scheduling. Threads neither yield nor change their priority. Valgrind runs one thread at a time, so both would only
 * make the whole server wait for other programs.
 *
 * Marks. Under Valgrind a thread reads the socket NODEDB_SPEED_MARKS. For each byte it writes Callgrind's counts since
 * the previous byte to a file, and then sends the byte back. Nothing is counted before the first byte.
 */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/futex.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
#include <valgrind/callgrind.h>

#define SECOND_NS 1000000000L
/* Longer waits end early, so that their products do not overflow. */
#define WAIT_NS_MAX (86400 * SECOND_NS)
#define CLOCKS (CLOCK_BOOTTIME + 1)
#define KERNEL_SIGSET_BYTES 8

static long (*system_call)(long, ...);
static int64_t slowdown = 1;
/* What each clock showed at the start. It is 0 for the clocks of CPU time. */
static int64_t origin_ns[CLOCKS];
static uint64_t random_state;

static int64_t to_ns(const struct timespec *time) {
    return time->tv_sec >= INT64_MAX / SECOND_NS ? INT64_MAX : time->tv_sec * SECOND_NS + time->tv_nsec;
}

/* The real time at which a slow clock shows `time`. With an origin of 0 it converts a duration. */
static struct timespec stretched(const struct timespec *time, int64_t origin) {
    int64_t ns = to_ns(time) - origin;
    ns = origin + (ns < 0 ? 0 : ns < WAIT_NS_MAX ? ns : WAIT_NS_MAX) * slowdown;
    return (struct timespec){ns / SECOND_NS, ns % SECOND_NS};
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (system_call(SYS_clock_gettime, (long)clock, time) != 0)
        return -1;
    int64_t origin = clock >= 0 && clock < CLOCKS ? origin_ns[clock] : 0;
    int64_t ns = origin + (to_ns(time) - origin) / slowdown;
    *time = (struct timespec){ns / SECOND_NS, ns % SECOND_NS};
    return 0;
}

int epoll_wait(int epoll, struct epoll_event *events, int count, int timeout_ms) {
    long ms = timeout_ms < 0 ? -1 : timeout_ms < INT_MAX / slowdown ? timeout_ms * slowdown : INT_MAX;
    return system_call(SYS_epoll_pwait, (long)epoll, events, (long)count, ms, NULL, (long)KERNEL_SIGSET_BYTES);
}

int ppoll(struct pollfd *files, nfds_t count, const struct timespec *timeout, const sigset_t *mask) {
    struct timespec real = timeout ? stretched(timeout, 0) : (struct timespec){0};
    return system_call(SYS_ppoll, files, count, timeout ? &real : NULL, mask, (long)KERNEL_SIGSET_BYTES);
}

int sched_yield(void) {
    return 0;
}

/* Each byte is the top of a linear congruential generator. */
ssize_t getrandom(void *bytes, size_t count, unsigned flags) {
    (void)flags;
    uint64_t state = __atomic_add_fetch(&random_state, 0x9e3779b97f4a7c15, __ATOMIC_RELAXED);
    for (size_t at = 0; at < count; at++) {
        state = (state ^ state >> 32) * 6364136223846793005 + 1;
        ((uint8_t *)bytes)[at] = state >> 56;
    }
    return count;
}

int open64(const char *path, int flags, ...) {
    if (strcmp(path, "/dev/urandom") == 0) {
        uint8_t bytes[1024];
        int file = memfd_create("random", MFD_CLOEXEC);
        return pwrite(file, bytes, getrandom(bytes, sizeof bytes, 0), 0) < 0 ? -1 : file;
    }
    va_list rest;
    va_start(rest, flags);
    long mode = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, int) : 0;
    va_end(rest);
    return system_call(SYS_openat, (long)AT_FDCWD, path, (long)flags, mode);
}

long syscall(long number, ...) {
    long a[6];
    va_list rest;
    va_start(rest, number);
    for (int at = 0; at < 6; at++)
        a[at] = va_arg(rest, long);
    va_end(rest);
    if (number == SYS_sched_setattr)
        return 0;
    if (number == SYS_getrandom)
        return getrandom((void *)a[0], a[1], 0);
    struct timespec real;
    int operation = a[1] & FUTEX_CMD_MASK;
    if (number == SYS_futex && (operation == FUTEX_WAIT || operation == FUTEX_WAIT_BITSET) && a[3]) {
        clockid_t clock = a[1] & FUTEX_CLOCK_REALTIME ? CLOCK_REALTIME : CLOCK_MONOTONIC;
        real = stretched((struct timespec *)a[3], operation == FUTEX_WAIT ? 0 : origin_ns[clock]);
        a[3] = (long)&real;
    }
    return system_call(number, a[0], a[1], a[2], a[3], a[4], a[5]);
}

static void *serve_marks(void *socket) {
    char byte;
    while (read((intptr_t)socket, &byte, 1) == 1) {
        CALLGRIND_START_INSTRUMENTATION;
        CALLGRIND_DUMP_STATS;
        if (write((intptr_t)socket, &byte, 1) != 1)
            break;
    }
    /* The guard has ended. */
    _exit(1);
}

__attribute__((constructor)) static void start(void) {
    system_call = dlsym(RTLD_NEXT, "syscall");
    const char *factor = getenv("NODEDB_SPEED_SLOWDOWN"), *marks = getenv("NODEDB_SPEED_MARKS");
    /* The load runs at full speed, and so does Valgrind's launcher. */
    if (!factor || (marks && !RUNNING_ON_VALGRIND))
        return;
    for (clockid_t clock = 0; clock < CLOCKS; clock++) {
        struct timespec now;
        if (clock != CLOCK_PROCESS_CPUTIME_ID && clock != CLOCK_THREAD_CPUTIME_ID && clock_gettime(clock, &now) == 0)
            origin_ns[clock] = to_ns(&now);
    }
    slowdown = atoi(factor);
    /* Identifiers must differ from those of the load. */
    random_state = 1;
    pthread_t thread;
    if (marks)
        pthread_create(&thread, NULL, serve_marks, (void *)(intptr_t)atoi(marks));
}
