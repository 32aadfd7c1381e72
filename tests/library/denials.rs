//! Clients that are blocked or lack a permission get `PermissionDenied` at once, also in running calls.

use std::fmt::Debug;
use std::time::Duration;

use futures::TryStreamExt;
use inkfast::ledger::{CreateOptions, EntryId, LedgerId};
use inkfast::{Client, Config, Deadlines, Error, ErrorKind, Start};
use inkfast_catalog::access::{ALL_CLIENTS, Grant, Right};
use inkfast_catalog::{Catalog, Key};
use inkfast_metastore::{Metastore, Transaction};
use inkfast_testing::{Cluster, Options};
use tokio::time::timeout;

use crate::{TIMEOUT, metastore};

/// Longer than a test waits, so that no call ends by a deadline.
const NEVER: Duration = Duration::from_secs(600);
const BLOCKED: &str = "`inkfast access unblock client`";
const GRANT: &str = "`inkfast access grant client";

/// A cluster that denies by default, with a spare bookie, and a client that may write everything.
struct Fixture {
    cluster: Cluster,
    client: Client,
    admin: Client,
}

impl Fixture {
    async fn start(metastores: usize) -> Self {
        let options =
            Options { bookies: Some(4), metastores: Some(metastores), ..Options::default() };
        let cluster = Cluster::start_with(options).await.unwrap();
        let client = Client::connect(patient(&cluster)).await.unwrap();
        let admin = Client::connect(cluster.admin_config()).await.unwrap();
        let fixture = Self { cluster, client, admin };
        fixture.grant(Some(Right::Write)).await;
        fixture.acls().change_access(ALL_CLIENTS, |all| all.needs_grants = true).await.unwrap();
        fixture
    }

    const fn acls(&self) -> &Catalog {
        self.admin.catalog()
    }

    /// Leaves the client only this permission, for all logs and namespaces.
    async fn grant(&self, right: Option<Right>) {
        let [read, write, delete] = Right::ALL.map(|it| right == Some(it));
        let grants = [false, true].map(|is_namespace| Grant {
            pattern: "*".into(),
            is_namespace,
            read,
            write,
            delete,
        });
        self.acls().change_access("client", |it| it.grants = grants.to_vec()).await.unwrap();
    }

    async fn set_blocked(&self, is_blocked: bool) {
        self.acls().change_access("client", |it| it.is_blocked = is_blocked).await.unwrap();
    }

    /// Blocks the client, or leaves it only this permission. Returns the advice that it then gets.
    async fn restrict(&self, is_blocked: bool, right: Option<Right>) -> &'static str {
        if is_blocked {
            self.set_blocked(true).await;
            return BLOCKED;
        }
        self.grant(right).await;
        GRANT
    }
}

fn patient(cluster: &Cluster) -> Config {
    let deadlines = Deadlines::default()
        .with_metastore(NEVER)
        .with_quorum(NEVER)
        .with_recovery(NEVER)
        .with_close(NEVER);
    Config { deadlines, ..cluster.config() }
}

async fn assert_denied<T: Debug>(
    what: &str,
    advice: &str,
    call: impl Future<Output = Result<T, Error>>,
) {
    let error = timeout(TIMEOUT, call).await.expect(what).expect_err(what);
    assert!(
        error.is_permission_denied() && error.to_string().contains(advice),
        "{what}: {error:?}"
    );
    assert!(error.kind() == ErrorKind::Invalid && !error.may_have_happened(), "{what}");
}

#[tokio::test]
async fn running_readers_end_also_while_they_are_idle() {
    for is_blocked in [false, true] {
        let fixture = Fixture::start(1).await;
        let mut writers = Vec::new();
        for name in ["open", "closed"] {
            let writer = fixture.admin.log(name).take_over().await.unwrap();
            writer.append("record").await.unwrap().await.unwrap();
            writers.push(writer);
        }
        writers[1].close().await.unwrap();
        let [mut open, mut closed] =
            ["open", "closed"].map(|name| fixture.client.log(name).tail(0));
        let mut leaders = fixture.client.log("open").leaders();
        open.try_next().await.unwrap().unwrap();
        closed.try_next().await.unwrap().unwrap();
        leaders.try_next().await.unwrap().unwrap();
        // The calls wait when the permission ends.
        let (open, closed, leaders) = (open.try_next(), closed.try_next(), leaders.try_next());
        let mut waiting = Box::pin(async { tokio::join!(open, closed, leaders) });
        assert!(timeout(Duration::from_millis(500), &mut waiting).await.is_err());

        let advice = fixture.restrict(is_blocked, None).await;
        let (open, closed, leaders) = timeout(TIMEOUT, waiting).await.unwrap();
        assert_denied("tail of an open log", advice, async { open }).await;
        assert_denied("tail of a closed log", advice, async { closed }).await;
        assert_denied("leaders", advice, async { leaders }).await;
        fixture.cluster.stop().await;
    }
}

