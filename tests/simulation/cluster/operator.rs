//! What an operator does on the machines, and to the members of the metastore.

use std::sync::Arc;

use inkfast::ledger::LedgerMetadata;
use inkfast_catalog::mirror::Snapshot;
use inkfast_catalog::{Kind, restored};
use inkfast_control::metastore_recovery::Plan;
use inkfast_disk::MemoryDisk;
use inkfast_metastore::RemoteMetastore;
use inkfast_metastore_server::{NewMember, prepare_member};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use uuid::Uuid;

use super::{Cluster, dir};
use crate::workloads::metastore::connect;

pub(super) type Command = Box<dyn FnOnce(&mut Cluster) + Send>;

/// Gives a task of the operator access to all machines, as SSH does.
#[derive(Clone)]
pub(crate) struct Shell(mpsc::Sender<Command>);

impl Shell {
    /// Runs a command between two ticks of the clock.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        command: impl FnOnce(&mut Cluster) -> T + Send + 'static,
    ) -> T {
        let (output, received) = oneshot::channel();
        let command: Command = Box::new(move |cluster| drop(output.send(command(cluster))));
        assert!(self.0.send(command).await.is_ok(), "the cluster outlives its operator");
        received.await.unwrap()
    }
}

impl Cluster {
    /// Opens the operator's shell. To be called once.
    pub(crate) fn shell(&mut self) -> Shell {
        let (commands, received) = mpsc::channel(1);
        self.commands = Some(received);
        Shell(commands)
    }

    pub(super) fn run_commands(&mut self) {
        while let Some(command) = self.commands.as_mut().and_then(|it| it.try_recv().ok()) {
            command(self);
            self.world.machines[self.shape.operator()].wake();
        }
    }

    /// Stops a server until it is [unmasked](Self::unmask), also if a fault that ends would start it.
    pub(crate) fn mask(&mut self, server: usize) {
        self.nodes[server].is_masked = true;
        self.stop(server);
    }

    pub(crate) fn unmask(&mut self, server: usize) {
        self.nodes[server].is_masked = false;
        self.start(server);
    }

    /// Returns for each server how often it was started, and whether it runs.
    pub(crate) fn processes(&self) -> Vec<(u64, bool)> {
        let process = |it: usize| (self.nodes[it].starts, self.world.machines[it].is_running());
        self.shape.servers().map(process).collect()
    }

    /// Returns the servers that have been down since [`processes`](Self::processes) was called. Returns none if a
    /// process has started or ended meanwhile, because disks may have changed their machines.
    pub(crate) fn down_since(&self, before: &[(u64, bool)]) -> Vec<usize> {
        let is_unchanged = self.processes() == before;
        self.shape.servers().filter(|server| is_unchanged && !before[*server].1).collect()
    }

    /// Gives a bookie that does not run empty disks, and `--rejoin-empty` from now on.
    pub(crate) fn empty_disks(&mut self, bookie: usize) {
        for dir in self.shape.dirs(bookie) {
            self.replace_disk(bookie, dir, MemoryDisk::new());
        }
        self.nodes[bookie].rejoins = true;
        self.nodes[bookie].is_serving = Arc::default();
    }

    /// Gives a bookie `--rolled-back`, until it has started with that.
    pub(crate) fn declare_rollback(&mut self, bookie: usize) {
        self.nodes[bookie].rollback_declared_at = Some(self.nodes[bookie].starts);
    }

    pub(crate) fn is_rollback_declared(&self, bookie: usize) -> bool {
        self.nodes[bookie].rollback_declared_at.is_some()
    }

    /// Gives a bookie a rack and a group, from its next start on.
    pub(crate) fn label(&mut self, bookie: usize, rack: Option<&'static str>, group: Option<&str>) {
        self.nodes[bookie].labels = (rack, group.map(|name| name.parse().unwrap()));
    }

    /// Kills a server, and replaces its disks. It stays stopped, and then starts as a new one.
    pub(crate) fn destroy(&mut self, server: usize) {
        self.kill(server, None);
        self.mask(server);
        for dir in self.shape.dirs(server) {
            self.replace_disk(server, dir, MemoryDisk::new());
        }
        self.nodes[server].is_founder = false;
    }

    /// Starts a request to the metastore. Returns whether it has surely succeeded.
    pub(crate) fn operate<F: Future<Output = bool> + Send>(
        &self,
        request: impl FnOnce(RemoteMetastore) -> F + Send + 'static,
    ) -> JoinHandle<bool> {
        let operator = self.shape.operator();
        let config = self.client_config(operator);
        let metastore = move || connect(&config, config.metastore.clone());
        self.world.machines[operator].spawn(async move { request(metastore()).await })
    }

    /// Starts a new member in the place of one that was removed, with an empty disk.
    pub(crate) fn replace_member(&mut self, member: usize) {
        self.kill(member, None);
        self.replace_disk(member, 0, MemoryDisk::new());
        self.nodes[member].is_founder = false;
        self.start(member);
    }

    /// Kills all members, and replaces their disks. They stay stopped.
    pub(crate) fn destroy_metastore(&mut self) {
        for member in 0..self.shape.metastores {
            self.destroy(member);
            self.nodes[member].is_founder = member == 0;
        }
    }

    /// Copies the disks of all members, as snapshots of their machines would.
    pub(crate) fn snapshot_metastore(&self) -> Vec<MemoryDisk> {
        (0..self.shape.metastores).map(|member| self.disk(member, 0).copy()).collect()
    }

    /// Starts the first members with copies of their disks. The others stay stopped.
    pub(crate) fn roll_back_metastore(&mut self, copies: Vec<MemoryDisk>) {
        for member in 0..self.shape.metastores {
            self.kill(member, None);
            self.mask(member);
        }
        for (member, copy) in copies.into_iter().enumerate() {
            self.replace_disk(member, 0, copy);
            self.unmask(member);
        }
    }

    /// Creates the first member of a new metastore, and starts all members.
    pub(crate) fn restore_metastore(&mut self, cluster: Uuid, first_number: u64, plan: Plan) {
        self.first_member().create(cluster, first_number, |rows| plan.write(rows)).unwrap();
        (0..self.shape.metastores).for_each(|member| self.unmask(member));
    }

    /// Like [`restore_metastore`](Self::restore_metastore), but from a backup alone.
    pub(crate) fn restore_backup(&mut self, cluster: Uuid, first_number: u64, backup: &Snapshot) {
        let ledgers = backup.of_kind(Kind::Ledger).map(|it| LedgerMetadata::decode(it.1).unwrap());
        let created = self.first_member().create(cluster, first_number, |rows| {
            restored::write(backup.clone(), ledgers, rows)?;
            restored::fence_writers(rows)?;
            restored::note_backup(rows, backup.revision)
        });
        created.unwrap();
        (0..self.shape.metastores).for_each(|member| self.unmask(member));
    }

    fn first_member(&self) -> NewMember {
        prepare_member(&self.world.machines[0].disks(), &dir(0)).unwrap()
    }

    /// Counts a request that has succeeded.
    pub(crate) fn count_operation(&mut self, kind: &'static str) {
        *self.operations.entry(kind).or_default() += 1;
    }
}
