//! What happens to a cluster before its metastore is recovered.
//!
//! The log `orders` is only written and trimmed. `new` is created after the backup, and `late` after the last mirror.
//! After a restore from the backup alone, `taken` is taken over, `dropped` is deleted, and `brief` comes and goes.

use std::collections::BTreeSet;
use std::ops::Range;

use inkfast_catalog::Key;
use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::{BookieId, Replication};

use super::model::{Cluster, log, new_metastore};
use crate::metastore_recovery::Request;

/// What happens to a bookie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Up,
    Down,
    /// It gets a new disk at the end.
    Emptied,
    /// It stops after the backup, and is back at the end.
    Stale,
    StaleAndDown,
    /// It joins after the backup.
    New,
    /// It is given up before the loss, or drained after a restore from the backup alone. It does not respond.
    Decommissioned,
    DecommissionedAndUp,
    NewAndDown,
    NewAndDecommissioned,
    /// It stops before the backup, for ever.
    Idle,
    /// Like `Idle`, but the bookie is decommissioned after the backup.
    Removed,
    /// It stops before the backup, runs after it, and is down at the end.
    IdleInTheBackup,
    /// It stops before the backup, and is back only after the last mirror. It responds once, and then fails.
    Failing,
    /// Its journal has lost its end.
    Truncated,
}

/// What has happened to the metastore before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Past {
    Nothing,
    /// It was recovered after the backup.
    Recovered,
    /// It was lost, and the backup was restored alone.
    Restored,
    /// Like `Restored`, but no mirror was newer than the backup.
    RestoredAtOnce,
    /// It has started from the backup. The stale bookies have followed it, and the others have refused it.
    RolledBack,
    /// Like `RolledBack`, but the other bookies have never reached the rolled-back metastore.
    RolledBackUnnoticed,
}

/// When a restore from the archive makes the ledger ids leap, far ahead of the revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leap {
    BeforeTheBackup,
    AfterTheBackup,
    AfterTheLastMirror,
    /// In the metastore that was restored or rolled back.
    InTheSecondHistory,
}

/// What the operator passes to the recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The address of the last bookie that responds.
    OneAddress,
    /// The addresses of all bookies that are in use.
    AllAddresses,
    /// The backup, and one address.
    Backup,
    /// The directory of a member that has all changes, and one address.
    Member,
}

pub(super) const FATES: [Fate; 15] = [
    Fate::Up,
    Fate::Down,
    Fate::Emptied,
    Fate::New,
    Fate::Decommissioned,
    Fate::DecommissionedAndUp,
    Fate::NewAndDown,
    Fate::NewAndDecommissioned,
    Fate::Idle,
    Fate::Removed,
    Fate::IdleInTheBackup,
    Fate::Failing,
    Fate::Truncated,
    Fate::StaleAndDown,
    Fate::Stale,
];
pub(super) const PASTS: [Past; 6] = [
    Past::Nothing,
    Past::Recovered,
    Past::Restored,
    Past::RestoredAtOnce,
    Past::RolledBack,
    Past::RolledBackUnnoticed,
];
pub(super) const LEAPS: [Leap; 4] = [
    Leap::BeforeTheBackup,
    Leap::AfterTheBackup,
    Leap::AfterTheLastMirror,
    Leap::InTheSecondHistory,
];
pub(super) const SOURCES: [Source; 4] =
    [Source::OneAddress, Source::AllAddresses, Source::Backup, Source::Member];

#[derive(Debug)]
pub(super) struct Case {
    pub(super) fates: Vec<Fate>,
    pub(super) past: Past,
    pub(super) replication: Replication,
    /// Decides which bookies get the ledgers.
    pub(super) turn: usize,
    pub(super) leap: Option<Leap>,
}

/// A cluster whose metastore is lost.
pub(super) struct Story {
    pub(super) cluster: Cluster,
    backup: Snapshot,
    /// The last state of the metastore, or of its original history.
    last: Snapshot,
    /// The bookies that were running at each loss.
    pub(super) losses: Vec<BTreeSet<BookieId>>,
    /// The indexes of the records that only a rolled-back metastore has known.
    pub(super) foreign: Range<usize>,
}

impl Fate {
    pub(super) const fn is_rare(self) -> bool {
        !matches!(
            self,
            Self::Up | Self::Down | Self::Emptied | Self::Stale | Self::New | Self::Decommissioned
        )
    }

    const fn is_new(self) -> bool {
        matches!(self, Self::New | Self::NewAndDown | Self::NewAndDecommissioned)
    }

    const fn is_idle_in_the_backup(self) -> bool {
        matches!(self, Self::Idle | Self::Removed | Self::IdleInTheBackup | Self::Failing)
    }

