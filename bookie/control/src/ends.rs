//! Asks how far many open ledgers have got, with a few requests to each bookie.
//!
//! A *place* is an index in an ensemble.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use inkfast::Client;
use inkfast::placement::Rule;
use inkfast_protocol::messages::{ENDS_MAX, Ends, GetEnds, LedgerEnd, kind};
use inkfast_protocol::{
    BookieId, Fragment, LedgerId, LedgerMetadata, LedgerState, Places, Replication, WriterId,
};
use inkfast_wire::Frame;
use parking_lot::Mutex;

/// A ledger that is not closed.
#[derive(Clone, Debug)]
pub struct OpenLedger {
    pub(crate) id: LedgerId,
    writer: WriterId,
    /// The log that the ledger is a segment of.
    pub(crate) log: Option<String>,
    pub(crate) is_in_recovery: bool,
    /// The bookies that may have lost entries with a disk, as far as an audit has asked them.
    pub(crate) in_limbo: BTreeSet<BookieId>,
    pub(crate) rule: Rule,
    /// The fragment that may still grow.
    pub(crate) fragment: Fragment,
}

/// The size of a ledger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The entries that any bookie has stored.
    pub entries: u64,
    /// The payload bytes of those entries.
    pub bytes: u64,
    /// The entries that are known to be confirmed.
    pub confirmed: u64,
}

/// What the bookies have reported about an open ledger.
#[derive(Clone, Copy)]
pub(crate) struct End {
    pub(crate) size: Size,
    /// Whether the ledger is idle, and its size exact: enough bookies have responded, and none has an entry that is
    /// not known to be confirmed.
    pub(crate) is_exact: bool,
}

/// Asks for the ends of ledgers.
pub(crate) struct EndQuery<'a> {
    client: &'a Client,
    /// The bookies that are not asked, because they are down or a request has failed.
    skipped: Mutex<BTreeSet<BookieId>>,
}

/// The ends that bookies have reported, by ledger id and bookie.
type Responses = BTreeMap<(u64, BookieId), LedgerEnd>;

impl OpenLedger {
    /// Returns `None` if the ledger is closed.
    pub fn of(ledger: &LedgerMetadata) -> Option<Self> {
        ledger.entry_count().is_none().then(|| Self {
            id: ledger.ledger,
            writer: ledger.writer,
            log: ledger.log.clone(),
            is_in_recovery: ledger.state == LedgerState::InRecovery,
            in_limbo: BTreeSet::new(),
            rule: Rule::of(ledger),
            fragment: ledger.last_fragment().clone(),
        })
    }

    /// Returns whether the ledger belongs to no log, and no recovery has begun. Its application then probably needs
    /// further ledgers with the same rule.
    pub(crate) const fn is_plain_and_unfenced(&self) -> bool {
        self.log.is_none() && !self.is_in_recovery
    }

    /// Merges what the bookies have reported about this ledger. Returns none unless one has reported a length.
    fn end(&self, responses: &Responses) -> Option<End> {
        let end_at_place =
            |place: usize| responses.get(&(self.id.get(), self.fragment.ensemble[place]));
        let responded =
            places(&self.fragment, |bookie| responses.contains_key(&(self.id.get(), bookie)));
        let ends = || responded.iter().filter_map(end_at_place);

        // The size is that of the longest replica whose length is known.
        let (entries, bytes) = ends().filter_map(|end| Some((end.stored, end.length?))).max()?;

        // A bookie may know of confirmed entries beyond that replica, but the size does not include them.
        let confirmed = ends().map(|end| end.confirmed.min(entries)).max()?;

        let is_all_confirmed = confirmed == entries;

        // Entries before the last fragment exist even if none of its bookies has them.
        let reaches_fragment = entries >= self.fragment.first.get();
        let is_highest = ends().all(|end| end.stored <= entries && end.confirmed <= entries);

        // If every ack quorum includes a bookie that has responded, no confirmed entry can be hidden.
        let covers_ack_quorums = self.rule.replication.is_fenced_by(responded);
        let is_exact = is_all_confirmed && reaches_fragment && is_highest && covers_ack_quorums;
        Some(End { size: Size { entries, bytes, confirmed }, is_exact })
    }
}

impl<'a> EndQuery<'a> {
    pub(crate) const fn new(client: &'a Client, down: BTreeSet<BookieId>) -> Self {
        Self { client, skipped: Mutex::new(down) }
    }

    /// Returns the end of each ledger that a bookie has reported.
    pub(crate) async fn ends(&self, ledgers: &[OpenLedger]) -> BTreeMap<LedgerId, End> {
        let mut responses = Responses::new();
        // The first round asks as few bookies of each ledger as possible. The second round asks the rest, but only for
        // ledgers whose size is not yet exact.
        for is_first_round in [true, false] {
            let mut ledgers_by_bookie = BTreeMap::<_, Vec<_>>::new();
            for ledger in ledgers {
                if ledger.end(&responses).is_some_and(|end| end.is_exact) {
                    continue;
                }
                let first_count = fewest_places(ledger.rule.replication);
                let (first_bookies, other_bookies) = ledger.fragment.ensemble.split_at(first_count);
                let bookies = if is_first_round { first_bookies } else { other_bookies };
                for bookie in bookies {
                    ledgers_by_bookie.entry(*bookie).or_default().push(ledger);
                }
            }

            let asking: Vec<_> = ledgers_by_bookie
                .iter()
                .map(|(bookie, of_bookie)| self.ask(*bookie, of_bookie))
                .collect();
            for (bookie, ends) in ledgers_by_bookie.keys().zip(join_all(asking).await) {
                responses.extend(ends.into_iter().map(|end| ((end.ledger, *bookie), end)));
            }
        }

        ledgers.iter().filter_map(|ledger| Some((ledger.id, ledger.end(&responses)?))).collect()
    }

    /// Returns what a bookie reports until its first failure. It omits the ledgers that the client may not read.
    async fn ask(&self, bookie: BookieId, ledgers: &[&OpenLedger]) -> Vec<LedgerEnd> {
        let connections = self.client.bookies().connections();
        let mut ends = Vec::new();
        for batch in ledgers.chunks(ENDS_MAX) {
            if self.skipped.lock().contains(&bookie) {
                break;
            }

            // A creation is the id of a ledger's writer. It tells the ledger from another one with the same id.
            let (ids, creations) = batch
                .iter()
                .map(|ledger| (ledger.id.get(), ledger.writer.0.as_bytes().to_vec()))
                .unzip();
            let request = Frame::message(kind::GET_ENDS, &GetEnds { ledgers: ids, creations });
            match connections.call::<Ends>(bookie, request, kind::ENDS).await {
                Ok(response) => ends.extend(response.ends),
                Err(_) => {
                    // Other bookies may report these ledgers, so we only avoid waiting for this one again.
                    self.skipped.lock().insert(bookie);
                }
            }
        }
        ends
    }
}

/// Returns the places of a fragment whose bookies meet a condition.
pub(crate) fn places(fragment: &Fragment, is_included: impl Fn(BookieId) -> bool) -> Places {
    (0..fragment.ensemble.len()).filter(|place| is_included(fragment.ensemble[*place])).collect()
}

/// Returns the smallest n for which every ack quorum includes one of the first n places of the ensemble.
fn fewest_places(replication: Replication) -> usize {
    let is_enough = |count: &usize| replication.is_fenced_by((0..*count).collect());
    (1..replication.ensemble()).find(is_enough).unwrap_or_else(|| replication.ensemble())
}
