/* The driver of README.md, on the C interface. */
#define _POSIX_C_SOURCE 200809L

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "inkfast.h"

enum { WORDS_MAX = 16, OBJECTS_MAX = 1024, HEADER_BYTES = 28 };

/* A writer, a ledger or a consumer. */
typedef struct {
    char name[32];
    inkfast_handle handle;
    /* The epoch of a writer, or the position of a consumer. */
    int64_t number;
    /* What a reader has taken, and how much of that was used. */
    uint8_t *items;
    int64_t size, offset;
} Object;

typedef struct {
    uint64_t position, epoch, time;
    uint32_t length;
    const char *bytes;
} Item;

static inkfast_handle client;
static Object objects[OBJECTS_MAX];
static int64_t cursor_version;
static uint64_t properties_log, properties_version;
/* The words of the command, the last call, and the results so far. */
static char *words[WORDS_MAX];
static inkfast_call last;
/* The custom metadata among the options of the command. */
static inkfast_handle custom_metadata;
static FILE *results;

#define TEXT(text) (text), strlen(text)
#define LOG(word) client, TEXT(words[word])

static int is(const char *command) { return strcmp(words[0], command) == 0; }
static int64_t argument(int word) { return strtoll(words[word], NULL, 10); }
static int64_t field(const char *name) { return inkfast_result_number(last, name, 0); }

/* Waits for a call, and returns whether it has succeeded. */
static int run(inkfast_call call) {
    inkfast_free(last);
    last = call;
    return inkfast_wait(call, -1) == INKFAST_OK;
}

/* Runs a call, and prints the numeric fields whose names are separated by spaces. */
static int show(inkfast_call call, const char *names) {
    if (!run(call)) return 0;
    char name[32];
    for (int used; sscanf(names, "%31s%n", name, &used) == 1; names += used) {
        int64_t number = field(name);
        number < 0 ? fprintf(results, " -") : fprintf(results, " %" PRId64, number);
    }
    return 1;
}

static int print_bytes(const char *name, uint64_t index) {
    char text[256];
    int64_t length = inkfast_result_bytes(last, name, index, text, sizeof text);
    if (length >= 0) fprintf(results, " %.*s", (int)length, text);
    return length >= 0;
}

static Object *named(const char *name) {
    Object *object = objects;
    while (object->name[0] != 0 && strcmp(object->name, name) != 0) object++;
    snprintf(object->name, sizeof object->name, "%s", name);
    return object;
}

static void release(Object *object) {
    inkfast_free(object->handle);
    free(object->items);
    object->items = NULL;
    object->size = object->offset = 0;
}

/* Returns the options NAME=VALUE from a word on. */
static inkfast_handle options_from(int word) {
    inkfast_handle options = inkfast_options_new();
    for (; words[word] != NULL; word++) {
        char *name = words[word], *value = strchr(name, '=');
        *value++ = 0;
        if (strcmp(name, "announce") == 0 || strcmp(name, "namespace") == 0)
            inkfast_options_bytes(options, name, TEXT(value));
        else if (strncmp(name, "custom.", 7) == 0) inkfast_options_bytes(custom_metadata, name + 7, TEXT(value));
        else if (strcmp(name, "after") != 0) inkfast_options_number(options, name, strtoll(value, NULL, 10));
        else if (strcmp(value, "none") == 0) inkfast_options_number(options, "only_new", 1);
        else inkfast_options_number(options, name, named(value)->number);
    }
    return options;
}

static void set_unless_absent(inkfast_handle options, const char *name, int word) {
    if (strcmp(words[word], "-") != 0) inkfast_options_number(options, name, argument(word));
}

/* Returns the position of a record, or a negative number after a call that has failed. */
static int64_t submit(inkfast_handle writer, const void *bytes, size_t length) {
    int64_t position = inkfast_append(writer, 0, bytes, length);
    if (position == -INKFAST_BUDGET_FULL || position == -INKFAST_TOO_LARGE) {
        if (!run(inkfast_reserve(writer, length))) return -1;
        position = inkfast_append(writer, last, bytes, length);
    }
    if (position < 0) run(inkfast_closed(writer));
    return position;
}