    pub(super) const fn is_decommissioned(self) -> bool {
        matches!(
            self,
            Self::Decommissioned | Self::DecommissionedAndUp | Self::NewAndDecommissioned
        )
    }

    const fn responds(self) -> bool {
        !matches!(
            self,
            Self::Down
                | Self::StaleAndDown
                | Self::NewAndDown
                | Self::Idle
                | Self::Removed
                | Self::IdleInTheBackup
                | Self::Decommissioned
                | Self::NewAndDecommissioned
        )
    }
}

impl Past {
    pub(super) const fn is_restored(self) -> bool {
        matches!(self, Self::Restored | Self::RestoredAtOnce)
    }

    pub(super) const fn is_rolled_back(self) -> bool {
        matches!(self, Self::RolledBack | Self::RolledBackUnnoticed)
    }
}

impl Case {
    pub(super) fn play(&self) -> Story {
        self.play_on(Cluster::new(self.fates.len(), self.replication, self.turn))
    }

    /// Plays the case so slowly that the bookies forget their tombstones.
    pub(super) fn play_slowly(&self) -> Story {
        let cluster = Cluster::new(self.fates.len(), self.replication, self.turn);
        self.play_on(Cluster { forgets: true, ..cluster })
    }

    fn play_on(&self, mut cluster: Cluster) -> Story {
        self.until_the_backup(&mut cluster);
        let at_backup = cluster.clone();
        self.until_the_loss(&mut cluster);
        let running = |cluster: &Cluster| {
            cluster.bookies.iter().filter(|it| it.is_running).map(|it| it.id).collect()
        };
        let (mut losses, mut last, original) =
            (vec![running(&cluster)], cluster.catalog.clone(), cluster.records.len());
        if self.past.is_restored() {
            self.restore(&mut cluster, &at_backup.catalog);
            losses.push(running(&cluster));
            last = cluster.catalog.clone();
        }
        if self.past.is_rolled_back() {
            self.roll_back(&mut cluster, &at_backup);
        }
        for (bookie, fate) in cluster.bookies.iter_mut().zip(&self.fates) {
            (bookie.is_running, bookie.fails) = (fate.responds(), *fate == Fate::Failing);
            if *fate == Fate::Emptied && !self.past.is_restored() {
                bookie.replace_disk();
                bookie.is_refilling = true;
            }
            if *fate == Fate::Truncated {
                bookie.has_short_journal = true;
                bookie.replicas.pop_last();
            }
        }
        let foreign =
            original..if self.past.is_rolled_back() { cluster.records.len() } else { original };
        Story { cluster, backup: at_backup.catalog, last, losses, foreign }
    }

    fn those(&self, filter: impl Fn(Fate) -> bool) -> Vec<usize> {
        (0..self.fates.len()).filter(|it| filter(self.fates[*it])).collect()
    }

    /// Skips more ids than a recovery does, but stays below the clock of a restore from a backup alone.
    fn leap_if(&self, moment: Leap, cluster: &mut Cluster) {
        if self.leap == Some(moment) {
            cluster.next_id += 1 << 36;
        }
    }

    fn until_the_backup(&self, cluster: &mut Cluster) {
        self.those(|it| !it.is_new()).into_iter().for_each(|it| cluster.start(it));
        cluster.mirror();
        self.those(Fate::is_idle_in_the_backup).into_iter().for_each(|it| cluster.stop(it));
        ["orders", "taken", "dropped", "taken"].into_iter().for_each(|it| cluster.write(it));
        cluster.turn += 1;
        self.leap_if(Leap::BeforeTheBackup, cluster);
        cluster.write("orders");
        cluster.mirror();
    }

