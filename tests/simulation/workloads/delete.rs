//! Deletes ledgers, also while they are written, read and recovered.

use inkfast::ledger::LedgerId;

use super::Session;
use crate::oracle::Event;

pub(super) async fn run(session: Session) {
    while !session.oracle.is_over() {
        session.pause(5000).await;
        // Many users delete what is oldest.
        let oldest = session.oracle.oldest_ledger().filter(|_| fastrand::bool());
        if let Some(ledger) = oldest.or_else(|| session.oracle.any_ledger()) {
            delete(&session, ledger).await;
        }
    }
}

pub(super) async fn delete(session: &Session, ledger: LedgerId) {
    session.oracle.tell(ledger, &Event::DeletionRequested);
    match session.call("delete_ledger", 60, session.client.delete_ledger(ledger)).await {
        Ok(()) => session.oracle.tell(ledger, &Event::Deleted),
        Err(error) => session.failed(ledger, &error).await,
    }
}
