// Preloaded into the broker by bench/scripts/replay: a clock that the script advances.
//
// Under callgrind the broker runs about 50 times slower. With the real clock it would run 50 times
// as many timers per request, and its flight recorder would analyze every request as a slow one.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <valgrind/callgrind.h>

#define SECOND 1000000000LL
// Every reading advances the clock by this many nanoseconds, so that no stage of a request is empty.
#define TICK 1000
// The monotonic clock is a day ahead, so that no deadline that the kernel receives has passed.
#define AHEAD (86400 * SECOND)
// How often a sleeping thread checks whether the script has moved the clock past its deadline.
#define RECHECK_MS 10

enum { NO_COMMAND, START_COUNTING, WRITE_COUNTS };

// The file that the script maps too. Times are nanoseconds of the broker's monotonic clock.
static struct {
    _Atomic int64_t scripted;  // 0 while the clock runs in real time.
    _Atomic int64_t latest;
    _Atomic int64_t command;
} *shared;
static int64_t wall_offset;
static int (*real_clock)(clockid_t, struct timespec *);
static int (*real_wait)(int, struct epoll_event *, int, int);
static ssize_t (*real_receive)(int, struct msghdr *, int);
static long (*real_syscall)(long, ...);

static int64_t read_clock(clockid_t id) {
    struct timespec time;
    real_clock(id, &time);
    return time.tv_sec * SECOND + time.tv_nsec;
}

__attribute__((constructor)) static void start(void) {
    if (real_clock) return;
    real_clock = dlsym(RTLD_NEXT, "clock_gettime");
    real_wait = dlsym(RTLD_NEXT, "epoll_wait");
    real_receive = dlsym(RTLD_NEXT, "recvmsg");
    real_syscall = dlsym(RTLD_NEXT, "syscall");
    wall_offset = read_clock(CLOCK_REALTIME) - read_clock(CLOCK_MONOTONIC) - AHEAD;
    const char *path = getenv("REPLAY_CLOCK");
    if (!path) return;
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, open(path, O_RDWR), 0);
    if (shared == MAP_FAILED) abort();
}

static int64_t now(int64_t tick) {
    int64_t floor = shared->scripted ? shared->scripted : read_clock(CLOCK_MONOTONIC) + AHEAD;
    int64_t latest = shared->latest, next;
    do next = latest + tick > floor ? latest + tick : floor;
    while (!atomic_compare_exchange_weak(&shared->latest, &latest, next));
    return next;
}

static struct timespec timespec_of(int64_t nanos) {
    return (struct timespec){nanos / SECOND, nanos % SECOND};
}

int clock_gettime(clockid_t id, struct timespec *time) {
    start();
    if (!shared || (id != CLOCK_MONOTONIC && id != CLOCK_REALTIME)) return real_clock(id, time);
    *time = timespec_of(now(TICK) + (id == CLOCK_REALTIME ? wall_offset : 0));
    return 0;
}

int epoll_wait(int set, struct epoll_event *events, int count, int millis) {
    int64_t deadline = millis < 0 ? INT64_MAX : now(0) + millis * 1000000LL;
    for (;;) {
        int64_t command = shared->command;
        if (command == START_COUNTING) CALLGRIND_START_INSTRUMENTATION;
        if (command == WRITE_COUNTS) CALLGRIND_DUMP_STATS;
        if (command != NO_COMMAND) shared->command = NO_COMMAND;
        int is_due = now(0) >= deadline;
        int found = real_wait(set, events, count, is_due ? 0 : RECHECK_MS);
        if (found != 0 || is_due) return found;
    }
}

// Makes every thread fall back to epoll_wait. valgrind 3.19 hangs in a wait of io_uring.
long syscall(long number, ...) {
    start();
    if (number == SYS_epoll_pwait2 || number == SYS_io_uring_setup) return errno = ENOSYS, -1;
    va_list list;
    long with[6];
    va_start(list, number);
    for (int at = 0; at < 6; at++) with[at] = va_arg(list, long);
    va_end(list);
    return real_syscall(number, with[0], with[1], with[2], with[3], with[4], with[5]);
}

// Replaces the kernel's receive time, which comes from the real clock.
ssize_t recvmsg(int socket, struct msghdr *message, int flags) {
    ssize_t bytes = real_receive(socket, message, flags);
    struct cmsghdr *header = bytes > 0 ? CMSG_FIRSTHDR(message) : NULL;
    if (header && header->cmsg_level == SOL_SOCKET && header->cmsg_type == SCM_TIMESTAMPNS) {
        struct timespec time = timespec_of(now(0) - TICK + wall_offset);
        memcpy(CMSG_DATA(header), &time, sizeof time);
    }
    return bytes;
}

// CRC-32C for the script, because Python's standard library has none.
uint32_t replay_crc32c(const uint8_t *bytes, size_t count) {
    static uint32_t table[256];
    for (uint32_t byte = table[255] ? 256 : 0; byte < 256; byte++) {
        uint32_t crc = byte;
        for (int bit = 0; bit < 8; bit++) crc = crc >> 1 ^ (crc & 1 ? 0x82f63b78 : 0);
        table[byte] = crc;
    }
    uint32_t crc = ~0u;
    while (count--) crc = crc >> 8 ^ table[(crc ^ *bytes++) & 0xff];
    return ~crc;
}