static int append(inkfast_handle writer, const void *bytes, size_t length) {
    int64_t position = submit(writer, bytes, length);
    if (position < 0 || !run(inkfast_confirmed(writer, (uint64_t)position))) return 0;
    return fprintf(results, " %" PRId64, position);
}

static int burst(inkfast_handle writer) {
    int64_t first = 0, count = 0;
    for (; count < argument(3); count++) {
        char record[128];
        snprintf(record, sizeof record, "%s%" PRId64, words[2], count);
        int64_t position = submit(writer, TEXT(record));
        if (position < 0) break;
        first = position - count;
    }
    for (int64_t position = first; position < first + count; position++) {
        run(inkfast_confirmed(writer, (uint64_t)position));
        fprintf(results, " %" PRId64 ":%d", position, inkfast_wait(last, 0));
    }
    return 1;
}

/* A batch has a tag, a length and the bytes of each command. Those of the scripts are shorter than 128 bytes. */
static int append_commands(inkfast_handle writer) {
    char record[1024];
    int length = 0;
    for (int word = 2; words[word] != NULL; word++)
        length += sprintf(record + length, "\n%c%s", (int)strlen(words[word]), words[word]);
    return append(writer, record, (size_t)length);
}

static uint64_t little_endian(const uint8_t *bytes, int count) {
    uint64_t number = 0;
    while (count-- > 0) number = number << 8 | bytes[count];
    return number;
}

/* Returns 1 and the next item, 0 at the end, or -1 after a call that has failed. */
static int next_item(Object *reader, Item *item) {
    if (reader->offset == reader->size) {
        if (!run(inkfast_ready(reader->handle))) return -1;
        uint64_t size = (uint64_t)field("size");
        if (size == 0) return 0;
        reader->items = realloc(reader->items, size);
        reader->size = inkfast_take(reader->handle, reader->items, size);
        reader->offset = 0;
    }
    const uint8_t *header = reader->items + reader->offset;
    *item = (Item){little_endian(header, 8), little_endian(header + 8, 8), little_endian(header + 16, 8),
                   (uint32_t)little_endian(header + 24, 4), (const char *)header + HEADER_BYTES};
    reader->offset += HEADER_BYTES + (item->length == UINT32_MAX ? 0 : (int64_t)item->length);
    return 1;
}

static int print_item(Item item) {
    if (is("leader")) {
        int has_bytes = item.length != UINT32_MAX;
        return fprintf(results, " %d %.*s", item.epoch != UINT64_MAX, has_bytes ? (int)item.length : 1,
                       has_bytes ? item.bytes : "-");
    }
    if (is("position_near"))
        return show(inkfast_position_at_us(LOG(1), item.time * 1000 + (uint64_t)argument(3)), "position");
    if (!is("unpack")) return fprintf(results, " %" PRIu64 ":%.*s", item.position, (int)item.length, item.bytes);
    /* The C interface does not unpack batches, so this gets the error for invalid input from another call. */
    if (item.bytes[0] != '\n') return run(inkfast_events(0));
    for (const char *next = item.bytes; next < item.bytes + item.length; next += 2 + next[1])
        fprintf(results, " %.*s", next[1], next + 2);
    return 1;
}

static int print_items(inkfast_call opened, int64_t count) {
    if (!run(opened)) return 0;
    Object reader = {.handle = (inkfast_handle)field("reader")};
    Item item;
    int found = 0;
    while (count-- > 0 && (found = next_item(&reader, &item)) > 0)
        if (!print_item(item)) found = -1;
    release(&reader);
    return found >= 0;
}

static int count_items(inkfast_call opened) {
    if (!run(opened)) return 0;
    Object reader = {.handle = (inkfast_handle)field("reader")};
    Item item;
    int count = 0, found;
    while ((found = next_item(&reader, &item)) > 0) count++;
    release(&reader);
    return found == 0 && fprintf(results, " %d %" PRId64, count, field("may_be_incomplete"));
}

static int open_object(inkfast_call call, const char *handle, const char *printed, const char *number) {
    if (!show(call, printed)) return 0;
    Object *object = named(words[1]);
    release(object);
    object->handle = (inkfast_handle)field(handle);
    object->number = field(number);
    return 1;
}

