/* Writes a ledger, abandons its writer, and recovers and reads the ledger. INKFAST_CONFIG names the client.toml. */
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

    /* Each entry goes to two of the three bookies. */
    inkfast_handle options = inkfast_options_new();
    inkfast_options_number(options, "write_quorum", 2);
    inkfast_call created = inkfast_create_ledger(client, options, 0);
    inkfast_free(options);
    inkfast_wait(created, -1);
    uint64_t id = (uint64_t)inkfast_result_number(created, "id", 0);
    inkfast_handle writer = (inkfast_handle)finish(created, "writer");

    int64_t entry = inkfast_append(writer, 0, "first", 5);
    /* The budget of a new writer is not full, so a failure means that the writer has terminated. */
    finish(entry < 0 ? inkfast_closed(writer) : inkfast_confirmed(writer, (uint64_t)entry), "end");
    /* Without inkfast_close, this leaves the ledger open, as a crash does. */
    inkfast_free(writer);

    inkfast_handle ledger = (inkfast_handle)finish(inkfast_recover_ledger(client, id), "ledger");
    int64_t last = finish(inkfast_ledger_metadata(ledger), "last_entry");
    inkfast_handle reader = (inkfast_handle)finish(inkfast_ledger_read(ledger, 0), "reader");
    finish(inkfast_ready(reader), "size");
    char item[64];
    int64_t size = inkfast_take(reader, item, sizeof item);
    /* The payload follows a header of 28 bytes. */
    printf("entry %" PRId64 ": %.*s\n", last, (int)size - 28, item + 28);

    inkfast_free(reader);
    inkfast_free(ledger);
    finish(inkfast_disconnect(client), "");
    return inkfast_free(client);
}
