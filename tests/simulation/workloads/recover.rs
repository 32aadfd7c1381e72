//! Recovers ledgers, of dead writers and of living ones, and reads them.

use inkfast::ledger::LedgerId;
use inkfast::{Deadlines, Error};

use super::{Session, read};
use crate::oracle::Event;
use crate::world::elapsed;

pub(super) async fn run(session: Session) {
    while !session.oracle.is_over() {
        session.pause(3000).await;
        if let Some(ledger) = session.oracle.any_ledger() {
            recover(&session, ledger).await;
        }
    }
}

/// Recovers a ledger and reads all of it. Returns whether both succeeded.
pub(crate) async fn recover(session: &Session, ledger: LedgerId) -> bool {
    session.oracle.tell(ledger, &Event::RecoveryRequested);
    let is_deleted = session.oracle.is_deleted(ledger);
    let recovery = session.client.recover_ledger(ledger);
    let begun = elapsed();
    let reader = match session.call("recover_ledger", 90, recovery).await {
        Ok(reader) => reader,
        Err(error) => {
            // Until then it has to ask the bookies again.
            let deadline = Deadlines::default().recovery;
            if matches!(error, Error::NotRecovered { .. }) && elapsed() - begun < deadline {
                session.oracle.violation(format!("a recovery was given up too early: {error}"));
            }
            session.failed(ledger, &error).await;
            return false;
        }
    };
    if is_deleted {
        session.oracle.violation(format!("ledger {ledger} was deleted, and recovered later"));
    }
    read::read_closed(session, &reader).await
}
