//! Turns the journal records that were read into the entries that were requested.

use bytes::{BufMut, BytesMut};
use inkfast_protocol::{EntryId, Run};

use crate::index::EntryLocation;
use crate::journal::{ReadError, RecordLocation};

/// An entry, and where it is stored.
pub(super) type StoredEntry = (EntryId, EntryLocation);

/// Returns whether one read of a record serves an entry and the next one.
pub(super) fn shares_record(one: &StoredEntry, next: &StoredEntry) -> bool {
    one.1 == next.1 && one.0 < next.0
}

/// Passes the entries that [share a record](shares_record) to `emit`: all of them, or none and returns an error. The
/// record is, and each entry will be, preceded by `headroom` bytes. `wanted` must not be empty, and its ids ascend.
pub(super) fn unpack(
    record: BytesMut,
    wanted: &[StoredEntry],
    headroom: usize,
    mut emit: impl FnMut(BytesMut),
) -> Result<(), ReadError> {
    let (first_wanted, location) = wanted[0];
    // A packed record holds a run. Any other record is a single entry already.
    if !location.is_packed() {
        emit(record);
        return Ok(());
    }

    // The entries get new checksums, which would hide corruption. So `decode` first verifies the writer's checksum.
    let run = Run::decode(record.freeze().slice(headroom..)).ok();
    let (last_wanted, _) = wanted[wanted.len() - 1];
    let Some(run) = run.filter(|run| run.first() <= first_wanted && last_wanted <= run.last())
    else {
        let RecordLocation { file, offset, .. } = location.record;
        return Err(ReadError::Corrupt { file: file.to_string(), offset });
    };

    let average_entry_bytes = headroom + run.unpacked_bytes().div_ceil(run.count().into());
    let mut buffer = BytesMut::with_capacity(average_entry_bytes * wanted.len());
    let mut parts = run.parts();
    for (entry, _) in wanted {
        let part = parts.find(|part| part.header().entry == *entry);
        buffer.put_bytes(0, headroom);
        part.expect("the ids ascend within the run").write_to(&mut buffer);
        emit(buffer.split());
    }
    Ok(())
}
