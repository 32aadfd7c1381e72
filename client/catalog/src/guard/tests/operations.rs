//! The operations of the catalog. A permission must cover all transactions of its operation.

use std::time::Duration;

use inkfast_protocol::log::{
    Deletion, LogMetadata, LogTransaction, TakeOver, Trim, end_last_segment,
};
use inkfast_protocol::{BookieId, ForcedEnd, LedgerMetadata, LedgerState};
use uuid::Uuid;

use super::fixture::{Cluster, closed, id};
use super::*;
use crate::leaders::Announcement;
use crate::logs::ChangeDetails;
use crate::test_ledger;

/// What happens to the log of a new [`Cluster`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    TakeOver,
    /// Rolls a segment with this many records.
    Roll(u64),
    Fence,
    Close(u64),
    ForceEnd,
    AcceptLoss,
    EndSegment,
    /// Moves a closed segment to another bookie.
    Repair,
    Trim,
    MarkDeleting,
    Delete,
    /// Deletes only the key of the log.
    Orphan,
    RemoveOrphans,
    /// Deletes the last ledger without its segment.
    LoseLedger,
    Restore,
    Retain,
    Lift,
    Cursor(&'static str, Option<u64>),
    RequestRoll,
    RemoveRollRequest,
    CloseTimes,
    Announce,
    Withdraw,
    Seal,
}

/// The earlier steps, an operation, and who may perform it.
const OPERATIONS: &[(&[Step], Step, Who)] = {
    use Step::*;
    &[
        (&[Delete], TakeOver, WRITE),
        (&[], TakeOver, WRITE),
        (&[Close(0)], TakeOver, WRITE),
        (&[Close(3), EndSegment], TakeOver, WRITE),
        (&[ForceEnd], TakeOver, WRITE),
        (&[ForceEnd, TakeOver], Roll(0), WRITE),
        (&[Restore], TakeOver, WRITE),
        (&[LoseLedger], TakeOver, WRITE),
        (&[Retain, RequestRoll, MarkDeleting], TakeOver, WRITE),
        (&[], Roll(3), WRITE),
        (&[], Roll(0), WRITE),
        (&[], Announce, WRITE),
        (&[Announce], Withdraw, WRITE),
        (&[Close(3)], Seal, WRITE),
        (&[Close(3), Seal], EndSegment, WRITE | BOOKIES),
        (&[Close(3), Seal, Retain], Trim, DELETE | BOOKIES),
        (&[Close(3), Seal], Delete, DELETE),
        (&[], Fence, WRITE | DELETE | BOOKIES),
        (&[Fence], Close(3), WRITE | DELETE | BOOKIES),
        (&[], ForceEnd, NOBODY),
        (&[Close(2)], AcceptLoss, NOBODY),
        (&[], Repair, DELETE | BOOKIES),
        (&[ForceEnd], Repair, DELETE | BOOKIES),
        (&[Close(3)], EndSegment, WRITE | BOOKIES),
        (&[ForceEnd], EndSegment, WRITE | BOOKIES),
        (&[], Trim, DELETE),
        (&[Retain], Trim, DELETE | BOOKIES),
        (&[Retain, Lift], Trim, DELETE),
        (&[Retain, Restore], Trim, DELETE),
        (&[Retain], MarkDeleting, DELETE),
        (&[Retain, RequestRoll], Delete, DELETE),
        (&[Retain, RequestRoll, MarkDeleting], Delete, WRITE | DELETE | BOOKIES),
        (&[Retain, RequestRoll, Orphan], RemoveOrphans, CLIENTS | BOOKIES),
        (&[], Retain, DELETE),
        (&[Retain], Lift, DELETE),
        (&[], Cursor("new", Some(0)), GRANTEES),
        (&[], Cursor("own", Some(5)), GRANTEES),
        (&[], Cursor("own", None), GRANTEES),
        (&[], Cursor("ownerless", Some(5)), GRANTEES),
        (&[], Cursor("ownerless", None), GRANTEES),
        (&[], Cursor("foreign", Some(3)), DELETE),
        (&[], Cursor("foreign", Some(5)), DELETE),
        (&[], Cursor("foreign", None), DELETE),
        (&[], RequestRoll, WRITE | DELETE | BOOKIES),
        (&[RequestRoll], RemoveRollRequest, WRITE | DELETE | BOOKIES),
        (&[], CloseTimes, BOOKIES),
    ]
};

impl Step {
    /// Returns the transactions of the step after some others.
    pub(super) async fn after(self, log: &str, earlier: &[Self]) -> Vec<Request> {
        let cluster = Cluster::new(log).await;
        for step in earlier {
            step.run(&cluster).await;
        }
        cluster.record(self.run(&cluster)).await
    }

    /// Returns the last of these transactions for the log `app`.
    pub(super) async fn last_after(self, earlier: &[Self]) -> Request {
        self.after("app", earlier).await.pop().unwrap()
    }

