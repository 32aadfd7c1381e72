/* The C interface of Inkfast, a replicated store of ledgers and logs. This header is its reference.
 *
 * Objects are named by handles. A handle is never reused, and 0 is never valid. A wrong or freed handle is an error,
 * never a crash. Free each handle with inkfast_free.
 *
 * A function that returns an inkfast_call starts an operation and returns at once, also if its arguments are
 * invalid. Get the outcome with inkfast_wait, and the fields of the result with inkfast_result_number and
 * inkfast_result_bytes. The comment of such a function names its options and the fields of its result.
 *
 * The library keeps no pointer of the caller, calls no callback, and installs no signal handler. Every function may be
 * called from any thread. Text is UTF-8. The names of options and fields end with a NUL; all other text has a length.
 * A pointer may be NULL if its length is 0. Times are in milliseconds, or in microseconds if a name ends with `_us`.
 * Points in time are Unix time. Flags are 0 or 1. */
#ifndef INKFAST_H
#define INKFAST_H

#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

#define INKFAST_VERSION "0.2.0"

typedef uint64_t inkfast_handle;
typedef inkfast_handle inkfast_call;

/* Error codes. Those below 100 are the variants of the Rust library's Error. Later releases may add codes: handle
 * an unknown one by its kind. */
enum {
    INKFAST_OK = 0,
    INKFAST_FENCED = 1,
    INKFAST_UNKNOWN = 2,
    INKFAST_TRIMMED = 3,
    INKFAST_LOST = 4,
    INKFAST_LOG_NOT_FOUND = 5,
    INKFAST_LOG_DELETED = 6,
    INKFAST_LOG_FULL = 7,
    INKFAST_CURSOR_MOVED = 8,
    INKFAST_NOT_ENOUGH_BOOKIES = 9,
    INKFAST_LEDGER_NOT_FOUND = 10,
    INKFAST_LEDGER_DELETED = 11,
    INKFAST_TOO_LARGE = 13,
    INKFAST_BEYOND_END = 14,
    INKFAST_NOT_CONFIRMED = 15,
    INKFAST_UNREADABLE = 16,
    INKFAST_NOT_RECOVERED = 17,
    INKFAST_WRITER_ENDED = 18,
    INKFAST_CLOSED = 19,
    INKFAST_TIMED_OUT = 21,
    INKFAST_INVALID = 22,
    INKFAST_METASTORE = 23,
    INKFAST_METADATA = 24,
    INKFAST_NETWORK = 25,
    INKFAST_BUDGET_FULL = 26,
    INKFAST_DENIED = 27,
    INKFAST_SEALED = 28,
    INKFAST_PROPERTIES_CHANGED = 29,
    INKFAST_ENTRIES_LOST = 30,
    INKFAST_ARCHIVE_UNAVAILABLE = 31,
    INKFAST_DIVERGED = 32,
    INKFAST_RESTORING = 33,
    INKFAST_INCOMPLETE = 34,
    INKFAST_PENDING = 100,    /* Not an error: the call has not finished. */
    INKFAST_BAD_HANDLE = 101, /* The handle was freed, or is of another type. */
    INKFAST_FORKED = 102,     /* The handle was inherited through fork. The child can connect a new client. */
    INKFAST_INTERNAL = 103    /* A bug in the library. The call may have taken effect. */
};

/* The kinds of errors, by what the caller can do. */
enum {
    INKFAST_KIND_UNAVAILABLE = 1, /* Retry. */
    INKFAST_KIND_ENDED = 2,       /* Create a new writer or reader. */
    INKFAST_KIND_FENCED = 3,      /* Stop: another client has taken over. */
    INKFAST_KIND_UNKNOWN = 4,     /* Take over, and ask inkfast_outcome. */
    INKFAST_KIND_NOT_FOUND = 5,   /* Check the name. */
    INKFAST_KIND_INVALID = 6      /* Fix the program, its configuration or its permissions. */
};

/* The results of inkfast_outcome. */
enum {
    INKFAST_OUTCOME_IN_LOG = 1,
    INKFAST_OUTCOME_NOT_IN_LOG = 2,
    INKFAST_OUTCOME_UNDECIDED = 3,
    INKFAST_OUTCOME_TRIMMED = 4
};

