//! Tailing reads. Bookies push new entries, and a range read takes a long backlog.

use inkfast_protocol::{Entry, EntryId, EntrySlice};

use super::reader::LedgerReader;
use super::tail_driver::TailDriver;
use super::{delivery, range};
use crate::{Error, Items};

/// A range read with this window holds no more than a tail may.
const CATCH_UP_WINDOW_BYTES: usize = 1 << 20;

impl LedgerReader {
    /// Tails the ledger starting at an entry, which need not exist yet. Yields each entry in order once it is
    /// confirmed, until the ledger is closed.
    ///
    /// The stream stops after the ledger's last entry, with [`Error::LedgerDeleted`] if the ledger was deleted, with
    /// [`Error::EntriesLost`] at an entry whose loss an admin has accepted, or
    /// with [`Error::PermissionDenied`] if the client is blocked or loses its permission. If no bookie can return
    /// a confirmed entry, it yields [`Error::Unreadable`] and then [tries again](Items). While no new entry is
    /// confirmed, it waits, even if all bookies and the metastore are unreachable.
    ///
    /// The bookies push the entries. If one fails, is slow or is missing an entry, another takes over. The
    /// stream buffers at most 4 MiB, or 64 KiB per bookie of the ensemble if that is more, plus one entry per
    /// bookie.
    ///
    /// ```
    /// use futures::TryStreamExt;
    /// use inkfast::{CreateOptions, EntryId};
    ///
    /// # use inkfast_testing::Cluster;
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = Cluster::start(3).await?;
    /// # let client = cluster.client().await?;
    /// let writer = client.create_ledger(CreateOptions::default()).await?;
    /// let reader = client.open_ledger(writer.id()).await?;
    /// let mut entries = reader.tail(EntryId::FIRST);
    ///
    /// writer.append("news").await?.await?;
    /// assert_eq!(entries.try_next().await?.unwrap().payload(), "news");
    ///
    /// writer.close().await?;
    /// assert!(entries.try_next().await?.is_none()); // the end of the ledger
    /// # Ok(())
    /// # }
    /// ```
    pub fn tail(&self, from: EntryId) -> Items<Entry> {
        self.tail_batches(from).split(EntrySlice::into_entries)
    }

    /// Like [`tail`](Self::tail), without a copy of each entry.
    pub(crate) fn tail_batches(&self, from: EntryId) -> Items<Vec<EntrySlice>> {
        let mut reader = self.clone();
        reader.window_bytes = Some(CATCH_UP_WINDOW_BYTES);
        delivery::spawn(self.connections.runtime(), from, move |mut next, delivery| async move {
            let has_losses = || !reader.metadata().lost_entries().is_empty();
            while !has_losses() {
                match TailDriver::new(reader.clone(), next).run(&delivery).await {
                    Ok(Some(backlog)) => {
                        next = backlog.end().next();
                        reader.note_confirmed(Some(*backlog.end()));
                        range::read(&reader, backlog, &delivery).await?;
                    }
                    Err(Error::Unreadable { lost, .. }) if has_losses() => next = lost.entry,
                    ended => return ended.map(drop),
                }
            }
            // Only a closed ledger has lost entries, and a range read reports them.
            match reader.known_end().last.filter(|last| next <= *last) {
                Some(last) => range::read(&reader, next..=last, &delivery).await,
                None => Ok(()),
            }
        })
    }
}
