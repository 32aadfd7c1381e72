use bytes::Bytes;
use inkfast_metastore::{LeaseId, Version};
use inkfast_protocol::{BookieId, EntryId, ForcedEnd, LedgerState, MetadataVersion};
use prost::Message;
use uuid::Uuid;

use super::*;
use crate::access::{ClientAccess, Grant};
use crate::ledgers::{with_new_ledger, without_ledger};
use crate::retention::LogRetention;
use crate::test_ledger;

fn log_key(name: &str) -> String {
    Key::Log(name.to_owned()).into()
}

fn cookie_key(bookie: BookieId) -> String {
    Key::Cookie(bookie).into()
}

const VERSION: MetadataVersion = MetadataVersion(3);
const BOOKIE: BookieId = BookieId(Uuid::from_u128(5));

/// The values of the keys that exist. All of them have the same version.
type Keys = BTreeMap<String, Bytes>;

fn judge(role: Role, transaction: &Transaction, keys: &Keys) -> Verdict {
    let caller = PeerName { cluster: "test".into(), role, name: "own".into() };
    let read = |key: &str| {
        let found = |value: &Bytes| KeyValue {
            key: key.into(),
            value: value.clone(),
            version: Version::new(VERSION.0),
            lease: None,
        };
        Ok(keys.get(key).map(found))
    };
    CatalogGuard.judge(&caller, transaction, &read).unwrap()
}

/// Panics unless a transaction is refused with these words.
fn assert_refused(role: Role, transaction: &Transaction, keys: &Keys, words: &str) {
    match judge(role, transaction, keys) {
        Verdict::Refused(why) => assert!(why.contains(words), "{why}"),
        verdict => panic!("{transaction:?}: {verdict:?}"),
    }
}

fn ledger() -> LedgerMetadata {
    test_ledger::open_ledger(LedgerId::new(7).unwrap())
}

fn replace(metadata: &LedgerMetadata) -> Transaction {
    let version = Version::new(VERSION.0);
    Transaction::new().replace("ledgers/0000000000000007", version, metadata.encode().unwrap())
}

fn existing(metadata: &LedgerMetadata) -> Keys {
    Keys::from([("ledgers/0000000000000007".to_owned(), metadata.encode().unwrap())])
}

#[test]
fn the_keys_of_a_ledger_come_and_go_with_it() {
    let created = with_new_ledger(Transaction::new(), &ledger()).unwrap();
    assert_eq!(judge(Role::Client, &created, &Keys::new()), Verdict::Allowed);
    assert_refused(Role::Bookie, &created, &Keys::new(), "only the role client or admin");
    assert_refused(Role::Metastore, &created, &Keys::new(), "has the role metastore");

    let keys = existing(&ledger());
    let deleted = without_ledger(Transaction::new(), VERSION, &ledger()).unwrap();
    assert_eq!(judge(Role::Client, &deleted, &keys), Verdict::Notable("delete ledger 7".into()));
    assert_refused(Role::Bookie, &deleted, &keys, "only the role client or admin");
    for (transaction, keys) in [(created, Keys::new()), (deleted, keys)] {
        for left_out in 0..transaction.writes.len() {
            let mut partial = transaction.clone();
            partial.writes.remove(left_out);
            assert_refused(Role::Client, &partial, &keys, "");
        }
        let unconditional = Transaction { conditions: Vec::new(), ..transaction };
        assert_refused(Role::Client, &unconditional, &keys, "with a condition on its version");
    }
}

#[test]
fn the_end_of_a_ledger_stays_and_only_an_admin_forces_it() {
    let closed = |last| LedgerMetadata {
        state: LedgerState::Closed { last: Some(EntryId::new(last)), length: 9 },
        ..ledger()
    };
    for role in [Role::Client, Role::Bookie] {
        let keys = existing(&ledger());
        assert_eq!(judge(role, &replace(&closed(1)), &keys), Verdict::Allowed);
        assert_eq!(judge(role, &replace(&closed(1)), &existing(&closed(1))), Verdict::Allowed);
        assert_refused(role, &replace(&closed(2)), &existing(&closed(1)), "immutable fields");
        let forced_end = ForcedEnd { by: "own".into(), at_ms: 1, doubt: String::new() };
        let forced = LedgerMetadata { forced_end: Some(Box::new(forced_end)), ..closed(1) };
        assert_refused(
            role,
            &replace(&forced),
            &keys,
            "only the role admin may force-close a ledger",
        );
        // A repair.
        assert_eq!(judge(role, &replace(&forced), &existing(&forced)), Verdict::Allowed);
    }
}