/* The states of a ledger. */
enum { INKFAST_LEDGER_OPEN = 1, INKFAST_LEDGER_IN_RECOVERY = 2, INKFAST_LEDGER_CLOSED = 3 };

/* The levels of events. */
enum { INKFAST_LEVEL_ERROR = 1, INKFAST_LEVEL_WARN = 2, INKFAST_LEVEL_INFO = 3 };

/* ---- Handles, options and calls. None of these blocks, except for inkfast_wait and inkfast_queue_next. ---- */

/* Copies up to `size` bytes of the library's version, and returns its length.
 * A program needs a library with the INKFAST_VERSION of its header, or with a later one. */
int64_t inkfast_version(void *buffer, uint64_t size);

/* Frees a handle, and returns INKFAST_OK, INKFAST_BAD_HANDLE or INKFAST_FORKED.
 *
 * Freeing a call cancels it. A cancelled reserve, confirmed, flush, closed or ready has no effect and loses no record.
 * Any other call may have taken effect.
 * Freeing a writer that is not closed is like a crash: its announcement ends, and calls that wait for its records fail
 * with INKFAST_UNKNOWN, or with INKFAST_CLOSED if it writes a ledger. If it has unconfirmed records, a warning reports
 * their number. Other calls on a freed writer or reader fail with INKFAST_CLOSED.
 * A freed client lives as long as its writers, ledgers, readers and calls. */
int32_t inkfast_free(inkfast_handle handle);

/* Creates an empty set of options. A function copies its options, and fails if it does not know one. Pass 0 for none. */
inkfast_handle inkfast_options_new(void);
/* Set an option, and return an error code. */
int32_t inkfast_options_number(inkfast_handle options, const char *name, int64_t value);
int32_t inkfast_options_bytes(inkfast_handle options, const char *name, const void *bytes, uint64_t length);

/* Waits for a call, without a timeout if that is negative. Returns INKFAST_PENDING, INKFAST_OK or an error code. */
int32_t inkfast_wait(inkfast_call call, int64_t timeout);

/* Return a field of a finished call, or -1 if it is absent. `index` selects an item of a list, and is otherwise 0.
 * inkfast_result_bytes copies up to `size` bytes, and returns the length of the whole field.
 *
 * A handle in a result is freed with the call, unless it was read. Each read returns the same handle.
 *
 * A failed call has the fields `message` (bytes), `kind`, `retryable` and `may_have_happened`. INKFAST_UNKNOWN adds
 * `epoch` and `position`, INKFAST_TRIMMED adds `first`, and INKFAST_LOST, INKFAST_ENTRIES_LOST and INKFAST_DIVERGED add
 * `from` and `to`. */
int64_t inkfast_result_number(inkfast_call call, const char *name, uint64_t index);
int64_t inkfast_result_bytes(inkfast_call call, const char *name, uint64_t index, void *buffer, uint64_t size);

/* Creates a queue of finished calls, for an event loop or a dispatching thread. Returns 0 if the process has no file
 * descriptors left. */
inkfast_handle inkfast_queue_new(void);
/* Returns a descriptor that is readable while the queue is not empty, or a negated error code. Only poll it, and stop
 * that before you free the queue. */
int32_t inkfast_queue_fd(inkfast_handle queue);
/* Adds a call to a queue as soon as it has finished, which may be now. Returns an error code. */
int32_t inkfast_notify(inkfast_call call, inkfast_handle queue);
/* Removes the next call, which may have been freed since. Waits without a timeout if that is negative. Returns 0 after
 * the timeout, or a negated error code, such as -INKFAST_BAD_HANDLE when the queue is freed. */
int64_t inkfast_queue_next(inkfast_handle queue, int64_t timeout);

/* ---- Clients ---- */

