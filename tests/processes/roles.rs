//! What each role may do.

use std::fs;

use inkfast_protocol::Refusal;
use inkfast_protocol::messages::{Fence, FenceStatus, OpenSession, Read, SessionRefused, kind};
use inkfast_wire::{Endpoint, Frame, Identity, Net, Remote, Role, Target};
use uuid::Uuid;

use crate::harness::{Cluster, Library, Process, TIMEOUT, lines, run_server};

#[test]
fn operators_need_the_certificate_of_an_admin() {
    let mut cluster = Cluster::start(4);
    let ledger = cluster.cli.write(&[], lines(0..10));
    let address = cluster.bookies[0].address.to_string();
    let id = cluster.bookies[0].id.clone().unwrap();
    let [certificate, elsewhere] =
        ["certs/admin.pem", "admin.pem"].map(|file| cluster.home().join(file));
    fs::rename(&certificate, &elsewhere).unwrap();
    for command in [
        &["bookie", "drain", &address][..],
        &["bookie", "repairs", "--delay", "1m"],
        &["metastore", "backup", "file"],
        &["metastore", "remove-member", &address],
        &["ledger", "recover", &ledger, "--accept-loss"],
    ] {
        let error = cluster.cli.run(command).expect_failure(2);
        assert!(error.contains("this requires an admin certificate"), "{error}");
        assert!(error.contains("certs/admin.pem is missing"), "{error}");
    }
    // A client's certificate is enough to look at the cluster.
    cluster.cli.run(&["bookie", "repairs"]).expect_success();
    cluster.cli.run(&["metastore", "status"]).expect_success();

    fs::rename(&elsewhere, &certificate).unwrap();
    cluster.cli.run(&["bookie", "drain", &address]).expect_success();
    cluster.metastore.process().wait_for_log("inkfast_audit");
    let log = cluster.metastore.process().log();
    let audited = log.lines().find(|line| line.contains("inkfast_audit")).expect("an audit line");
    for expected in [&format!("write 'drains/{id}'")[..], "role=admin", "address=127.0.0.1"] {
        assert!(audited.contains(expected), "{audited}");
    }
}

#[test]
fn a_bookie_with_a_renamed_certificate_needs_to_be_accepted() {
    let mut cluster = Cluster::start(1);
    let create = ["certs", "create", "--dir", "certs", "--name", "renamed"];
    Process::start(cluster.home(), None, &create).wait().expect_success();
    cluster.bookies[0].kill();
    let metastore = cluster.metastore.address.to_string();
    let renamed = ["--identity", "renamed"];
    let args = ["bookie", "--dir", "bookie-0", "--metastore", &metastore, "--certs", "certs"];
    let refused = run_server(cluster.home(), &[&args[..], &renamed].concat(), "127.0.0.1:0");
    let error = refused.wait().expect_failure(1);
    let id = cluster.bookies[0].id.clone().unwrap();
    assert!(error.contains(&format!("`inkfast bookie accept {id} renamed`")), "{error}");

    cluster.cli.run(&["bookie", "accept", &id, "renamed"]).expect_success();
    cluster.bookies[0].respawn_with(&renamed).wait_ready();
}

#[test]
fn a_metastore_member_may_read_from_a_bookie_but_not_add_or_fence() {
    let cluster = Cluster::start(3);
    let ledger = cluster.cli.write(&["--leave-open", "--ack-quorum", "3"], lines(0..10));
    let id: inkfast::ledger::LedgerId = ledger.parse().unwrap();
    let library = Library::new(cluster.home().join("certs"), vec![cluster.metastore.address]);
    let writer = library.run(library.client().ledger_metadata(id)).unwrap().writer;
    let (ledger, creation) = (id.get(), || writer.0.as_bytes().to_vec());
    let certs = cluster.home().join("certs");
    let identity = Identity::load(&certs, Role::Metastore, None).unwrap();
    Library::new(certs, Vec::new()).run(async {
        let endpoint = Endpoint::client(&Net::Os, &identity, Uuid::new_v4(), None).unwrap();
        let addresses = vec![cluster.bookies[0].address.to_string()];
        let bookie =
            Remote::new(&endpoint, Target { role: Role::Bookie, instance: None, addresses });
        let connection = bookie.connection().await.unwrap();
        let ask = async |request: Frame| {
            let mut stream = connection.open_stream().await.unwrap();
            stream.sender.send(&request).await.unwrap();
            let response = tokio::time::timeout(TIMEOUT, stream.receiver.next()).await;
            response.unwrap().unwrap().unwrap()
        };
        let read = |fence| {
            Frame::message(
                kind::READ,
                &Read { ledger, entries: vec![0], fence, creation: creation(), ..Read::default() },
            )
        };
        let status =
            |fence| Frame::message(kind::FENCE, &Fence { ledger, fence, creation: creation() });
        let add =
            OpenSession { ledger, original_writer: Some(creation()), ..OpenSession::default() };
        for change in [read(true), status(true), Frame::message(kind::OPEN_SESSION, &add)] {
            let response = ask(change).await;
            let refused = match response.kind {
                kind::SESSION_REFUSED => response.decode::<SessionRefused>().unwrap().refused,
                kind::REFUSED => response.decode().unwrap(),
                other => panic!("a response of kind {other}"),
            };
            let why = Refusal::from_message(refused).to_string();
            assert!(why.contains("the role metastore may only read"), "{why}");
        }
        assert_eq!(ask(read(false)).await.kind, kind::ENTRY);
        let status: FenceStatus = ask(status(false)).await.decode().unwrap();
        assert_eq!((status.fenced, status.last_entry), (false, Some(9)));
    });
}
