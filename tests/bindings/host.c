/* What a C program can get wrong without harm: stale handles, bad pointers and options, cancelled calls, and fork. */
#define _POSIX_C_SOURCE 200809L
#undef NDEBUG

#include <assert.h>
#include <poll.h>
#include <pthread.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "inkfast.h"

enum { TIMEOUT = 60000 };

static int32_t code_of(inkfast_call call) {
    int32_t code = inkfast_wait(call, TIMEOUT);
    assert(inkfast_free(call) == INKFAST_OK);
    return code;
}

static uint64_t finish(inkfast_call call, const char *field) {
    assert(inkfast_wait(call, TIMEOUT) == INKFAST_OK);
    int64_t number = inkfast_result_number(call, field, 0);
    assert(number >= 0 && code_of(call) == INKFAST_OK);
    return (uint64_t)number;
}

static inkfast_handle option(const char *name, int64_t value) {
    inkfast_handle options = inkfast_options_new();
    assert(inkfast_options_number(options, name, value) == INKFAST_OK);
    return options;
}

static void bad_input(inkfast_handle client, inkfast_handle writer) {
    assert(code_of(inkfast_end(writer, "x", 1)) == INKFAST_BAD_HANDLE);
    assert(code_of(inkfast_end(client, NULL, 1)) == INKFAST_INVALID);
    assert(code_of(inkfast_end(client, "\xff", 1)) == INKFAST_INVALID);
    assert(code_of(inkfast_take_over(client, "x", 1, option("anounce", 1))) == INKFAST_INVALID);
    assert(code_of(inkfast_take_over(client, "x", 1, option("announce", 1))) == INKFAST_INVALID);
    assert(code_of(inkfast_campaign(client, "x", 1, 0)) == INKFAST_INVALID);
    assert(code_of(inkfast_connect(option("threads", 0))) == INKFAST_INVALID);
    assert(code_of(inkfast_metrics(client)) == INKFAST_INVALID);
    assert(inkfast_options_number(option("from", 0), NULL, 1) == INKFAST_INVALID);
    assert(inkfast_options_number(option("from", 0), "to", -1) == INKFAST_INVALID);
    assert(inkfast_append(0, 0, "a", 1) == -INKFAST_BAD_HANDLE);
    assert(inkfast_append(writer, 0, "a", UINT64_MAX) == -INKFAST_INVALID);
    assert(inkfast_free(0) == INKFAST_BAD_HANDLE);

    inkfast_call reservation = inkfast_reserve(writer, 1);
    assert(inkfast_wait(reservation, TIMEOUT) == INKFAST_OK);
    assert(inkfast_append(writer, reservation, "ab", 2) == -INKFAST_INVALID);
    assert(inkfast_append(writer, reservation, "a", 1) == 0);
    assert(inkfast_append(writer, reservation, "a", 1) == -INKFAST_INVALID);
    assert(inkfast_free(reservation) == INKFAST_OK && inkfast_wait(reservation, 0) == INKFAST_BAD_HANDLE);
}

static void bad_input_for_ledgers(inkfast_handle client) {
    inkfast_handle reserved = inkfast_options_new();
    assert(inkfast_options_bytes(reserved, "inkfast.group", "x", 1) == INKFAST_OK);
    assert(code_of(inkfast_create_ledger(client, 0, reserved)) == INKFAST_INVALID);
    assert(code_of(inkfast_create_ledger(client, option("segment_bytes", 1), 0)) == INKFAST_INVALID);
    assert(code_of(inkfast_open_ledger(client, UINT64_MAX)) == INKFAST_INVALID);

    inkfast_handle writer = finish(inkfast_create_ledger(client, 0, 0), "writer");
    assert(code_of(inkfast_ledger_read(writer, 0)) == INKFAST_BAD_HANDLE);
    assert(code_of(inkfast_ensure_linearizable(writer)) == INKFAST_INVALID);
    assert(code_of(inkfast_close(writer, option("seal", 1))) == INKFAST_INVALID);
    /* The writer is still usable, and its close flushes. */
    inkfast_call reservation = inkfast_reserve(writer, 1);
    assert(inkfast_wait(reservation, TIMEOUT) == INKFAST_OK && inkfast_append(writer, reservation, "a", 1) == 0);
    assert(finish(inkfast_close(writer, 0), "end") == 1);
}

