//! Whether one daemon can serve. A rolling update that waits for this after each restart keeps all records
//! available.
//!
//! The check decides `/readyz` and the gauge `inkfast_ready`. A daemon probes itself at its advertised address, so that
//! address must work from its own host, also while the daemon is not ready.

use inkfast::Client;
use inkfast_metastore::RemoteMetastore;
use inkfast_protocol::BookieId;

use catch_up::CatchUp;

mod catch_up;

/// The readiness check of a daemon that has started.
#[derive(Clone, Debug)]
pub struct Readiness(Daemon);

#[derive(Clone, Debug)]
enum Daemon {
    Member { address: String },
    Bookie { id: BookieId, catch_up: CatchUp },
}

impl Readiness {
    /// A member is ready while it is a voter, is in contact with a leader that has a majority, and has caught up.
    /// It is not ready while the test write to its disk has failed or is overdue.
    pub const fn of_member(address: String) -> Self {
        Self(Daemon::Member { address })
    }

    /// A bookie is ready once it has the entries that it missed before its start, and while it passes the probe at
    /// its advertised address. After that it needs no metastore.
    /// It stays ready while it is read-only. At its first start, it also waits until all bookies with ledgers are
    /// available.
    pub const fn of_bookie(id: BookieId) -> Self {
        Self(Daemon::Bookie { id, catch_up: CatchUp::Unknown })
    }

    /// Sends the daemon a request, and returns why it is not ready.
    pub async fn check(&mut self, client: &Client, store: &RemoteMetastore) -> Result<(), String> {
        match &mut self.0 {
            Daemon::Member { address } => {
                let report = store.report(address).await.map_err(|error| error.to_string())?;
                report.not_ready.map_or(Ok(()), Err)
            }
            Daemon::Bookie { id, catch_up } => {
                let probed = crate::probe::registered(client.bookies().connections(), *id).await;
                let faults =
                    probed.map_err(|why| format!("the health probe failed: {why}"))?.faults;
                if !faults.is_empty() {
                    return Err(faults.join("; "));
                }
                catch_up.check(client, *id).await
            }
        }
    }
}
