//! Secures a cluster as the manual says: access is denied by default, and each program has only its own grants.

use std::time::Duration;

use futures::FutureExt;
use inkfast::{Client, Config, Error};
use inkfast_catalog::access::{ALL_CLIENTS, Grant, Right};

use super::Cluster;
use crate::world::elapsed;

/// The first log of a secured cluster, which has ledger 0. Only an archiver may use it.
pub(crate) const FOREIGN_LOG: &str = "someone-elses";
/// How long the bookies may take to start, and the admin to secure the cluster.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns whether the runs of a seed are secured. The suite's fixed seeds are.
pub(crate) const fn is_secured(seed: u64) -> bool {
    seed.is_multiple_of(2)
}

/// Returns what `inkfast access grant` stores for each of some patterns of logs.
pub(crate) fn grants(patterns: &[&str], rights: &[Right]) -> Vec<Grant> {
    let grant = |pattern: &&str| Grant {
        pattern: (*pattern).to_owned(),
        is_namespace: false,
        read: rights.contains(&Right::Read),
        write: rights.contains(&Right::Write),
        delete: rights.contains(&Right::Delete),
    };
    patterns.iter().map(grant).collect()
}

impl Cluster {
    /// Starts the servers of a new cluster, writes the [`FOREIGN_LOG`], and denies access by default. `grants_of`
    /// returns the grants of a client's machine. No client starts before this returns.
    pub(crate) fn secure(&mut self, grants_of: impl Fn(usize) -> Vec<Grant>) {
        let mut acls = Vec::new();
        for client in self.shape.clients() {
            self.nodes[client].is_masked = true;
            acls.push((self.machine(client).name.clone(), grants_of(client)));
        }
        // A bookie counts as serving until its next process has started.
        self.step();
        self.run_until("the start of the bookies", |cluster| {
            cluster
                .shape
                .bookies()
                .all(|bookie| cluster.nodes[bookie].is_masked || cluster.is_serving(bookie))
        });
        let operator = self.shape.operator();
        let admin = self.client_config(operator);
        let task = self.machine(operator).spawn(close_access(admin, acls));
        self.run_until("closing the access", |_| task.is_finished());
        task.now_or_never().unwrap().unwrap().unwrap();
        for client in self.shape.clients() {
            self.nodes[client].is_masked = false;
        }
        self.count_operation("clusters secured");
    }

    /// Returns the configuration of a program that runs on the operator's machine, with a client's certificate.
    pub(crate) fn config_beside_operator(&self, client: usize) -> Config {
        let identity = self.nodes[client].identity.clone();
        Config { identity, ..self.client_config(self.shape.operator()) }
    }

    fn run_until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        let deadline = elapsed() + STEP_TIMEOUT;
        while !condition(self) {
            assert!(elapsed() < deadline, "{what} took more than {STEP_TIMEOUT:?}");
            self.step();
        }
    }
}

async fn close_access(admin: Config, acls: Vec<(String, Vec<Grant>)>) -> Result<(), Error> {
    let admin = Client::connect(admin).await?;
    let writer = admin.log(FOREIGN_LOG).take_over().await?;
    assert_eq!(writer.epoch(), 0, "the cluster is not new");
    writer.append("a secret").await?.await?;
    writer.close().await?;
    for (client, grants) in acls {
        admin.catalog().change_access(&client, |acl| acl.grants.clone_from(&grants)).await?;
    }
    admin.catalog().change_access(ALL_CLIENTS, |all| all.needs_grants = true).await?;
    Ok(())
}
