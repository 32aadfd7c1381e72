//! Keeps epochs rising when logs are restored into another cluster, because other systems use them as fencing tokens.
//!
//! An epoch is a ledger id, and a new cluster issues those from 0. So before a restore creates a log, it *leaps*: it
//! allocates and discards the ids up to well beyond those of the other clusters.
//!
//! A restore of the metastore continues at a number that it takes from the clock, and relies on all earlier ids being
//! lower. So a leap stays below that *clock number* if it can.

use std::collections::BTreeSet;

use inkfast::internal::{LogIdentity, unix_time_ms};
use inkfast::{Client, Error};
use inkfast_catalog::backup::Backup;
use inkfast_catalog::{CatalogError, clock_number};
use inkfast_metastore::state::{LEAP, NUMBERS_PER_MS};
use uuid::Uuid;

use crate::index::Index;

/// How far a real id can be ahead of the clock number, because of wrong clocks and repeated restores: a day.
const AHEAD_MAX: u64 = 24 * 3600 * 1000 * NUMBERS_PER_MS;
/// The margin above an id that has reached the clock number. The clock passes it in half a second.
const MARGIN_MIN: u64 = 1 << 20;

/// Ledger ids that an archive or a backup shows to have been issued, each with its cluster.
#[derive(Clone, Debug, Default)]
pub struct UsedIds(BTreeSet<(Uuid, u64)>);

/// What a restore does about the ids of other clusters.
#[derive(Debug, Default, PartialEq, Eq)]
struct Leap {
    /// The lowest id that the cluster may issue from now on.
    floor: Option<u64>,
    /// The highest id that was ignored, because no cluster can have issued it yet.
    impossible: Option<u64>,
}

impl UsedIds {
    /// Adds the id of a log, which is that of its first ledger.
    pub fn add_log(&mut self, log: &LogIdentity) {
        self.0.insert((log.cluster, log.id));
    }

    /// Adds the id and the highest epoch of a log. The index must not include the log's origins.
    pub fn add_index(&mut self, index: &Index) {
        self.add_log(&index.log);
        if let Some(epoch) = index.highest_epoch() {
            self.0.insert((index.log.cluster, epoch));
        }
    }

    /// Adds the ids that a backup's cluster had issued.
    pub fn add_backup(&mut self, backup: &Backup) {
        self.0.insert((backup.cluster, backup.next_ledger));
    }

    /// Adds all ids of another set.
    pub fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Makes all later epochs of the client's cluster higher than these ids. Returns a warning if they may still be
    /// lower. Repeated calls do not add their margins up.
    pub async fn raise_epochs(&self, client: &Client) -> Result<Option<String>, Error> {
        let leap = self.decide(client.cluster_id(), clock_number(unix_time_ms()));
        if let Some(floor) = leap.floor {
            match client.catalog().raise_ledger_ids(floor).await {
                Ok(_) => {}
                Err(CatalogError::PermissionDenied(why)) => {
                    return Ok(Some(format!(
                        "epochs may be lower than in the earlier cluster, because the metastore has refused to raise \
                         them ({why}): repeat the command with an admin certificate before any writer starts"
                    )));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(leap.impossible.map(|id| {
            format!(
                "epochs stay below {id}, which the archive or the backup has, because no cluster can have reached that \
                 number yet: check this machine's clock, or reset the fencing tokens that other systems have stored"
            )
        }))
    }

    /// Decides how far `own_cluster` leaps. Its own ids need no leap, because they only rise.
    ///
    /// If a lost cluster has archived epoch 39, the new one continues at 39 + 2^32, which leaves room for the epochs
    /// that were never archived.
    ///
    /// The leap is shorter if it would pass `clock_number`, the id at which a metastore would continue if it were
    /// restored now. That number rises by 2,048 per millisecond. Suppose that the lost cluster's metastore was recovered
    /// a minute ago. Its ids are then only 123 million below `clock_number`, which is less than 2^32. So the new
    /// cluster continues at `clock_number`.
    ///
    /// A leap cannot be undone. So an id far beyond the clock number, as in a corrupt name, is ignored: it could use
    /// up all ids of the cluster.
    fn decide(&self, own_cluster: Option<Uuid>, clock_number: u64) -> Leap {
        let mut leap = Leap::default();
        for &(cluster, id) in &self.0 {
            if Some(cluster) == own_cluster {
                continue;
            }
            if id > clock_number + AHEAD_MAX {
                leap.impossible = leap.impossible.max(Some(id));
                continue;
            }
            let floor = clock_number.clamp(id + MARGIN_MIN, id + LEAP);
            assert!(floor > id, "an epoch could be issued again");
            leap.floor = leap.floor.max(Some(floor));
        }
        leap
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::tests::index;

    const OWN: Uuid = Uuid::from_u128(101);
    const LOST: Uuid = Uuid::from_u128(102);
    const CLOCK: u64 = 1 << 46;

    #[test]
    fn a_leap_passes_the_possible_ids_of_other_clusters() {
        for (ids, floor, impossible) in [
            (vec![(OWN, 39)], None, None),
            (vec![(LOST, 2), (LOST, 39), (OWN, 50)], Some(39 + LEAP), None),
            (vec![(LOST, CLOCK - LEAP / 2)], Some(CLOCK), None),
            (vec![(LOST, CLOCK + LEAP)], Some(CLOCK + LEAP + MARGIN_MIN), None),
            (vec![(LOST, 39), (LOST, u64::MAX)], Some(39 + LEAP), Some(u64::MAX)),
        ] {
            let ids = UsedIds(BTreeSet::from_iter(ids));
            assert_eq!(ids.decide(Some(OWN), CLOCK), Leap { floor, impossible }, "{ids:?}");
        }
    }

    #[test]
    fn the_highest_epoch_counts_even_if_it_is_not_the_last() {
        let mut ids = UsedIds::default();
        ids.add_index(&index(&[(0, 10, 5 * LEAP), (10, 20, 7)]));
        assert_eq!(ids.decide(Some(OWN), CLOCK).floor, Some(6 * LEAP));
    }
}
