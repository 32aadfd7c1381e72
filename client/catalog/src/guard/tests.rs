//! The permissions as a matrix: each request is judged for every role, grant and state of the cluster.

use std::fmt::Debug;

use inkfast_metastore::Transaction;
use inkfast_metastore::guard::{Guard, ReadKey, Verdict};
use inkfast_wire::{PeerName, Role};
use prost::Message;

use super::CatalogGuard;
use crate::Key;
use crate::access::{ALL_CLIENTS, ClientAccess, Grant};
use fixture::{Keys, Request};

mod audit;
mod completion;
mod fixture;
mod forgeries;
mod keys;
mod operations;
mod races;
mod restoring;
mod rollback;

/// Names of logs, each with a name that it could be mistaken for.
const NAMES: [(&str, &str); 7] = [
    ("app", "logs/app"),
    ("logs/app", "app"),
    ("a*", "a"),
    ("a/b/", "a/b"),
    ("-x", "x"),
    ("it's 7", "it's"),
    ("gr\u{fc}n/\u{65e5}", "gru\u{308}n/\u{65e5}"),
];

/// Who may make a request, as a sum of these bits. A client needs one of the permissions.
type Who = u8;
const NOBODY: Who = 0;
const READ: Who = 1;
const WRITE: Who = 2;
const DELETE: Who = 4;
const GRANTEES: Who = READ | WRITE | DELETE;
/// Every client that is not blocked.
const CLIENTS: Who = 8;
const BOOKIES: Who = 16;
const METASTORES: Who = 32;

/// What a request is about: a log or a namespace, and a similar name.
#[derive(Clone, Copy, Debug)]
struct Target {
    name: &'static str,
    similar: &'static str,
    is_namespace: bool,
}

/// A process with the name `own`, and the ACLs.
#[derive(Debug)]
struct Caller {
    role: Role,
    own: ClientAccess,
    all: ClientAccess,
    /// What the process counts as for the target.
    is: Who,
}

impl Target {
    const APP: Self = Self::log(NAMES[0]);

    const fn log((name, similar): (&'static str, &'static str)) -> Self {
        Self { name, similar, is_namespace: false }
    }

    /// Returns the grants with these permissions: each, whether it is for all clients, and whether it applies.
    fn grants(self, rights: Who) -> Vec<(Grant, bool, bool)> {
        let Self { name, similar, is_namespace } = self;
        let [read, write, delete] = [READ, WRITE, DELETE].map(|right| rights & right != 0);
        let grant = |pattern: &str, is_namespace| Grant {
            pattern: pattern.into(),
            is_namespace,
            read,
            write,
            delete,
        };
        vec![
            (grant(name, is_namespace), false, true),
            (grant(name, is_namespace), true, true),
            (grant(&format!("{}*", &name[..1]), is_namespace), false, true),
            (grant("*", is_namespace), false, true),
            (grant(similar, is_namespace), false, false),
            (grant(&format!("{name}/*"), is_namespace), false, false),
            (grant(name, !is_namespace), false, false),
            (grant("*", !is_namespace), true, false),
        ]
    }

    fn callers(self) -> Vec<Caller> {
        let mut callers = Vec::new();
        for (is_closed, is_blocked) in [(false, false), (false, true), (true, false), (true, true)]
        {
            let caller = |role, is| Caller {
                role,
                own: ClientAccess { is_blocked, ..ClientAccess::default() },
                all: ClientAccess { needs_grants: is_closed, ..ClientAccess::default() },
                is,
            };
            let client = |granted| match (is_blocked, is_closed) {
                (true, _) => caller(Role::Client, NOBODY),
                (false, true) => caller(Role::Client, CLIENTS | granted),
                (false, false) => caller(Role::Client, CLIENTS | GRANTEES),
            };
            // The ACL of a client does not apply to a server with the same name.
            callers.extend([caller(Role::Bookie, BOOKIES), caller(Role::Metastore, METASTORES)]);
            callers.push(client(NOBODY));
            let all_rights =
                if is_closed && !is_blocked { READ..=GRANTEES } else { GRANTEES..=GRANTEES };
            for rights in all_rights {
                for (grant, is_for_all, applies) in self.grants(rights) {
                    let mut client = client(if applies { rights } else { NOBODY });
                    if is_for_all { &mut client.all } else { &mut client.own }.grants.push(grant);
                    callers.push(client);
                }
            }
        }
        callers
    }

    /// Panics unless exactly these callers get a verdict that allows all requests.
    fn assert_verdicts<R>(
        self,
        (what, who): (&dyn Debug, Who),
        requests: &[(&Keys, R)],
        judge: impl Fn(&PeerName, &R, &ReadKey<'_>) -> Verdict,
    ) {
        for caller in self.callers() {
            let mut acls = Keys::default();
            acls.set(Key::Access("own".into()), caller.own.encode_to_vec());
            acls.set(Key::Access(ALL_CLIENTS.into()), caller.all.encode_to_vec());
            let refusal = requests.iter().find_map(|(keys, request)| {
                let read = |key: &str| Ok(acls.0.get(key).or_else(|| keys.0.get(key)).cloned());
                match judge(&peer(caller.role), request, &read) {
                    Verdict::Refused(why) => Some(why),
                    Verdict::Allowed | Verdict::Notable(_) => None,
                }
            });
            let context = format_args!("{what:?} of {self:?} by {caller:?}: {refusal:?}");
            assert_eq!(refusal.is_none(), caller.is & who != 0, "{context}");
            if caller.is == NOBODY {
                assert!(refusal.as_ref().is_some_and(|it| it.contains("is blocked")), "{context}");
            }
        }
    }

    /// Panics unless exactly these callers may commit all transactions.
    fn assert_allowed(self, what: &dyn Debug, who: Who, requests: &[Request]) {
        let requests: Vec<_> = requests.iter().map(|it| (&it.keys, &it.transaction)).collect();
        self.assert_verdicts((what, who), &requests, |caller, transaction, read| {
            CatalogGuard.judge(caller, transaction, read).unwrap()
        });
    }
}

fn peer(role: Role) -> PeerName {
    PeerName { cluster: "test".into(), role, name: "own".into() }
}

impl Request {
    fn judge(&self, role: Role) -> Verdict {
        let read = |key: &str| Ok(self.keys.0.get(key).cloned());
        CatalogGuard.judge(&peer(role), &self.transaction, &read).unwrap()
    }

    fn complete(&self, role: Role) -> Transaction {
        let read = |key: &str| Ok(self.keys.0.get(key).cloned());
        CatalogGuard.complete(&peer(role), &self.transaction, &read).unwrap()
    }

    /// Denies by default, and grants the caller these permissions for a log.
    fn granted(mut self, log: &'static str, rights: Who) -> Self {
        let (grant, ..) = Target::log((log, "")).grants(rights).remove(0);
        let all = ClientAccess { needs_grants: true, grants: vec![grant], is_blocked: false };
        self.keys.set(Key::Access(ALL_CLIENTS.into()), all.encode_to_vec());
        self
    }

    #[track_caller]
    fn assert_refused(&self, role: Role, words: &str) {
        match self.judge(role) {
            Verdict::Refused(why) => assert!(why.contains(words), "{why}"),
            verdict => panic!("{:?}: {verdict:?}", self.transaction),
        }
    }
}
