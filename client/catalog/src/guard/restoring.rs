//! The lock of a log that is being restored from an archive. The command uses the admin's certificate if it has one,
//! so the lock holds for admins too.

use inkfast_metastore::Transaction;
use inkfast_metastore::guard::ReadKey;
use inkfast_metastore::state::StateError;
use inkfast_protocol::log::{LogMetadata, being_restored};
use inkfast_wire::{PeerName, Role};

use super::written;
use crate::value::Value;
use crate::{Key, Kind};

/// Defers each change of a locked log, except its deletion and the steps of its restore.
///
/// Returns the reason to wait, or `None` if the transaction may proceed.
pub(super) fn defer(
    caller: &PeerName,
    transaction: &Transaction,
    read: &ReadKey<'_>,
) -> Result<Option<String>, StateError> {
    for write in transaction.writes.iter().filter(|it| it.key().starts_with(Kind::Log.prefix())) {
        let Some(Key::Log(name)) = Key::parse(write.key()) else { continue };
        let Some(before) = locked(&name, read)? else { continue };
        let Some(after) = written::<LogMetadata>(write).filter(|it| !it.deleting) else { continue };

        // A step of the restore keeps the restore state, or ends the restore with the same epoch and first segment. A
        // trim drops the state too, but changes the first segment.
        let is_restore = after.restoring.is_some()
            || (after.epoch, after.segments[0]) == (before.epoch, before.segments[0]);
        if caller.role != Role::Admin || !is_restore {
            return Ok(Some(being_restored(&name)));
        }
    }
    Ok(None)
}

fn locked(name: &str, read: &ReadKey<'_>) -> Result<Option<LogMetadata>, StateError> {
    let found = read(&Key::Log(name.to_owned()).to_string())?;
    let log = found.and_then(|found| LogMetadata::of(&found).ok());
    Ok(log.filter(|log| log.is_locked() && !log.deleting))
}
