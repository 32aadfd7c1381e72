//! Writers that continue after their ledgers were recovered by others. None may be told that an entry
//! beyond the end is confirmed.

use futures::future::join_all;
use inkfast::ledger::{EntryId, LedgerWriter};

use super::{Session, payload, write};
use crate::oracle::Event;

/// How many ledgers a client writes so.
const COUNT: usize = 5;
/// How many entries a ledger needs so that all write sets of most replications have one.
const WRITE_SETS: usize = 3;

/// A writer that stays, whatever it is told.
pub(crate) struct OldWriter {
    writer: LedgerWriter,
    next: EntryId,
}

/// Appends now and then, and replaces a writer from time to time.
pub(super) async fn run(session: Session) {
    let mut writers = Vec::new();
    while !session.oracle.is_over() {
        if writers.len() < COUNT {
            writers.extend(OldWriter::create(&session).await);
        } else if fastrand::u8(..10) == 0 {
            writers.swap_remove(fastrand::usize(..COUNT));
        }
        if let Some(writer) = fastrand::choice(&mut writers) {
            writer.append(&session).await;
        }
        session.pause(2000).await;
    }
}

/// Creates some ledgers, with an entry in each write set.
pub(crate) async fn create(session: Session) -> Vec<OldWriter> {
    let mut writers = Vec::new();
    while writers.len() < COUNT {
        writers.extend(OldWriter::create(&session).await);
    }
    for writer in &mut writers {
        for _ in 0..WRITE_SETS {
            writer.append(&session).await;
        }
    }
    writers
}

/// Appends an entry to each ledger, to all at once, and closes them.
pub(crate) async fn append(session: Session, mut writers: Vec<OldWriter>) {
    join_all(writers.iter_mut().map(|writer| writer.append(&session))).await;
    for OldWriter { writer, .. } in writers {
        write::close(&session, writer).await;
    }
}

impl OldWriter {
    async fn create(session: &Session) -> Option<Self> {
        let writer = write::create(session).await?;
        Some(Self { writer, next: EntryId::FIRST })
    }

    async fn append(&mut self, session: &Session) {
        let ledger = self.writer.id();
        session.oracle.tell(ledger, &Event::Appended(self.next));
        let payload = payload(ledger, self.next);
        self.next = self.next.next();
        let appended = match session.call("append", 40, self.writer.append(payload)).await {
            Ok(append) => session.call("confirmation", 45, append).await,
            Err(error) => Err(error),
        };
        match appended {
            Ok(entry) => session.oracle.tell(ledger, &Event::Confirmed(entry)),
            Err(error) => session.failed(ledger, &error).await,
        }
    }
}