/* Connects to a cluster. Result: `client`, and `cluster_id` (bytes). Ledger ids are unique only within a cluster.
 *
 * Options: `config`, the path of a client.toml; by default, the environment variable INKFAST_CONFIG names it. Instead,
 * `metastore` lists addresses with commas between them. It needs either `certs`, a directory, with an optional
 * `identity`, the name of a certificate in it; or the PEM texts `authority`, `certificate` and `key`.
 * The deadlines are `add_deadline`, `read_deadline`, `metastore_deadline`, `quorum_deadline`, `close_deadline` and
 * `recovery_deadline`, and the budgets `unconfirmed_bytes`, `backlog_bytes` and `read_bytes`.
 * `threads` is 1 by default. The flag
 * `metrics` enables inkfast_metrics. Reads prefer the bookies in `rack` (bytes), which is INKFAST_RACK by default.
 * Reads from a position, tails and consumers take trimmed records from the archive at the URL `archive` (bytes), which
 * is INKFAST_ARCHIVE by default. An empty one stands for none. */
inkfast_call inkfast_connect(inkfast_handle options);
/* Closes all connections. The client's writers end as if they were freed, and its readers and calls fail with
 * INKFAST_CLOSED. First it tells the bookies what the writers have confirmed, for at most a second. */
inkfast_call inkfast_disconnect(inkfast_handle client);
/* Result: `names`, a list of bytes. */
inkfast_call inkfast_list_logs(inkfast_handle client);
/* Lists the bookies that are not decommissioned. Result: the lists `ids` (bytes), `is_running`, `addresses` (bytes, with
 * commas between them), `racks` (bytes), `read_only` (bytes: why it accepts no entries), `capacity_bytes` and
 * `free_bytes`. Items of `racks` and `read_only` may be absent. A bookie that is not running has only an id. */
inkfast_call inkfast_list_bookies(inkfast_handle client);
/* Result: `text` (bytes), in the format of Prometheus. It covers all clients of the process that enable metrics.
 * A latency is a summary, and also has the `_bucket` series of a histogram. */
inkfast_call inkfast_metrics(inkfast_handle client);

/* ---- Ledgers ---- */

/* Creates a ledger. Result: `writer`, the ledger's `id`, and the client's `close_deadline` and `unconfirmed_bytes`.
 * The functions for writers below append to it: a record is then an entry, and a position is the id of an entry.
 *
 * Options, with their defaults: `ensemble` (3), `write_quorum` (3), `ack_quorum` (2), the flags `strict_racks` and
 * `survive_rack_loss`, `group` (bytes; absent) and `namespace` (bytes; "default"). `custom_metadata` is a second set of
 * options, all with bytes, or 0. It has at most 64 KiB, and no name that starts with "inkfast.". Of the three numbers,
 * those that are not set follow as far as the others require. */
inkfast_call inkfast_create_ledger(inkfast_handle client, inkfast_handle options, inkfast_handle custom_metadata);
/* Opens a ledger for reading, and does not fence its writer. Result: the handle `ledger`. */
inkfast_call inkfast_open_ledger(inkfast_handle client, uint64_t id);
/* Like inkfast_open_ledger, but first fences the writer and closes the ledger, with all entries that were confirmed.
 * It is safe to repeat. */
inkfast_call inkfast_recover_ledger(inkfast_handle client, uint64_t id);
/* Deletes a ledger in any state. */
inkfast_call inkfast_delete_ledger(inkfast_handle client, uint64_t id);
/* Result: `ids`, a list in ascending order. Option: `namespace` (bytes); by default, all namespaces are listed.
 * The segments of logs are ledgers too, in the namespace "default". */
inkfast_call inkfast_list_ledgers(inkfast_handle client, inkfast_handle options);

/* Returns the metadata that was last read. Sends no request, and has finished when it returns.
 *
 * Result: `id`, `state`, `last_entry` (absent unless the ledger is closed and has entries), `length` (in bytes; absent
 * unless it is closed), `owner` (bytes), `log` (bytes; absent unless the ledger is a segment of a log), `created_at`,
 * and the options of inkfast_create_ledger. `custom_names` and `custom_values` are two lists of bytes. The list
 * `fragments` has the first entry of each fragment, and the list `bookies` has `ensemble` items (bytes) for each.
 * `forced_end` (bytes) is absent unless an admin has closed the ledger without a recovery, because replicas were lost.
 * Confirmed entries may then be missing at its end, and the text says why. */
