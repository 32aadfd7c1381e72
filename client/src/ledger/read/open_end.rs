//! Finds where a read of a ledger ends, and whether it may omit confirmed entries there.
//!
//! Suppose that the entries 0 to 99 are confirmed to a writer, and that the bookies know this of the entries up to 79. A
//! live writer tells them the rest with its next batch, or a moment later if it is idle, so the reader polls. If the
//! writer has crashed, the last add confirmed stays at 79. Only a recovery can decide the other entries, and it fences.
//! So the read returns the entries up to 79, and then fails with [`Error::Incomplete`].
//!
//! A read up to a given entry polls in the same way, but only until that entry is confirmed.

use std::future::pending;

use futures::future::FusedFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use inkfast_protocol::{EntryId, LedgerState, Places};
use inkfast_text::shell::CommandLine;
use tokio::time::{Duration, Instant, sleep};

use super::reader::{End, LedgerReader};
use super::retries::Retries;
use crate::Error;
use crate::bookies::{Connections, HEDGING_DELAY};
use crate::warnings::{Cause, warn_once};

/// The first interval at which bookies are polled until their last entry is confirmed. It doubles each time.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);
/// How long a live writer has to raise the last add confirmed that the bookies know.
const WRITER_PATIENCE: Duration = Duration::from_secs(1);

/// Where a read of a ledger ends.
#[derive(Clone, Copy, Debug)]
pub struct ReadEnd {
    /// The highest entry that may be read.
    pub last: Option<EntryId>,
    /// Whether a bookie has a later entry that has stayed unconfirmed. A recovery may keep it.
    pub has_unconfirmed: bool,
    /// Whether a later entry may have been confirmed to the writer before the search began.
    pub may_be_incomplete: bool,
}

/// How long a search for the end continues while a bookie has an entry that stays unconfirmed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EndSearch {
    /// It ends after the polling, which suits a caller that reports no doubt to the user.
    Brief,
    /// It then finds out whether a live writer is only waiting for its bookies. That can take as long as the writer waits.
    Thorough,
    /// It is repeated while a writer is connected, until the `quorum` deadline. It suits a caller that fails if it is in
    /// doubt, which a live writer must not cause.
    Patient,
    /// It is brief if this entry is then known to be confirmed, so that a read from there can begin. Otherwise it is patient.
    From(EntryId),
}

/// What the bookies say about a writer that has not told them whether its last entries are confirmed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriterState {
    /// It is connected, and no entry after the known end can have been confirmed.
    OnlySlow,
    /// It is connected, and may know more than the bookies.
    Connected,
    /// No bookie that has responded has its connection.
    Gone,
}

impl LedgerReader {
    /// Returns the highest readable entry, or `None` if no entry is known to be confirmed.
    ///
    /// For a closed ledger, this is its last entry. For an open ledger, the bookies are queried, and the result
    /// covers every entry confirmed before the call. If the writer has crashed, its last entries may not be
    /// covered until the ledger is recovered: then a warning is logged.
    pub async fn last_add_confirmed(&self) -> Result<Option<EntryId>, Error> {
        let end = self.read_end().await?;
        if end.may_be_incomplete {
            let ledger = self.id();
            warn_once!(
                self.connections, Cause::Incomplete(ledger),
                %ledger, "later entries may be confirmed: {}", self.recovery_advice()
            );
        }
        Ok(end.last)
    }

    /// Returns the total size of the payloads up to the [last add confirmed](Self::last_add_confirmed), in bytes. For
    /// an open ledger, this reads that entry.
    pub async fn length(&self) -> Result<u64, Error> {
        let Some(last) = self.last_add_confirmed().await? else { return Ok(0) };
        if let LedgerState::Closed { length, .. } = self.metadata().state {
            return Ok(length);
        }
        let entry = self.read(last..=last).try_next().await?;
        Ok(entry.expect("a read of one entry returns it or fails").header().length)
    }

    /// Returns where a read ends now. Logs no warning.
    #[doc(hidden)]
    pub async fn read_end(&self) -> Result<ReadEnd, Error> {
        self.read_end_by(EndSearch::Thorough).await
    }

    pub(crate) async fn read_end_by(&self, search: EndSearch) -> Result<ReadEnd, Error> {
        self.connections.runtime().run(self.find_read_end(search)).await
    }

    /// Like [`read_end`](Self::read_end), but waits for a connected writer, and has the retries of a read.
    #[doc(hidden)]
    pub async fn last_to_read(&self) -> Result<ReadEnd, Error> {
        let mut retries = Retries::new(self);
        loop {
            match self.read_end_by(EndSearch::Patient).await {
                Ok(end) => return Ok(end),
                Err(error) => retries.after(error).await?,
            }
        }
    }

