//! The final check of all ledgers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::join_all;
use inkfast::ledger::{CreateOptions, EntryId, LedgerId, LedgerMetadata, LedgerState};
use inkfast::{Client, Error};
use inkfast_catalog::Catalog;
use inkfast_protocol::BookieId;
use tokio::time::sleep;

use super::{RETRY_PAUSE, Session, payload, read, recover, write};
use crate::cluster::{Configs, Shape};
use crate::oracle::{Event, Oracle};
use crate::world::elapsed;

/// How long a recovery may take without one of the bookies, after a power loss of all servers: bookies first
/// wait 10 s for the leases of their last processes.
pub(crate) const RECOVERY_TIME: Duration = Duration::from_secs(25);
/// How many ledgers are recovered while a bookie is missing.
const RECOVERIES_MAX: usize = 32;
/// How many ledgers are read while they are written, and how many entries each gets.
const LEDGERS_READ: usize = 3;
const ENTRIES_READ: u64 = 5;
/// How often a ledger may fail to be recovered or read, now that nothing is broken.
const ATTEMPTS_MAX: usize = 3;

/// Connects a client, and waits until it can create ledgers: servers may still be starting.
pub(crate) async fn connect(
    configs: Configs,
    oracle: Oracle,
    machine: usize,
    shape: Shape,
) -> Session {
    let client = loop {
        match Client::connect(configs.client.clone()).await {
            Ok(client) => break client,
            Err(error) => tracing::info!(%error, "not connected yet"),
        }
        sleep(RETRY_PAUSE).await;
    };
    Session { client, configs, oracle, machine, shape }
}

/// Recovers the newest ledgers while one of the bookies is missing, and others may still be starting. That
/// has to succeed if there is another in its place, and copies of all entries.
pub(crate) async fn recover_some(session: Session) {
    let ledgers = session.oracle.ledgers().into_iter();
    let open = ledgers.filter(|(_, known)| known.end.is_none() && !known.deletion_requested);
    let newest = open.map(|(ledger, _)| ledger).rev().take(RECOVERIES_MAX);
    join_all(newest.map(|ledger| recover_without_a_bookie(&session, ledger))).await;
}

async fn recover_without_a_bookie(session: &Session, ledger: LedgerId) {
    let begun = elapsed();
    let is_recovered = recover::recover(session, ledger).await && elapsed() - begun < RECOVERY_TIME;
    let Ok(metadata) = session.client.ledger_metadata(ledger).await else { return };
    let is_possible = !session.shape.may_lose_data
        && metadata.replication.write_quorum() > 1
        && metadata.replication.ensemble() < session.shape.bookies;
    if is_possible && !is_recovered {
        session.oracle.violation(format!("ledger {ledger} is not recovered without a bookie"));
    }
}

/// Checks that readers get an entry as soon as it is confirmed.
pub(crate) async fn read_confirmed(session: Session) {
    for _ in 0..LEDGERS_READ {
        if let Err(error) = read_one_confirmed(&session).await {
            session.oracle.violation(format!("an open ledger is not read: {error}"));
        }
    }
}

async fn read_one_confirmed(session: &Session) -> Result<(), Error> {
    let Some(writer) = write::create(session).await else { return Ok(()) };
    let ledger = writer.id();
    let reader = session.client.open_ledger(ledger).await?;
    for entry in (0..ENTRIES_READ).map(EntryId::new) {
        session.oracle.tell(ledger, &Event::Appended(entry));
        let confirmed = writer.append(payload(ledger, entry)).await?.await?;
        session.oracle.tell(ledger, &Event::Confirmed(confirmed));
        let last = reader.last_add_confirmed().await?;
        if last != Some(confirmed) {
            let missed = format!("{last:?} is the end of ledger {ledger}, not {confirmed}");
            session.oracle.violation(missed);
        }
    }
    Ok(())
}

/// Checks that as many bookies are registered as are running, and that no ledger needs another one if they can
/// have its copies.
pub(crate) async fn repairs(session: Session, running: usize) {
    if let Err(error) = check_repairs(&session, running).await {
        session.oracle.violation(format!("the repairs cannot be checked: {error}"));
    }
}

async fn check_repairs(session: &Session, running: usize) -> Result<(), Error> {
    let catalog = Catalog::new(Arc::new(session.metastore()));
    let registered = catalog.registrations().await?;
    if registered.len() != running {
        session.oracle.violation(format!("{running} bookies are running, not {registered:?}"));
    }
    let running: BTreeSet<BookieId> = registered.into_iter().map(|(bookie, _)| bookie).collect();
    for (ledger, history) in session.oracle.ledgers() {
        if history.deletion_requested {
            continue;
        }
        let metadata = session.client.ledger_metadata(ledger).await?;
        let is_possible = metadata.replication.write_quorum() > 1
            && metadata.replication.ensemble() <= running.len();
        if is_possible && !metadata.bookies().is_subset(&running) {
            session.oracle.violation(format!("not repaired: {metadata:?}, running: {running:?}"));
        }
    }
    Ok(())
}

