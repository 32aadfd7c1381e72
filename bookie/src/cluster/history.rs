//! A bookie never follows a metastore into the past.
//!
//! Its mirror is evidence of what the cluster has decided. Before the bookie starts, writes its mirror, deletes entries,
//! ends a limbo or accepts the ledger of an unknown era, it checks that the metastore's
//! [history](inkfast_catalog::history) includes what it has seen. Otherwise it refuses, until an admin restores the
//! metastore.
//!
//! An *era* is the part of the history that one leader of the metastore begins. The bookie's *verdict* is its record on
//! disk of whether its mirror has the original history, or a rolled-back one.

use std::sync::Arc;
use std::time::Duration;

use inkfast::Error;
use inkfast_catalog::Catalog;
use inkfast_catalog::history::{History, HistoryPoint, ROLLED_BACK};
use inkfast_control::audit::HISTORY_TIMED_OUT;
use inkfast_disk::{Disk, Executor};
use inkfast_metastore::{Metastore, Version};
use inkfast_protocol::Refusal;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::directories::mirror_file;
use crate::directories::numbers::{FOLLOWED_ROLLBACK, REFUSED_ROLLBACK};

/// How long a probe waits for the metastore.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Compares the metastore with what the bookie has seen. Clones share their state.
#[derive(Clone)]
pub(crate) struct HistoryCheck(Arc<Shared>);

struct Shared {
    metastore: Arc<dyn Metastore>,
    catalog: Catalog,
    disks: Mutex<Vec<Arc<dyn Disk>>>,
    executor: Executor,
    known: Mutex<Known>,
    is_refusing: watch::Sender<bool>,
}

struct Known {
    /// The latest state that the bookie has seen.
    seen: HistoryPoint,
    /// The latest history that has passed the check.
    verified: History,
}

impl HistoryCheck {
    /// Creates the check. The newest mirror on `disks` tells what the bookie has seen: nothing, if there is none.
    pub(crate) async fn load(
        metastore: Arc<dyn Metastore>,
        disks: Vec<Arc<dyn Disk>>,
        executor: Executor,
    ) -> Self {
        let mirror_disks = disks.clone();
        let newest_point =
            move || mirror_disks.iter().filter_map(|disk| mirror_file::point(&**disk)).max();
        let seen = executor.run(newest_point).await.unwrap_or_default();

        Self(Arc::new(Shared {
            catalog: Catalog::new(Arc::clone(&metastore)),
            metastore,
            disks: Mutex::new(disks),
            executor,
            known: Mutex::new(Known { seen, verified: History::default() }),
            is_refusing: watch::Sender::new(false),
        }))
    }

    /// Sets the directories that record a rollback, once the new ones are formatted.
    pub(crate) fn record_on(&self, disks: Vec<Arc<dyn Disk>>) {
        *self.0.disks.lock() = disks;
    }

    /// Returns the metastore's history. Fails if it was rolled back, or cannot be read.
    pub(crate) async fn verify(&self) -> Result<History, Error> {
        // We take `seen` before the read. The mirror may advance during the read, and the response would then look like
        // a rollback.
        let seen = self.0.known.lock().seen;
        let history = self.0.catalog.history().await?;
        let lacks_seen_state = !history.includes(seen);
        // A metastore that has all that we have seen may still be flagged, because another bookie has seen more.
        if !lacks_seen_state && !history.is_rolled_back {
            let mut known = self.0.known.lock();
            // Concurrent checks may finish in any order, so an older response must not replace a newer one.
            if history.point() >= known.verified.point() {
                known.seen = known.seen.max(history.point());
                known.verified = history.clone();
            }
            self.set_refusing(false);
            return Ok(history);
        }

        let has_begun_refusing = self.set_refusing(true);
        if has_begun_refusing {
            tracing::error!(?seen, found = ?history.point(), "{ROLLED_BACK}");
        }
        // A bookie that has seen what the metastore lacks has the original history, unless it has followed a rollback.
        self.remember(seen, lacks_seen_state).await;
        if lacks_seen_state {
            self.0.catalog.report_rollback(seen).await?;
        }
        Err(Error::Invalid(ROLLED_BACK.to_owned()))
    }

    /// Like [`verify`](Self::verify), but also fails if the metastore was restored after the state `since`.
    pub(crate) async fn verify_not_restored(&self, since: HistoryPoint) -> Result<(), Error> {
        // Each restore raises the first ledger id.
        if self.verify().await?.point().first_ledger != since.first_ledger {
            return Err(Error::Invalid("the metastore was restored: read it again".to_owned()));
        }
        Ok(())
    }