#[tokio::test]
async fn entries_that_were_sent_before_a_denial_may_be_in_the_ledger() {
    let mut fixture = Fixture::start(1).await;
    let writer = fixture.client.create_ledger(CreateOptions::default()).await.unwrap();
    for bookie in 0..4 {
        fixture.cluster.pause_bookie(bookie).await;
    }
    let sent = writer.append("in doubt").await.unwrap();
    fixture.set_blocked(true).await;

    let appended = timeout(TIMEOUT, sent).await.unwrap().unwrap_err();
    for error in [appended, writer.flush().await.unwrap_err()] {
        assert!(error.is_permission_denied() && error.may_have_happened(), "{error:?}");
    }
    (0..4).for_each(|bookie| fixture.cluster.resume_bookie(bookie));
    fixture.cluster.stop().await;
}

/// The metastore lets a client with the permission to delete change an ensemble, so only bookies deny its writer.
#[tokio::test]
async fn idle_writers_end_and_replace_no_bookie() {
    for (is_blocked, right) in
        [(true, None), (false, None), (false, Some(Right::Read)), (false, Some(Right::Delete))]
    {
        let fixture = Fixture::start(1).await;
        let log = fixture.client.log("orders").take_over().await.unwrap();
        log.append("record").await.unwrap().await.unwrap();
        let ledger = fixture.client.create_ledger(CreateOptions::default()).await.unwrap();
        ledger.append("entry").await.unwrap().await.unwrap();
        let ledgers =
            async || fixture.admin.list_ledgers(None).try_collect::<Vec<_>>().await.unwrap();
        let before = ledgers().await;

        let advice = fixture.restrict(is_blocked, right).await;
        assert_denied("log writer", advice, async { Err::<(), _>(log.closed().await) }).await;
        assert_denied("ledger writer", advice, async { Err::<(), _>(ledger.closed().await) }).await;
        assert_denied("append to a log", advice, log.append("late")).await;
        assert_denied("append to a ledger", advice, ledger.append("late")).await;
        assert_eq!(ledgers().await, before, "{right:?}");
        if !is_blocked && right != Some(Right::Delete) {
            assert_denied("close", advice, ledger.close()).await;
        }
        fixture.cluster.stop().await;
    }
}

#[tokio::test]
async fn a_denied_deletion_does_not_fence_the_writer() {
    let fixture = Fixture::start(1).await;
    let writer = fixture.admin.log("orders").take_over().await.unwrap();
    assert_denied("deletion", GRANT, fixture.client.log("orders").delete()).await;
    writer.append("record").await.unwrap().await.unwrap();
    assert!(fixture.admin.log("orders").info().await.unwrap().is_open);
    fixture.cluster.stop().await;
}

#[tokio::test]
async fn an_unconfirmed_record_of_a_denied_writer_has_an_unknown_outcome() {
    for is_blocked in [false, true] {
        let mut fixture = Fixture::start(1).await;
        let mut config = patient(&fixture.cluster);
        config.deadlines.add = NEVER;
        let client = Client::connect(config).await.unwrap();
        let writer = client.log("orders").take_over().await.unwrap();
        writer.append("confirmed").await.unwrap().await.unwrap();
        let ensemble = writer.status().bookies;
        let ids: Vec<_> = fixture.cluster.bookies().map(|(id, _)| id).collect();
        let paused: Vec<_> =
            (0..ids.len()).filter(|it| ensemble[1..].contains(&ids[*it])).collect();
        for index in &paused {
            fixture.cluster.pause_bookie(*index).await;
        }
        let unconfirmed = writer.append("unconfirmed").await.unwrap();

        let advice = fixture.restrict(is_blocked, None).await;
        let outcome = timeout(TIMEOUT, unconfirmed).await.unwrap();
        assert!(matches!(outcome, Err(Error::Unknown { position: 1, .. })), "{outcome:?}");
        assert_denied("writer", advice, async { Err::<(), _>(writer.closed().await) }).await;
        for index in paused {
            fixture.cluster.resume_bookie(index);
        }
        fixture.cluster.stop().await;
    }
}

#[tokio::test]
async fn a_trim_that_a_cursor_holds_back_still_needs_the_permission() {
    let fixture = Fixture::start(1).await;
    let log = fixture.client.log("orders");
    log.take_over().await.unwrap().append("record").await.unwrap().await.unwrap();
    let _consumer = log.consumer("slow", Start::Beginning).await.unwrap();
    let end = log.roll().await.unwrap();

    assert_denied("trim", "'orders' --delete`", log.trim(end)).await;
    fixture.grant(Some(Right::Delete)).await;
    assert_eq!(log.trim(end).await.unwrap(), 0);
    fixture.cluster.stop().await;
}

