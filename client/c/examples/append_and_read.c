/* Takes over the log `orders`, appends a record, and reads it back. INKFAST_CONFIG names the client.toml. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "inkfast.h"

/* Waits for a call, frees it, and returns a field of its result. Exits if it fails. */
static int64_t finish(inkfast_call call, const char *field) {
    if (inkfast_wait(call, -1) != INKFAST_OK) {
        char message[1024] = {0};
        inkfast_result_bytes(call, "message", 0, message, sizeof message - 1);
        fprintf(stderr, "%s\n", message);
        exit(1);
    }
    int64_t number = inkfast_result_number(call, field, 0);
    inkfast_free(call);
    return number;
}

int main(void) {
    inkfast_handle client = (inkfast_handle)finish(inkfast_connect(0), "client");
    inkfast_handle writer = (inkfast_handle)finish(inkfast_take_over(client, "orders", 6, 0), "writer");

    int64_t position = inkfast_append(writer, 0, "first", 5);
    /* The budget of a new writer is not full, so a failure means that the writer has terminated. */
    finish(position < 0 ? inkfast_closed(writer) : inkfast_confirmed(writer, (uint64_t)position), "end");
    finish(inkfast_close(writer, 0), "end");

    inkfast_handle options = inkfast_options_new();
    inkfast_options_number(options, "from", position);
    inkfast_options_number(options, "to", position + 1);
    inkfast_handle reader = (inkfast_handle)finish(inkfast_read(client, "orders", 6, options), "reader");
    finish(inkfast_ready(reader), "size");
    char item[64];
    int64_t size = inkfast_take(reader, item, sizeof item);
    /* The record follows a header of 28 bytes. */
    printf("position %" PRId64 ": %.*s\n", position, (int)size - 28, item + 28);

    inkfast_free(reader);
    inkfast_free(options);
    inkfast_free(writer);
    finish(inkfast_disconnect(client), "");
    return inkfast_free(client);
}
