//! What the leader adds to a transaction.

use inkfast_metastore::state::Operation;
use inkfast_metastore::validation::check_operation;
use inkfast_metastore::{Condition, TRANSACTION_OPERATIONS_MAX, Write};

use super::fixture::{id, owner};
use super::operations::Step;
use super::*;
use crate::store::{at, provided};
use crate::value::encode_number;

impl Request {
    fn unchanged(&self, key: Key) -> Condition {
        at(key.clone(), self.keys.get(&key).map(|found| found.version))
    }

    /// Returns whether the completed transaction is within the limits of the metastore.
    fn fits(&self) -> bool {
        let mut all = self.complete(Role::Client);
        all.conditions.extend(self.transaction.conditions.clone());
        all.writes.extend(self.transaction.writes.clone());
        check_operation(&Operation::Commit(all)).is_ok()
    }
}

fn cursor(name: &str) -> Key {
    Key::Cursor(id(1), name.into())
}

#[tokio::test]
async fn a_cursor_belongs_to_the_first_client_that_writes_it() {
    const OWN: Option<bool> = Some(true);
    const REMOVED: Option<bool> = Some(false);
    // What happens to the owner: for a client in a closed cluster, in an open one, and for an admin.
    for (name, position, expected) in [
        ("new", Some(5), [OWN, OWN, None]),
        ("ownerless", Some(5), [OWN, OWN, None]),
        ("own", Some(5), [None; 3]),
        ("foreign", Some(5), [None, OWN, None]),
        ("foreign", None, [REMOVED; 3]),
        ("ownerless", None, [None; 3]),
    ] {
        let open = Step::Cursor(name, position).last_after(&[]).await;
        let closed = open.clone().granted("app", DELETE);
        let added = [
            closed.complete(Role::Client),
            open.complete(Role::Client),
            open.complete(Role::Admin),
        ];
        let write = |is_own| {
            let key = Key::CursorOwner(id(1), name.into()).into();
            match is_own {
                true => Write::Put { key, value: owner("app", "own").into(), lease: None },
                false => Write::Delete { key },
            }
        };
        let expected = expected.map(|it| Vec::from_iter(it.map(write)));
        assert_eq!(added.map(|added| added.writes), expected, "{name} to {position:?}");
    }
}

#[tokio::test]
async fn a_cursor_that_needs_more_records_fails_the_trims_in_flight() {
    let policy = || Key::Retention(id(1));
    for (name, position, needs_more) in [
        ("new", Some(9), true),
        ("own", Some(3), true),
        ("own", Some(4), false),
        ("own", None, false),
    ] {
        for (earlier, role) in [
            (&[Step::Retain][..], Role::Client),
            (&[Step::Retain], Role::Admin),
            (&[], Role::Client),
        ] {
            let request = Step::Cursor(name, position).last_after(earlier).await;
            let mut added = request.complete(role);
            added.writes.retain(|write| write.key() == policy().to_string());
            let expected = match request.keys.get(&policy()) {
                _ if !needs_more => Transaction::new(),
                Some(found) => {
                    Transaction::new().replace(policy(), found.version, found.value.clone())
                }
                None => provided([at(policy(), None)]),
            };
            assert_eq!(added, expected, "{name} to {position:?} after {earlier:?}");
        }
    }
}

#[tokio::test]
async fn a_transaction_gets_conditions_on_what_has_allowed_it() {
    let mut trim = Step::Trim.last_after(&[Step::Retain]).await;
    let policy = trim.unchanged(Key::Retention(id(1)));
    assert_eq!(trim.complete(Role::Client), Transaction::new());
    assert_eq!(trim.complete(Role::Bookie), provided([policy.clone()]));
    trim.transaction.conditions.push(policy);
    assert_eq!(trim.complete(Role::Bookie), Transaction::new());

    // A key that is absent may be deleted by anyone, but may be created before the deletion is applied.
    let keys = Step::Trim.last_after(&[]).await.keys;
    for key in [cursor("ownerless"), cursor("absent"), Key::Retention(id(1)), Key::Roll(id(1))] {
        let mut request =
            Request { keys: keys.clone(), transaction: Transaction::new().delete(key.clone()) };
        assert_eq!(request.complete(Role::Client), provided([request.unchanged(key.clone())]));
        // Padding does not displace the condition.
        let padding = (1..TRANSACTION_OPERATIONS_MAX).map(|it| at(cursor(&it.to_string()), None));
        request.transaction.conditions.extend(padding);
        assert!(!request.fits(), "{key}");
    }
}

#[tokio::test]
async fn an_earlier_release_deletes_a_thousand_cursors_at_once() {
    let names: Vec<_> = (0..1000).map(|number| number.to_string()).collect();
    let transaction =
        names.iter().map(|name| cursor(name)).fold(Transaction::new(), Transaction::delete);
    let keys = Step::Delete.after("app", &[Step::MarkDeleting]).await.remove(0).keys;
    // With owners; from before there were owners and close times; deleted by another client meanwhile.
    for (has_owners, exist) in [(true, true), (false, true), (false, false)] {
        let mut request = Request { keys: keys.clone(), transaction: transaction.clone() };
        for name in names.iter().filter(|_| exist) {
            request.keys.set(cursor(name), encode_number(0));
            if has_owners {
                request.keys.set(Key::CursorOwner(id(1), name.clone()), owner("app", "other"));
            }
        }
        if !has_owners {
            request.keys.0.remove(&Key::CloseTimes(id(1)).to_string());
        }
        let closed = ["app", "a*"].map(|log| request.clone().granted(log, DELETE));
        for request in closed.into_iter().chain([request]) {
            assert_eq!(request.judge(Role::Client), Verdict::Allowed);
            assert!(request.fits(), "{has_owners} {exist}");
        }
    }
}
