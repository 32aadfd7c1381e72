//! Each kind of key in isolation: who may read it, and write it outside an operation of the catalog.

use inkfast_metastore::{LeaseId, Write};
use inkfast_protocol::BookieId;
use uuid::Uuid;

use super::fixture::{Cluster, id, owner};
use super::*;
use crate::proto::{
    CloseTimes, LogRetention, RollRequest, StoredOptions, StoredOrigin, StoredProperties,
};
use crate::store::{at, provided};
use crate::value::encode_number;
use crate::{Cookie, Kind, Registration};

/// The bookie of all ledgers.
const BOOKIE: BookieId = BookieId(Uuid::from_u128(1));

/// A key, a valid value, and who may read, create, replace and delete it, and put it under a lease.
type Row = (Key, Vec<u8>, Who, [Who; 4]);

fn cookie(name: &str) -> Vec<u8> {
    Cookie { name: name.into(), formatted_at_ms: 1 }.encode_to_vec()
}

fn origin(log: String) -> Vec<u8> {
    StoredOrigin { log, ..StoredOrigin::default() }.encode_to_vec()
}

const ALL: Who = CLIENTS;
const ADMIN: [Who; 4] = [NOBODY; 4];

const fn unleased(who: Who) -> [Who; 4] {
    [who, who, who, NOBODY]
}

fn row(kind: Kind, name: &str, keys: &Keys) -> Row {
    let stored = |key: Key| keys.get(&key).unwrap().value.to_vec();
    let (log, uuid, empty, number) = (name.to_owned(), Uuid::nil(), Vec::new(), encode_number(5));
    match kind {
        // A segment is created and deleted with its log. An open one changes in a recovery.
        Kind::Ledger => {
            let who = [NOBODY, WRITE | DELETE | BOOKIES, NOBODY, NOBODY];
            (Key::Ledger(id(3)), stored(Key::Ledger(id(3))), GRANTEES, who)
        }
        Kind::Namespace => (Key::Namespace("default".into(), id(3)), empty, ALL, ADMIN),
        Kind::Request => (Key::Request(uuid), number, ALL, ADMIN),
        Kind::Replica => (Key::Replica(BOOKIE, id(3)), empty, ALL, unleased(BOOKIES)),
        Kind::Deleted => {
            let who = [NOBODY, NOBODY, BOOKIES, NOBODY];
            (Key::Deleted(id(1)), stored(Key::Deleted(id(1))), ALL, who)
        }
        Kind::DeletedIds => (Key::DeletedIds(id(0)), empty, ALL, unleased(BOOKIES)),
        // A new log would adopt the ledgers.
        Kind::Log => {
            let key = Key::Log(log);
            (key.clone(), stored(key), GRANTEES, [NOBODY, WRITE, DELETE, NOBODY])
        }
        Kind::Leader => (Key::Leader(log), empty, ALL, [WRITE; 4]),
        Kind::Cursor => (Key::Cursor(id(1), "own".into()), number, ALL, unleased(GRANTEES)),
        Kind::CursorOwner => {
            (Key::CursorOwner(id(1), "own".into()), owner(name, "own"), ALL, ADMIN)
        }
        Kind::Retention => {
            let policy = LogRetention { log, age_ms: Some(1), ..LogRetention::default() };
            (Key::Retention(id(1)), policy.encode_to_vec(), ALL, unleased(DELETE))
        }
        Kind::CloseTimes => {
            let times = CloseTimes { log, times: Vec::new() };
            (Key::CloseTimes(id(1)), times.encode_to_vec(), ALL, unleased(BOOKIES))
        }
        Kind::CloseTimesFrom => {
            (Key::CloseTimesFrom, number, ALL, [BOOKIES, NOBODY, NOBODY, NOBODY])
        }
        Kind::Roll => {
            let request = RollRequest { log, ledger: 3 };
            (Key::Roll(id(1)), request.encode_to_vec(), ALL, unleased(WRITE | DELETE | BOOKIES))
        }
        Kind::Options => {
            let options = StoredOptions { log, ..StoredOptions::default() };
            (Key::Options(id(1)), options.encode_to_vec(), ALL, unleased(WRITE))
        }
        Kind::Properties => {
            let properties = StoredProperties { log, properties: Vec::new() };
            (Key::Properties(id(1)), properties.encode_to_vec(), ALL, unleased(WRITE))
        }
        Kind::Origin => (Key::Origin(id(1)), origin(log), ALL, ADMIN),
        Kind::Cookie => {
            (Key::Cookie(BOOKIE), cookie("own"), ALL, [BOOKIES, BOOKIES, NOBODY, NOBODY])
        }
        Kind::Registration => (Key::Registration(BOOKIE), empty, ALL, [BOOKIES; 4]),
        Kind::LastRegistration => (Key::LastRegistration(BOOKIE), empty, ALL, unleased(BOOKIES)),
        Kind::Directory => (Key::Directory(BOOKIE, uuid), empty, ALL, unleased(BOOKIES)),
        Kind::Collected => (Key::Collected(BOOKIE), number, ALL, unleased(BOOKIES)),
        Kind::Intent => (Key::Intent(id(1)), empty, ALL, unleased(BOOKIES)),
        Kind::AwaitedDrain => (Key::AwaitedDrain(BOOKIE), number, ALL, ADMIN),
        Kind::Drain => (Key::Drain(BOOKIE), empty, ALL, ADMIN),
        Kind::ReadOnly => (Key::ReadOnly(BOOKIE), empty, ALL, ADMIN),
        Kind::Decommissioned => (Key::Decommissioned(BOOKIE), empty, ALL, ADMIN),
        Kind::Access => (Key::Access("other".into()), empty, ALL, ADMIN),
        Kind::RepairSettings => (Key::RepairSettings, empty, ALL, ADMIN),
        Kind::Rebalance => (Key::Rebalance(uuid), empty, ALL, ADMIN),
        Kind::RetentionPaused => (Key::RetentionPaused, empty, ALL, ADMIN),
        Kind::FirstLedger => (Key::FirstLedger, number, ALL, ADMIN),
        Kind::BackupRevision => (Key::BackupRevision, number, ALL, ADMIN),
        Kind::AccessRestored => (Key::AccessRestored(uuid), empty, ALL, ADMIN),
        Kind::AllRestored => (Key::AllRestored(uuid), empty, ALL, ADMIN),
        Kind::MayLack => (Key::MayLack, empty, ALL, ADMIN),
        Kind::Eras => (Key::Eras, empty, ALL, ADMIN),
        Kind::RolledBack => (Key::RolledBack, empty, ALL, [BOOKIES, NOBODY, NOBODY, NOBODY]),
    }
}

