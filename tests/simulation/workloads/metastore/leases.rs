//! Holds leases. One that is kept alive lasts, and one that is not ends with its keys.

use std::collections::BTreeSet;
use std::time::Duration;

use inkfast_metastore::{Error, Metastore, RemoteMetastore, Scan, Transaction};
use tokio::time::{Instant, sleep};

use super::Responses;
use crate::workloads::Session;

/// Longer than most elections, so that a lease can be kept alive across them.
const TTL: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(200);
const PREFIX: &str = "simulation/lease/";
/// How often a lease is kept alive just before its client stops.
const RENEWALS: usize = 20;
/// How long the keys of leases may outlive their clients, after the last fault.
const END_TIMEOUT: Duration = Duration::from_secs(20);

/// Grants one lease after the other, writes a key under it, and keeps it alive for a while. Then it
/// takes the key off the lease at times, and ends the lease or lets it expire.
pub(in crate::workloads) async fn run(session: Session) {
    let store = session.metastore();
    while !session.oracle.is_over() {
        session.pause(500).await;
        // An answer without an error is all that is known of it: anything else may be retried.
        let _ = hold(&session, &store).await;
    }
}

async fn hold(session: &Session, store: &RemoteMetastore) -> Result<(), Error> {
    let mut renewed_at = Instant::now();
    let lease = store.grant_lease(TTL).await?;
    let key = format!("{PREFIX}{}", lease.get());
    let mut is_written = false;
    for _ in 0..fastrand::usize(1..100) {
        let started_at = Instant::now();
        let kept = if is_written {
            store.keep_alive(lease).await
        } else {
            store.commit(Transaction::new().put_leased(&key, "", lease)).await.map(drop)
        };
        match kept {
            Ok(()) if is_written => {
                session.oracle.count("leases kept alive");
                renewed_at = started_at;
            }
            Ok(()) => is_written = true,
            Err(Error::LeaseNotFound) => {
                let age = renewed_at.elapsed();
                if age < TTL {
                    session.oracle.violation(format!("{lease} ended {age:?} after its renewal"));
                }
                session.oracle.count("leases expired");
                return Ok(());
            }
            Err(_) => {}
        }
        sleep(PAUSE).await;
    }
    if fastrand::u8(..4) == 0 {
        session.oracle.metastore.note_kept(&key, false);
        store.commit(Transaction::new().put(&key, "")).await?;
        session.oracle.metastore.note_kept(&key, true);
        session.oracle.count("keys taken off their leases");
    }
    if fastrand::bool() {
        return store.end_lease(lease).await;
    }
    // A new leader may have prolonged it meanwhile.
    sleep(2 * TTL).await;
    if matches!(store.keep_alive(lease).await, Err(Error::LeaseNotFound)) {
        session.oracle.count("leases expired");
    }
    Ok(())
}

/// Checks that all leases end with their keys once no client keeps them alive, and that other keys stay.
pub(super) async fn check(store: &RemoteMetastore, answers: &Responses) -> Result<(), String> {
    if let Ok(lease) = store.grant_lease(TTL).await {
        let write = Transaction::new().put_leased(format!("{PREFIX}last"), "", lease);
        let _ = store.commit(write).await;
        for _ in 0..RENEWALS {
            let _ = store.keep_alive(lease).await;
        }
    }
    let since = Instant::now();
    // Whether each key was surely taken off its lease, or perhaps.
    let kept = answers.kept();
    loop {
        let Ok(page) = store.scan(Scan::new(PREFIX)).await else {
            sleep(PAUSE).await;
            continue;
        };
        let found: BTreeSet<_> = page.entries.into_iter().map(|entry| entry.key).collect();
        if let Some((key, _)) =
            kept.iter().find(|(key, is_sure)| **is_sure && !found.contains(*key))
        {
            return Err(format!("{key} has ended with a lease that it was taken off"));
        }
        let Some(key) = found.iter().find(|key| !kept.contains_key(*key)) else { return Ok(()) };
        if since.elapsed() > END_TIMEOUT {
            return Err(format!("the lease of {key} has not ended"));
        }
        sleep(PAUSE).await;
    }
}