/* These four return 1 for success, 0 after a call that has failed, and -1 for another command. */
static int on_object(inkfast_handle options) {
    Object *object = named(words[1]);
    inkfast_handle it = object->handle;
    if (is("epoch")) return fprintf(results, " %" PRId64, object->number) > 0;
    if (is("append")) return append(it, TEXT(words[2])) > 0;
    if (is("attempt")) {
        int64_t position = submit(it, TEXT(words[2]));
        if (position >= 0 && run(inkfast_confirmed(it, (uint64_t)position))) return fprintf(results, " 0 1") > 0;
        return fprintf(results, " %d %" PRId64, inkfast_wait(last, 0), field("may_have_happened")) > 0;
    }
    if (is("abort")) {
        release(object);
        return 1;
    }
    if (is("length")) return show(inkfast_status(it), "length");
    if (is("large")) {
        void *zeros = calloc((size_t)argument(2), 1);
        int is_ok = append(it, zeros, (size_t)argument(2)) > 0;
        free(zeros);
        return is_ok;
    }
    if (is("burst")) return burst(it);
    if (is("commands")) return append_commands(it) > 0;
    if (is("flush")) return show(inkfast_flush(it), "end");
    if (is("linearize")) return show(inkfast_ensure_linearizable(it), "end");
    if (is("finish")) inkfast_options_number(options, "seal", 1);
    if (is("close") || is("finish")) return show(inkfast_close(it, options), "end");
    if (is("closed")) return run(inkfast_closed(it));
    if (is("status")) return show(inkfast_status(it), "is_closed end unconfirmed_records");
    if (is("commit")) return run(inkfast_commit(it, (uint64_t)object->number));
    if (is("seek")) {
        object->offset = object->size;
        object->number = argument(2);
        return run(inkfast_seek(it, (uint64_t)object->number));
    }
    if (is("commit_at")) return run(inkfast_commit(it, (uint64_t)argument(2)));
    if (is("lag")) return show(inkfast_lag(it, (uint64_t)object->number), "lag");
    if (is("replay")) {
        set_unless_absent(options, "from", 2);
        set_unless_absent(options, "to", 3);
        return print_items(inkfast_writer_read(it, options), INT64_MAX);
    }
    if (!is("next")) return -1;
    Item item;
    int found = next_item(object, &item);
    if (found <= 0) return found == 0 && fprintf(results, " -");
    object->number = (int64_t)item.position + 1;
    return print_item(item) > 0;
}

static int open_ledger(inkfast_call call) {
    static const char *const states[] = {"", "open", "in_recovery", "closed"};
    if (!open_object(call, "ledger", "", "ledger")) return 0;
    inkfast_handle ledger = named(words[1])->handle;
    if (!run(inkfast_ledger_metadata(ledger))) return 0;
    fprintf(results, " %s", states[field("state")]);
    return show(inkfast_ledger_metadata(ledger), "last_entry length");
}

static int print_metadata(inkfast_handle ledger) {
    if (!show(inkfast_ledger_metadata(ledger), "id")) return 0;
    print_bytes("namespace", 0);
    show(inkfast_ledger_metadata(ledger), "ensemble write_quorum ack_quorum");
    uint64_t ensemble = (uint64_t)field("ensemble");
    for (uint64_t index = 0; inkfast_result_number(last, "fragments", index) >= 0; index++) {
        int bookies = 0;
        for (uint64_t place = 0; place < ensemble; place++)
            bookies += inkfast_result_bytes(last, "bookies", index * ensemble + place, NULL, 0) > 0;
        fprintf(results, " %" PRId64 "/%d", inkfast_result_number(last, "fragments", index), bookies);
    }
    char value[256];
    for (uint64_t index = 0; print_bytes("custom_names", index); index++)
        fprintf(results, ":%.*s", (int)inkfast_result_bytes(last, "custom_values", index, value, sizeof value), value);
    return 1;
}