inkfast_call inkfast_ledger_metadata(inkfast_handle ledger);
/* Result: `last_entry`, the highest entry that can be read; absent if there is none. If the writer has crashed, later
 * entries may have been confirmed to it: inkfast_recover_ledger finds them. */
inkfast_call inkfast_last_add_confirmed(inkfast_handle ledger);
/* Reads entries. Sends no request, and has finished when it returns. Result: `reader`, whose items have no epoch.
 *
 * Options: `from` (0); and either `to`, the exclusive end, or the flag `follow`, which waits for new entries until the
 * ledger is closed. Without either, the read ends with the last add confirmed. If `to` is beyond that, the reader
 * fails with INKFAST_BEYOND_END, or with INKFAST_NOT_CONFIRMED while the ledger is not closed. The flag
 * `allow_incomplete` is described at inkfast_ready. A read to the end of a ledger with a `forced_end` finishes with
 * INKFAST_ENTRIES_LOST. */
inkfast_call inkfast_ledger_read(inkfast_handle ledger, inkfast_handle options);
/* Reads the entries from `from` up to the exclusive end `to` in one call, which costs less than a reader for a short range.
 * Result: the bytes `items`, in the format of inkfast_take. It fails like a reader, and with INKFAST_INVALID above 1 GiB. */
inkfast_call inkfast_ledger_fetch(inkfast_handle ledger, uint64_t from, uint64_t to);
/* Result: `length`, the bytes of the entries up to the last add confirmed. For an open ledger, it reads that entry. */
inkfast_call inkfast_ledger_length(inkfast_handle ledger);

/* Like inkfast_ledger_metadata, for a ledger's writer. The result has the writer's ensemble changes and its close. */
inkfast_call inkfast_writer_metadata(inkfast_handle writer);
/* Like inkfast_ledger_fetch, for a ledger's writer. The result ends early with the last entry that is confirmed now. */
inkfast_call inkfast_writer_fetch(inkfast_handle writer, uint64_t from, uint64_t to);
/* Closes a writer's ledger at the last add confirmed, also after an append has failed. Unconfirmed appends fail, and are
 * not in the ledger if this call succeeds. Result: `last_entry`; absent if the ledger is empty. After INKFAST_TIMED_OUT,
 * another call continues the close. */
inkfast_call inkfast_close_at_last_add_confirmed(inkfast_handle writer);

/* ---- Writers ---- */

/* Takes over a log, creates it if necessary, and fences its previous writer. Result: `writer`, `epoch`, and `next`,
 * the position of the next record; and the client's `close_deadline` and `unconfirmed_bytes`.
 *
 * Options: `after`, the epoch that the log must have, or the flag `only_new`; `announce` (bytes) and its `lease`
 * (5 s), from 0.5 s to 24 h; and the options of a log, as in inkfast_set_options. With the flag `only_existing`, the
 * call fails with INKFAST_LOG_NOT_FOUND instead of creating the log. A shorter lease is raised, with a warning. */
inkfast_call inkfast_take_over(inkfast_handle client, const void *log, uint64_t log_length, inkfast_handle options);
/* Like inkfast_take_over, but first waits until no writer has an announcement, and retries while servers are
 * unavailable. `announce` is required, and `after` and `only_new` are not allowed. Once the call has seen the log, it
 * fails with INKFAST_LOG_DELETED if that is deleted. */
inkfast_call inkfast_campaign(inkfast_handle client, const void *log, uint64_t log_length, inkfast_handle options);

/* Copies a record and sends it. Never blocks. Returns its position, which does not confirm it yet.
 *
 * Otherwise nothing was appended, and it returns a negated error code: INKFAST_BUDGET_FULL (see inkfast_reserve),
 * INKFAST_TOO_LARGE, INKFAST_WRITER_ENDED (inkfast_closed gives the reason), or INKFAST_INVALID for a reservation that
 * is unfinished, used, too small or of another writer. `reservation` is 0 for none. */
