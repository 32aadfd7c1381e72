/* Models a cloud volume with 1 ms of latency, 125 MB/s and 3,000 IOPS. `scripts/bench/figures.py` and the soak test
 * preload it. Each process has one volume.
 *
 * Accesses are served in their order of arrival, and each returns one latency after it was served, or when the real
 * disk is done if that is later. A buffered read counts with what the kernel fetches for it, including its read-ahead.
 * Buffered writes count as one access at the next fdatasync. The file system's own journal is not modelled.
 * A bookie calls preadv2 past libc, so the model refuses that call, and all reads take the path that may block.
 *
 * Variables:
 *   VOLUME_SLOWDOWN    makes the volume this many times slower, so that a small machine can saturate it.
 *   VOLUME_READ_TIMES  names a directory. There, a file named after the process ID holds the nanoseconds for which
 *                      reads have occupied the volume, as a native 64-bit integer.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const int64_t SECOND_NS = 1000000000;
static const int64_t LATENCY_NS = 1000000;
static const int64_t BYTES_PER_SECOND = 125000000;
static const int64_t IOPS = 3000;
/* A longer access counts as several operations. */
static const int64_t OPERATION_BYTES_MAX = 256 << 10;

enum access { READ, WRITE };

static int64_t slowdown = 1;
static _Atomic int64_t unsynced_bytes;

/* The mutex protects the two variables after it. */
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static int64_t busy_until_ns;
static int64_t *read_time_ns;

static int64_t *map_counter(const char *directory) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%d", directory, getpid());
    int file = open(path, O_RDWR | O_CREAT | O_TRUNC, 0600);
    void *counter = MAP_FAILED;
    if (file >= 0 && ftruncate(file, sizeof(int64_t)) == 0) {
        counter = mmap(NULL, sizeof(int64_t), PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    }
    if (counter == MAP_FAILED) {
        fprintf(stderr, "cannot create %s: %m: set VOLUME_READ_TIMES to a writable directory\n", path);
        exit(1);
    }
    close(file);
    return counter;
}

__attribute__((constructor)) static void read_variables(void) {
    const char *factor = getenv("VOLUME_SLOWDOWN");
    if (factor) {
        slowdown = atoi(factor);
    }
    if (slowdown < 1) {
        fprintf(stderr, "VOLUME_SLOWDOWN is \"%s\": set it to a positive integer\n", factor);
        exit(1);
    }
    const char *directory = getenv("VOLUME_READ_TIMES");
    if (directory) {
        read_time_ns = map_counter(directory);
    }
}

__attribute__((constructor)) static void refuse_preadv2(void) {
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_preadv2, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | EOPNOTSUPP),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0 || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program) != 0) {
        fprintf(stderr, "cannot model a volume: %m: use a kernel with seccomp\n");
        exit(1);
    }
}

static int64_t max(int64_t one, int64_t other) { return one > other ? one : other; }

static int64_t now_ns(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * SECOND_NS + time.tv_nsec;
}

/* This leaves errno as the real access has set it. */
static void sleep_until(int64_t end_ns) {
    struct timespec end = {end_ns / SECOND_NS, end_ns % SECOND_NS};
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &end, NULL) == EINTR) {
    }
}

/* Queues an access, and returns when it ends. */
static int64_t queue(enum access access, int64_t arrival_ns, int64_t bytes) {
    int64_t operations = max(1, (bytes + OPERATION_BYTES_MAX - 1) / OPERATION_BYTES_MAX);
    int64_t service_ns = slowdown * max(operations * SECOND_NS / IOPS, bytes * SECOND_NS / BYTES_PER_SECOND);

    pthread_mutex_lock(&mutex);
    busy_until_ns = max(busy_until_ns, arrival_ns) + service_ns;
    int64_t end_ns = busy_until_ns + slowdown * LATENCY_NS;
    if (access == READ && read_time_ns) {
        *read_time_ns += service_ns;
    }
    pthread_mutex_unlock(&mutex);
    return end_ns;
}

static bool is_direct(int file) {
    int flags = fcntl(file, F_GETFL);
    return flags >= 0 && (flags & O_DIRECT);
}

/* Returns the bytes that the kernel has read from disks for this thread. */
static int64_t fetched_bytes(void) {
    struct rusage usage;
    getrusage(RUSAGE_THREAD, &usage);
    return usage.ru_inblock * 512;
}

ssize_t pread64(int file, void *buffer, size_t bytes, off64_t offset) {
    int64_t arrival_ns = now_ns();
    if (is_direct(file)) {
        int64_t end_ns = queue(READ, arrival_ns, bytes);
        ssize_t result = syscall(SYS_pread64, file, buffer, bytes, offset);
        sleep_until(end_ns);
        return result;
    }

    int64_t fetched_before = fetched_bytes();
    ssize_t result = syscall(SYS_pread64, file, buffer, bytes, offset);
    int64_t fetched = fetched_bytes() - fetched_before;
    if (fetched > 0) {
        sleep_until(queue(READ, arrival_ns, fetched));
    }
    return result;
}

ssize_t pwrite64(int file, const void *buffer, size_t bytes, off64_t offset) {
    if (!is_direct(file)) {
        unsynced_bytes += bytes;
        return syscall(SYS_pwrite64, file, buffer, bytes, offset);
    }

    int64_t end_ns = queue(WRITE, now_ns(), bytes);
    ssize_t result = syscall(SYS_pwrite64, file, buffer, bytes, offset);
    sleep_until(end_ns);
    return result;
}

int fdatasync(int file) {
    int64_t end_ns = queue(WRITE, now_ns(), atomic_exchange(&unsynced_bytes, 0));
    int result = syscall(SYS_fdatasync, file);
    sleep_until(end_ns);
    return result;
}
