// Preloaded into a broker by causes.py. A shard calls getpeername for each new connection. If the
// file named by SPIN_FILE or FAULT_FILE exists, the call deletes it and occupies the shard.

#include <stdlib.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define BUSY_SECONDS 0.4
#define PAGE_BYTES 4096
#define MAPPING_BYTES (256 * PAGE_BYTES)

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static int is_requested(const char *variable) {
    const char *path = getenv(variable);
    return path && unlink(path) == 0;
}

static void cause_page_faults(void) {
    char *pages = mmap(NULL, MAPPING_BYTES, PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    for (int offset = 0; offset < MAPPING_BYTES; offset += PAGE_BYTES) {
        pages[offset] = 1;
    }
    munmap(pages, MAPPING_BYTES);
}

int getpeername(int socket, struct sockaddr *address, socklen_t *length) {
    int spins = is_requested("SPIN_FILE"), faults = is_requested("FAULT_FILE");
    for (double end = now() + BUSY_SECONDS; (spins || faults) && now() < end;) {
        if (faults) {
            cause_page_faults();
        }
    }
    return syscall(SYS_getpeername, socket, address, length);
}
