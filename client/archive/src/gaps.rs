//! Notes how far gaps have moved the positions of a log, so that a restore does not use them again.
//!
//! Suppose that a log is restored with the records 0..10, and archived. Its next writer begins at `GAP + 10`, but no
//! object shows that, so the writer after a second restore would begin there too. A restore therefore notes that
//! position before it creates the log, and the archiver notes how far the writers have got. The notes belong to the log's name, because a log without records has no folder.

use bytes::Bytes;
use inkfast::Error;
use inkfast_protocol::log::{GAP, LogMetadata};
use uuid::Uuid;

use crate::Archive;
use crate::listing::{LARGE_PAGE, Pages};
use crate::names::{ObjectName, gaps_folder};
use crate::restore::{POSITION_MAX, RestorePlan};

/// A noted position is rounded down to a multiple of this, so that appends rarely need a new note. A restore skips at
/// least half a gap after it.
const STEP: u64 = GAP / 64;

/// Returns the position of the next record of a log that ends at `end`.
pub(crate) const fn next_position(log: &LogMetadata, end: u64) -> u64 {
    if log.restored.is_some() { end.saturating_add(GAP) } else { end }
}

/// Returns the position to note for a log that ends at `end`, or `None` if the log cannot have a gap.
pub(crate) const fn gap_note(log: &LogMetadata, end: u64) -> Option<u64> {
    let next = next_position(log, end);
    if next < GAP { None } else { Some(next / STEP * STEP) }
}

#[doc(hidden)]
impl Archive {
    /// Stores a note in the archive with this id, unless that has the same or a higher one.
    pub(crate) async fn note_gap(&self, id: Uuid, name: &str, position: u64) -> Result<(), Error> {
        if position <= self.noted_position(name).await? {
            return Ok(());
        }
        let path = format!("{}/{}", gaps_folder(name), ObjectName::prefix(position));
        self.store(id, &path, Bytes::new()).await
    }

    /// Notes where the next writer of a restored log can begin, if that leaves a gap.
    pub(crate) async fn note_planned_gap(
        &self,
        name: &str,
        plan: &RestorePlan,
    ) -> Result<(), Error> {
        let Some(position) = plan.next_writer_max() else { return Ok(()) };
        if self.is_read_only {
            return Ok(());
        }
        let noted = self.note_gap(self.id().await?, name, position / STEP * STEP).await;
        noted.map_err(|error| match error {
            Error::Invalid(why) => Error::Invalid(format!(
                "cannot note the gap of log {name} in the archive, so a later restore could use its positions again: \
                 allow writes under trims/, or accept that with --read-only-archive ({why})"
            )),
            error => error,
        })
    }

    /// Returns the highest position that is noted for a name, or 0.
    pub async fn noted_position(&self, name: &str) -> Result<u64, Error> {
        let mut highest = 0;
        let mut pages = Pages::new(self, gaps_folder(name), LARGE_PAGE);
        while let Some(page) = pages.next().await? {
            for entry in page {
                if let Ok(position) = entry.name.parse::<u64>()
                    && position <= POSITION_MAX
                {
                    highest = highest.max(position);
                }
            }
        }
        Ok(highest)
    }
}
