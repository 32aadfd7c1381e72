//! Begins an [era](inkfast_metastore::guard::Guard::begin_era) before a leader's first change.

use std::sync::Arc;

use inkfast_metastore::Error;
use inkfast_metastore::state::{self, Operation};
use parking_lot::Mutex;
use uuid::Uuid;

use super::MetastoreService;

/// The latest era that this process has begun. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Eras {
    /// Its term and its id. No term is 0.
    latest: Arc<Mutex<(u64, u64)>>,
    /// One change begins the era, while the others wait.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Eras {
    pub(super) fn latest_id(&self) -> u64 {
        self.latest.lock().1
    }

    fn has_begun(&self, term: u64) -> bool {
        self.latest.lock().0 >= term
    }
}

impl MetastoreService {
    /// Returns once the era of a term in which this member leads is committed.
    pub(super) async fn begin_era(&self, term: u64) -> Result<(), Error> {
        // The guard writes the record of an era, so a metastore without a guard has no eras.
        let Some(guard) = self.guard else { return Ok(()) };
        if self.eras.has_begun(term) {
            return Ok(());
        }

        let _turn = self.eras.turn.lock().await;
        // Another request may have begun the era while this one waited for its turn.
        if self.eras.has_begun(term) {
            return Ok(());
        }

        // Confirming the leadership ensures that the guard reads all that earlier leaders have committed.
        self.consensus.confirm().await?;
        let (_, random_id) = Uuid::new_v4().as_u64_pair();
        let read =
            self.store.read(move |rows| guard.begin_era(random_id, &|key| state::get(rows, key)));
        let transaction = read.await?;
        let is_recorded = !transaction.writes.is_empty();
        if is_recorded {
            // The caller's own change was not proposed, so its outcome is not in doubt.
            let to_caller_error = |error| match error {
                Error::NotLeader { .. } => error,
                error => Error::unavailable(format!("the leader has not begun its era: {error}")),
            };
            self.propose(term, Uuid::new_v4(), Operation::Commit(transaction))
                .await
                .map_err(to_caller_error)?;
        }

        // An era that the guard does not record has the id 0, which clients take as unknown.
        let era = if is_recorded { random_id } else { 0 };
        *self.eras.latest.lock() = (term, era);
        Ok(())
    }
}