static void cancelled_calls_lose_nothing(inkfast_handle client, inkfast_handle writer) {
    inkfast_handle reader = finish(inkfast_consumer(client, "x", 1, "c", 1, 0), "reader");
    inkfast_handle queue = inkfast_queue_new();
    struct pollfd readable = {.fd = inkfast_queue_fd(queue), .events = POLLIN};
    for (uint8_t position = 0; position < 100; position++) {
        inkfast_free(inkfast_ready(reader));
        inkfast_call ready = inkfast_ready(reader);
        assert(poll(&readable, 1, 0) == 0 && inkfast_notify(ready, queue) == INKFAST_OK);
        /* A commit does not wait for the next record. */
        assert(code_of(inkfast_commit(reader, position)) == INKFAST_OK);
        assert(position == 0 || inkfast_append(writer, 0, "a", 1) == position);
        assert(poll(&readable, 1, TIMEOUT) == 1 && inkfast_queue_next(queue, 0) == (int64_t)ready);
        uint8_t item[29];
        assert(finish(ready, "size") == 29 && inkfast_take(reader, item, 28) == 0);
        assert(inkfast_take(reader, item, 29) == 29 && item[0] == position);
    }
    inkfast_call ready = inkfast_ready(reader);
    assert(inkfast_free(reader) == INKFAST_OK && code_of(ready) == INKFAST_CLOSED);
    assert(inkfast_free(queue) == INKFAST_OK && inkfast_queue_next(queue, -1) == -INKFAST_BAD_HANDLE);
}

static void *append_until_freed(void *writer) {
    for (int64_t position; (position = inkfast_append(*(inkfast_handle *)writer, 0, "a", 1)) >= 0;) {
        int32_t code = code_of(inkfast_confirmed(*(inkfast_handle *)writer, (uint64_t)position));
        assert(code == INKFAST_OK || code == INKFAST_UNKNOWN || code == INKFAST_BAD_HANDLE);
    }
    return NULL;
}

static void fork_and_free_while_threads_append(inkfast_handle writer) {
    pthread_t threads[4];
    for (int index = 0; index < 4; index++) pthread_create(&threads[index], NULL, append_until_freed, &writer);
    for (int round = 0; round < 3; round++) {
        pid_t child = fork();
        if (child == 0) {
            assert(inkfast_append(writer, 0, "a", 1) == -INKFAST_FORKED && inkfast_free(writer) == INKFAST_FORKED);
            finish(inkfast_end(finish(inkfast_connect(0), "client"), "x", 1), "end");
            _exit(0);
        }
        int status;
        assert(waitpid(child, &status, 0) == child && status == 0);
    }
    finish(inkfast_ensure_linearizable(writer), "end");
    assert(inkfast_free(writer) == INKFAST_OK);
    for (int index = 0; index < 4; index++) pthread_join(threads[index], NULL);
}

static void metrics_and_events(void) {
    inkfast_handle events = finish(inkfast_events(INKFAST_LEVEL_INFO), "reader");
    inkfast_handle client = finish(inkfast_connect(option("metrics", 1)), "client");
    inkfast_handle writer = finish(inkfast_take_over(client, "y", 1, option("segment_bytes", 1)), "writer");
    finish(inkfast_confirmed(writer, (uint64_t)inkfast_append(writer, 0, "a", 1)), "end");
    /* The roll is logged. */
    assert(finish(inkfast_ready(events), "size") > 28);
    inkfast_call metrics = inkfast_metrics(client);
    static char text[1 << 16];
    assert(inkfast_wait(metrics, TIMEOUT) == INKFAST_OK);
    inkfast_result_bytes(metrics, "text", 0, text, sizeof text - 1);
    assert(strstr(text, "inkfast_client_append_seconds{quantile=") != NULL);
    assert(strstr(text, "inkfast_client_append_seconds_bucket{le=\"+Inf\"} 1") != NULL);
}

int main(void) {
    char version[32] = {0};
    assert(inkfast_version(version, sizeof version) > 0 && strcmp(version, INKFAST_VERSION) == 0);
    inkfast_handle client = finish(inkfast_connect(0), "client");
    inkfast_handle writer = finish(inkfast_take_over(client, "x", 1, 0), "writer");
    bad_input(client, writer);
    bad_input_for_ledgers(client);
    /* The writer keeps its client alive. */
    cancelled_calls_lose_nothing(client, writer);
    assert(inkfast_free(client) == INKFAST_OK);
    fork_and_free_while_threads_append(writer);
    metrics_and_events();
    return 0;
}
