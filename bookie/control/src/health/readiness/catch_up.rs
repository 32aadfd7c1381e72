//! Whether a bookie has the entries that it missed before its start.
//!
//! The check reads only the bookie's own ledgers. At the bookie's first start, it also counts those of the bookies that
//! are not available.
//!
//! A replica is *marked* if the catalog records it as incomplete.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt;
use futures::future::try_join_all;
use inkfast::{Client, Error};
use inkfast_catalog::incomplete::RecordedReplica;
use inkfast_catalog::roster::Roster;
use inkfast_metastore::limits::PAGE_ENTRIES_MAX;
use inkfast_protocol::{BookieId, LedgerId};
use tokio::time::Instant;

use crate::audit::{self, BATCH_LEDGERS};
use crate::bookies::{Bookie, Bookies};
use crate::pacer;
use crate::probe::Question;
use crate::text::counted;

const NOT_CHECKED: &str = "the bookie's replicas could not be checked";

/// The result of the last check.
#[derive(Clone, Debug)]
pub(super) enum CatchUp {
    Unknown,
    Behind {
        why: String,
        recheck_at: Instant,
        /// The pause ends early when these replicas are complete. If there are none, it does not.
        awaited: Vec<LedgerId>,
    },
    /// This is final, so that a ready bookie needs no metastore.
    Done,
}

struct Check<'a> {
    client: &'a Client,
    bookie: BookieId,
    replicas_read: usize,
    /// The replicas that are marked or have failed an audit.
    incomplete: Vec<LedgerId>,
}

impl CatchUp {
    /// Fails with the reason unless the bookie has caught up.
    pub(super) async fn check(&mut self, client: &Client, bookie: BookieId) -> Result<(), String> {
        let mut check = Check { client, bookie, replicas_read: 0, incomplete: Vec::new() };
        let is_early = match self {
            Self::Done => return Ok(()),
            Self::Behind { why, recheck_at, awaited } if Instant::now() < *recheck_at => {
                if awaited.is_empty() || !check.has_completed(awaited).await.unwrap_or(false) {
                    return Err(why.clone());
                }
                true
            }
            Self::Behind { .. } | Self::Unknown => false,
        };

        let why = match check.obstacle().await {
            Ok(None) => {
                *self = Self::Done;
                return Ok(());
            }
            Ok(Some(why)) => why,
            Err(error) => error.to_string(),
        };
        let recheck_at = pacer::READINESS.due_at(Instant::now(), check.replicas_read);
        let awaited = to_await(check.incomplete, is_early);
        *self = Self::Behind { why: why.clone(), recheck_at, awaited };
        Err(why)
    }
}

/// Returns the replicas to poll in the pause after a failed check. A poll reads at most a page. A check that has begun
/// early is followed by a whole pause, so that a bookie that keeps falling behind does not read without a break.
fn to_await(incomplete: Vec<LedgerId>, is_early: bool) -> Vec<LedgerId> {
    if is_early || incomplete.len() > PAGE_ENTRIES_MAX { Vec::new() } else { incomplete }
}

