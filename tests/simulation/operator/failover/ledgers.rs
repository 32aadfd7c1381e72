//! The plain striped ledgers under which the operator changes bookies. After each change, compares what the operator
//! was told with real appends, recoveries and reads.

use std::mem;

use fastrand::Rng;
use futures::TryStreamExt;
use inkfast::ledger::{CreateOptions, LedgerId, LedgerWriter};
use inkfast::{Error, Replication};

use crate::invariants::available_means_usable::{self, Use};
use crate::invariants::permitted_withdrawal_stops_no_writer;
use crate::operator::Operator;

/// The namespace of the ledgers.
pub(super) const NAMESPACE: &str = "striped";
/// The ensembles are as large as the clusters, so that most of them have few spares or none.
const QUORUMS: [(usize, usize, usize); 6] =
    [(3, 2, 2), (3, 2, 1), (4, 2, 2), (4, 3, 2), (5, 2, 2), (5, 3, 2)];
/// How many of the newest closed ledgers are read after each change.
const READ_LEDGERS_MAX: usize = 4;

/// The ledgers of an application.
pub(super) struct Ledgers {
    random: Rng,
    /// The writers that were created since the last change.
    live: Vec<(LedgerWriter, Replication)>,
    /// The open ledgers whose writers have crashed.
    abandoned: Vec<LedgerId>,
    closed: Vec<LedgerId>,
}

impl Ledgers {
    pub(super) const fn new(random: Rng) -> Self {
        Self { random, live: Vec::new(), abandoned: Vec::new(), closed: Vec::new() }
    }

    /// Starts a writer, if the cluster allows that. A second one crashes before its bookies know that its last entries
    /// are confirmed, so that a recovery must write these back.
    pub(super) async fn start_writers(&mut self, operator: &Operator) {
        let (ensemble, write_quorum, ack_quorum) = QUORUMS[self.random.usize(..QUORUMS.len())];
        let replication = Replication::new(ensemble, write_quorum, ack_quorum).unwrap();
        for crashes in [false, true] {
            let writer = match create(operator, replication).await {
                Err(Error::NotEnoughBookies(_)) => return,
                created => created.unwrap(),
            };
            append_stripe(&writer, replication).await.unwrap();
            if crashes {
                self.abandoned.push(writer.id());
            } else {
                self.live.push((writer, replication));
            }
        }
    }

    /// Uses each ledger that the status calls available. `is_permitted_withdrawal` says whether the last change was a
    /// withdrawal without a warning.
    pub(super) async fn check(&mut self, operator: &Operator, is_permitted_withdrawal: bool) {
        let oracle = &operator.session.oracle;
        let client = &operator.application.client;
        let health = operator.health().await;
        let mut verdicts = Vec::new();

        for &ledger in self.closed.iter().rev().take(READ_LEDGERS_MAX) {
            if health.unavailable.unreadable.contains(&ledger) {
                oracle.count("unreadable ledgers reported");
                continue;
            }
            let reader = client.open_ledger(ledger).await.unwrap();
            let outcome = reader.read(..).try_collect::<Vec<_>>().await.map(drop);
            verdicts.push(available_means_usable::check(&health, ledger, Use::Read, &outcome));
        }

        for (writer, replication) in mem::take(&mut self.live) {
            let ledger = writer.id();
            let outcome = append_stripe(&writer, replication).await;
            verdicts.push(available_means_usable::check(&health, ledger, Use::Append, &outcome));
            if outcome.is_err() {
                oracle.count("unwritable ledgers reported");
            }
            if is_permitted_withdrawal {
                let successor = async { create(operator, replication).await?.close().await }.await;
                let successor = successor.map(drop);
                verdicts.push(permitted_withdrawal_stops_no_writer::check(
                    ledger, &outcome, &successor,
                ));
                oracle.count("writers checked after a permitted withdrawal");
            }
            self.abandoned.push(ledger);
        }

        for ledger in mem::take(&mut self.abandoned) {
            // A recovery that the status advises against may take a minute to fail.
            if health.unavailable.unrecoverable.contains(&ledger) {
                oracle.count("unrecoverable ledgers reported");
                self.abandoned.push(ledger);
                continue;
            }
            let outcome = client.recover_ledger(ledger).await.map(drop);
            verdicts.push(available_means_usable::check(&health, ledger, Use::Recovery, &outcome));
            if outcome.is_ok() {
                self.closed.push(ledger);
            }
        }

        for violation in verdicts.into_iter().filter_map(Result::err) {
            oracle.violation(violation);
        }
    }
}

async fn create(operator: &Operator, replication: Replication) -> Result<LedgerWriter, Error> {
    let options = CreateOptions::default().with_replication(replication).with_namespace(NAMESPACE);
    operator.application.client.create_ledger(options).await
}

/// Appends an entry to each write set, and waits until all are confirmed.
async fn append_stripe(writer: &LedgerWriter, replication: Replication) -> Result<(), Error> {
    let mut pending = Vec::new();
    for _ in 0..replication.ensemble() {
        pending.push(writer.append("entry").await?);
    }
    for confirmation in pending {
        confirmation.await?;
    }
    Ok(())
}