/// Returns a write with conditions on its key and on the log.
fn request(keys: &Keys, log: &str, write: Write) -> Request {
    let conditions = [Key::parse(write.key()), Some(Key::Log(log.into()))].into_iter().flatten();
    let conditions = conditions.map(|key| at(key.clone(), keys.get(&key).map(|it| it.version)));
    Request {
        keys: keys.clone(),
        transaction: Transaction { writes: vec![write], ..provided(conditions) },
    }
}

fn put(key: impl Into<String>, value: &[u8], lease: Option<LeaseId>) -> Write {
    Write::Put { key: key.into(), value: value.to_vec().into(), lease }
}

fn assert_readers(target: Target, keys: &Keys, key: &str, who: Who) {
    let requests = [(keys, &keys.0[key])];
    target.assert_verdicts((&key, who | BOOKIES | METASTORES), &requests, |caller, found, read| {
        CatalogGuard.judge_read(caller, found, read).unwrap()
    });
}

#[tokio::test]
async fn each_key_has_its_readers_and_writers() {
    for target in NAMES.map(Target::log) {
        let keys = Cluster::new(target.name).await.keys().await;
        for kind in Kind::ALL {
            let (key, value, readers, [create, replace, delete, lease]) =
                row(*kind, target.name, &keys);
            assert_eq!(key.kind(), *kind);
            let (mut present, mut absent) = (keys.clone(), keys.clone());
            present.set(key.clone(), value.clone());
            absent.0.remove(&key.to_string());
            assert_readers(target, &present, &key.to_string(), readers);
            for (what, keys, write, who) in [
                ("create", &absent, put(key.clone(), &value, None), create),
                ("replace", &present, put(key.clone(), &value, None), replace),
                ("delete", &present, Write::Delete { key: key.to_string() }, delete),
                ("lease", &present, put(key.clone(), &value, Some(LeaseId::new(1))), lease),
                ("corrupt", &present, put(key.clone(), &[0xff], None), NOBODY),
            ] {
                target.assert_allowed(&(what, &key), who, &[request(keys, target.name, write)]);
            }
        }
    }
}

#[test]
fn unknown_keys_are_refused() {
    for key in ["any", "logs/app", "logs/app::", "retention/1", "cursors/1/own", "drains/1"] {
        let mut keys = Keys::default();
        keys.set(key, "");
        for write in [put(key, &[], None), Write::Delete { key: key.into() }] {
            let request = request(&keys, "app", write);
            request.assert_refused(Role::Bookie, "only the role admin may");
            Target::APP.assert_allowed(&key, NOBODY, &[request]);
        }
        let read = |_: &str| Ok(None);
        let verdict = CatalogGuard.judge_read(&peer(Role::Client), &keys.0[key], &read).unwrap();
        assert!(matches!(verdict, Verdict::Refused(_)), "{key}");
    }
}

#[tokio::test]
async fn a_bookie_writes_no_key_of_another() {
    let mut keys = Cluster::new("app").await.keys().await;
    let registration =
        Registration { certificate: Some("other".into()), ..Registration::default() };
    for write in [
        put(Key::Cookie(BOOKIE), &cookie("other"), None),
        put(Key::Registration(BOOKIE), &registration.encode_to_vec(), None),
        put(Key::LastRegistration(BOOKIE), &registration.encode_to_vec(), None),
    ] {
        request(&keys, "app", write).assert_refused(Role::Bookie, "only the role admin");
    }
    keys.set(Key::Cookie(BOOKIE), cookie("other"));
    for (key, value, _, [create, ..]) in Kind::ALL.iter().map(|kind| row(*kind, "app", &keys)) {
        if key.bookie().is_some() && create == BOOKIES {
            let request = request(&keys, "app", put(key, &value, None));
            request.assert_refused(Role::Bookie, &format!("`inkfast bookie accept {BOOKIE} own`"));
            request.assert_refused(Role::Client, "only the role");
        }
    }
}

#[test]
fn a_blocked_client_cannot_connect() {
    let everyone = CLIENTS | BOOKIES | METASTORES;
    Target::APP.assert_verdicts(
        (&"connect", everyone),
        &[(&Keys::default(), ())],
        |caller, (), read| {
            CatalogGuard.block(caller, read).unwrap().map_or(Verdict::Allowed, Verdict::Refused)
        },
    );
}
