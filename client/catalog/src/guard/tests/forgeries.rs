//! Transactions that differ a little from the catalog's, and would harm a log or its other clients.

use inkfast_metastore::Write;
use inkfast_protocol::log::{LogMetadata, Restoring};
use inkfast_protocol::{EntryId, LedgerMetadata, LedgerState, MetadataVersion};
use uuid::Uuid;

use super::fixture::{Cluster, closed, id};
use super::operations::Step;
use super::*;
use crate::ledgers::{with_new_ledger, without_ledger};
use crate::proto::DeletedBlock;
use crate::retention::LogRetention;
use crate::store::at;
use crate::test_ledger;
use crate::value::Value;

impl Request {
    fn written(&mut self, key: &Key) -> &mut bytes::Bytes {
        let found = self.transaction.writes.iter_mut().find(|it| it.key() == key.to_string());
        let Some(Write::Put { value, .. }) = found else { panic!("{key} is not written") };
        value
    }

    fn with_log(mut self, forge: impl FnOnce(&mut LogMetadata)) -> Self {
        let value = self.written(&Key::Log("app".into()));
        let mut log = LogMetadata::decode(value).unwrap();
        forge(&mut log);
        *value = log.encode().unwrap().into();
        self
    }

    fn with_ledger(mut self, key: &Key, forge: impl FnOnce(&mut LedgerMetadata)) -> Self {
        let value = self.written(key);
        let mut ledger = LedgerMetadata::decode(value).unwrap();
        forge(&mut ledger);
        *value = ledger.encode().unwrap();
        self
    }

    fn with_stored_ledger(mut self, number: u64, change: impl FnOnce(&mut LedgerMetadata)) -> Self {
        let mut ledger = self.ledger(number);
        change(&mut ledger);
        self.keys.set(Key::Ledger(id(number)), ledger.encode().unwrap());
        self
    }

    fn ledger(&self, number: u64) -> LedgerMetadata {
        LedgerMetadata::of(self.keys.get(&Key::Ledger(id(number))).unwrap()).unwrap()
    }

    /// Panics unless the transaction is refused even to a client with all permissions.
    #[track_caller]
    fn assert_forged(&self) {
        self.assert_refused(Role::Client, "only the role admin");
        self.assert_refused(Role::Bookie, "only the role");
    }
}

/// Returns the transaction that creates a log whose id is this number.
fn new_log(name: &str, number: u64) -> Transaction {
    let ledger = LedgerMetadata { log: Some(name.into()), ..test_ledger::open_ledger(id(number)) };
    let log = LogMetadata::new(&ledger).encode().unwrap();
    with_new_ledger(Transaction::new().create(Key::Log(name.into()), log), &ledger).unwrap()
}

#[tokio::test]
async fn a_new_segment_changes_nothing_else() {
    let forgeries: [fn(&mut LogMetadata); 11] = [
        |log| log.segments[2].first -= 1,
        |log| log.segments[2].first = u64::MAX,
        |log| log.segments[2].gap = !log.segments[2].gap,
        |log| log.segments[1].first += 1,
        |log| log.segments = log.segments.split_off(1),
        |log| log.segments[2].epoch = id(0),
        |log| (log.epoch, log.segments[2].epoch) = (id(1 << 40), id(1 << 40)),
        |log| log.id = id(9),
        |log| log.restored = Some(inkfast_protocol::log::RestoreCause::BackupAlone),
        |log| log.restoring = Some(Restoring { end: 9, records: 9, is_locked: true }),
        |log| log.deleting = true,
    ];
    for (earlier, step) in [
        (&[][..], Step::Roll(3)),
        (&[], Step::TakeOver),
        (&[Step::Restore], Step::TakeOver),
        (&[Step::Close(3)], Step::EndSegment),
    ] {
        let request = step.last_after(earlier).await;
        for forge in forgeries {
            request.clone().with_log(forge).assert_forged();
        }
    }
    let takeover = Step::TakeOver.last_after(&[]).await;
    takeover.with_stored_ledger(3, |it| it.state = LedgerState::Open).assert_forged();
}

#[tokio::test]
async fn a_seal_needs_a_certain_end_and_is_permanent() {
    let seal = Step::Seal.last_after(&[Step::Close(3)]).await;
    seal.clone().with_stored_ledger(3, |it| it.state = LedgerState::Open).assert_forged();
    seal.clone().with_log(|log| log.segments = log.segments.split_off(1)).assert_forged();

    let trim = Step::Trim.last_after(&[Step::Close(3), Step::Seal]).await;
    trim.clone().with_log(|log| log.sealed = false).assert_forged();
    let takeover = Step::TakeOver.last_after(&[Step::Close(3)]).await;
    let takeover = Request { keys: trim.keys, ..takeover };
    takeover.assert_forged();
    takeover.with_log(|log| *log = log.with_seal()).assert_forged();
}

#[tokio::test]
async fn only_an_empty_segment_is_replaced() {
    let request = Step::Roll(0).last_after(&[]).await;
    let with_records: [fn(&mut LedgerMetadata); 3] = [
        |it| it.state = closed(1),
        |it| it.state = LedgerState::InRecovery,
        |it| it.change_ensemble(EntryId::new(1), 1, it.last_fragment().ensemble.clone()),
    ];
    for change in with_records {
        request.clone().with_stored_ledger(3, change).assert_forged();
    }
    let after_gap = Step::Roll(0).last_after(&[Step::ForceEnd, Step::TakeOver]).await;
    after_gap.with_log(|log| log.segments[2].gap = false).assert_forged();
}