#[test]
fn segments_are_deleted_with_their_log_only() {
    let segment = LedgerMetadata { log: Some("orders".into()), ..ledger() };
    let mut keys = existing(&segment);
    let log = LogMetadata::new(&segment);
    keys.insert(log_key("orders"), log.encode().unwrap().into());
    let alone = without_ledger(Transaction::new(), VERSION, &segment).unwrap();
    let version = Version::new(VERSION.0);
    let trim = Transaction::new().replace(log_key("orders"), version, log.encode().unwrap());
    let trim = without_ledger(trim, VERSION, &segment).unwrap();
    let delete = Transaction::new().remove(log_key("orders"), version);
    for role in [Role::Client, Role::Bookie] {
        assert_refused(role, &alone, &keys, "without its log");
        assert_eq!(judge(role, &trim, &keys), Verdict::Notable("delete ledger 7".into()));
    }
    assert_eq!(judge(Role::Client, &delete, &keys), Verdict::Notable("delete log orders".into()));
    assert_refused(Role::Bookie, &delete, &keys, "only the role");
    let leader = Transaction::new().put("leaders/orders:", "");
    assert_refused(Role::Client, &leader, &keys, "only the role admin");
}

#[test]
fn a_bookie_writes_its_own_keys() {
    let cookie =
        |name: &str| Bytes::from(Cookie { name: name.into(), formatted_at_ms: 1 }.encode_to_vec());
    let own = ["registrations", "places", "directories", "collected", "bookies"];
    let put = |prefix: &str| {
        let value = match prefix {
            "collected" => vec![0; 8].into(),
            "bookies" => cookie("own"),
            _ => Bytes::new(),
        };
        Transaction::new().put(format!("{prefix}/{BOOKIE}"), value)
    };
    for prefix in own {
        for keys in [Keys::new(), Keys::from([(cookie_key(BOOKIE), cookie("own"))])] {
            assert_eq!(judge(Role::Bookie, &put(prefix), &keys), Verdict::Allowed, "{prefix}");
            assert_refused(Role::Client, &put(prefix), &keys, "only the role bookie or admin");
        }
        let foreign = Keys::from([(cookie_key(BOOKIE), cookie("other"))]);
        let advice = format!("`inkfast bookie accept {BOOKIE} own`");
        assert_refused(Role::Bookie, &put(prefix), &foreign, &advice);
    }
    let in_another_name = Transaction::new().put(cookie_key(BOOKIE), cookie("other"));
    assert_refused(Role::Bookie, &in_another_name, &Keys::new(), "only the role");
}

#[test]
fn operators_write_all_other_keys() {
    for key in ["drains/1", "read-only/1", "settings/repair", "restored/first-ledger", "any", ""] {
        for role in [Role::Client, Role::Bookie, Role::Metastore] {
            let put = Transaction::new().put(key, "");
            assert_refused(role, &put, &Keys::new(), "only the role admin may write");
        }
    }
}

#[test]
fn values_that_cannot_be_read_are_refused() {
    let cursor = Transaction::new().put("cursors/0000000000000001/billing", "soon");
    assert_refused(Role::Client, &cursor, &Keys::new(), "outside the catalog's standard");
}

/// Returns a closed cluster with the logs `orders` (id 7) and `logs/own` (id 8). The caller has one grant.
fn closed(pattern: &str, right: Right) -> Keys {
    let [read, write, delete] = [Right::Read, Right::Write, Right::Delete].map(|it| it == right);
    let grant = Grant { pattern: pattern.into(), is_namespace: false, read, write, delete };
    let own = ClientAccess { grants: vec![grant], ..ClientAccess::default() };
    let all = ClientAccess { needs_grants: true, ..ClientAccess::default() };
    Keys::from([
        ("access/own".to_owned(), own.encode_to_vec().into()),
        ("access/*".to_owned(), all.encode_to_vec().into()),
        (log_key("orders"), log(7)),
        (log_key("logs/own"), log(8)),
    ])
}

fn log(id: u64) -> Bytes {
    LogMetadata::new(&test_ledger::open_ledger(LedgerId::new(id).unwrap())).encode().unwrap().into()
}

fn policy(log: &str) -> Bytes {
    let policy = LogRetention { log: log.into(), age_ms: Some(1), ..LogRetention::default() };
    policy.encode_to_vec().into()
}

const POLICY: &str = "retention/0000000000000007";
const CURSOR: &str = "cursors/0000000000000007/billing";

