//! Whether one daemon can serve. A rolling update that waits for this after each restart keeps all records
//! available.
//!
//! The check decides `/readyz` and the gauge `inkfast_ready`. A daemon probes itself at its advertised address, so that
//! address must work from its own host, also while the daemon is not ready.

use inkfast::Client;
use inkfast_metastore::RemoteMetastore;
use inkfast_protocol::BookieId;

use crate::audit::audited_bookies;
use crate::text::counted;

/// The readiness check of a daemon that has started.
#[derive(Clone, Debug)]
pub struct Readiness(Daemon);

#[derive(Clone, Debug)]
enum Daemon {
    Member { address: String },
    Bookie { id: BookieId, has_caught_up: bool },
}

impl Readiness {
    /// A member is ready while it is a voter, is in contact with a leader that has a majority, and has caught up.
    /// It is not ready while the test write to its disk has failed or is overdue.
    pub const fn of_member(address: String) -> Self {
        Self(Daemon::Member { address })
    }

    /// A bookie is ready once it has the entries that it missed before its start, and while it passes the probe at
    /// its advertised address. After that it needs no metastore.
    /// It stays ready while it is read-only. At its first start, it also waits until no ledger is under-replicated.
    pub const fn of_bookie(id: BookieId) -> Self {
        Self(Daemon::Bookie { id, has_caught_up: false })
    }

    /// Sends the daemon a request, and returns why it is not ready.
    pub async fn check(&mut self, client: &Client, store: &RemoteMetastore) -> Result<(), String> {
        match &mut self.0 {
            Daemon::Member { address } => {
                let report = store.report(address).await.map_err(|error| error.to_string())?;
                report.not_ready.map_or(Ok(()), Err)
            }
            Daemon::Bookie { id, has_caught_up } => {
                let probed = crate::probe::registered(client.bookies().connections(), *id).await;
                let faults =
                    probed.map_err(|why| format!("the health probe failed: {why}"))?.faults;
                if !faults.is_empty() {
                    return Err(faults.join("; "));
                }
                // The audit needs the metastore and scans all ledgers, so it is not repeated once it has passed.
                if !*has_caught_up {
                    check_replicas(client, *id).await?;
                    *has_caught_up = true;
                }
                Ok(())
            }
        }
    }
}

/// Fails with the reason unless a bookie has caught up: an audit finds all its replicas complete.
async fn check_replicas(client: &Client, bookie: BookieId) -> Result<(), String> {
    let bookies = audited_bookies(client).await.map_err(|error| error.to_string())?;
    let under_replicated_count = bookies.under_replicated().len();
    let Some(this_bookie) = bookies.get(bookie).filter(|this_bookie| this_bookie.is_available())
    else {
        return Err("the bookie's replicas could not be checked".to_owned());
    };

    if !this_bookie.incomplete.is_empty() {
        let ledgers = counted(this_bookie.incomplete.len(), "ledger");
        return Err(format!("fetching the missing entries of {ledgers}"));
    }
    if this_bookie.is_refilling {
        return Err("refilling a data directory".to_owned());
    }

    // A new bookie may stand in for one that was lost, whose replicas it has yet to get.
    if under_replicated_count > 0 && is_new(client, bookie).await? {
        let ledgers = counted(under_replicated_count, "under-replicated ledger");
        return Err(format!("the bookie is new, and the cluster has {ledgers}"));
    }
    Ok(())
}

/// Returns whether this is the bookie's first start.
async fn is_new(client: &Client, bookie: BookieId) -> Result<bool, String> {
    let directories = client.catalog().directories_of(bookie).await;
    let directories = directories.map_err(|error| error.to_string())?;
    Ok(directories.iter().all(|(_, _, state)| state.incarnation <= 1))
}