#[tokio::test]
async fn new_calls_fail_and_succeed_again_with_the_permission() {
    for is_blocked in [false, true] {
        let mut fixture = Fixture::start(3).await;
        fixture.cluster.stop_metastore(0).await;
        let (client, log) = (&fixture.client, fixture.client.log("orders"));
        log.take_over().await.unwrap().append("record").await.unwrap().await.unwrap();
        let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
        writer.append("entry").await.unwrap().await.unwrap();
        let reader = client.open_ledger(writer.id()).await.unwrap();

        let advice = fixture.restrict(is_blocked, None).await;
        assert_denied("writer", advice, async { Err::<(), _>(writer.closed().await) }).await;
        let needing = |option| if is_blocked { advice } else { option };
        assert_denied("takeover", needing("'orders' --write`"), log.take_over()).await;
        assert_denied("trim", needing("'orders' --delete`"), log.trim(0)).await;
        assert_denied("log deletion", needing("'orders' --delete`"), log.delete()).await;
        assert_denied("read", advice, log.read(..).try_next()).await;
        assert_denied("tail", advice, log.tail_new().try_next()).await;
        assert_denied("ledger read", advice, reader.read(..).try_next()).await;
        assert_denied("ledger tail", advice, reader.tail(EntryId::FIRST).try_next()).await;
        assert_denied("open", advice, client.open_ledger(writer.id())).await;
        assert_denied("recover", advice, client.recover_ledger(writer.id())).await;
        assert_denied("delete", advice, client.delete_ledger(writer.id())).await;
        assert_denied("create", advice, client.create_ledger(CreateOptions::default())).await;
        if is_blocked {
            assert_denied("connect", advice, Client::connect(patient(&fixture.cluster))).await;
        }

        fixture.grant(Some(Right::Write)).await;
        fixture.set_blocked(false).await;
        let writer = log.take_over().await.unwrap();
        assert_eq!(writer.append("again").await.unwrap().await.unwrap(), 1);
        fixture.cluster.stop().await;
    }
}

/// The permission to delete passes the metastore, and fences, but reads no entry.
#[tokio::test]
async fn a_denied_read_is_no_evidence_that_an_entry_is_absent() {
    let fixture = Fixture::start(1).await;
    let writer = fixture.client.create_ledger(CreateOptions::default()).await.unwrap();
    writer.append("entry").await.unwrap().await.unwrap();
    let reader = fixture.client.open_ledger(writer.id()).await.unwrap();
    assert_eq!(reader.last_add_confirmed().await.unwrap(), Some(EntryId::FIRST));
    fixture.grant(Some(Right::Delete)).await;
    // Bookies learn of the change a moment later.
    let denied = async {
        loop {
            reader.read(..).try_next().await?;
        }
    };
    assert_denied::<()>("read", GRANT, denied).await;

    assert_denied("tail", GRANT, reader.tail(EntryId::FIRST).try_next()).await;
    assert_denied("recover", GRANT, fixture.client.recover_ledger(writer.id())).await;
    assert_denied("examine", GRANT, fixture.client.examine_remains(writer.id())).await;
    let recovered = fixture.admin.recover_ledger(writer.id()).await.unwrap();
    assert_eq!(crate::payloads(&recovered).await, ["entry"]);
    fixture.cluster.stop().await;
}

#[tokio::test]
async fn a_list_has_only_what_is_granted_and_fails_without_any_grant() {
    let fixture = Fixture::start(1).await;
    let Fixture { client, admin, .. } = &fixture;
    for name in ["billing", "payroll"] {
        admin.create_ledger(CreateOptions::default().with_namespace(name)).await.unwrap();
        admin.log(name).take_over().await.unwrap();
    }
    let ledgers = || {
        let owners =
            client.list_ledgers(None).map_ok(|ledger| ledger.log.unwrap_or(ledger.namespace));
        owners.try_collect::<Vec<_>>()
    };
    let grant = async |is_namespace| {
        let grant = Grant { pattern: "bill*".into(), is_namespace, read: true, ..Grant::default() };
        fixture.acls().change_access("client", |it| it.grants.push(grant.clone())).await.unwrap();
    };

    fixture.acls().change_access("client", |it| it.grants.clear()).await.unwrap();
    assert_denied("ledgers", GRANT, ledgers()).await;
    grant(true).await;
    assert_eq!(ledgers().await.unwrap(), ["billing"]);
    assert_denied("logs", GRANT, client.list_logs()).await;
    grant(false).await;
    assert_eq!(ledgers().await.unwrap(), ["billing", "billing"]);
    assert_eq!(client.list_logs().await.unwrap(), ["billing"]);
    fixture.cluster.stop().await;
}

#[tokio::test]
async fn one_ledger_never_fails_a_list() {
    let fixture = Fixture::start(1).await;
    let mut ids = Vec::new();
    for _ in 0..3 {
        let writer = fixture.client.create_ledger(CreateOptions::default()).await.unwrap();
        writer.close().await.unwrap();
        ids.push(writer.id());
    }
    let corrupt = Transaction::new().put(Key::Ledger(ids.remove(1)), "corrupt");
    metastore(&fixture.cluster).commit(corrupt).await.unwrap();
    let list = |namespace| {
        fixture.client.list_ledgers(namespace).map_ok(|it| it.ledger).try_collect::<Vec<LedgerId>>()
    };
    assert_eq!(list(None).await.unwrap(), ids);
    assert_eq!(list(Some("default")).await.unwrap(), ids);
    fixture.grant(None).await;
    assert_denied("list", "--namespace --read", list(Some("default"))).await;
    fixture.set_blocked(true).await;
    assert_denied("list", BLOCKED, list(Some("default"))).await;
    fixture.cluster.stop().await;
}
