//! Advances all counters when an old copy of the state, such as a backup, is restored.

use std::time::Duration;

use super::rows::{COUNTERS, GENERATION, RowsMut, SEQUENCES, key_row, read, text, write};
use super::{end_lease, generation, leases, rows_with_prefix, scan};
use crate::error::StateError;
use crate::keys::{KeyValue, Scan};
use crate::proto::{Counters, StoredGeneration, StoredKey, StoredSequence};

/// The minimum amount by which a restore advances the counters. No cluster uses this many numbers
/// between two backups.
pub const LEAP: u64 = 1 << 32;

/// The earliest possible time of a restore, as Unix time: the beginning of 2026.
#[doc(hidden)]
pub const FIRST_RESTORE: Duration = Duration::from_secs(1_767_225_600);
/// More numbers than a cluster can issue in a millisecond. They reach 2^53 in the year 2165.
#[doc(hidden)]
pub const NUMBERS_PER_MS: u64 = 1 << 11;

/// Raises all counters of an old copy of the state past every number that may have been used since
/// the copy was made.
///
/// The revision, the lease ids and all sequences advance by [`LEAP`], or to `floor` if that is
/// higher. If the same copy is restored twice, the second restore needs a higher floor.
///
/// The [generation] becomes `floor`, and at least one more than before.
///
/// All keys get the new revision as their version, so conditions on older versions fail. All leases
/// are revoked and their keys deleted, so their holders notice the restore.
pub fn leap(rows: &mut impl RowsMut, floor: u64) -> Result<(), StateError> {
    let advance = |what: &str, number: u64| {
        let overflow =
            || StateError(format!("cannot advance {what} by {LEAP}: {number} is too high"));
        number.checked_add(LEAP).map(|sum| sum.max(floor)).ok_or_else(overflow)
    };

    let mut counters = read::<Counters>(rows, COUNTERS)?.unwrap_or_default();
    let new_revision = advance("the revision", counters.revision)?;
    for lease in leases(rows)? {
        // No watch exists before the state is used, so the changes are not needed.
        let _ = end_lease(rows, &mut counters, lease, &mut Vec::new())?;
    }

    counters.revision = new_revision;
    counters.last_lease = advance("the last lease id", counters.last_lease)?;
    counters.new_sequence = advance("the first number of new sequences", counters.new_sequence)?;
    write(rows, COUNTERS, &counters)?;

    let number = floor.max(generation(rows)? + 1);
    write(rows, GENERATION, &StoredGeneration { number })?;

    for row in rows_with_prefix(rows, SEQUENCES.to_vec())? {
        let sequence = read::<StoredSequence>(rows, &row)?.unwrap_or_default();
        let what = format!("the sequence {:?}", text(&row, SEQUENCES.len())?);
        write(rows, &row, &StoredSequence { next: advance(&what, sequence.next)? })?;
    }
    renew_versions(rows, new_revision)
}

/// Sets the version of all keys. No key has a lease at this point.
fn renew_versions(rows: &mut impl RowsMut, version: u64) -> Result<(), StateError> {
    // The empty prefix matches all keys.
    let mut next_scan = Scan::new("");
    loop {
        let page = scan(rows, &next_scan)?;
        next_scan.after = page.entries.last().map(|last| last.key.clone());
        for KeyValue { key, value, .. } in page.entries {
            write(rows, &key_row(&key), &StoredKey { version, lease: None, value })?;
        }
        if !page.more {
            return Ok(());
        }
    }
}
