//! The driver, with a bookie whose answers the test decides.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use inkfast_protocol::messages::{Added, decode_number, kind};
use inkfast_protocol::{Entry, Refusal, Run};
use inkfast_wire::{Frame, Peer, Service, Stream, denied};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Duration, timeout};

use super::group::Sending;
use super::*;
use crate::bookies::AddEvent;
use crate::bookies::test_bookie::{self, BOOKIE};
use crate::ledger::LedgerWriter;
use crate::test_ledger;
use crate::{Budgets, Deadlines};

#[derive(Clone)]
struct SilentBookie;

impl Service for SilentBookie {
    async fn serve(&self, _: Arc<Peer>, _stream: Stream) {
        pending().await
    }
}

/// Returns a driver whose timers never run.
fn driver_without_tasks(
    bookies: &Bookies,
    requests: mpsc::Sender<MetadataRequest>,
) -> Arc<Mutex<WriterDriver>> {
    let value = test_ledger::open_ledger(LedgerId::new(7).unwrap());
    let created = VersionedLedger { version: MetadataVersion(1), value };
    let (wake, _woken) = watch::channel(());
    let timers = Timers::new(bookies.clone(), wake, false);
    let confirmations = Confirmations::new(0, |_| Ok(()));
    let ledger = NewLedger { created, unwritable: Vec::new(), label: None };
    WriterDriver::new(bookies, ledger, confirmations, None, timers, requests)
}

#[tokio::test]
async fn late_answers_of_a_replaced_session_confirm_nothing() {
    let (bookies, _) =
        test_bookie::start(SilentBookie, Deadlines::default(), Budgets::default()).await;
    let (requests, _requested) = mpsc::channel(1);
    let driver = driver_without_tasks(&bookies, requests);
    let mut driver = driver.lock();
    let charge = driver.budget().try_charge(8).unwrap();
    let _append =
        driver.append(b"an entry", charge, tracing::Span::none(), Sending::Prompt).unwrap();
    let replaced = driver.writer.tenure(0).unwrap();
    let ended = AddEvent::Ended(Refusal::Unknown("too late".to_owned()));
    driver.on_add_event(0, replaced, BOOKIE, ended);
    // The bookie is taken back, and gets the entry again.
    driver.on_event(|writer| writer.on_chosen(&BTreeMap::from([(0, BOOKIE)])));
    let current = driver.writer.tenure(0).unwrap();
    assert_ne!(current, replaced);

    let added =
        || AddEvent::Added { first: EntryId::FIRST, last: EntryId::FIRST, is_followed: false };
    driver.on_add_event(0, replaced, BOOKIE, added());
    assert_eq!(driver.last_add_confirmed(), None);
    driver.on_add_event(0, current, BOOKIE, added());
    assert_eq!(driver.last_add_confirmed(), Some(EntryId::FIRST));
}

/// Closes the first connection as if the client were blocked, and then acknowledges each entry.
#[derive(Clone, Default)]
struct LaggingBookie(Arc<AtomicBool>);

impl Service for LaggingBookie {
    async fn admit(&self, _: &Peer) -> Result<(), String> {
        if self.0.swap(true, Ordering::Relaxed) { Ok(()) } else { Err(denied("blocked")) }
    }

    async fn serve(&self, peer: Arc<Peer>, stream: Stream) {
        let (sender, _confirmed) = mpsc::channel(16);
        FollowedBookie(sender).serve(peer, stream).await;
    }
}

#[tokio::test]
async fn a_denial_that_the_metastore_does_not_confirm_ends_no_writer() {
    let (deadlines, budgets) = Default::default();
    let (bookies, catalog) = test_bookie::start(LaggingBookie::default(), deadlines, budgets).await;
    let created = test_ledger::create_ledger(&catalog).await;
    let writer = LedgerWriter::start(&bookies, created, Vec::new());
    writer.append("an entry").await.unwrap().await.unwrap();
}

/// Acknowledges each entry as followed by a tail, and passes on each last add confirmed that arrives by itself.
#[derive(Clone)]
struct FollowedBookie(mpsc::Sender<Option<u64>>);

impl Service for FollowedBookie {
    async fn serve(&self, _: Arc<Peer>, mut stream: Stream) {
        while let Ok(Some(frame)) = stream.receiver.next().await {
            if frame.kind == kind::CONFIRMED {
                self.0.send(decode_number(&frame.body)).await.unwrap();
            } else if frame.kind == kind::ENTRY {
                let id = Entry::decode(frame.body).unwrap().id();
                let body = Added { session: 0, first: id, last: id }.encode_followed().to_vec();
                stream.sender.send(&Frame { kind: kind::ADDED, body: body.into() }).await.unwrap();
            }
        }
    }
}

#[tokio::test]
async fn a_tail_does_not_wait_for_the_other_writers_of_the_client() {
    let (sender, mut announced) = mpsc::channel(1);
    let deadlines = Deadlines { quorum: Duration::from_secs(3600), ..Deadlines::default() };
    let (bookies, _) =
        test_bookie::start(FollowedBookie(sender), deadlines, Budgets::default()).await;
    // Among these, a writer without a tail counts as idle after hours.
    bookies.active_writers().store(100_000_000, Ordering::Relaxed);
    let value = test_ledger::open_ledger(LedgerId::new(7).unwrap());
    let created = VersionedLedger { version: MetadataVersion(1), value };
    let writer = LedgerWriter::start(&bookies, created, Vec::new());
    for entry in 0..20 {
        writer.append("an entry").await.unwrap().await.unwrap();
        let confirmed = timeout(Duration::from_secs(30), announced.recv()).await;
        assert_eq!(confirmed.expect("the bookie is told"), Some(Some(entry)));
    }
}

