//! Clients that append, and do not read their acknowledgements.

use inkfast_protocol::messages::Receipt;

use super::append::{Client, session_frame};
use super::*;
use crate::service::outcomes::{UNREAD_MAX, send_outcomes};
use crate::store::Outcome;

#[tokio::test]
async fn writer_continues_while_another_client_reads_no_acknowledgement() {
    let disk = MemoryDisk::new();
    journal::create(&disk, JOURNAL).unwrap();
    let usable = vec![(Directory { path: "d".into(), disk: Arc::new(disk) }, JOURNAL)];
    // The store has a budget for eight entries.
    let memory_bytes = 4 * 8 * 1024;
    let executor = Executor::Inline;
    let opened =
        LedgerDirectories::open(usable, vec![], None, memory_bytes, executor, no_ledger_ids());
    let directories = opened.await.unwrap().directories;

    let open =
        Frame::message(kind::OPEN_SESSION, &OpenSession { ledger: LEDGER, ..recovery_session() });
    let (_pair, mut client, mut server) = Pair::streams(&open).await;
    fill(&mut server).await;
    let bookie = BookieService::new(directories.clone(), LedgerAccess::default());
    tokio::spawn(async move { bookie.serve_adds(open, server).await });
    client.sender.send(&session_frame(kind::SESSION, 0)).await.unwrap();
    let ledger = LedgerId::new(LEDGER).unwrap();
    let store = directories.assign_by_id(ledger).await.unwrap();
    let mut progress = store.follow(ledger).await.unwrap();
    for id in 0..20 {
        let body = entry(LEDGER, id, 1000).encoded();
        client.sender.send(&Frame { kind: kind::ENTRY, body }).await.unwrap();
        let is_durable = progress.wait_for(|progress| progress.durable == Some(EntryId::new(id)));
        timeout(SEND_TIMEOUT, is_durable).await.expect("there is memory for it").unwrap();
    }

    let mut other = Client::new(directories).await;
    other.open(0, LEDGER + 1).await;
    other.add(0, LEDGER + 1, 0..50).await;
    other.added(0, 49).await;
    assert_eq!(store.waiting_bytes(), 0);
}

#[tokio::test]
async fn unread_acknowledgements_are_bounded() {
    let (_pair, _client, mut server) = Pair::streams(&tail()).await;
    fill(&mut server).await;
    let (outcomes, received) = mpsc::unbounded_channel();
    let budget: Arc<dyn Send + Sync> = Arc::new(());
    for _ in 0..2 * UNREAD_MAX {
        let outcome = Outcome::new(0, Err(Refusal::Absent), Arc::clone(&budget));
        outcomes.send(outcome).ok().unwrap();
    }
    let (_receipt, receipts) = watch::channel(Receipt::default());
    let error =
        send_outcomes(received, receipts, &mut server.sender).await.unwrap_err().to_string();
    assert!(error.contains("does not read"), "{error}");
    assert_eq!(Arc::strong_count(&budget), 1);
}
