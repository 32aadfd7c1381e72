//! Calls of the library, with and without the permission for them.

use std::time::Duration;

use inkfast::{Error, Retention};
use tokio::time::timeout;

use super::{NAMES, User};
use crate::audit::guard::has_stalled;
use crate::audit::{Removal, Rights};
use crate::workloads::RETRY_PAUSE;
use crate::world::elapsed;

/// The cursor that all clients change. Each client also has one with its own name.
pub(super) const SHARED_CURSOR: &str = "shared";
/// A position that no log reaches.
pub(super) const FAR: u64 = 1_000_000;
/// How long a client waits for a roll. Without a writer, that takes longer.
const ROLL_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns an age that records reach several times in a run.
pub(crate) fn any_age() -> Duration {
    Duration::from_millis(fastrand::u64(500..6000))
}

impl User {
    pub(super) async fn send_requests(self) {
        let Rights { write, delete, .. } = self.rights;
        // In the other logs, records mostly stay until they expire.
        let is_short_lived = self.log == NAMES[0];
        while self.goes_on_or_races(3000).await {
            let log = self.log();
            let may_remove = is_short_lived || !delete || fastrand::u8(..10) == 0;
            let is_stalled = has_stalled(self.log, elapsed().saturating_sub(RETRY_PAUSE * 2));
            match fastrand::u8(..10) {
                _ if is_short_lived && is_stalled && delete => self.replace_during_trim().await,
                0..3 => {
                    self.check("set the policy of", delete, &log.set_retention(any_policy()).await)
                }
                3 => {
                    if let Ok(rolled) = timeout(ROLL_TIMEOUT, log.roll()).await {
                        self.check("roll", write || delete, &rolled);
                        self.session.oracle.add("logs rolled from outside", rolled.iter().count());
                    }
                }
                4 if !write => self.check("take over", false, &log.take_over().await),
                5..9 if may_remove => {
                    let before = [self.any_position(), FAR, FAR][fastrand::usize(..3)];
                    self.check(
                        "trim",
                        delete,
                        &self.remove(Some(before), log.trim_forced(before)).await,
                    );
                }
                9 if may_remove => self.delete().await,
                _ => {}
            }
        }
    }

    /// Deletes the log while another client's trim is stalled, and leaves its successor to grow.
    async fn replace_during_trim(&self) {
        self.delete().await;
        self.goes_on(15_000).await;
    }

    /// Deletes the log. Half of the deletions are interrupted.
    async fn delete(&self) {
        let (log, limit) = (self.log(), Duration::from_millis(fastrand::u64(..100)));
        let limit = if fastrand::bool() { limit } else { Duration::MAX };
        if let Ok(deleted) = timeout(limit, self.remove(None, log.delete())).await {
            self.check("delete", self.rights.delete, &deleted);
        }
    }

    /// Creates or rewinds a cursor, and releases the records a little later.
    pub(super) async fn move_cursors(self) {
        while self.goes_on_or_races(20_000).await {
            let (name, is_permitted) = match fastrand::bool() {
                true => (self.name.as_str(), self.rights.any()),
                false => (SHARED_CURSOR, self.rights.delete),
            };
            let held = self.change_cursor(name, Some(self.any_position())).await;
            self.check("move a cursor of", is_permitted, &held);
            if self.goes_on(8000).await {
                let released = self.change_cursor(name, fastrand::bool().then_some(FAR)).await;
                self.check("release a cursor of", is_permitted, &released);
            }
        }
    }

    /// Moves a cursor, or deletes it if there is no position.
    async fn change_cursor(&self, name: &str, position: Option<u64>) -> Result<(), Error> {
        let cursor = self.log().cursor(name);
        let Some(position) = position else { return cursor.delete().await };
        let (_, version) = cursor.get().await?;
        cursor.set(position, version).await.map(drop)
    }

    /// Returns a position in the log, often the first.
    fn any_position(&self) -> u64 {
        let log = self.audit.history().keys.live_log(self.log);
        let (first, last) = log.map_or((0, 0), |log| (log.first(), log.last().first));
        [first, fastrand::u64(first..=last)][fastrand::usize(..2)]
    }

    /// Tells the auditor about a trim or a deletion while it may take effect.
    async fn remove<T>(
        &self,
        before: Option<u64>,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let index = {
            let removals = &mut self.audit.history().removals;
            removals.push(Removal::new(&self.name, self.log, before));
            removals.len() - 1
        };
        let outcome = call.await;
        if !outcome.as_ref().is_err_and(Error::may_have_happened) {
            self.audit.history().removals[index].ended_at = Some(elapsed());
        }
        outcome
    }
}

/// Returns a policy with either limit, with both, or with none.
fn any_policy() -> Retention {
    let policy = Retention::default()
        .without_age()
        .without_bytes()
        .with_ignored_cursors(fastrand::u8(..3) == 0);
    let bytes = fastrand::u64(1..400);
    match fastrand::u8(..8) {
        0..3 => policy.with_age(any_age()),
        3 => policy.with_age(any_age() * 10),
        4 => policy.with_bytes(bytes),
        5 => policy.with_age(any_age()).with_bytes(bytes),
        6 => policy.with_age(Duration::from_secs(3600)).with_bytes(bytes * 10),
        _ => policy,
    }
}
