//! The texts of the audit log, and of denials.

use super::fixture::Cluster;
use super::operations::Step::{self, *};
use super::*;

impl Request {
    /// Returns what the audit log says; nothing if an admin's transaction is logged with its keys.
    fn note(&self, role: Role) -> Option<String> {
        let read = |key: &str| Ok(self.keys.0.get(key).cloned());
        match (role, self.judge(role)) {
            (Role::Admin, _) => {
                CatalogGuard.describe(&peer(role), &self.transaction, &read).unwrap()
            }
            (_, Verdict::Allowed) => None,
            (_, Verdict::Notable(note)) => Some(note),
            (_, Verdict::Refused(why)) => panic!("{why}"),
        }
    }
}

#[tokio::test]
async fn the_audit_log_says_what_has_changed() {
    const BOTH: &[Role] = &[Role::Client, Role::Admin];
    #[rustfmt::skip]
    let rows: &[(&[Step], Step, &[Role], &[&str])] = &[
        (&[], TakeOver, BOTH, &[]),
        (&[], Roll(3), BOTH, &[]),
        (&[], Roll(0), BOTH, &["delete ledger 3"]),
        (&[Retain], Trim, BOTH, &["trim log app to position 6; delete ledger 2"]),
        (&[Retain], Trim, &[Role::Bookie],
            &["trim log app to position 6 by its retention policy (age 1 ms); delete ledger 2"]),
        (&[Retain], Delete, BOTH, &["delete log app", "delete ledger 2, ledger 3"]),
        (&[], Retain, BOTH, &["set the retention policy of log app (age 1 ms)"]),
        (&[Retain], Retain, BOTH, &["set the retention policy of log app (age 1 ms), was (age 1 ms)"]),
        (&[Retain], Lift, BOTH, &["remove the retention policy of log app, was (age 1 ms)"]),
        (&[], RequestRoll, BOTH, &["request a roll of log app"]),
        (&[], Cursor("own", Some(5)), &[Role::Client], &[]),
        (&[], Cursor("new", Some(5)), &[Role::Client], &[]),
        (&[], Cursor("new", Some(5)), &[Role::Admin], &[r#"set the cursor "new" of log app to 5"#]),
        (&[], Cursor("own", None), &[Role::Client], &[r#"delete the cursor "own" of log app, was at 4"#]),
        (&[], Cursor("foreign", Some(5)), BOTH,
            &[r#"set the cursor "foreign" of log app to 5, was at 4, owned by client other"#]),
    ];
    for (earlier, step, roles, expected) in rows {
        let requests = step.after("app", earlier).await;
        for role in *roles {
            let notes: Vec<_> = requests.iter().filter_map(|request| request.note(*role)).collect();
            assert_eq!(notes, *expected, "{step:?} by {role}");
        }
    }
}

#[tokio::test]
async fn the_audit_log_has_an_acl_before_and_after_its_change() {
    let cluster = Cluster::new("app").await;
    let note = async |client: &str, change: fn(&mut ClientAccess)| {
        cluster.record(cluster.catalog.change_access(client, change)).await[0]
            .note(Role::Admin)
            .unwrap()
    };
    assert_eq!(
        note("shop", |it| it.grants.push(Target::APP.grants(READ | DELETE).remove(0).0)).await,
        "set the ACL of client shop to (read, delete log app), was (no grants)"
    );
    assert_eq!(
        note("shop", |it| it.is_blocked = true).await,
        "set the ACL of client shop to (blocked; read, delete log app), was (read, delete log app)"
    );
    assert_eq!(
        note(ALL_CLIENTS, |it| it.needs_grants = true).await,
        "set the ACL of client * to (deny by default), was (allow by default)"
    );
}

#[tokio::test]
async fn a_denial_names_the_grant_that_allows_the_operation() {
    for (step, granted, options) in [
        (TakeOver, READ, "--read --write`"),
        (Trim, WRITE, "--write --delete`"),
        (Retain, READ, "--read --delete`"),
        (Cursor("new", Some(0)), NOBODY, "--read`"),
        (Cursor("foreign", None), READ, "--read --delete`"),
    ] {
        let mut request = step.last_after(&[]).await.granted("other", GRANTEES);
        let grants = vec![Target::APP.grants(granted).remove(0).0];
        let own = ClientAccess { grants, ..ClientAccess::default() };
        request.keys.set(Key::Access("own".into()), own.encode_to_vec());
        request.assert_refused(Role::Client, &format!("`inkfast access grant own 'app' {options}"));
    }
}