int64_t inkfast_append(inkfast_handle writer, inkfast_call reservation, const void *bytes, uint64_t length);
/* Like inkfast_append without a reservation, for use while many threads are blocked on this writer. If earlier records
 * are unconfirmed, the record joins a group. The group is sent at the latest when the records before it are confirmed,
 * when it has 256 KiB, or with the next inkfast_append. That saves CPU time, and adds up to one round trip. */
int64_t inkfast_append_grouped(inkfast_handle writer, const void *bytes, uint64_t length);
/* Waits until the budget has room for a record. The finished call is the reservation for one append. Freeing it
 * returns the room. */
inkfast_call inkfast_reserve(inkfast_handle writer, uint64_t length);
/* Waits for the outcome of the record at a position. Result: `end`, the position after the last confirmed record.
 *
 * Records are confirmed in order, so one call for the oldest pending record serves all. After an error, ask for each
 * remaining position: their outcomes can differ. INKFAST_UNKNOWN means that the record may be in the log, and any other
 * error of the writer that it is not. If the outcome is known, the call has finished when it is returned.
 *
 * A ledger differs: after any error of its writer, even INKFAST_FENCED, the entry may be in the ledger, and the error has
 * the flag `may_have_happened`. inkfast_recover_ledger decides it. */
inkfast_call inkfast_confirmed(inkfast_handle writer, uint64_t position);
/* Waits for all records appended so far, and fails like the first one that fails. Result: `end`. */
inkfast_call inkfast_flush(inkfast_handle writer);
/* Like inkfast_flush, and verifies that no other client has taken over. Concurrent calls share a request. Result:
 * `end`. It is only for logs. */
inkfast_call inkfast_ensure_linearizable(inkfast_handle writer);
/* Waits until the writer has terminated, and fails with the reason. */
inkfast_call inkfast_closed(inkfast_handle writer);
/* Flushes and closes the writer, and withdraws its announcement. Result: `end`. Option: the flag `seal`, which also
 * seals the log. If the flush of a ledger fails, the call still tries to close the ledger after its last confirmed
 * entry, and then fails like the flush. */
inkfast_call inkfast_close(inkfast_handle writer, inkfast_handle options);
/* Sends no request, and has finished when it returns. Result: the flag `is_closed`, `end` (the position of the next
 * record), `unconfirmed_records`, `unconfirmed_bytes`, `oldest_unconfirmed` (an age; may be absent), `latency_us` (in
 * microseconds), `missing_bookies`, `bookie_failures`, and `bookies`, a list of bytes. The writer of a ledger adds
 * `length`, the bytes of its entries, and `last_entry`, its last add confirmed, which may be absent. */
inkfast_call inkfast_status(inkfast_handle writer);

/* ---- Readers ---- */

/* These five return a reader in the field `reader`. The first four send no request, and have finished when they
 * return. */

/* Reads records. Options: `from`, by default the first remaining position; `to`, the exclusive end; the flag `follow`,
 * which waits for new records until the log is sealed, and needs `from`; or only the flag `only_new`, which follows
 * from the end of the log. That end is looked up only while an inkfast_ready runs: let the first one finish.
 * The flag `allow_incomplete` is described at inkfast_ready. */
inkfast_call inkfast_read(inkfast_handle client, const void *log, uint64_t log_length, inkfast_handle options);
/* Reads the records that are confirmed to a writer now. Its own need no request to the metastore. Options: `from` and
 * `to`. */
inkfast_call inkfast_writer_read(inkfast_handle writer, inkfast_handle options);
/* Watches the log's writer. An item has the epoch unless the log does not exist, and the announcement as its bytes,
 * if there is one. */
inkfast_call inkfast_leaders(inkfast_handle client, const void *log, uint64_t log_length);
/* Reads the library's log messages up to a level, from all clients of the process. An item has the level as its
 * position. 1,000 messages are kept, and a message reports how many were dropped. The result also has the handle
 * `subscription`. If you read and free it, the reader ends after the messages so far. */
inkfast_call inkfast_events(int32_t level);
/* Follows a log from a cursor on, and retries while servers are unavailable. A new cursor is created at the first
 * remaining position or, with the flag `at_end`, at the end. The result also has `position`, that of the first item. */
