/* Measures pipelined appends and a read: `bench RECORD_BYTES WINDOW SECONDS`. INKFAST_CONFIG names the client.toml. */
#define _POSIX_C_SOURCE 200809L

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "inkfast.h"

enum { SAMPLES_MAX = 1 << 20, BUFFER_BYTES = 17 << 20 };

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

static uint64_t finish(inkfast_call call, const char *field) {
    int32_t code = inkfast_wait(call, -1);
    if (code != INKFAST_OK) {
        fprintf(stderr, "a call has failed with code %d\n", code);
        exit(1);
    }
    int64_t number = inkfast_result_number(call, field, 0);
    inkfast_free(call);
    return (uint64_t)number;
}

static int ascending(const void *left, const void *right) {
    double difference = *(const double *)left - *(const double *)right;
    return (difference > 0) - (difference < 0);
}

int main(int count, char **arguments) {
    if (count != 4) return fprintf(stderr, "usage: bench RECORD_BYTES WINDOW SECONDS\n"), 2;
    uint64_t bytes = strtoull(arguments[1], NULL, 10), window = strtoull(arguments[2], NULL, 10);
    static double latencies[SAMPLES_MAX];
    static char buffer[BUFFER_BYTES];
    double *sent_at = calloc(window, sizeof *sent_at);
    char log[64];
    snprintf(log, sizeof log, "bench-c-%ld-%ld", (long)time(NULL), (long)getpid());
    inkfast_handle client = finish(inkfast_connect(0), "client");
    inkfast_handle writer = finish(inkfast_take_over(client, log, strlen(log), 0), "writer");

    uint64_t sent = 0, confirmed = 0;
    double start = now(), end = start + strtod(arguments[3], NULL);
    while (now() < end) {
        while (sent - confirmed < window && inkfast_append(writer, 0, buffer, bytes) >= 0)
            sent_at[sent++ % window] = now();
        /* One call serves all records that are confirmed by then. */
        uint64_t reached = finish(inkfast_confirmed(writer, confirmed), "end");
        for (double at = now(); confirmed < reached; confirmed++)
            latencies[confirmed % SAMPLES_MAX] = at - sent_at[confirmed % window];
    }
    printf("entries/s %.0f\n", (double)confirmed / (now() - start));
    size_t samples = confirmed < SAMPLES_MAX ? confirmed : SAMPLES_MAX;
    qsort(latencies, samples, sizeof *latencies, ascending);
    printf("p50_ms %.3f\n", latencies[samples / 2] * 1000);
    finish(inkfast_close(writer, 0), "end");

    start = now();
    inkfast_handle reader = finish(inkfast_read(client, log, strlen(log), 0), "reader");
    while (finish(inkfast_ready(reader), "size") > 0) inkfast_take(reader, buffer, sizeof buffer);
    printf("read/s %.0f\n", (double)sent / (now() - start));
    finish(inkfast_delete(client, log, strlen(log)), "");
    free(sent_at);
    return 0;
}
