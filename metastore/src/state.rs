//! The state of a metastore, and the commands that change it.
//!
//! The state is a map of [`Rows`], which commands change through [`apply`]. That function uses no
//! clock and no randomness, so the same commands in the same order produce the same rows and
//! responses on every member.
//!
//! Two structures exist only in memory, and each member builds its own: the [`LeaseDeadlines`], and
//! the [`ChangeFeed`] with the recent changes for watches.
//!
//! The functions of commands return nested results, also under the alias `Outcome`. The outer error is a storage
//! failure. The inner result is the response to the client, so `Ok(Err(..))` rejects a request.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use uuid::Uuid;

use crate::error::Error;
use crate::keys::{Change, KeyValue, LeaseId, Page, Scan, Version};
use crate::limits::{
    LEASE_KEYS_MAX, LEASES_MAX, OPERATION_BYTES, PAGE_BYTES_MAX, PAGE_ENTRIES_MAX,
};
use crate::messages::{decode_answer, encode_answer};
use crate::proto::{
    Counters, StoredGeneration, StoredKey, StoredLease, StoredRequest, StoredSequence,
};
use crate::transaction::{Condition, Transaction, Write};

mod change_feed;
mod leap;
mod lease_deadlines;
mod rows;

pub use crate::command::{Answer, ChangeBatch, Command, OPERATIONS_VERSION, Operation};
pub use crate::error::StateError;
pub use change_feed::{
    ChangeFeed, PROGRESS_INTERVAL, RECENT_BYTES_MAX, RECENT_CHANGES_MAX, WATCHERS_MAX, Watcher,
};
pub use leap::{FIRST_RESTORE, LEAP, NUMBERS_PER_MS, leap};
pub use lease_deadlines::{LeaseDeadlines, LeaseTerms};
use rows::{
    COUNTERS, GENERATION, LEASES, decode, key_row, lease_key_row, lease_row, order_row, read,
    request_row, sequence_row, text, write,
};
pub use rows::{Rows, RowsMut};

/// How long responses are stored to deduplicate retries, in milliseconds of command time. At 5,000
/// writes per second they take about 60 MB on disk.
pub const REMEMBERED_MS: u64 = 60 * 1000;
/// The most old answers that one command removes, so that no command takes long.
const FORGOTTEN_PER_COMMAND: usize = 4;

/// Applies a command to the rows, and returns the response to its request. Appends the changed keys
/// to `changes`.
///
/// A retry, which is a command with the id of an earlier request, changes nothing and gets the
/// stored response. After a [`StateError`] the command may be partially applied: roll the rows
/// back.
pub fn apply(
    rows: &mut impl RowsMut,
    command: Command,
    changes: &mut Vec<Change>,
) -> Result<Result<Answer, Error>, StateError> {
    let Command { request, time_ms, operation } = command;
    if let Some(answer) = rows.get(&request_row(request))? {
        return decode_answer(answer).map_err(StateError);
    }
    let mut counters = read::<Counters>(rows, COUNTERS)?.unwrap_or_default();
    // The time of the state never goes back, even if a command has an earlier time than its predecessor.
    let time_ms = time_ms.max(counters.time_ms);
    counters.time_ms = time_ms;
    // `operations` is the highest version of any applied operation. It stays unset for version 1, because all
    // members must have identical rows, whichever release has applied an entry.
    if operation.version() > 1 {
        counters.operations = counters.operations.max(operation.version());
    }

    let answer = match operation {
        Operation::Commit(transaction) => commit(rows, &mut counters, transaction, changes)?,
        Operation::NextSequence { name, count } => next_sequence(rows, &counters, &name, count)?,
        Operation::GrantLease { ttl } => grant_lease(rows, &mut counters, ttl, None)?,
        Operation::GrantOwnedLease { ttl, owner } => {
            grant_lease(rows, &mut counters, ttl, Some(owner))?
        }
        Operation::EndLease(lease) => end_lease(rows, &mut counters, lease, changes)?,
    };

    // Store the response for retries, and queue it for its expiry.
    forget_old_answers(rows, &mut counters, time_ms)?;
    let remembered = StoredRequest { request: request.into_bytes().to_vec().into(), time_ms };
    write(rows, &order_row(counters.next_serial), &remembered)?;
    counters.next_serial += 1;
    rows.insert(&request_row(request), &encode_answer(answer.clone()))?;
    write(rows, COUNTERS, &counters)?;
    Ok(answer)
}

