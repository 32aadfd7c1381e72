// Connects network namespaces by links with delay, loss, reordering, limited rate, or an outage.
//
// emulator LINKS NAMESPACE...   The n-th namespace gets a device `wan` and is the host 10.9.0.n.
//
// LINKS is a file with the rules, read at the start and on SIGHUP. Each line is `FROM TO key=value...`,
// where FROM and TO are numbers of hosts, or `*` for all. Later lines override earlier ones:
//   delay=US     one-way delay in microseconds
//   loss=PPM     lost packets in a million
//   late=PPM     reordered packets in a million, which take 2 ms and one delay longer
//   jitter=US    up to this much more delay, which changes every 50 ms
//   rate=KBIT    rate in kbit/s, with a queue that drops packets when it is full
//   queue=KIB    the length of that queue, by default 64
//   cut=1        an outage: all packets are lost
// TCP is neither lost at random nor reordered, but shares the rate and the queue.
// On SIGHUP it prints the number of UDP packets since the last SIGHUP, and of those dropped by a full
// queue.
#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/if_tun.h>
#include <linux/virtio_net.h>
#include <net/if.h>
#include <netinet/in.h>
#include <sched.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

#ifndef TUN_F_USO4
#define TUN_F_USO4 0x20
#define TUN_F_USO6 0x40
#endif
#ifndef VIRTIO_NET_HDR_GSO_UDP_L4
#define VIRTIO_NET_HDR_GSO_UDP_L4 5
#endif

enum { HOSTS_MAX = 16, FRAME_MAX = 70000, UDP_HEADER = 8, QUEUE_KIB = 64, JITTER_PERIOD_NS = 50000000 };

typedef struct {
    int64_t delay, loss, late, jitter, rate, queue, cut;
    int64_t jitter_ns, jitter_until; // The present jitter, and when it changes.
    int64_t last_due; // Later packets do not arrive earlier, unless they are meant to be reordered.
    int64_t free_at; // The time at which the queue will be empty.
} Link;

// A frame in flight: a virtio header, and an IP packet or a burst of equal size.
typedef struct {
    int64_t due;
    uint64_t number; // Frames that are due at the same time arrive in the order of sending.
    int to, length;
    unsigned char *frame;
} Flight;

static Link links[HOSTS_MAX][HOSTS_MAX];
static int devices[HOSTS_MAX], hosts;
static Flight *heap;
static size_t flights, room;
static uint64_t numbered, packets, dropped;
static volatile sig_atomic_t reload = 1;

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000ll + now.tv_nsec;
}

static int happens(int64_t ppm) { return ppm && random() % 1000000 < ppm; }

static int is_before(const Flight *a, const Flight *b) {
    return a->due < b->due || (a->due == b->due && a->number < b->number);
}

static void deliver_at(int64_t due, int to, const unsigned char *frame, int length) {
    if (flights == room) heap = realloc(heap, (room = room ? 2 * room : 4096) * sizeof *heap);
    Flight flight = {due, numbered++, to, length, malloc(length)};
    memcpy(flight.frame, frame, length);
    size_t at = flights++;
    for (; at && is_before(&flight, &heap[(at - 1) / 2]); at = (at - 1) / 2) heap[at] = heap[(at - 1) / 2];
    heap[at] = flight;
}

static void deliver_first(void) {
    Flight first = heap[0], last = heap[--flights];
    // If the queue of the device is full, the packet is lost, as on any network.
    if (write(devices[first.to], first.frame, first.length) < 0) dropped++;
    free(first.frame);
    size_t at = 0;
    for (size_t child; (child = 2 * at + 1) < flights; at = child) {
        if (child + 1 < flights && is_before(&heap[child + 1], &heap[child])) child++;
        if (!is_before(&heap[child], &last)) break;
        heap[at] = heap[child];
    }
    heap[at] = last;
}

static void put16(unsigned char *at, unsigned value) { at[0] = value >> 8, at[1] = value; }

// Sets the UDP payload length of a frame, and whether it is split into segments.
static int resize(unsigned char *frame, int payload, int segment) {
    struct virtio_net_hdr *virtio = (void *)frame;
    unsigned char *ip = frame + sizeof *virtio;
    int ip_header = (ip[0] & 15) * 4;
    if (payload <= segment) virtio->gso_type = virtio->gso_size = 0;
    put16(ip + 2, ip_header + UDP_HEADER + payload);
    put16(ip + ip_header + 4, UDP_HEADER + payload);
    put16(ip + 10, 0);
    uint32_t sum = 0;
    for (int at = 0; at < ip_header; at += 2) sum += ip[at] << 8 | ip[at + 1];
    sum = (sum & 0xffff) + (sum >> 16);
    put16(ip + 10, ~(sum + (sum >> 16)));
    return sizeof *virtio + ip_header + UDP_HEADER + payload;
}

// Returns when a packet that is sent now would arrive, without a queue.
static int64_t arrival(Link *link, int64_t now) {
    if (now >= link->jitter_until) {
        link->jitter_ns = random() % (link->jitter + 1) * 1000;
        link->jitter_until = now + JITTER_PERIOD_NS;
    }
    int64_t due = now + link->delay * 1000 + link->jitter_ns;
    return link->last_due = due > link->last_due ? due : link->last_due;
}

// Returns how long a packet takes to pass the queue, or -1 if the queue is full.
static int64_t enqueue(Link *link, int64_t now, int bytes) {
    if (!link->rate) return 0;
    if (link->free_at < now) link->free_at = now;
    if ((link->free_at - now) * link->rate / 8000000 > (link->queue ? link->queue : QUEUE_KIB) << 10) return -1;
    link->free_at += bytes * 8000000ll / link->rate;
    return link->free_at - now;
}