#[tokio::test]
async fn a_ledger_keeps_its_log_and_its_end() {
    let request = Step::Repair.last_after(&[]).await;
    let forgeries: [fn(&mut LedgerMetadata); 4] = [
        |it| it.state = closed(2),
        |it| it.state = LedgerState::Open,
        |it| it.log = None,
        |it| it.log = Some("other".into()),
    ];
    for forge in forgeries {
        request.clone().with_ledger(&Key::Ledger(id(2)), forge).assert_forged();
    }
    let mut roll = Step::Roll(3).last_after(&[]).await;
    let segment = roll.ledger(2);
    roll.transaction = without_ledger(roll.transaction, MetadataVersion(1), &segment).unwrap();
    roll.assert_refused(Role::Client, "delete a segment without its log");
}

#[tokio::test]
async fn metadata_stays_in_a_format_that_this_release_can_change() {
    let request = Step::Roll(3).last_after(&[]).await;
    // The encoders refuse a newer format, so this appends the protobuf field `modifiable_from`.
    for (key, field) in
        [(Key::Log("app".into()), 7), (Key::Ledger(id(3)), 2), (Key::Ledger(id(4)), 2)]
    {
        let mut forged = request.clone();
        let value = forged.written(&key);
        *value = [&value[..], &[field << 3, 99]].concat().into();
        forged.assert_forged();
    }
}

#[tokio::test]
async fn a_new_ledger_takes_nothing_from_another() {
    let mut keys = Cluster::new("app").await.keys().await;
    keys.set(Key::Request(Uuid::nil()), vec![0; 8]);
    let new = test_ledger::open_ledger(id(9));
    for ledger in [
        test_ledger::open_ledger(id(1)),
        LedgerMetadata { request: Some(Uuid::nil()), ..new.clone() },
        LedgerMetadata { log: Some("app".into()), ..new },
    ] {
        let mut transaction = with_new_ledger(Transaction::new(), &ledger).unwrap();
        // All conditions hold.
        transaction.conditions = [Key::Ledger(ledger.ledger), Key::Request(Uuid::nil())]
            .map(|key| at(key.clone(), keys.get(&key).map(|it| it.version)))
            .into();
        Request { keys: keys.clone(), transaction }.assert_forged();
    }
}

#[tokio::test]
async fn a_ledger_is_not_created_again_after_its_deletion_record_was_folded() {
    let mut keys = Cluster::new("app").await.keys().await;
    let only_ledger_9 = DeletedBlock { runs: vec![9, 1] };
    keys.set(Key::DeletedIds(id(0)), only_ledger_9.encode_to_vec());
    let request = |transaction| Request { keys: keys.clone(), transaction };
    assert_eq!(request(new_log("mine", 10)).judge(Role::Client), Verdict::Allowed);
    request(new_log("mine", 9)).assert_forged();
}

#[tokio::test]
async fn a_new_log_takes_no_ledger_and_no_id_from_another() {
    let mut keys = Cluster::new("app").await.keys().await;
    keys.0.remove(&Key::Deleted(id(1)).to_string());
    let request = |transaction| Request { keys: keys.clone(), transaction };
    assert_eq!(request(new_log("mine", 9)).judge(Role::Client), Verdict::Allowed);
    request(new_log("mine", 1)).assert_forged();
    let mut adoption = new_log("mine", 2);
    adoption.conditions.truncate(1);
    adoption.writes.truncate(1);
    request(adoption).assert_forged();
}

/// Earlier releases have let clients create such a log.
#[tokio::test]
async fn a_log_with_the_id_of_another_gives_no_permission_for_that() {
    for step in [Step::Lift, Step::Cursor("foreign", None), Step::Cursor("ownerless", Some(9))] {
        let mut request = step.last_after(&[Step::Retain]).await.granted("mine", GRANTEES);
        let mine = Key::Log("mine".into());
        let log = LogMetadata::new(&test_ledger::open_ledger(id(1)));
        request.keys.set(mine.clone(), log.encode().unwrap());
        request.transaction.conditions =
            vec![at(mine.clone(), Some(request.keys.get(&mine).unwrap().version))];
        request.assert_refused(Role::Client, "log 'app'");
    }
}

#[tokio::test]
async fn a_policy_names_the_log_with_its_id() {
    let mut request = Step::Retain.last_after(&[]).await;
    let policy = LogRetention { log: "mine".into(), age_ms: Some(1), ..LogRetention::default() };
    *request.written(&Key::Retention(id(1))) = policy.encode_to_vec().into();
    request.assert_forged();
}

#[tokio::test]
async fn an_unreadable_log_keeps_its_policy_and_cursors() {
    for step in [Step::Lift, Step::Cursor("foreign", None)] {
        let mut request = step.last_after(&[Step::Retain]).await.granted("mine", GRANTEES);
        request.keys.set(Key::Log("app".into()), vec![0xff]);
        request.assert_refused(Role::Client, "");
        request.assert_refused(Role::Bookie, "only the role");
    }
}