static int on_ledger(inkfast_handle options) {
    if (is("create_ledger"))
        return open_object(inkfast_create_ledger(client, options, custom_metadata), "writer", "id", "id");
    if (is("open_ledger")) return open_ledger(inkfast_open_ledger(client, (uint64_t)argument(2)));
    if (is("recover_ledger")) return open_ledger(inkfast_recover_ledger(client, (uint64_t)argument(2)));
    if (is("delete_ledger")) return run(inkfast_delete_ledger(client, (uint64_t)argument(1)));
    if (is("ledgers")) {
        if (strcmp(words[1], "-") != 0) inkfast_options_bytes(options, "namespace", TEXT(words[1]));
        if (!run(inkfast_list_ledgers(client, options))) return 0;
        for (uint64_t index = 0; inkfast_result_number(last, "ids", index) >= 0; index++)
            fprintf(results, " %" PRId64, inkfast_result_number(last, "ids", index));
        return 1;
    }
    inkfast_handle ledger = named(words[1])->handle;
    if (is("metadata")) return print_metadata(ledger);
    if (is("last_confirmed")) return show(inkfast_last_add_confirmed(ledger), "last_entry");
    if (is("count")) inkfast_options_number(options, "allow_incomplete", 1);
    if (is("count") && ledger != 0) return count_items(inkfast_ledger_read(ledger, options));
    if (is("count"))
        return count_items(inkfast_read(LOG(1), options)) && show(inkfast_info(LOG(1)), "may_be_incomplete");
    if (!is("entries") && !is("follow")) return on_object(options);
    set_unless_absent(options, "from", 2);
    if (is("entries")) set_unless_absent(options, "to", 3);
    else inkfast_options_number(options, "follow", 1);
    return print_items(inkfast_ledger_read(ledger, options), is("entries") ? INT64_MAX : argument(3));
}

static int on_cursor(inkfast_handle options) {
    if (is("cursors")) {
        if (!run(inkfast_cursors(LOG(1)))) return 0;
        for (uint64_t index = 0; print_bytes("names", index); index++)
            fprintf(results, ":%" PRId64, inkfast_result_number(last, "positions", index));
        return 1;
    }
    if (is("cursor_get")) {
        int is_ok = show(inkfast_cursor_get(LOG(1), TEXT(words[2])), "position");
        cursor_version = field("version");
        return is_ok;
    }
    if (is("cursor_set"))
        return run(inkfast_cursor_set(LOG(1), TEXT(words[2]), (uint64_t)argument(3), (uint64_t)cursor_version));
    if (is("cursor_delete")) return run(inkfast_cursor_delete(LOG(1), TEXT(words[2])));
    if (!is("consumer")) return on_ledger(options);
    inkfast_options_number(options, "at_end", strcmp(words[4], "end") == 0);
    return open_object(inkfast_consumer(LOG(2), TEXT(words[3]), options), "reader", "position", "position");
}