    async fn run(self, cluster: &Cluster) {
        let Cluster { catalog, name, .. } = cluster;
        let delete =
            async |key: Key| catalog.commit(Transaction::new().delete(key)).await.map(drop);
        match self {
            Self::TakeOver => drop(cluster.run(TakeOver::new()).await.unwrap()),
            Self::Roll(records) => cluster.roll(records).await,
            Self::Fence => {
                cluster.change_ledger(id(3), |it| it.state = LedgerState::InRecovery).await
            }
            Self::Close(records) => cluster.close(records).await,
            Self::ForceEnd => cluster.change_ledger(id(3), force_end).await,
            Self::AcceptLoss => cluster.change_ledger(id(3), accept_loss).await,
            Self::EndSegment => {
                let (last, next) = (cluster.last().await, cluster.prepare().await.ledger);
                let change = end_last_segment(&cluster.log().await, &last.value, next, 0).unwrap();
                catalog.commit_log(name, &change, &ChangeDetails::based_on(&last)).await.unwrap();
            }
            Self::Repair => {
                let last = cluster.last().await.value;
                cluster
                    .change_ledger(last.entry_count().map_or_else(|| id(2), |_| id(3)), repair)
                    .await;
            }
            Self::Trim => assert_eq!(cluster.run(Trim::new(6)).await, Ok(6)),
            Self::MarkDeleting => {
                let log = cluster.log().await;
                let value = Some(LogMetadata { deleting: true, ..log.value });
                let change =
                    LogTransaction { version: Some(log.version), log: value, ledgers: vec![] };
                catalog.commit_log(name, &change, &ChangeDetails::default()).await.unwrap();
            }
            Self::Delete => cluster.run(Deletion::new()).await.unwrap(),
            Self::Orphan => delete(Key::Log(name.clone())).await.unwrap(),
            Self::RemoveOrphans => catalog.remove_orphans().await.unwrap(),
            Self::LoseLedger => delete(Key::Ledger(id(3))).await.unwrap(),
            Self::Restore => {
                cluster
                    .change_log(|log| {
                        log.restored = Some(inkfast_protocol::log::RestoreCause::BackupAlone)
                    })
                    .await
            }
            Self::Retain => cluster.retain(Some(1)).await,
            Self::Lift => cluster.retain(None).await,
            Self::Cursor(cursor, position) => cluster.change_cursor(cursor, position).await,
            Self::RequestRoll => {
                catalog.request_roll(name, &cluster.log().await).await.map(drop).unwrap()
            }
            Self::RemoveRollRequest => {
                let (version, _) = catalog.roll_request(cluster.id).await.unwrap().unwrap();
                catalog.remove_roll_request(cluster.id, version).await.unwrap();
            }
            Self::CloseTimes => cluster.record_close_times().await,
            Self::Withdraw => catalog.withdraw(name, id(1)).await.unwrap(),
            Self::Seal => {
                cluster.run(inkfast_protocol::log::Seal::after(None)).await.unwrap();
            }
            Self::Announce => {
                let lease =
                    catalog.grant_announcement_lease(Duration::from_secs(60)).await.unwrap();
                let announcement = Announcement { bytes: "a".into(), lease };
                catalog.announce((name, &cluster.log().await), &announcement).await.unwrap();
            }
        }
    }
}

fn force_end(ledger: &mut LedgerMetadata) {
    ledger.state = closed(2);
    ledger.forced_end =
        Some(Box::new(ForcedEnd { by: "own".into(), at_ms: 1, doubt: String::new() }));
}

fn accept_loss(ledger: &mut LedgerMetadata) {
    let mut collector = inkfast_protocol::lost::Collector::new(ledger);
    collector.push(true);
    ledger.set_lost_entries(&collector.finish(), "own", 1);
}

fn repair(ledger: &mut LedgerMetadata) {
    ledger.fragments[0].ensemble = vec![BookieId(Uuid::from_u128(9))];
}

#[tokio::test]
async fn each_operation_on_a_log_needs_its_permission() {
    for target in NAMES.map(Target::log) {
        for (earlier, step, who) in OPERATIONS {
            target.assert_allowed(&(earlier, step), *who, &step.after(target.name, earlier).await);
        }
    }
}

#[tokio::test]
async fn a_ledger_without_a_log_needs_the_permission_for_its_namespace() {
    let cluster = Cluster::new("app").await;
    let request = Some(Uuid::nil());
    let ledger =
        LedgerMetadata { namespace: "app".into(), request, ..test_ledger::open_ledger(id(9)) };
    let create = cluster.record(cluster.catalog.create(&ledger)).await;
    let close = cluster.record(cluster.change_ledger(id(9), |it| it.state = closed(1))).await;
    let repair = cluster.record(cluster.change_ledger(id(9), repair)).await;
    let delete = cluster.record(cluster.catalog.delete(id(9))).await;
    for (what, requests, who) in [
        ("create", &create, WRITE),
        ("close", &close, WRITE | DELETE | BOOKIES),
        ("repair", &repair, DELETE | BOOKIES),
        ("delete", &delete, DELETE),
    ] {
        Target { is_namespace: true, ..Target::APP }.assert_allowed(&what, who, requests);
    }
    // The keys of a ledger change together.
    for request in create.into_iter().chain(repair).chain(delete) {
        for left_out in 0..request.transaction.writes.len() {
            let mut partial = request.clone();
            partial.transaction.writes.remove(left_out);
            partial.assert_refused(Role::Client, "");
        }
        let mut unconditional = request;
        unconditional.transaction.conditions.clear();
        unconditional.assert_refused(Role::Client, "with a condition on its version");
    }
}

/// A transaction without conditions names no log.
#[tokio::test]
async fn unconditional_deletions_need_the_same_permissions() {
    for target in NAMES.map(Target::log) {
        for (earlier, step, who) in OPERATIONS {
            if matches!(step, Step::Lift | Step::Cursor(_, None) | Step::Delete) {
                let mut requests = step.after(target.name, earlier).await;
                for Request { transaction, .. } in &mut requests {
                    if Key::parse(transaction.writes[0].key()).unwrap().log_id().is_some() {
                        transaction.conditions.clear();
                    }
                }
                target.assert_allowed(&(earlier, step), *who, &requests);
            }
        }
    }
}