/// Recovers all ledgers and reads them.
pub(crate) async fn recover_all(session: Session) {
    wait_for_bookies(&session).await;
    if let Err(error) = check_listing(&session).await {
        session.oracle.violation(format!("the ledgers cannot be listed: {error}"));
    }
    for (ledger, history) in session.oracle.ledgers() {
        if history.deletion_requested {
            check_deletion(&session, ledger).await;
        } else {
            check(&session, ledger, None).await;
        }
        session.oracle.count("ledgers checked");
    }
}

/// Checks that a list has the ledgers that exist, and no others.
async fn check_listing(session: &Session) -> Result<(), Error> {
    let listed = session.client.list_ledgers(None).map_ok(|metadata| metadata.ledger);
    let listed: BTreeSet<LedgerId> = listed.try_collect().await?;
    for (ledger, history) in session.oracle.ledgers() {
        let is_listed = listed.contains(&ledger);
        if is_listed && history.is_deleted || !is_listed && !history.deletion_requested {
            let wrong = format!("ledger {ledger}, {history:?}, is listed: {is_listed}");
            session.oracle.violation(wrong);
        }
    }
    Ok(())
}

/// Waits until the bookies have started.
async fn wait_for_bookies(session: &Session) {
    while let Err(Error::NotEnoughBookies(_) | Error::Metastore(_)) =
        session.client.create_ledger(CreateOptions::default()).await
    {
        sleep(RETRY_PAUSE).await;
    }
}

/// Checks that no data directory is called incomplete if none has lost anything.
pub(crate) async fn directories(session: Session) {
    if !session.shape.may_lose_data
        && let Err(error) = check_directories(&session).await
    {
        session.oracle.violation(format!("the data directories cannot be checked: {error}"));
    }
}

async fn check_directories(session: &Session) -> Result<(), Error> {
    let catalog = Catalog::new(Arc::new(session.metastore()));
    for (bookie, _) in catalog.registrations().await? {
        for (log, _, state) in catalog.directories_of(bookie).await? {
            if state.incomplete_below.is_some() {
                session.oracle.violation(format!("{bookie} has lost nothing of {log}: {state:?}"));
            }
        }
    }
    Ok(())
}

/// Reads all closed ledgers without some of the bookies. Leaves out those that have no more copies than
/// that.
pub(crate) async fn read_all(session: Session, missing_bookies: usize) {
    for (ledger, history) in session.oracle.ledgers() {
        if !history.deletion_requested {
            check(&session, ledger, Some(missing_bookies)).await;
        }
    }
}

/// Reads a ledger, after a recovery unless bookies are missing. It has to succeed after a few attempts.
async fn check(session: &Session, ledger: LedgerId, missing_bookies: Option<usize>) {
    for _ in 0..ATTEMPTS_MAX {
        let is_read = match missing_bookies {
            None => recover::recover(session, ledger).await,
            Some(missing) => match read::open(session, ledger).await {
                Some(reader) if has_copies(session, &reader.metadata(), missing) => {
                    read::read_closed(session, &reader).await
                }
                opened => opened.is_some(),
            },
        };
        if is_read {
            return;
        }
    }
    session.oracle.violation(format!("ledger {ledger} cannot be read"));
}

/// Returns whether a closed ledger has copies while this many bookies are missing. With two, another one was
/// lost before.
fn has_copies(session: &Session, metadata: &LedgerMetadata, missing_bookies: usize) -> bool {
    let LedgerMetadata { ledger, replication, state, .. } = metadata;
    let is_closed =
        session.oracle.has_ended(*ledger) || matches!(state, LedgerState::Closed { .. });
    let is_repaired = missing_bookies < 2
        || session.shape.bookies == 3
        || replication.ensemble() < session.shape.bookies;
    is_closed && is_repaired && replication.write_quorum() > missing_bookies
}

/// A deletion without an answer may still come, or never.
async fn check_deletion(session: &Session, ledger: LedgerId) {
    let is_deleted = session.oracle.is_deleted(ledger);
    match session.client.open_ledger(ledger).await {
        Err(Error::LedgerDeleted(_)) => {}
        Ok(_) if !is_deleted => {}
        other => {
            let found = other.map(|reader| reader.metadata());
            session.oracle.violation(format!("deleted ledger {ledger}: {found:?}"));
        }
    }
}