/// Reads a key. Returns `None` if it does not exist.
pub fn get(rows: &impl Rows, key: &str) -> Result<Option<KeyValue>, StateError> {
    let stored = read::<StoredKey>(rows, &key_row(key))?;
    Ok(stored.map(|stored| stored.into_key_value(key.into())))
}

/// Reads a page of a scan. It has at least one entry if any key matches, however large it is.
pub fn scan(rows: &impl Rows, scan: &Scan) -> Result<Page, StateError> {
    let prefix = key_row(&scan.prefix);
    // The page continues after the key `after`, unless that key sorts before all keys with the prefix.
    let start = match &scan.after {
        Some(after) if key_row(after) >= prefix => Bound::Excluded(key_row(after)),
        _ => Bound::Included(prefix.clone()),
    };
    let limit = scan.limit.min(PAGE_ENTRIES_MAX);
    let revision = revision(rows)?;

    let mut page = Page { entries: Vec::new(), more: false, revision };
    let mut bytes = 0;
    for row in rows.walk(start)? {
        let (row, value) = row?;
        if !row.starts_with(&prefix) {
            break;
        }
        // The key follows the one byte that gives the kind of the row.
        let key = text(&row, 1)?;
        let entry = decode::<StoredKey>(&row, value)?.into_key_value(key);
        // `OPERATION_BYTES` is the overhead of an entry beside its key and value.
        bytes += entry.key.len() + entry.value.len() + OPERATION_BYTES;
        if page.entries.len() == limit || bytes > PAGE_BYTES_MAX {
            page.more = true;
            break;
        }
        page.entries.push(entry);
    }
    Ok(page)
}

/// Returns the TTL of a lease, or `None` if the lease does not exist.
pub fn lease_ttl(rows: &impl Rows, lease: LeaseId) -> Result<Option<Duration>, StateError> {
    Ok(lease_terms(rows, lease)?.map(|terms| terms.ttl))
}

/// Returns the TTL and the owner of a lease, or `None` if the lease does not exist.
pub fn lease_terms(rows: &impl Rows, lease: LeaseId) -> Result<Option<LeaseTerms>, StateError> {
    let stored = read::<StoredLease>(rows, &lease_row(lease.get()))?;
    Ok(stored.map(|it| LeaseTerms { ttl: Duration::from_millis(it.ttl_ms), owner: it.owner }))
}

/// Returns whether the certificate with this name may use a lease, or `None` if the lease does not
/// exist. Anyone may use a lease without an owner.
pub fn may_use_lease(
    rows: &impl Rows,
    lease: LeaseId,
    name: &str,
) -> Result<Option<bool>, StateError> {
    let stored = read::<StoredLease>(rows, &lease_row(lease.get()))?;
    Ok(stored.map(|stored| stored.owner.is_none_or(|owner| owner == name)))
}

/// Returns the response to an applied request, as long as it is [stored](REMEMBERED_MS).
pub fn answer_to(
    rows: &impl Rows,
    request: Uuid,
) -> Result<Option<Result<Answer, Error>>, StateError> {
    let answer = rows.get(&request_row(request))?;
    answer.map(|answer| decode_answer(answer).map_err(StateError)).transpose()
}

/// Returns the error for the first condition that does not hold, or `None` if all hold.
pub fn conflict(rows: &impl Rows, conditions: &[Condition]) -> Result<Option<Error>, StateError> {
    for condition in conditions {
        let stored = read::<StoredKey>(rows, &key_row(condition.key()))?;
        // In both the found and the expected version, `None` means that the key is absent.
        let found = stored.map(|stored| Version::new(stored.version));
        let expected = match condition {
            Condition::Absent { .. } => None,
            Condition::At { version, .. } => Some(*version),
        };
        if found != expected {
            return Ok(Some(Error::Conflict { key: condition.key().into(), found }));
        }
    }
    Ok(None)
}

/// Returns the highest version of any operation applied so far.
pub fn operations_version(rows: &impl Rows) -> Result<u32, StateError> {
    Ok(read::<Counters>(rows, COUNTERS)?.unwrap_or_default().operations.max(1))
}

/// Returns all leases.
pub fn leases(rows: &impl Rows) -> Result<Vec<LeaseId>, StateError> {
    rows_with_prefix(rows, LEASES.to_vec())?
        .iter()
        .map(|row| match row[LEASES.len()..].try_into() {
            Ok(number) => Ok(LeaseId::new(u64::from_be_bytes(number))),
            Err(_) => Err(StateError(format!("row {}: not a valid lease key", row.escape_ascii()))),
        })
        .collect()
}