/// Acknowledges each run, and counts them.
#[derive(Clone, Default)]
struct CountingBookie(Arc<AtomicUsize>);

impl Service for CountingBookie {
    async fn serve(&self, _: Arc<Peer>, mut stream: Stream) {
        while let Ok(Some(frame)) = stream.receiver.next().await {
            if frame.kind == kind::ENTRY {
                self.0.fetch_add(1, Ordering::Relaxed);
                let run = Run::decode(frame.body).unwrap();
                let body =
                    Added { session: 0, first: run.first(), last: run.last() }.encode().to_vec();
                stream.sender.send(&Frame { kind: kind::ADDED, body: body.into() }).await.unwrap();
            }
        }
    }
}

/// Only this kind of runtime runs a woken task ahead of the others. With one worker, the order is always the same.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_records_of_many_tasks_share_their_runs() {
    const TASKS: usize = 200;
    let (bookie, (deadlines, budgets)) = (CountingBookie::default(), Default::default());
    let (bookies, catalog) = test_bookie::start(bookie.clone(), deadlines, budgets).await;
    let created = test_ledger::create_ledger(&catalog).await;
    let writer = Arc::new(LedgerWriter::start(&bookies, created, Vec::new()));
    // The worker spawns the tasks, so that all are ready before the first one runs.
    let handle_requests = async move {
        let handle =
            |writer: Arc<LedgerWriter>| async move { writer.append("an entry").await?.await };
        JoinSet::from_iter(vec![writer; TASKS].into_iter().map(handle)).join_all().await
    };
    assert!(tokio::spawn(handle_requests).await.unwrap().iter().all(Result::is_ok));
    let runs = bookie.0.load(Ordering::Relaxed);
    assert!(runs < TASKS / 2, "{runs} runs");
}

/// Reports the payload size of each entry, and acknowledges nothing.
#[derive(Clone)]
struct ReportingBookie(mpsc::Sender<usize>);

impl Service for ReportingBookie {
    async fn serve(&self, _: Arc<Peer>, mut stream: Stream) {
        while let Ok(Some(frame)) = stream.receiver.next().await {
            if frame.kind == kind::ENTRY {
                let run = Run::decode(frame.body).unwrap();
                let sizes: Vec<_> = run.entries().map(|entry| entry.payload().len()).collect();
                for size in sizes {
                    self.0.send(size).await.unwrap();
                }
            }
        }
    }
}

#[tokio::test]
async fn a_group_waits_only_for_the_records_before_it() {
    let (sender, mut sizes) = mpsc::channel(16);
    let deadlines = Deadlines { add: Duration::from_secs(3600), ..Deadlines::default() };
    let (bookies, _) =
        test_bookie::start(ReportingBookie(sender), deadlines, Budgets::default()).await;
    let (requests, _requested) = mpsc::channel(1);
    let driver = driver_without_tasks(&bookies, requests.clone());
    let other = driver_without_tasks(&bookies, requests);
    let append = |driver: &Mutex<WriterDriver>, size, sending| {
        let mut driver = driver.lock();
        let charge = driver.budget().try_charge(size).unwrap();
        drop(driver.append(&vec![0; size], charge, tracing::Span::none(), sending).unwrap());
    };
    let acknowledge = |last| {
        let mut driver = driver.lock();
        let tenure = driver.writer.tenure(0).unwrap();
        let added =
            AddEvent::Added { first: EntryId::FIRST, last: EntryId::new(last), is_followed: false };
        driver.on_add_event(0, tenure, BOOKIE, added);
    };
    let mut expect = async |expected: &[usize]| {
        for size in expected {
            assert_eq!(timeout(Duration::from_secs(30), sizes.recv()).await, Ok(Some(*size)));
        }
    };

    // A record that is alone does not wait.
    append(&driver, 1, Sending::Grouped);
    expect(&[1]).await;

    // A later record of another writer overtakes a group. A record of 5,000 bytes is queued, and a small one is staged.
    append(&driver, 5000, Sending::Grouped);
    append(&driver, 2, Sending::Grouped);
    append(&other, 3, Sending::Prompt);
    expect(&[3]).await;
    acknowledge(0);
    expect(&[5000, 2]).await;

    // A group is also sent if none of its records is staged.
    append(&driver, 5001, Sending::Grouped);
    acknowledge(2);
    expect(&[5001]).await;

    // An ordinary append sends the group.
    append(&driver, 4, Sending::Grouped);
    append(&driver, 5, Sending::Prompt);
    expect(&[4, 5]).await;

    // A writer that is dropped sends its group.
    append(&driver, 5002, Sending::Grouped);
    drop(driver);
    expect(&[5002]).await;

    // A full group does not wait.
    for _ in 0..32 {
        append(&other, 8 << 10, Sending::Grouped);
    }
    expect(&[8 << 10]).await;
}