impl Check<'_> {
    /// Returns whether some replicas are complete now. This only ends a pause: readiness takes a check of all replicas.
    async fn has_completed(&self, ledgers: &[LedgerId]) -> Result<bool, Error> {
        let catalog = self.client.catalog();
        let mut reads = Vec::new();
        for ledger in ledgers {
            reads.push(catalog.replica_record(self.bookie, *ledger));
        }
        let found = try_join_all(reads).await?;

        let mut unmarked = Vec::new();
        for (ledger, record) in ledgers.iter().zip(found) {
            // Without a record, the ledger has left the bookie.
            let Some(record) = record else { continue };
            if record.missing.is_some() {
                return Ok(false);
            }
            unmarked.push((*ledger, record));
        }
        let unverified = catalog.unverified_among(self.bookie, &unmarked).await?;
        let roster = catalog.roster().await?;
        Ok(self.audit(&roster, unverified).await.is_some_and(|failed| failed.is_empty()))
    }

    /// Returns why the bookie has not caught up, or `None` if it has.
    async fn obstacle(&mut self) -> Result<Option<String>, Error> {
        let roster = self.client.catalog().roster().await?;
        let mut probed = select(&roster, [self.bookie].into());
        audit::without_ledgers(self.client, &mut probed).await;
        let Some(own) = probed.get(self.bookie).filter(|own| own.is_available()) else {
            return Ok(Some(NOT_CHECKED.to_owned()));
        };

        let Some(incomplete_count) = self.count_incomplete(&roster).await? else {
            return Ok(Some(NOT_CHECKED.to_owned()));
        };
        if incomplete_count > 0 {
            let ledgers = counted(incomplete_count, "ledger");
            return Ok(Some(format!("fetching the missing entries of {ledgers}")));
        }
        if own.is_refilling {
            return Ok(Some("refilling a data directory".to_owned()));
        }

        // A new bookie may stand in for one that was lost, whose replicas it has yet to get.
        let directories = self.client.catalog().directories_of(self.bookie).await?;
        let is_new = directories.iter().all(|(_, _, state)| state.incarnation <= 1);
        if is_new {
            let count = self.count_under_replicated(&roster).await?;
            if count > 0 {
                let ledgers = counted(count, "under-replicated ledger");
                return Ok(Some(format!("the bookie is new, and the cluster has {ledgers}")));
            }
        }
        Ok(None)
    }

    /// Counts the bookie's replicas that are marked or fail an audit. Returns `None` if the bookie does not respond.
    async fn count_incomplete(&mut self, roster: &Roster) -> Result<Option<usize>, Error> {
        let catalog = self.client.catalog();
        let mut unverified = Vec::new();
        let mut pages = catalog.scan_replicas(self.bookie).try_chunks(PAGE_ENTRIES_MAX);
        while let Some(records) = pages.try_next().await.map_err(|failed| failed.1)? {
            self.replicas_read += records.len();
            let (marked, unmarked): (Vec<_>, Vec<_>) =
                records.into_iter().partition(|(_, record)| record.missing.is_some());
            self.incomplete.extend(marked.iter().map(|(ledger, _)| *ledger));
            unverified.extend(catalog.unverified_among(self.bookie, &unmarked).await?);

            if unverified.len() >= BATCH_LEDGERS {
                let batch = std::mem::take(&mut unverified);
                let Some(failed) = self.audit(roster, batch).await else { return Ok(None) };
                self.incomplete.extend(failed);
            }
        }
        let Some(failed) = self.audit(roster, unverified).await else { return Ok(None) };
        self.incomplete.extend(failed);
        Ok(Some(self.incomplete.len()))
    }

    /// Returns in which of some ledgers the bookie misses entries, or `None` if it does not respond.
    async fn audit(
        &self,
        roster: &Roster,
        unverified: Vec<RecordedReplica>,
    ) -> Option<Vec<LedgerId>> {
        let mut involved = BTreeSet::from([self.bookie]);
        let mut replicas = Vec::new();
        for replica in unverified {
            let ledger = replica.ledger.value;
            // Suppose that the bookie has the entries 0 to 4 of an open ledger, and 5 to 9 were confirmed while it was
            // down. Only the ledger's other bookies can tell that. The end of a closed ledger is in its metadata.
            let is_closed = ledger.entry_count().is_some();
            let to_ask = if is_closed { [self.bookie].into() } else { ledger.bookies() };
            involved.extend(&to_ask);
            replicas.push((ledger, to_ask));
        }

        let mut bookies = select(roster, involved);
        audit::verify(self.client.bookies().connections(), &mut bookies, &replicas).await;
        let own = bookies.get(self.bookie).filter(|own| own.is_available())?;
        Some(own.incomplete.keys().copied().collect())
    }

    /// Counts the ledgers of the bookies that are not available. While one that is not registered has some, as during its
    /// whole repair, only those are counted, and no bookie is probed.
    async fn count_under_replicated(&mut self, roster: &Roster) -> Result<usize, Error> {
        let catalog = self.client.catalog();
        let in_use = catalog.bookies_with_ledgers().await?;
        let mut unavailable = in_use.clone();
        unavailable.retain(|id| !roster.is_running(*id));
        if unavailable.is_empty() {
            // A bookie that was lost stays registered until its lease expires.
            let mut probed = select(roster, in_use);
            audit::probe_all(self.client, &mut probed, Question::Faults).await;
            unavailable.extend(probed.iter().filter(|it| !it.is_available()).map(|it| it.id));
        }

        let mut under_replicated = BTreeSet::new();
        for bookie in unavailable {
            let ledgers = catalog.all_ledgers_of(bookie).await?;
            self.replicas_read += ledgers.len();
            under_replicated.extend(ledgers);
        }
        Ok(under_replicated.len())
    }
}

/// Returns some bookies of the roster, without their replicas.
fn select(roster: &Roster, ids: BTreeSet<BookieId>) -> Bookies {
    let mut bookies = Vec::new();
    for id in ids {
        if let Some(entry) = roster.bookies.get(&id) {
            bookies.push(Bookie::new(id, entry.clone(), BTreeMap::new()));
        }
    }
    Bookies::new(bookies, roster.repair)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_page_of_replicas_is_polled_and_not_in_two_pauses_in_a_row() {
        for (incomplete_count, is_early, polled_count) in [
            (5, false, 5),
            (5, true, 0),
            (PAGE_ENTRIES_MAX, false, PAGE_ENTRIES_MAX),
            (PAGE_ENTRIES_MAX + 1, false, 0),
        ] {
            let incomplete = vec![LedgerId::new(1).unwrap(); incomplete_count];
            assert_eq!(to_await(incomplete, is_early).len(), polled_count);
        }
    }
}
