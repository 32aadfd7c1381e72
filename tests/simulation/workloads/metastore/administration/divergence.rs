//! A member is started from a disk snapshot, and forms a majority with members that were behind. When the
//! others return, a confirmed change must be back, or a member must report its loss and stay down.

use std::time::Duration;

use inkfast_metastore::Metastore;
use tokio::time::sleep;

use super::{Admin, POLL_INTERVAL, Violation};
use crate::cluster::Failure;
use crate::workloads::RETRY_PAUSE;
use crate::workloads::metastore::operate;
use crate::world::elapsed;

const CONFIRMED: &str = "confirmed before the rollback";
/// How long members take to catch up, or to record what they have applied.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// How long a member may take to report that it has diverged.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);
/// Enough writes that the leader purges its log, and sends a snapshot.
const MANY_WRITES: usize = 300;

impl Admin<'_> {
    pub(super) fn roll_a_member_back(&mut self) -> Result<(), Violation> {
        let mut members: Vec<_> = (0..self.cluster.shape.metastores).collect();
        self.random.shuffle(&mut members);
        let restored = members[0];
        let (behind, survivors) = members[1..].split_at(members.len() / 2);
        self.write("before the disk snapshot", 1)?;
        self.cluster.run_for(SETTLE_TIME);

        behind.iter().for_each(|member| self.crash(*member));
        let snapshot = self.cluster.disk(restored, 0).copy();
        // The terms of the two histories may be lower, equal or higher.
        for _ in 0..self.random.usize(..3) {
            let next = if self.random.bool() { restored } else { survivors[0] };
            let address = self.cluster.address(next);
            let transfer = self.cluster.operate(|store| operate::transfer_leader(store, address));
            self.finish("a change of leaders", transfer)?;
        }
        let writes = self.random.usize(1..5);
        self.write(CONFIRMED, writes)?;
        self.cluster.run_for(SETTLE_TIME);
        survivors.iter().chain([&restored]).for_each(|member| self.crash(*member));

        self.cluster.replace_disk(restored, 0, snapshot);
        behind.iter().chain([&restored]).for_each(|member| self.cluster.start(*member));
        let writes = if self.random.u8(..4) == 0 { MANY_WRITES } else { self.random.usize(1..9) };
        self.write("after the rollback", writes)?;
        self.cluster.run_for(SETTLE_TIME);
        survivors.iter().for_each(|member| self.cluster.start(*member));
        self.expect_report(survivors)
    }

    fn expect_report(&mut self, survivors: &[usize]) -> Result<(), Violation> {
        let is_back = self.cluster.operate(async |store| {
            while !matches!(store.get(CONFIRMED).await, Ok(Some(_))) {
                sleep(RETRY_PAUSE).await;
            }
            true
        });
        if !self.have_diverged(survivors)? {
            let silent =
                "a confirmed change is lost, and a member that had applied it does not say so";
            return if is_back.is_finished() { Ok(()) } else { Err(silent.to_owned()) };
        }
        is_back.abort();
        self.cluster.count_operation("diverged members stopped");
        // Without the others, only its directory can stop a member.
        (0..self.cluster.shape.metastores).for_each(|member| self.crash(member));
        survivors.iter().for_each(|member| self.cluster.start(*member));
        match self.have_diverged(survivors)? {
            true => Ok(()),
            false => Err("a diverged member runs again after a restart".to_owned()),
        }
    }

    /// Returns whether all of these members stop in time because they have diverged.
    fn have_diverged(&mut self, members: &[usize]) -> Result<bool, Violation> {
        let deadline = elapsed() + REPORT_TIMEOUT;
        let mut running = members.to_vec();
        while !running.is_empty() && elapsed() < deadline {
            self.cluster.run_for(POLL_INTERVAL);
            for Failure { server, why, .. } in self.cluster.take_failures() {
                if !members.contains(&server) || !why.contains("has diverged") {
                    return Err(format!("member {server} has failed: {why}"));
                }
                running.retain(|member| *member != server);
            }
        }
        Ok(running.is_empty())
    }
}
