//! Members are stopped, started and removed, and lose their volumes. After each step the metastore must accept
//! writes, and have one voter at each address.

use std::collections::BTreeSet;
use std::time::Duration;

use inkfast_disk::Disk;
use tokio::time::sleep;

use super::{Admin, Violation};
use crate::workloads::RETRY_PAUSE;
use crate::workloads::metastore::{leader_status, operate};

const STEPS: usize = 5;
/// An empty member would have joined in this time.
const WAITING_TIME: Duration = Duration::from_secs(5);

impl Admin<'_> {
    /// Makes every machine a voter. An earlier removal may have taken effect without a response.
    pub(super) fn restore_members(&mut self) -> Result<(), Violation> {
        let members = 0..self.cluster.shape.metastores;
        self.write("before the changes", 1)?;
        for member in members.clone() {
            if !self.is_member(member)? {
                self.cluster.replace_member(member);
            }
        }
        members.into_iter().try_for_each(|member| self.wait_for_voter(member))
    }

    pub(super) fn change_members(&mut self) -> Result<(), Violation> {
        let members = self.cluster.shape.metastores;
        // The random steps below may lose no volume, so each run begins with such a loss.
        let lost = self.random.usize(..members);
        self.cluster.count_operation("member volumes lost");
        self.replace(lost)?;

        let mut down = BTreeSet::new();
        for _ in 0..STEPS {
            // The step follows the failure at once, while the last heartbeats are recent.
            let toggled = self.random.usize(..members);
            if down.remove(&toggled) {
                self.cluster.start(toggled);
            } else if down.len() < members / 2 {
                self.crash(toggled);
                down.insert(toggled);
            }
            let member = self.random.usize(..members);
            let may_be_lost = down.contains(&member) || down.len() < members / 2;
            let is_replaced = if may_be_lost && self.random.u8(..3) > 0 {
                self.cluster.count_operation("member volumes lost");
                true
            } else {
                self.remove(member)?
            };
            if is_replaced {
                down.remove(&member);
                self.replace(member)?;
            }
        }
        down.into_iter().for_each(|member| self.cluster.start(member));
        Ok(())
    }

    /// Requests the removal of a member, whatever the others do. Returns whether it was removed.
    fn remove(&mut self, member: usize) -> Result<bool, Violation> {
        self.removed.insert(member);
        let removed = self.cluster.address(member);
        let removal = self.cluster.operate(|store| operate::remove_member(store, removed));
        self.finish("a removal", removal)?;
        self.write("after a removal", 1)?;
        let is_member = self.is_member(member)?;
        self.cluster.count_operation(if is_member {
            "removals refused"
        } else {
            "members removed"
        });
        Ok(!is_member)
    }

    fn is_member(&mut self, member: usize) -> Result<bool, Violation> {
        let address = self.cluster.address(member);
        let is_member = self.cluster.operate(|store| operate::has_member(store, address));
        self.finish("a list of members", is_member)
    }

    /// Starts a member with an empty volume, removes the old one, and waits until the new one has its place.
    fn replace(&mut self, member: usize) -> Result<(), Violation> {
        let was_member = self.is_member(member)?;
        self.cluster.replace_member(member);
        if was_member {
            self.cluster.run_for(WAITING_TIME);
            if self.cluster.disk(member, 0).exists("log.redb").unwrap() {
                return Err(
                    "an empty member has not waited for the removal of the old one".to_owned()
                );
            }
            let address = self.cluster.address(member);
            let removal = self.cluster.operate(|store| operate::insist_on_removal(store, address));
            self.finish("the removal of a lost member", removal)?;
        }
        self.wait_for_voter(member)?;
        self.removed.remove(&member);
        self.write("after a replacement", 1)
    }

    fn wait_for_voter(&mut self, member: usize) -> Result<(), Violation> {
        let (address, count) = (self.cluster.address(member), self.cluster.shape.metastores);
        let replaced = self.cluster.operate(async move |store| {
            loop {
                let mut statuses = store.status().await.into_iter();
                let new = statuses.find(|(at, _)| *at == address).and_then(|(_, it)| it.ok());
                if let (Some(new), Some(leader)) = (new, leader_status(&store).await)
                    && leader.members.len() == count
                    && leader.members.iter().any(|it| it.id == new.id && it.voter)
                    && new.members == leader.members
                {
                    return true;
                }
                sleep(RETRY_PAUSE).await;
            }
        });
        self.finish("the replacement of a member by a new one at its address", replaced).map(drop)
    }
}
