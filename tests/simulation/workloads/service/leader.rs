//! The leader of a service, as the guide and the table of errors prescribe it.

use std::time::Duration;

use futures::future::{join, join_all};
use inkfast::{Error, LogWriter, Outcome};
use tokio::time::{sleep, timeout};

use super::Instance;
use super::history::Slot;
use crate::world::elapsed;

impl Instance {
    /// Campaigns and leads, until the log is sealed.
    pub(super) async fn stand_by(self) {
        loop {
            // A campaign can be given up at any moment.
            let patience =
                Duration::from_millis(fastrand::u64(..[20, 20_000][fastrand::usize(..2)]));
            let campaign = self.log.campaign("address").with_lease(super::LEASE);
            let was_sealed = self.history().sealed_at.is_some();
            match timeout(patience, campaign).await {
                Ok(Ok(_)) if was_sealed => return self.violation("taken over after its seal"),
                Ok(Ok(writer)) => self.lead(&writer).await,
                Ok(Err(Error::Sealed(_))) => return self.oracle.count("campaigns ended by a seal"),
                Ok(Err(error)) => return self.violation(format!("a campaign has failed: {error}")),
                Err(_) => self.oracle.count("campaigns given up"),
            }
        }
    }

    /// Now and then takes the log from a live leader, or asks for the outcome of an append that is in flight.
    pub(super) async fn interfere(self) {
        while !self.oracle.is_over() {
            sleep(Duration::from_millis(fastrand::u64(..1000))).await;
            let slot = fastrand::choice(&self.history().unsettled).copied();
            if let Some(slot) = slot {
                self.look_up(slot).await;
            }
            match fastrand::u16(..600) {
                0 => self.seal().await,
                1..60 => drop(self.log.take_over().await),
                _ => {}
            }
        }
        self.seal().await;
    }

    async fn lead(&self, writer: &LogWriter) {
        self.oracle.count("campaigns won");
        let Ok(end) = self.retry(|| writer.ensure_linearizable()).await else { return };
        self.read_all(0..end, writer.read(..)).await;
        let earlier: Vec<_> =
            self.history().unsettled.range(..(writer.epoch(), 0)).copied().collect();
        for slot in earlier {
            if self.look_up(slot).await == Some(Outcome::Undecided) {
                self.violation(format!("{slot:?} is undecided after a takeover"));
            }
        }
        for _ in 0..fastrand::u32(..40) {
            if writer.is_closed() || !self.submit(writer).await {
                return;
            }
            sleep(Duration::from_millis(fastrand::u64(..300))).await;
        }
        let is_last = self.oracle.is_over() || fastrand::u8(..60) == 0;
        match fastrand::bool() {
            _ if is_last => {
                if let Ok(end) = self.retry(|| writer.seal()).await {
                    self.note(|history| history.on_sealed(end));
                }
            }
            true => drop(self.retry(|| writer.close()).await),
            false => {}
        }
    }

    /// Appends some jobs. Returns whether all are in the log.
    async fn submit(&self, writer: &LogWriter) -> bool {
        let mut appends = Vec::new();
        for _ in 0..fastrand::u8(1..4) {
            let job = self.history().next_job();
            let Ok(append) = writer.append(job.clone()).await else { break };
            let slot = (writer.epoch(), append.position());
            self.history().on_appended(slot, job);
            appends.push(async move { (slot, append.await) });
        }
        let (flushed, outcomes) = join(writer.flush(), join_all(appends)).await;
        let failure = outcomes.iter().find_map(|(_, outcome)| outcome.as_ref().err());
        if flushed.as_ref().err().map(Error::code) != failure.map(Error::code) {
            self.violation(format!("flushed {flushed:?} after {outcomes:?}"));
        }
        if failure.is_some() && !writer.is_closed() {
            self.violation(format!("a writer is not closed after {failure:?}"));
        }
        for (slot, outcome) in &outcomes {
            match outcome {
                Err(error) if error.may_have_happened() => {
                    self.oracle.count("unknown outcomes");
                    self.look_up(*slot).await;
                }
                outcome => self.note(|history| history.on_outcome(*slot, outcome.is_ok())),
            }
        }
        let Ok(end) = flushed else { return false };
        self.history().confirmed_at = elapsed();
        let own = end.saturating_sub(fastrand::u64(..5))..end;
        self.read_all(own.clone(), writer.read(own)).await;
        true
    }

    async fn look_up(&self, slot @ (epoch, position): Slot) -> Option<Outcome> {
        let outcome = self.retry(|| self.log.outcome(epoch, position)).await;
        match outcome {
            Ok(Outcome::Undecided) => self.oracle.count("outcomes undecided"),
            Ok(decided @ (Outcome::InLog | Outcome::NotInLog)) => {
                self.oracle.count("outcomes looked up");
                self.note(|history| history.on_outcome(slot, decided == Outcome::InLog));
            }
            ref other => self.violation(format!("the outcome of {slot:?} is {other:?}")),
        }
        outcome.ok()
    }

    async fn seal(&self) {
        match self.retry(|| self.log.seal()).await {
            Ok(end) => self.note(|history| history.on_sealed(end)),
            Err(error) => self.violation(format!("not sealed: {error}")),
        }
    }
}