inkfast_call inkfast_consumer(inkfast_handle client, const void *log, uint64_t log_length, const void *cursor,
                              uint64_t cursor_length, inkfast_handle options);

/* Waits until the reader has an item, and collects those that have arrived, up to about 256 KiB. Result: `size`, their
 * total size; 0 is the end. It fails only after all earlier items were taken. After a retryable error, call it again.
 * Any other error is permanent, unless a consumer seeks.
 *
 * A read returns all records that were confirmed before it was opened, or fails with INKFAST_INCOMPLETE after those that
 * are known. Then the writer has crashed or is frozen: call inkfast_recover_ledger or inkfast_take_over, and continue.
 * With the option `allow_incomplete`, the read ends instead, and the last result has the flag `may_be_incomplete`. */
inkfast_call inkfast_ready(inkfast_handle reader);
/* Moves as many whole items into a buffer as fit. Never blocks. Returns their size, which is 0 if the first
 * item does not fit, or a negated error code.
 *
 * An item is its position, epoch and time (8 bytes each), a length (4 bytes), and that many bytes. The numbers are
 * little-endian, and have all bits set if they are absent. An absent length means that there are no bytes. */
int64_t inkfast_take(inkfast_handle reader, void *buffer, uint64_t size);
/* Stores a position in a consumer's cursor: the one after the last record that you have processed. It is safe to
 * retry. Fails with INKFAST_CURSOR_MOVED if someone else has moved the cursor. Of concurrent commits, the one
 * that was called last prevails. */
inkfast_call inkfast_commit(inkfast_handle consumer, uint64_t position);
/* Result: `lag`, the number of positions from the one after the last record that you have processed to the end of the
 * log. Fails with INKFAST_LOG_DELETED if the consumer's log was deleted, even if there is a new one with its name. */
inkfast_call inkfast_lag(inkfast_handle consumer, uint64_t position);
/* Like inkfast_lag, but the result `records` is a number of records: it leaves out gaps and trimmed positions. */
inkfast_call inkfast_records_behind(inkfast_handle consumer, uint64_t position);
/* Discards the items that were not taken, and continues a consumer at a position. */
inkfast_call inkfast_seek(inkfast_handle consumer, uint64_t position);

/* ---- Logs ---- */

/* Result: `first`, `end`, `epoch`, `writer` (bytes), `announcement` (bytes; may be absent), `segment_created_at`,
 * `segments`, `deleted_segments`, `bytes`, and the flags `is_open`, `is_sealed` and `may_be_incomplete`, which says that
 * records from `end` on may be confirmed, as in inkfast_ready. */
inkfast_call inkfast_info(inkfast_handle client, const void *log, uint64_t log_length);
/* Result: `first`, the first position that has not been trimmed. */
inkfast_call inkfast_first(inkfast_handle client, const void *log, uint64_t log_length);
/* Result: `end`, the position of the next record. Fails with INKFAST_INCOMPLETE like a read. */
inkfast_call inkfast_end(inkfast_handle client, const void *log, uint64_t log_length);
/* Finds the last record that the bookies have. Result: `position`, `epoch`, `time` and `record` (bytes), which are all
 * absent if there is none. Call it after a takeover: before, it fails with INKFAST_INCOMPLETE like a read. */
inkfast_call inkfast_last(inkfast_handle client, const void *log, uint64_t log_length);
/* Waits until the log exists. */
inkfast_call inkfast_created(inkfast_handle client, const void *log, uint64_t log_length);
/* Result: `position`, that of the first record written at or after a time. */
inkfast_call inkfast_position_at(inkfast_handle client, const void *log, uint64_t log_length, uint64_t time);
/* The same for a finer clock. The library rounds the time as it does those of records. */
inkfast_call inkfast_position_at_us(inkfast_handle client, const void *log, uint64_t log_length, uint64_t time_us);
/* Looks up the record that the writer with an epoch has appended at a position. Result: `outcome`. */
inkfast_call inkfast_outcome(inkfast_handle client, const void *log, uint64_t log_length, uint64_t epoch,
                             uint64_t position);
/* Deletes the whole segments before a position that all cursors have passed, and that the archiver of the log's policy
 * has copied. Result: `first`, the first remaining position. */
