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

/// The closed segment ends before position 6.
#[tokio::test]
async fn a_cursor_that_needs_more_records_fails_the_trims_in_flight() {
    let policy = || Key::Retention(id(1));
    let last_segment = [Key::Log("app".into()), Key::Ledger(id(3))];
    // For each move, what must stay unchanged besides the policy; none if the policy must get a new version.
    for (from, to, also_unchanged) in [
        (None, 5, None),
        (Some(6), 5, None),
        (Some(9), 3, None),
        (Some(5), 3, Some(&[][..])),
        (Some(9), 6, Some(&last_segment)),
        (None, 6, Some(&last_segment)),
    ] {
        let earlier = [Step::Retain, Step::Cursor("moved", from)];
        let request = Step::Cursor("moved", Some(to)).last_after(&earlier).await;
        let found = request.keys.get(&policy()).unwrap();
        let expected = match also_unchanged {
            None => Transaction::new().replace(policy(), found.version, found.value.clone()),
            Some(keys) => {
                provided([policy()].iter().chain(keys).map(|key| request.unchanged(key.clone())))
            }
        };
        for role in [Role::Client, Role::Admin] {
            let mut added = request.complete(role);
            added.writes.retain(|write| write.key() == policy().to_string());
            assert_eq!(added, expected, "from {from:?} to {to}");
        }
    }
    for position in [Some(4), Some(9), None] {
        let request = Step::Cursor("own", position).last_after(&[Step::Retain]).await;
        assert_eq!(request.complete(Role::Admin).conditions, [], "{position:?}");
    }
    // A policy may be set before the rewind is applied.
    let request = Step::Cursor("own", Some(3)).last_after(&[]).await;
    assert_eq!(request.complete(Role::Admin), provided([at(policy(), None)]));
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