    /// Returns how far a read from the entry `from` can go, with the retries of a read.
    ///
    /// Suppose that `from` is 50, and that only one of three bookies responds, with the last add confirmed 79. That does
    /// not tell where the ledger ends, but the read can deliver the entries up to 79 before it asks again.
    pub(crate) async fn search_end(&self, from: EntryId) -> Result<ReadEnd, Error> {
        let mut retries = Retries::new(self);
        loop {
            let error = match self.read_end_by(EndSearch::From(from)).await {
                Ok(end) => return Ok(end),
                Err(error) => error,
            };
            let can_begin = self.is_confirmed_or_closed(Some(from));
            if error.is_temporary() && can_begin {
                let last = self.known_end().last;
                return Ok(ReadEnd { last, has_unconfirmed: false, may_be_incomplete: true });
            }
            retries.after(error).await?;
        }
    }

    /// Fails if a read from the entry `first` up to this end may have omitted confirmed entries.
    #[doc(hidden)]
    pub fn check_complete(&self, first: EntryId, end: ReadEnd) -> Result<(), Error> {
        if end.may_be_incomplete {
            return Err(Error::Incomplete(format!(
                "ledger {} may have further confirmed entries: {}",
                self.id(),
                self.recovery_advice()
            )));
        }
        self.check_forced_end(first)
    }

    fn recovery_advice(&self) -> String {
        let command = CommandLine::new("ledger recover").arg(self.id());
        advice_on_doubt(&self.connections, "recover_ledger", &command)
    }

    /// Finds the last readable entry, and whether confirmed entries may follow it. Makes one attempt, without retries.
    ///
    /// Suppose that the last add confirmed on the bookies is 79, and that one of them has entry 99. There are three
    /// outcomes:
    /// * The last add confirmed reaches 99 while the bookies are polled, or the ledger is closed. The read is complete.
    /// * It stays at 79, but a writer is connected and entry 80 lacks its ack quorum. The read is complete too, because
    ///   no entry after 79 can have been confirmed.
    /// * It stays at 79 without that proof, for example after a crash of the writer. The read may be incomplete.
    ///
    /// The check for the second outcome can take as long as the `add` deadline. A brief search skips it.
    async fn find_read_end(&self, search: EndSearch) -> Result<ReadEnd, Error> {
        let has_current_metadata = self.refresh_metadata().await?;
        self.refresh_last_confirmed(None).await?;
        // At least one bookie of every ack quorum has responded. So this is an upper bound for the entries that were
        // confirmed before this call.
        let last_written = self.known_written();

        self.poll_until_confirmed(last_written, has_current_metadata).await?;
        let mut has_all_confirmed = self.is_confirmed_or_closed(last_written);
        let search = match search {
            EndSearch::From(entry) if self.is_confirmed_or_closed(Some(entry)) => EndSearch::Brief,
            EndSearch::From(_) => EndSearch::Patient,
            search => search,
        };
        let began_at = Instant::now();
        while !has_all_confirmed && search != EndSearch::Brief {
            let writer = self.examine_writer(last_written, has_current_metadata).await?;
            // That check has asked the bookies again, so the last add confirmed may have advanced.
            has_all_confirmed =
                writer == WriterState::OnlySlow || self.is_confirmed_or_closed(last_written);
            let may_wait = search == EndSearch::Patient
                && writer == WriterState::Connected
                && began_at.elapsed() < self.patience;
            if !may_wait {
                break;
            }
        }

        // If the metastore is down, the cached ensemble may be outdated, and later entries may be on other bookies.
        let end = self.known_end();
        let is_complete = end.is_closed || (has_all_confirmed && has_current_metadata);
        Ok(ReadEnd {
            last: end.last,
            has_unconfirmed: !self.is_confirmed_or_closed(last_written),
            may_be_incomplete: !is_complete,
        })
    }