#[test]
fn a_blocked_client_changes_nothing_in_an_open_cluster() {
    let access = ClientAccess { is_blocked: true, ..ClientAccess::default() };
    let keys = Keys::from([("access/own".to_owned(), access.encode_to_vec().into())]);
    let created = with_new_ledger(Transaction::new(), &ledger()).unwrap();
    for transaction in [created, Transaction::new().delete(CURSOR)] {
        assert_refused(Role::Client, &transaction, &keys, "is blocked");
    }
}

#[test]
fn a_policy_needs_the_permission_to_delete_the_log_that_it_affects() {
    let put = |key: &str, log| Transaction::new().put(key, policy(log));
    let set = Verdict::Notable("set the retention policy of log orders (age 1 ms)".into());
    assert_eq!(judge(Role::Client, &put(POLICY, "orders"), &closed("orders", Right::Delete)), set);
    assert_refused(
        Role::Bookie,
        &put(POLICY, "orders"),
        &closed("*", Right::Delete),
        "only the role",
    );
    for right in [Right::Read, Right::Write] {
        assert_refused(Role::Client, &put(POLICY, "orders"), &closed("*", right), "may not delete");
    }
    let mut keys = closed("logs/own", Right::Delete);
    assert_refused(Role::Client, &put("retention/0000000000000008", "orders"), &keys, "may not");
    for key in [POLICY, "retention/0000000000000009", "retention/8", "retention/x"] {
        assert_refused(
            Role::Client,
            &put(key, "logs/own"),
            &keys,
            "outside the catalog's standard",
        );
    }

    keys.insert(POLICY.to_owned(), policy("orders"));
    let remove = Transaction::new().delete(POLICY);
    assert_refused(Role::Client, &remove, &keys, "may not delete log 'orders'");
    assert_refused(Role::Bookie, &remove, &keys, "only the role");
    // A log with a forged id does not help.
    keys.insert(log_key("logs/own"), log(7));
    assert_refused(Role::Client, &put(POLICY, "logs/own"), &keys, "may not delete log 'orders'");
    keys.insert(log_key("orders"), log(9));
    assert_eq!(judge(Role::Bookie, &remove, &keys), Verdict::Allowed, "its log was deleted");
}

#[test]
fn a_cursor_needs_a_permission_for_its_log() {
    for change in [Transaction::new().put(CURSOR, vec![0; 8]), Transaction::new().delete(CURSOR)] {
        for (pattern, has_policy, is_allowed) in [
            ("orders", false, true),
            ("ord*", false, true),
            ("ord*", true, true),
            ("logs/own", false, false),
            ("logs/*", true, false),
        ] {
            let mut keys = closed(pattern, Right::Read);
            keys.insert(CURSOR.to_owned(), vec![0; 8].into());
            keys.extend(has_policy.then(|| (POLICY.to_owned(), policy("orders"))));
            let verdict = judge(Role::Client, &change, &keys);
            assert_eq!(verdict == Verdict::Allowed, is_allowed, "{pattern}: {verdict:?}");
        }
    }
}

#[test]
fn a_log_is_deleted_only_with_the_permission_for_its_whole_name() {
    let (key, version) = (log_key("logs/own"), Version::new(VERSION.0));
    let remove = Transaction::new().remove(&*key, version);
    assert_refused(Role::Client, &remove, &closed("own", Right::Delete), "log 'logs/own'");
    let keys = closed("logs/own", Right::Write);
    let keep = Transaction::new().replace(&*key, version, log(8));
    assert_eq!(judge(Role::Client, &keep, &keys), Verdict::Allowed);
    let replace = Transaction::new().replace(&*key, version, log(9));
    assert_refused(Role::Client, &replace, &keys, "may not delete");
    let leased = Transaction::new().put_leased(key, log(8), LeaseId::new(1));
    let leased = Transaction { conditions: keep.conditions, ..leased };
    assert_refused(Role::Client, &leased, &keys, "outside the catalog's standard");
}

#[test]
fn a_log_adopts_no_foreign_ledger() {
    let mut keys = closed("logs/*", Right::Write);
    let segment = LedgerMetadata { log: Some("logs/new".into()), ..ledger() };
    let adopted = Transaction::new().create(log_key("logs/new"), log(7));
    assert_refused(Role::Client, &adopted, &keys, "outside the catalog's standard");
    let created = with_new_ledger(adopted.clone(), &segment).unwrap();
    assert_eq!(judge(Role::Client, &created, &keys), Verdict::Allowed);
    keys.extend(existing(&ledger()));
    assert_refused(Role::Client, &adopted, &keys, "outside the catalog's standard");
}