/// Returns the current revision, which is 0 in an empty store.
pub fn revision(rows: &impl Rows) -> Result<Version, StateError> {
    Ok(Version::new(read::<Counters>(rows, COUNTERS)?.unwrap_or_default().revision))
}

/// Returns the generation of the state. It starts at 0, and each restore [increases](leap) it.
/// Clients and bookies reject members of earlier generations.
pub fn generation(rows: &impl Rows) -> Result<u64, StateError> {
    Ok(read::<StoredGeneration>(rows, GENERATION)?.unwrap_or_default().number)
}

/// Returns the [time](Command::time_ms) of the state: the highest of any applied command.
pub fn time_ms(rows: &impl Rows) -> Result<u64, StateError> {
    Ok(read::<Counters>(rows, COUNTERS)?.unwrap_or_default().time_ms)
}

/// Returns the next number of a sequence, or 0 if it was never used.
#[doc(hidden)]
pub fn next_number(rows: &impl Rows, sequence: &str) -> Result<u64, StateError> {
    Ok(read::<StoredSequence>(rows, &sequence_row(sequence))?.unwrap_or_default().next)
}

/// The response to a command. The outer error is a storage error.
///
/// Responses are stored in the rows, including the text of errors. Changing such a text makes the
/// rows differ between members of different releases.
type Outcome = Result<Result<Answer, Error>, StateError>;

/// Applies all writes at one new revision, unless a condition does not hold or a lease is missing or full.
fn commit(
    rows: &mut impl RowsMut,
    counters: &mut Counters,
    transaction: Transaction,
    changes: &mut Vec<Change>,
) -> Outcome {
    if let Some(conflict) = conflict(rows, &transaction.conditions)? {
        return Ok(Err(conflict));
    }
    if let Err(refusal) = check_leases(rows, &transaction.writes)? {
        return Ok(Err(refusal));
    }

    counters.revision += 1;
    let revision = Version::new(counters.revision);
    for write in transaction.writes {
        match write {
            Write::Put { key, value, lease } => {
                let version = revision.get();
                let stored = StoredKey { version, lease: lease.map(LeaseId::get), value };
                changes.push(put(rows, key, stored)?);
            }
            Write::Delete { key } => {
                if let Some(change) = delete(rows, key, revision)? {
                    changes.push(change);
                }
            }
        }
    }
    Ok(Ok(Answer::Committed(revision)))
}

/// Checks that the leases of all writes exist and stay within their number of keys.
fn check_leases(rows: &impl Rows, writes: &[Write]) -> Result<Result<(), Error>, StateError> {
    let mut written_by_lease = BTreeMap::<u64, Vec<&str>>::new();
    for write in writes {
        if let Write::Put { key, lease: Some(lease), .. } = write {
            written_by_lease.entry(lease.get()).or_default().push(key);
        }
    }

    for (lease, written_keys) in written_by_lease {
        if lease_ttl(rows, LeaseId::new(lease))?.is_none() {
            return Ok(Err(Error::LeaseNotFound));
        }
        // In the set, a written key that the lease already has counts only once.
        let mut keys = rows_with_prefix(rows, lease_key_row(lease, ""))?;
        for key in written_keys {
            keys.insert(lease_key_row(lease, key));
        }
        if keys.len() > LEASE_KEYS_MAX {
            return Ok(Err(Error::bad_request(format!(
                "lease {lease} would have {} keys: the limit is {LEASE_KEYS_MAX}, grant another",
                keys.len()
            ))));
        }
    }
    Ok(Ok(()))
}

/// Reserves the next `count` numbers of the sequence `name`, and responds with their range.
fn next_sequence(rows: &mut impl RowsMut, counters: &Counters, name: &str, count: u64) -> Outcome {
    let row = sequence_row(name);
    let stored = read::<StoredSequence>(rows, &row)?;
    // A sequence without a row starts at `new_sequence`, which is above all numbers from before a restore.
    let first = stored.map_or(counters.new_sequence, |sequence| sequence.next);
    let Some(next) = first.checked_add(count) else {
        return Ok(Err(Error::bad_request(format!("the sequence {name:?} has no more numbers"))));
    };
    write(rows, &row, &StoredSequence { next })?;
    Ok(Ok(Answer::Sequence(first..next)))
}

/// Creates a lease with the next unused id. `owner` is the name in a certificate; anyone may use a lease without one.
fn grant_lease(
    rows: &mut impl RowsMut,
    counters: &mut Counters,
    ttl: Duration,
    owner: Option<String>,
) -> Outcome {
    if counters.leases >= LEASES_MAX {
        return Ok(Err(Error::bad_request(format!(
            "too many leases: the limit is {LEASES_MAX}, end some or wait until they expire"
        ))));
    }

    counters.leases += 1;
    counters.last_lease += 1;
    let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
    write(rows, &lease_row(counters.last_lease), &StoredLease { ttl_ms, owner })?;
    Ok(Ok(Answer::Granted(LeaseId::new(counters.last_lease))))
}

