//! The library's contracts, at moments that random faults rarely hit.

use std::time::Duration;

use futures::future::join_all;
use inkfast::{Error, Outcome, Start};
use inkfast_catalog::CatalogError;
use inkfast_catalog::logs::ChangeDetails;
use inkfast_protocol::log::{LogMetadata, LogTransaction};
use tokio::time::{sleep, timeout};

use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};

/// The delay of the metastore's responses, during which a call can be cancelled.
const DELAY_MS: u64 = 20;
const LEASE: Duration = Duration::from_secs(1);

#[test]
fn a_flush_agrees_with_a_record_that_a_takeover_has_kept() {
    simulate(
        "regressions::contracts::a_flush_agrees_with_a_record_that_a_takeover_has_kept",
        || {
            let (flushed, outcome) = take_over_during_an_append(Loss::Acknowledgements);
            assert_eq!((flushed.unwrap(), outcome), (2, Outcome::InLog));
        },
    );
}

#[test]
fn the_next_writers_record_is_not_taken_for_a_lost_one() {
    simulate("regressions::contracts::the_next_writers_record_is_not_taken_for_a_lost_one", || {
        let (flushed, outcome) = take_over_during_an_append(Loss::Record);
        assert!(flushed.unwrap_err().is_fenced());
        assert_eq!(outcome, Outcome::NotInLog);
    });
}

enum Loss {
    Record,
    Acknowledgements,
}

/// Takes a log over while its second record is unconfirmed. Returns the old writer's flush, and the record's outcome.
fn take_over_during_an_append(loss: Loss) -> (Result<u64, Error>, Outcome) {
    let (mut scenario, [old, new]) = Scenario::start(3);
    let log = scenario.client(old).log("orders");
    let writer = scenario.begin(old, async move {
        let writer = log.take_over().await.unwrap();
        writer.append("first").await.unwrap().await.unwrap();
        writer
    });
    let writer = scenario.finish(writer);
    let epoch = writer.epoch();
    scenario.run_for(1);
    for bookie in scenario.cluster.shape.bookies() {
        let (from, to) = match loss {
            Loss::Record => (old, bookie),
            Loss::Acknowledgements => (bookie, old),
        };
        scenario.cluster.change_link(from, to, |link| link.is_cut = true);
    }
    delay_responses(&scenario, old);
    let flushed = scenario.begin(old, async move {
        let _append = writer.append("second").await.unwrap();
        // The writer has failed now, but does not know the end of its ledger yet.
        assert!(writer.closed().await.is_fenced());
        writer.flush().await
    });
    let log = scenario.client(new).log("orders");
    let outcome = scenario.begin(new, async move {
        sleep(Duration::from_millis(10)).await;
        log.take_over().await.unwrap().append("other").await.unwrap().await.unwrap();
        log.outcome(epoch, 1).await.unwrap()
    });
    (scenario.finish(flushed), scenario.finish(outcome))
}

#[test]
fn a_cancelled_takeover_leaves_no_announcement() {
    simulate("regressions::contracts::a_cancelled_takeover_leaves_no_announcement", || {
        let (mut scenario, [machine]) = Scenario::start(3);
        delay_responses(&scenario, machine);
        let client = scenario.client(machine);
        let cancelled = scenario.begin(machine, async move {
            let take_over =
                |name: &str| client.log(name).take_over().announce("a").with_lease(LEASE);
            let leader =
                async |name: &str| client.log(name).leaders().next().await.unwrap().unwrap();
            // It keeps the shared lease alive.
            let _other = take_over("other").await.unwrap();
            let mut committed = 0;
            for patience in patiences() {
                let name = format!("orders-{}", patience.as_millis());
                if timeout(patience, take_over(&name)).await.is_ok() {
                    break;
                }
                sleep(LEASE * 2).await;
                let found = leader(&name).await;
                assert_eq!(found.announcement, None, "cancelled after {patience:?}");
                assert_eq!(leader("other").await.announcement.unwrap(), "a");
                committed += usize::from(found.epoch.is_some());
            }
            committed
        });
        assert!(scenario.finish(cancelled) > 0, "no cancelled takeover has taken effect");
    });
}

#[test]
fn a_consumer_recognizes_its_cancelled_commit() {
    simulate("regressions::contracts::a_consumer_recognizes_its_cancelled_commit", || {
        let (mut scenario, [machine]) = Scenario::start(3);
        delay_responses(&scenario, machine);
        let log = scenario.client(machine).log("orders");
        let cancelled = scenario.begin(machine, async move {
            let writer = log.take_over().await.unwrap();
            for _ in 0..100 {
                writer.append("job").await.unwrap().await.unwrap();
            }
            let mut consumer = log.consumer("billing", Start::Beginning).await.unwrap();
            let mut committed = 0;
            for (position, patience) in (1..).step_by(2).zip(patiences()) {
                if timeout(patience, consumer.commit_at(position)).await.is_ok() {
                    break;
                }
                committed += usize::from(log.cursors().await.unwrap()["billing"] == position);
                consumer.commit_at(position + 1).await.unwrap();
                assert_eq!(log.cursors().await.unwrap()["billing"], position + 1);
            }
            committed
        });
        assert!(scenario.finish(cancelled) > 0, "no cancelled commit has taken effect");
    });
}

#[test]
fn a_client_cannot_remove_a_seal() {
    simulate("regressions::contracts::a_client_cannot_remove_a_seal", || {
        let (mut scenario, [machine]) = Scenario::start(3);
        let client = scenario.client(machine);
        let forged = scenario.begin(machine, async move {
            let writer = client.log("orders").take_over().await.unwrap();
            writer.append("last").await.unwrap().await.unwrap();
            writer.seal().await.unwrap();
            let known = client.catalog().log("orders").await.unwrap().unwrap();
            let log = Some(LogMetadata { sealed: false, ..known.value });
            let change = LogTransaction { version: Some(known.version), log, ledgers: Vec::new() };
            client.catalog().commit_log("orders", &change, &ChangeDetails::default()).await
        });
        let outcome = scenario.finish(forged);
        assert!(matches!(outcome, Err(CatalogError::PermissionDenied(_))), "{outcome:?}");
    });
}

#[test]
fn concurrent_appends_keep_their_order_when_their_task_yields() {
    simulate(
        "regressions::contracts::concurrent_appends_keep_their_order_when_their_task_yields",
        || {
            let (mut scenario, [machine]) = Scenario::start(3);
            let log = scenario.client(machine).log("orders");
            let appended = scenario.begin(machine, async move {
                let writer = log.take_over().await.unwrap();
                let mut positions = Vec::new();
                for _ in 0..200 {
                    let appends = join_all((0..20).map(|_| writer.append("small"))).await;
                    positions.extend(appends.into_iter().map(|append| append.unwrap().position()));
                }
                positions
            });
            assert!(scenario.finish(appended).into_iter().eq(0..4000));
        },
    );
}

fn delay_responses(scenario: &Scenario, client: usize) {
    scenario.cluster.change_link(METASTORE, client, |link| link.distance_ms = DELAY_MS);
}

/// Returns growing timeouts, of which at least one expires during each request of a call.
fn patiences() -> impl Iterator<Item = Duration> {
    (1..).map(|step| Duration::from_millis(step * DELAY_MS / 2))
}