    fn until_the_loss(&self, cluster: &mut Cluster) {
        let is_mirrored = self.past != Past::RestoredAtOnce;
        if self.past == Past::Recovered {
            let bookies =
                cluster.bookies.iter().filter(|it| it.is_running).map(|it| it.address()).collect();
            if let Some(outcome) =
                cluster.recover(&Request { bookies, accepts_loss: true, ..Request::default() })
            {
                cluster.replace_metastore(new_metastore(outcome.prepared.first_number, |it| {
                    outcome.prepared.plan.write(it)
                }));
            }
        }
        if is_mirrored {
            for index in self.those(|it| it == Fate::Removed) {
                cluster.remove(index);
            }
            // The stale bookies stop only after this write, so their mirrors are newer than the backup.
            if !self.past.is_rolled_back() {
                cluster.write("dropped");
                cluster.mirror();
            }
            self.those(|it| matches!(it, Fate::Stale | Fate::StaleAndDown))
                .into_iter()
                .for_each(|it| cluster.stop(it));
            self.those(|it| it.is_new() || it == Fate::IdleInTheBackup)
                .into_iter()
                .for_each(|it| cluster.start(it));
            ["orders", "taken"].into_iter().for_each(|it| cluster.delete(it, false));
            cluster.move_replicas(0);
        }
        if self.past == Past::RolledBack && self.turn % 2 == 1 {
            // After an election, only the refusals of the bookies tell which history is the original.
            cluster.catalog.revision += 1;
            cluster.begin_era();
        }
        self.leap_if(Leap::AfterTheBackup, cluster);
        ["orders", "taken", "dropped", "new"].into_iter().for_each(|it| cluster.write(it));
        if is_mirrored {
            cluster.mirror();
        }
        for index in self.those(|it| it.is_decommissioned() && !self.past.is_restored()) {
            cluster.stop(index);
            cluster.bookies[index].replicas.retain(|_, _| self.fates[index].responds());
            cluster.move_replicas(index);
            cluster.put(Key::Decommissioned(cluster.bookies[index].id), Vec::new());
            cluster.mirror();
        }
        self.those(|it| it == Fate::Failing && is_mirrored)
            .into_iter()
            .for_each(|it| cluster.start(it));
        cluster.turn += 1;
        self.leap_if(Leap::AfterTheLastMirror, cluster);
        ["orders", "late"].into_iter().for_each(|it| cluster.write(it));
    }

    fn restore(&self, cluster: &mut Cluster, backup: &Snapshot) {
        cluster.restore_backup(backup);
        self.leap_if(Leap::InTheSecondHistory, cluster);
        // We write to "taken" only if the backup has it. A write would otherwise create the log again, which the manual
        // warns of.
        log(backup, "taken").into_iter().for_each(|_| cluster.write("taken"));
        cluster.write("brief");
        cluster.delete("dropped", true);
        for index in self.those(|it| it == Fate::Emptied) {
            cluster.bookies[index].replace_disk();
            cluster.start(index);
            cluster.refill(index);
        }
        for index in self.those(Fate::is_decommissioned) {
            cluster.move_replicas(index);
            cluster.stop(index);
            cluster.remove(index);
        }
        self.those(|it| it == Fate::IdleInTheBackup).into_iter().for_each(|it| cluster.stop(it));
        cluster.delete("brief", true);
        // In 0.1.8, the deletion records go away once all bookies that are not decommissioned have processed them.
        if !cluster.forgets {
            cluster.catalog.keys.retain(|key, _| !matches!(Key::parse(key), Some(Key::Deleted(_))));
        }
        cluster.mirror();
    }

    /// Lets the stale bookies follow a metastore that has started from the backup, to a higher revision.
    fn roll_back(&self, cluster: &mut Cluster, at_backup: &Cluster) {
        let revision = cluster.catalog.revision;
        (cluster.catalog, cluster.next_id) = (at_backup.catalog.clone(), at_backup.next_id);
        (cluster.era_start, cluster.catalog.registered) =
            (at_backup.era_start, Some(BTreeSet::new()));
        cluster.begin_era();
        for bookie in &mut cluster.bookies {
            bookie.has_refused_rollback = bookie.is_running && self.past == Past::RolledBack;
            bookie.is_running = false;
        }
        self.those(|it| it == Fate::Stale).into_iter().for_each(|it| cluster.start(it));
        let deleted = cluster.deleted.clone();
        cluster.delete("dropped", true);
        self.leap_if(Leap::InTheSecondHistory, cluster);
        ["orders"; 4].into_iter().for_each(|it| cluster.write(it));
        (cluster.deleted, cluster.catalog.revision) =
            (deleted, cluster.catalog.revision + revision);
        cluster.mirror();
    }
}

impl Story {
    pub(super) fn request(&self, case: &Case, source: Source, accepts_loss: bool) -> Request {
        let mut bookies = Vec::from_iter(self.cluster.bookies.iter().zip(&case.fates));
        if source == Source::AllAddresses {
            bookies.retain(|(it, fate)| {
                it.is_running
                    || !fate.is_decommissioned() && !matches!(fate, Fate::Idle | Fate::Removed)
            });
        } else {
            bookies = Vec::from_iter(bookies.into_iter().rfind(|it| it.0.is_running));
        }
        let backup = match source {
            Source::OneAddress | Source::AllAddresses => Snapshot::default(),
            Source::Backup => self.backup.clone(),
            Source::Member => self.last.clone(),
        };
        Request {
            backup,
            bookies: bookies.iter().map(|it| it.0.address()).collect(),
            accepts_loss,
            ..Request::default()
        }
    }
}
