//! Creates a log from its archived records, at their positions.

use std::ops::Range;

use futures::stream::TryStreamExt;
use inkfast::{Client, Error, Log, LogWriter, Record};
use inkfast_catalog::logs::ChangeDetails;
use inkfast_protocol::log::{LogMetadata, LogTransaction};
use inkfast_protocol::writer::CasOutcome;

use crate::Archive;
use crate::index::{Index, Plan};
use crate::reader::read;

/// How often a change of the metadata is tried.
const TRIES_MAX: usize = 10;

/// A restore that has not begun.
pub struct Restore {
    index: Index,
    /// The positions that it copies.
    pub positions: Range<u64>,
    /// The position at which the archive continues, if the restore ends at a hole.
    pub hole_end: Option<u64>,
}

impl Restore {
    /// Decides what to restore: from a position or the first one, up to a position, the end or the first hole.
    pub fn plan(index: Index, from: Option<u64>, before: Option<u64>) -> Result<Self, Error> {
        let all = index.positions();
        let wanted = from.unwrap_or(all.start)..before.unwrap_or(all.end).min(all.end);
        let Plan { end, obstacle, .. } = index.plan(wanted.clone());
        let hole_end = match obstacle {
            Some(Error::Lost { to, .. }) if wanted.start < end => Some(to),
            Some(error) => return Err(error),
            None if wanted.is_empty() => {
                return Err(Error::Invalid(format!(
                    "nothing to restore: the archive has log {} from position {} and before {}",
                    index.log.name, all.start, all.end
                )));
            }
            None => None,
        };
        Ok(Self { index, positions: wanted.start..end, hole_end })
    }

    /// Fills the log that this writer has just created, and reports the number of records so far. The client must be an
    /// admin. With `leaves_gap`, the next writer skips the positions that the original log may have used.
    pub async fn run(
        self,
        (client, log, mut writer): (&Client, &Log, LogWriter),
        archive: &Archive,
        leaves_gap: bool,
        report: impl Fn(u64),
    ) -> Result<(), Error> {
        let first = self.positions.start;
        if first > 0 {
            assert_eq!(writer.close().await?, 0, "a log with records would be moved");
            amend(client, log, writer.epoch(), |it| it.segments[0].first = first).await?;
            writer = log.take_over().after(writer.epoch()).await?;
        }
        let mut batches = read(archive, self.index, self.positions);
        while let Some(batch) = batches.try_next().await? {
            let end = batch.last().map_or(first, |last| last.position + 1);
            for Record { position, bytes, .. } in batch {
                // A failure also fails the later appends, and the flush.
                let found = writer.append(bytes).await?.position();
                if found != position {
                    return Err(Error::Invalid(format!(
                        "record {position} has got position {found}"
                    )));
                }
            }
            report(end - first);
        }
        writer.flush().await?;
        writer.close().await?;
        match leaves_gap {
            true => amend(client, log, writer.epoch(), |it| it.restored = true).await,
            false => Ok(()),
        }
    }
}

/// Changes the metadata of a log, unless another writer has taken it over. The change must be safe to repeat.
async fn amend(
    client: &Client,
    log: &Log,
    epoch: u64,
    change: impl Fn(&mut LogMetadata),
) -> Result<(), Error> {
    let fenced = || Error::Fenced(format!("log {}", log.name()));
    for _ in 0..TRIES_MAX {
        let known = client.catalog().log(log.name()).await?;
        let mut known = known
            .filter(|it| it.value.epoch.get() == epoch && !it.value.deleting)
            .ok_or_else(fenced)?;
        change(&mut known.value);
        let change = LogTransaction {
            version: Some(known.version),
            log: Some(known.value),
            ledgers: Vec::new(),
        };
        if let CasOutcome::Won(_) =
            client.catalog().commit_log(log.name(), &change, &ChangeDetails::default()).await?
        {
            return Ok(());
        }
    }
    Err(Error::TimedOut { what: format!("changing log {}", log.name()) })
}
