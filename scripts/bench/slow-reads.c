/* Adds a millisecond to each positioned read, as a cloud volume does. `scripts/bench/figures` preloads it. */
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <unistd.h>

ssize_t pread64(int file, void *buffer, size_t bytes, off64_t offset) {
    usleep(1000);
    return syscall(SYS_pread64, file, buffer, bytes, offset);
}