/// Removes a lease, and deletes its keys at one new revision. A lease without keys uses no revision.
fn end_lease(
    rows: &mut impl RowsMut,
    counters: &mut Counters,
    lease: LeaseId,
    changes: &mut Vec<Change>,
) -> Outcome {
    if lease_ttl(rows, lease)?.is_none() {
        return Ok(Err(Error::LeaseNotFound));
    }

    // Each key of the lease has an index row, whose name is this prefix followed by the key.
    let prefix = lease_key_row(lease.get(), "");
    let keys = rows_with_prefix(rows, prefix.clone())?;
    if !keys.is_empty() {
        counters.revision += 1;
    }
    for row in keys {
        let key = text(&row, prefix.len())?;
        if let Some(change) = delete(rows, key, Version::new(counters.revision))? {
            changes.push(change);
        }
    }

    rows.remove(&lease_row(lease.get()))?;
    counters.leases -= 1;
    Ok(Ok(Answer::Done))
}

/// Writes a key, and moves it from its old lease to its new one. Returns the change for watches.
fn put(rows: &mut impl RowsMut, key: String, stored: StoredKey) -> Result<Change, StateError> {
    take_off_lease(rows, &key)?;
    if let Some(lease) = stored.lease {
        // This index row needs no value: its name says that the key belongs to the lease.
        rows.insert(&lease_key_row(lease, &key), &[])?;
    }
    write(rows, &key_row(&key), &stored)?;

    // Copy the value: it may be a slice of a much larger frame, which would stay in memory.
    let value = Bytes::copy_from_slice(&stored.value);
    let now = StoredKey { value, ..stored }.into_key_value(key.clone());
    Ok(Change { revision: now.version, key, now: Some(now) })
}

/// Deletes a key, and removes it from its lease. Returns the change for watches, or `None` if the key was absent.
fn delete(
    rows: &mut impl RowsMut,
    key: String,
    revision: Version,
) -> Result<Option<Change>, StateError> {
    let exists = take_off_lease(rows, &key)?;
    if !exists {
        return Ok(None);
    }
    rows.remove(&key_row(&key))?;
    Ok(Some(Change { revision, key, now: None }))
}

/// Removes a key from its lease, if it has one. Returns false if the key is absent.
fn take_off_lease(rows: &mut impl RowsMut, key: &str) -> Result<bool, StateError> {
    let stored = read::<StoredKey>(rows, &key_row(key))?;
    if let Some(StoredKey { lease: Some(lease), .. }) = stored {
        rows.remove(&lease_key_row(lease, key))?;
    }
    Ok(stored.is_some())
}

/// Removes the oldest answers if their time is over. One command removes more than it adds, so the
/// queue shrinks after a burst.
fn forget_old_answers(
    rows: &mut impl RowsMut,
    counters: &mut Counters,
    now_ms: u64,
) -> Result<(), StateError> {
    for _ in 0..FORGOTTEN_PER_COMMAND {
        // The order rows are a queue of the stored responses, numbered by serial. A missing row means that it is empty.
        let row = order_row(counters.oldest_serial);
        let Some(oldest) = read::<StoredRequest>(rows, &row)? else {
            return Ok(());
        };
        if now_ms < oldest.time_ms.saturating_add(REMEMBERED_MS) {
            return Ok(());
        }

        let request = Uuid::from_slice(&oldest.request)
            .map_err(|error| StateError(format!("row {}: {error}", row.escape_ascii())))?;
        rows.remove(&row)?;
        rows.remove(&request_row(request))?;
        counters.oldest_serial += 1;
    }
    Ok(())
}

/// Returns the keys of all rows with a prefix. Use it only where they are few.
fn rows_with_prefix(rows: &impl Rows, prefix: Vec<u8>) -> Result<BTreeSet<Vec<u8>>, StateError> {
    let mut row_keys = BTreeSet::new();
    for row in rows.walk(Bound::Included(prefix.clone()))? {
        let (row, _) = row?;
        // The rows are sorted, so no later row has the prefix if this one lacks it.
        if !row.starts_with(&prefix) {
            break;
        }
        row_keys.insert(row);
    }
    Ok(row_keys)
}

#[cfg(test)]
mod tests;