inkfast_call inkfast_trim(inkfast_handle client, const void *log, uint64_t log_length, uint64_t before);
/* The same as inkfast_trim. */
inkfast_call inkfast_trim_consumed(inkfast_handle client, const void *log, uint64_t log_length, uint64_t before);
/* Like inkfast_trim, whatever the cursors and the archiver need. */
inkfast_call inkfast_trim_forced(inkfast_handle client, const void *log, uint64_t log_length, uint64_t before);
/* Like inkfast_trim, for the segments whose records are all older than a time. */
inkfast_call inkfast_trim_older_us(inkfast_handle client, const void *log, uint64_t log_length, uint64_t time_us);
/* Ends the current segment, so that its records can be trimmed. A live writer continues, and is not fenced. Result:
 * `position`, at which the next segment starts. */
inkfast_call inkfast_roll(inkfast_handle client, const void *log, uint64_t log_length);
/* Ends the log permanently, and fences its writer. Result: `end`. */
inkfast_call inkfast_seal(inkfast_handle client, const void *log, uint64_t log_length);
/* Deletes the log with its records and cursors, and fences its writer. */
inkfast_call inkfast_delete(inkfast_handle client, const void *log, uint64_t log_length);

/* Result: the stored options, with the names of inkfast_set_options. */
inkfast_call inkfast_get_options(inkfast_handle client, const void *log, uint64_t log_length);
/* Changes the options for later takeovers. Those that are not set keep their stored values, also in a takeover.
 * Options, with their defaults for a new log: `ensemble` (3), `write_quorum` (3), `ack_quorum` (2), the flags
 * `strict_racks` and `survive_rack_loss`, `group` (bytes; absent), `segment_bytes` (1 GiB) and `segment_age` (1 hour).
 * The flag `no_group` removes the group. */
inkfast_call inkfast_set_options(inkfast_handle client, const void *log, uint64_t log_length, inkfast_handle options);
/* Result: the retention policy, with the names of inkfast_set_retention. A limit that is not set is absent. */
inkfast_call inkfast_retention(inkfast_handle client, const void *log, uint64_t log_length);
/* Changes the retention policy. Options: `age`, `bytes`, the flag `ignores_cursors`, and `archived_by` (bytes), the
 * client that must have archived a record before it is deleted. Those that are not set keep their stored values, and
 * the flags `no_age`, `no_bytes` and `no_archived_by` remove one. A call without any option removes the policy, and
 * `ignores_cursors` alone is invalid. */
inkfast_call inkfast_set_retention(inkfast_handle client, const void *log, uint64_t log_length, inkfast_handle options);

/* Result: `names` and `values`, two lists of bytes; and `log_id` and `version`, for inkfast_set_properties. */
inkfast_call inkfast_properties(inkfast_handle client, const void *log, uint64_t log_length);
/* Replaces all properties by `values`, a set of options with bytes, of at most 16 KiB. Fails with
 * INKFAST_PROPERTIES_CHANGED if they have changed since they were read. Result: `version`, the new one. */
inkfast_call inkfast_set_properties(inkfast_handle client, const void *log, uint64_t log_length, uint64_t log_id,
                                    uint64_t version, inkfast_handle values);

/* Result: `names`, a list of bytes, and the list `positions`. */
inkfast_call inkfast_cursors(inkfast_handle client, const void *log, uint64_t log_length);
/* Result: `position` and `version`. Both are 0 if the cursor does not exist. */
inkfast_call inkfast_cursor_get(inkfast_handle client, const void *log, uint64_t log_length, const void *cursor,
                                uint64_t cursor_length);
/* Moves a cursor if it still has a version. Result: `version`, the new one. */
inkfast_call inkfast_cursor_set(inkfast_handle client, const void *log, uint64_t log_length, const void *cursor,
                                uint64_t cursor_length, uint64_t position, uint64_t version);
/* Deletes a cursor. */
inkfast_call inkfast_cursor_delete(inkfast_handle client, const void *log, uint64_t log_length, const void *cursor,
                                   uint64_t cursor_length);

#ifdef __cplusplus
}
#endif

#endif