static void forward(int from, unsigned char *frame, int length) {
    struct virtio_net_hdr *virtio = (void *)frame;
    unsigned char *ip = frame + sizeof *virtio;
    int to = ip[19] - 1;
    if (ip[0] >> 4 != 4 || ip[16] != 10 || ip[17] != 9 || to < 0 || to >= hosts) return;
    Link *link = &links[from][to];
    if (link->cut) return;
    int64_t now = now_ns(), due = arrival(link, now);
    if (ip[9] != IPPROTO_UDP) {
        int64_t queued = enqueue(link, now, length);
        if (queued >= 0) deliver_at(due + queued, to, frame, length);
        return;
    }

    int head = sizeof *virtio + (ip[0] & 15) * 4 + UDP_HEADER, payload = length - head;
    int segment = virtio->gso_type == VIRTIO_NET_HDR_GSO_UDP_L4 ? virtio->gso_size : payload;
    int kept = 0;
    for (int at = 0; at < payload; at += segment) {
        int bytes = payload - at < segment ? payload - at : segment;
        packets++;
        if (happens(link->loss)) continue;
        int is_late = happens(link->late);
        if (!link->rate && !is_late) {
            // Most packets of a burst stay in one frame, which needs less processor time.
            memmove(frame + head + kept, frame + head + at, bytes);
            kept += bytes;
            continue;
        }
        int64_t queued = enqueue(link, now, head + bytes);
        if (queued < 0) {
            dropped++;
            continue;
        }
        int64_t alone_at = due + queued + (is_late ? 2000000 + link->delay * 1000 : 0);
        static unsigned char alone[FRAME_MAX];
        memcpy(alone, frame, head);
        memcpy(alone + head, frame + head + at, bytes);
        deliver_at(alone_at, to, alone, resize(alone, bytes, bytes));
    }
    if (kept) deliver_at(due, to, frame, resize(frame, kept, segment));
}

static void set(Link *link, const char *key, int64_t value) {
    if (!strcmp(key, "delay")) link->delay = value;
    else if (!strcmp(key, "loss")) link->loss = value;
    else if (!strcmp(key, "late")) link->late = value;
    else if (!strcmp(key, "rate")) link->rate = value;
    else if (!strcmp(key, "jitter")) link->jitter = value;
    else if (!strcmp(key, "queue")) link->queue = value;
    else if (!strcmp(key, "cut")) link->cut = value;
    else fprintf(stderr, "unknown key %s\n", key), exit(1);
}

static void read_links(const char *path) {
    FILE *file = fopen(path, "r");
    if (!file) perror(path), exit(1);
    memset(links, 0, sizeof links);
    for (char line[256]; fgets(line, sizeof line, file);) {
        char *from = strtok(line, " \n"), *to = strtok(NULL, " \n"), *key, *value;
        while ((key = strtok(NULL, " =\n")) && (value = strtok(NULL, " =\n")))
            for (int i = 0; i < hosts; i++)
                for (int j = 0; j < hosts; j++)
                    if ((*from == '*' || atoi(from) == i + 1) && (*to == '*' || atoi(to) == j + 1))
                        set(&links[i][j], key, atoll(value));
    }
    fclose(file);
}

// Creates the device of a namespace.
static int open_device(const char *namespace) {
    char path[128];
    snprintf(path, sizeof path, "/run/netns/%s", namespace);
    int entered = open(path, O_RDONLY);
    if (entered < 0 || setns(entered, CLONE_NEWNET)) perror(path), exit(1);
    int device = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    struct ifreq request = {.ifr_name = "wan", .ifr_flags = IFF_TUN | IFF_NO_PI | IFF_VNET_HDR};
    // The kernel hands over large bursts of UDP unsegmented, as to a network card. It segments TCP itself.
    int offloads = TUN_F_CSUM | TUN_F_USO4 | TUN_F_USO6;
    if (device < 0 || ioctl(device, TUNSETIFF, &request) || ioctl(device, TUNSETOFFLOAD, offloads))
        perror("/dev/net/tun"), exit(1);
    close(entered);
    return device;
}

static void on_signal(int signal) { reload = signal; }

int main(int count, char **arguments) {
    hosts = count - 2;
    if (hosts < 2 || hosts > HOSTS_MAX) return fprintf(stderr, "emulator LINKS NAMESPACE...\n"), 2;
    prctl(PR_SET_TIMERSLACK, 1);
    signal(SIGHUP, on_signal);
    int poll = epoll_create1(0);
    for (int host = 0; host < hosts; host++) {
        devices[host] = open_device(arguments[host + 2]);
        struct epoll_event readable = {EPOLLIN, {.u32 = host}};
        epoll_ctl(poll, EPOLL_CTL_ADD, devices[host], &readable);
    }
    for (;;) {
        if (reload) {
            reload = 0;
            read_links(arguments[1]);
            printf("packets=%lu dropped=%lu\n", packets, dropped), fflush(stdout);
            packets = dropped = 0;
        }
        while (flights && heap[0].due <= now_ns()) deliver_first();
        int64_t wait = flights ? heap[0].due - now_ns() : 1000000000;
        struct timespec timeout = {0, wait < 0 ? 0 : wait % 1000000000};
        struct epoll_event readable[HOSTS_MAX];
        int ready = epoll_pwait2(poll, readable, HOSTS_MAX, &timeout, NULL);
        for (int i = 0; i < ready; i++) {
            static unsigned char frame[FRAME_MAX];
            int from = readable[i].data.u32, length;
            // At most 32 frames before the next delivery, so that due frames are not delayed.
            for (int n = 0; n < 32 && (length = read(devices[from], frame, sizeof frame)) > 0; n++)
                forward(from, frame, length);
        }
    }
}