    /// Returns an end that covers an entry, if that was confirmed before the call and a live writer says so in time.
    ///
    /// The metadata is read first, because the ledger may have another ensemble, or be closed or deleted. If the metastore
    /// is silent, the bookies of the cached ensemble can decide without it.
    pub(super) async fn find_end_for(&self, entry: EntryId) -> Result<End, Error> {
        let reader = self.clone();
        let mut refresh = Box::pin(async move { reader.refresh_metadata().await }.fuse());
        let with_metastore = async {
            let has_metastore = (&mut refresh).await?;
            self.poll_if_written(entry, has_metastore).await
        };
        let without_metastore = async {
            if !self.connections.metastore_outage().is_known() {
                sleep(HEDGING_DELAY).await;
            }
            // The other search reports any error.
            let _ = self.poll_if_written(entry, false).await;
            if !self.is_confirmed_or_closed(Some(entry)) {
                pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            outcome = with_metastore => outcome?,
            () = without_metastore => {}
        }

        // The next read then has the metadata from a slow metastore, and does not wait for one that has proved silent.
        if !refresh.is_terminated() {
            self.connections.runtime().spawn(refresh.map(drop));
        }
        Ok(self.known_end())
    }

    /// Asks the bookies how far they have the ledger. If that includes an entry, polls until it is confirmed.
    async fn poll_if_written(&self, entry: EntryId, has_metastore: bool) -> Result<(), Error> {
        self.refresh_last_confirmed(Some(entry)).await?;
        if self.known_written() >= Some(entry) {
            self.poll_until_confirmed(Some(entry), has_metastore).await?;
        }
        Ok(())
    }

    /// Returns whether an entry is known to be confirmed, or the ledger to be closed.
    fn is_confirmed_or_closed(&self, entry: Option<EntryId>) -> bool {
        let end = self.known_end();
        // `None` means no entry, and compares lower than every entry.
        end.is_closed || end.last >= entry
    }

    /// Polls the bookies until they know that an entry is confirmed, or until the writer has not raised the last add
    /// confirmed for a second. A writer that keeps raising it gets the `add` deadline.
    async fn poll_until_confirmed(
        &self,
        entry: Option<EntryId>,
        mut has_metastore: bool,
    ) -> Result<(), Error> {
        let wait_max = self.connections.deadlines().add.max(WRITER_PATIENCE);
        let mut interval = POLL_INTERVAL_MIN;
        let mut waited = Duration::ZERO;
        let mut waited_in_vain = Duration::ZERO;
        while !self.is_confirmed_or_closed(entry)
            && waited_in_vain < WRITER_PATIENCE
            && waited < wait_max
        {
            let last_before = self.known_end().last;
            sleep(interval).await;
            waited += interval;
            waited_in_vain += interval;
            interval = (2 * interval).min(WRITER_PATIENCE / 2);

            // A metastore that is down would cost each poll its deadline.
            has_metastore = has_metastore && self.refresh_metadata().await?;
            self.refresh_last_confirmed(entry).await?;
            if self.known_end().last > last_before {
                waited_in_vain = Duration::ZERO;
            }
        }
        Ok(())
    }

    /// Finds out whether a writer is connected, and whether the entry after the known end cannot have reached its ack quorum yet.
    ///
    /// With an ack quorum of 2 of 3, entry 80 may be on one fast disk for seconds. If the other two bookies respond
    /// without it, the read is complete. If one is silent, the writer is waiting for it too, and replaces it within the
    /// `add` deadline. So this call waits as long, and then polls for `last_written` once more.
    ///
    /// Behind a full link, entry 80 may have its quorum, although the bookies have not been told yet. If entry 81 has none,
    /// this call polls only for entry 80.
    async fn examine_writer(
        &self,
        last_written: Option<EntryId>,
        has_metastore: bool,
    ) -> Result<WriterState, Error> {
        let metadata = self.metadata();
        // A fragment begins only after every entry before it is confirmed.
        self.note_confirmed(metadata.last_fragment().first.previous());
        let next = EntryId::after(self.known_end().last);

        let mut responses = self.ends_on_ensemble(&metadata);
        let mut responded = Places::default();
        let mut written = Vec::new();
        let is_unwritten = |entry: EntryId, written: &[(usize, Option<EntryId>)]| {
            let without = written.iter().filter(|(_, last)| *last < Some(entry));
            metadata
                .replication
                .is_unwritten(entry.get(), without.map(|(place, _)| *place).collect())
        };
        let mut has_writer = false;
        while let Some((place, _, response)) = responses.next().await {
            let Ok(replica) = response else { continue };
            self.note_confirmed(replica.confirmed);
            responded.insert(place);
            has_writer |= replica.has_writer;
            // A bookie in limbo may have acknowledged the entry on a disk that is lost.
            if !replica.is_in_limbo {
                written.push((place, replica.written));
            }

            if has_writer && is_unwritten(next, &written) {
                return Ok(WriterState::OnlySlow);
            }
            // A writer without these bookies can confirm nothing more, so the other bookies are not worth the wait.
            if !has_writer && metadata.replication.is_fenced_by(responded) {
                return Ok(WriterState::Gone);
            }
        }

        let in_doubt_state = if has_writer { WriterState::Connected } else { WriterState::Gone };

        let has_silent_bookie = responded.iter().count() < metadata.replication.ensemble();
        if has_silent_bookie {
            self.poll_until_confirmed(last_written, has_metastore).await?;
            return Ok(in_doubt_state);
        }

        let mut in_doubt = EntryId::each(next..EntryId::after(last_written));
        let unwritten = in_doubt.find(|entry| is_unwritten(*entry, &written));
        let last_possible = unwritten.map_or(last_written, EntryId::previous);
        self.poll_until_confirmed(last_possible, has_metastore).await?;
        let is_only_slow = self.is_confirmed_or_closed(last_possible);
        Ok(if is_only_slow { WriterState::OnlySlow } else { in_doubt_state })
    }
}

/// Says what to do about an end that is in doubt. `method` and `command` recover the ledger.
pub(crate) fn advice_on_doubt(
    connections: &Connections,
    method: &str,
    command: &CommandLine,
) -> String {
    if connections.metastore_outage().is_known() {
        return "the metastore is unreachable, so try again".to_owned();
    }
    format!("if the writer has crashed, `{method}` or `{command}` recovers them")
}
