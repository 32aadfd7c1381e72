//! Limits of requests and of the stored keys. Sizes are in bytes.

use std::time::Duration;

use inkfast_wire::FRAME_BYTES_MAX;

/// The maximum length of a key, a sequence name, or the prefix of a scan or watch. Keys must not be
/// empty.
pub const KEY_BYTES_MAX: usize = 1024;
/// The maximum size of a value.
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// The maximum number of conditions and writes in a transaction, counted together.
pub const TRANSACTION_OPERATIONS_MAX: usize = 1024;
/// The maximum size of a transaction: its keys, its values, and [`OPERATION_BYTES`] for each
/// condition and write.
pub const TRANSACTION_BYTES_MAX: usize = (2 << 20) - 1024;
/// The overhead of a condition, of a write, and of an entry of a page, beside its key and value.
pub const OPERATION_BYTES: usize = 64;
/// The maximum number of entries in a page.
pub const PAGE_ENTRIES_MAX: usize = 1000;
/// The maximum size of a page, counted like a transaction.
pub const PAGE_BYTES_MAX: usize = TRANSACTION_BYTES_MAX;
/// The maximum number of keys attached to a lease.
pub const LEASE_KEYS_MAX: usize = TRANSACTION_OPERATIONS_MAX;
/// The maximum number of concurrent leases.
pub const LEASES_MAX: u64 = 100_000;
/// The minimum TTL of a lease.
pub const LEASE_TTL_MIN: Duration = Duration::from_millis(1);
/// The maximum TTL of a lease.
pub const LEASE_TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The maximum number of values allocated from a sequence at once.
pub const SEQUENCE_BLOCK_MAX: u64 = 1 << 32;
/// The maximum length of a member's address.
pub const ADDRESS_BYTES_MAX: usize = 255;

// Encoded, it fits a frame.
const _: () = assert!(TRANSACTION_BYTES_MAX + 1024 <= FRAME_BYTES_MAX);
const _: () =
    assert!(KEY_BYTES_MAX + VALUE_BYTES_MAX + 2 * OPERATION_BYTES <= TRANSACTION_BYTES_MAX);