    /// Publishes whether the bookie refuses the metastore, and returns whether that has changed.
    fn set_refusing(&self, is_refusing: bool) -> bool {
        self.0.is_refusing.send_if_modified(|published| {
            let has_changed = *published != is_refusing;
            *published = is_refusing;
            has_changed
        })
    }

    /// Like [`verify`](Self::verify), for a probe whose client is waiting.
    pub(crate) async fn verify_in_time(&self) -> Result<History, String> {
        match timeout(READ_TIMEOUT, self.verify()).await {
            Ok(verified) => verified.map_err(|error| error.to_string()),
            Err(_) => Err(HISTORY_TIMED_OUT.to_owned()),
        }
    }

    /// Refuses an add session unless its ledger is from the history that the bookie follows. `era` is the era in which
    /// the ledger was created. A recovery or a repair names none.
    ///
    /// Suppose that the metastore is rolled back, and creates ledger 7 in its new era B. This bookie has verified only
    /// era A, so it reads the history. If it reaches the rolled-back metastore, `verify` fails. If it reaches the original
    /// one, that has no era B, and the writer is fenced.
    pub(crate) async fn admit(&self, era: Option<u64>) -> Result<(), Refusal> {
        // Most sessions need no request to the metastore.
        let is_refusing = *self.0.is_refusing.borrow();
        if !is_refusing && is_in_history(era, &self.0.known.lock().verified) {
            return Ok(());
        }

        let history = self.verify().await.map_err(|error| Refusal::Unknown(error.to_string()))?;
        // The history lists a limited number of eras. Once the list is full, an unlisted era may just be old.
        if is_in_history(era, &history) || history.has_forgotten_eras() {
            return Ok(());
        }
        Err(Refusal::Fenced)
    }

    /// Returns the revision of the latest history that has passed the check.
    pub(crate) fn verified_revision(&self) -> Version {
        Version::new(self.0.known.lock().verified.revision)
    }

    /// Notes a state that the mirror has reached.
    pub(crate) fn on_mirrored(&self, point: HistoryPoint) {
        let mut known = self.0.known.lock();
        known.seen = point.max(known.seen);
    }

    /// Watches whether the bookie refuses the metastore.
    pub(crate) fn is_refusing(&self) -> watch::Receiver<bool> {
        self.0.is_refusing.subscribe()
    }

    /// Describes what the bookie has last heard from the metastore.
    pub(crate) fn describe(&self) -> String {
        if *self.0.is_refusing.borrow() {
            ROLLED_BACK.to_owned()
        } else {
            self.0.metastore.describe_members()
        }
    }

    /// Records on disk whether this bookie's mirror has the original history, which a restore then prefers. Only the
    /// first verdict since a restore counts. A bookie that has followed a rolled-back metastore would otherwise take
    /// the original members for a rollback when they return, because they lack what it has seen.
    async fn remember(&self, seen: HistoryPoint, is_original: bool) {
        let (verdict, opposite) = if is_original {
            (REFUSED_ROLLBACK, FOLLOWED_ROLLBACK)
        } else {
            (FOLLOWED_ROLLBACK, REFUSED_ROLLBACK)
        };

        let disks = self.0.disks.lock().clone();
        for disk in disks {
            let write = move || {
                // Each verdict has its own file, which stores a revision. `first_ledger` is the number at which
                // the last restore has continued, so a higher revision means a verdict since that restore.
                let has_verdict = verdict.read(&*disk) > seen.first_ledger
                    || opposite.read(&*disk) > seen.first_ledger;
                if has_verdict {
                    return Ok(());
                }
                verdict.raise(&*disk, seen.revision)
            };
            if let Err(error) = self.0.executor.run(write).await {
                tracing::warn!(%error, "cannot record the rollback of the metastore");
            }
        }
    }
}

/// Returns whether a history has the era of a session. A session without an era fits every history.
fn is_in_history(era: Option<u64>, history: &History) -> bool {
    era.is_none_or(|era| history.has_era(era))
}

#[cfg(test)]
mod tests {
    use inkfast_catalog::Key;
    use inkfast_metastore::{MemoryMetastore, Transaction};

    use super::*;

    #[tokio::test]
    async fn only_a_restore_outdates_an_earlier_state() {
        let store = Arc::new(MemoryMetastore::new());
        let check = HistoryCheck::load(store.clone(), Vec::new(), Executor::Inline).await;
        let before = check.verify().await.unwrap().point();
        store.commit(Transaction::new().put("other", "")).await.unwrap();
        check.verify_not_restored(before).await.unwrap();

        let restore = Transaction::new().put(Key::FirstLedger, 100_u64.to_le_bytes().to_vec());
        store.commit(restore).await.unwrap();
        let after = check.verify().await.unwrap().point();
        assert!(check.verify_not_restored(before).await.is_err());
        check.verify_not_restored(after).await.unwrap();
    }
}