static int execute(inkfast_handle options) {
    static const char *const outcomes[] = {"", "in_log", "not_in_log", "undecided", "trimmed"};
    if (is("take")) return open_object(inkfast_take_over(LOG(2), options), "writer", "next", "epoch");
    if (is("campaign")) {
        inkfast_options_bytes(options, "announce", TEXT(words[3]));
        return open_object(inkfast_campaign(LOG(2), options), "writer", "next", "epoch");
    }
    if (is("read") || is("tail") || is("unpack") || is("position_near")) {
        set_unless_absent(options, "from", 2);
        if (is("read")) set_unless_absent(options, "to", 3);
        if (is("tail")) inkfast_options_number(options, "follow", 1);
        return print_items(inkfast_read(LOG(1), options), is("read") ? INT64_MAX : is("tail") ? argument(3) : 1);
    }
    if (is("leader")) return print_items(inkfast_leaders(LOG(1)), 1);
    if (is("outcome")) {
        if (!run(inkfast_outcome(LOG(1), (uint64_t)named(words[2])->number, (uint64_t)argument(3)))) return 0;
        return fprintf(results, " %s", outcomes[field("outcome")]) > 0;
    }
    if (is("info")) {
        if (!show(inkfast_info(LOG(1)), "first end segments bytes is_open is_sealed")) return 0;
        return print_bytes("announcement", 0) || fprintf(results, " -");
    }
    if (is("last")) {
        if (!show(inkfast_last(LOG(1)), "position")) return 0;
        char record[256];
        int64_t length = inkfast_result_bytes(last, "record", 0, record, sizeof record);
        return length < 0 || fprintf(results, ":%.*s", (int)length, record);
    }
    if (is("first")) return show(inkfast_first(LOG(1)), "first");
    if (is("end")) return show(inkfast_end(LOG(1)), "end");
    if (is("seal")) return show(inkfast_seal(LOG(1)), "end");
    if (is("position_at")) return show(inkfast_position_at(LOG(1), (uint64_t)argument(2)), "position");
    if (is("trim_forced")) return show(inkfast_trim_forced(LOG(1), (uint64_t)argument(2)), "first");
    if (is("trim_consumed")) return show(inkfast_trim_consumed(LOG(1), (uint64_t)argument(2)), "first");
    if (is("trim")) return show(inkfast_trim(LOG(1), (uint64_t)argument(2)), "first");
    if (is("trim_older")) return show(inkfast_trim_older_us(LOG(1), (uint64_t)argument(2) * 1000), "first");
    if (is("roll")) return show(inkfast_roll(LOG(1)), "position");
    if (is("properties")) {
        if (!run(inkfast_properties(LOG(1)))) return 0;
        properties_log = (uint64_t)field("log_id");
        properties_version = (uint64_t)field("version");
        char value[256];
        for (uint64_t index = 0; print_bytes("names", index); index++)
            fprintf(results, ":%.*s", (int)inkfast_result_bytes(last, "values", index, value, sizeof value), value);
        return 1;
    }
    if (is("set_property")) {
        inkfast_options_bytes(options, words[2], TEXT(words[3]));
        return run(inkfast_set_properties(LOG(1), properties_log, properties_version, options));
    }
    if (is("created")) return run(inkfast_created(LOG(1)));
    if (is("delete")) return run(inkfast_delete(LOG(1)));
    if (is("disconnect")) return run(inkfast_disconnect(client));
    if (is("logs")) {
        int is_ok = run(inkfast_list_logs(client));
        for (uint64_t index = 0; print_bytes("names", index); index++) {}
        return is_ok;
    }
    if (is("set_options")) return run(inkfast_set_options(LOG(1), options));
    if (is("options"))
        return show(inkfast_get_options(LOG(1)),
                    "ensemble write_quorum ack_quorum strict_racks segment_bytes segment_age");
    if (is("retention")) return show(inkfast_retention(LOG(1)), "age bytes ignores_cursors");
    if (!is("retain")) return on_cursor(options);
    set_unless_absent(options, "age", 2);
    set_unless_absent(options, "bytes", 3);
    return run(inkfast_set_retention(LOG(1), options));
}

int main(void) {
    static const char *const kinds[] = {"", "unavailable", "ended", "fenced", "unknown", "not_found", "invalid"};
    if (!run(inkfast_connect(0))) return 1;
    client = (inkfast_handle)field("client");
    char line[1024];
    while (fgets(line, sizeof line, stdin) != NULL) {
        words[0] = strtok(line, " \n");
        for (int word = 1; word < WORDS_MAX; word++) words[word] = strtok(NULL, " \n");
        char *text;
        size_t length;
        results = open_memstream(&text, &length);
        int first_option = WORDS_MAX - 1;
        if (is("set_options") || is("create_ledger")) first_option = 2;
        if (is("take")) first_option = 3;
        if (is("campaign")) first_option = 4;
        custom_metadata = inkfast_options_new();
        inkfast_handle options = options_from(first_option);
        int outcome = execute(options);
        inkfast_free(options);
        inkfast_free(custom_metadata);
        fclose(results);
        if (outcome < 0) return 2;
        if (outcome > 0) printf("ok%s", text);
        else printf("error %s %d", kinds[field("kind")], inkfast_wait(last, 0));
        if (outcome == 0 && field("first") >= 0) printf(" %" PRId64, field("first"));
        printf("\n");
        fflush(stdout);
        free(text);
    }
    for (Object *object = objects; object->name[0] != 0; object++) release(object);
    run(inkfast_disconnect(client));
    inkfast_free(last);
    return inkfast_free(client);
}
