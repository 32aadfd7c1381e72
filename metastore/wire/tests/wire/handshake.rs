//! Which peers accept each other, and with which reason they reject each other.

use std::fs;

use inkfast_wire::{
    Endpoint, Error, Frame, Net, PROTOCOL_VERSIONS, Remote, Role, ServerConfig, Target,
};
use prost::Message;
use uuid::Uuid;

use crate::support::{
    CLIENT, CLUSTER, Certs, EchoService, Hello, IDENTIFY, LONG, RawFiles, SERVER, STRANGER,
    Welcome, assert_answers, frame, raw_client, raw_closed, raw_connect, raw_exchange, raw_server,
    remote, server, start, start_as, target,
};

async fn connect_error(remote: &Remote) -> Error {
    remote.connection().await.unwrap_err()
}

fn assert_contains(error: &Error, text: &str) {
    assert!(error.to_string().contains(text), "{error}");
}

#[tokio::test]
async fn both_sides_know_each_other_by_name() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let identity = certs.identity(Role::Client);
    let client = Endpoint::client(&Net::Os, &identity, CLIENT, None).unwrap();
    assert_eq!(client.cluster(), None);
    let connection = remote(&client, &address).connection().await.unwrap();
    let peer = connection.peer();
    assert_eq!(peer.name.to_string(), "metastore.metastore.main.inkfast");
    assert_eq!((peer.instance, peer.version), (SERVER, *PROTOCOL_VERSIONS.end()));
    assert_eq!(client.cluster(), Some(CLUSTER));
    let answer = connection.request(frame(IDENTIFY, ""), LONG).await.unwrap();
    assert_eq!(answer.body, format!("client.client.main.inkfast {CLIENT}"));
}

#[tokio::test]
async fn server_connects_to_another_server() {
    let certs = Certs::new("main");
    let roles = &[Role::Metastore];
    let (_server, address) =
        start_as(&certs, ServerConfig { roles, ..server("127.0.0.1:0") }, EchoService::default())
            .await;
    let (other, _) = start(&certs).await;
    assert_answers(&remote(&other, &address)).await;
}

#[tokio::test]
async fn client_rejects_server_of_another_authority() {
    let certs = Certs::new("main");
    let other_certs = Certs::new("main");
    let (_server, address) = start(&other_certs).await;
    let error = connect_error(&remote(&certs.client(), &address)).await;
    assert!(matches!(error, Error::WrongPeer { .. }), "{error:?}");
    assert_contains(&error, "the peer's certificate was not issued by a CA in our ca.pem");
}

#[tokio::test]
async fn client_names_the_end_of_an_expired_certificate() {
    let certs = Certs::new("main");
    certs.issue_for_years("metastore", 2020, 2021);
    let server = raw_server(&certs);
    let address = server.local_addr().unwrap().to_string();
    let accepted = tokio::spawn(async move { server.accept().await.unwrap().await.map(drop) });
    let error = connect_error(&remote(&certs.client(), &address)).await;
    assert!(matches!(error, Error::WrongPeer { .. }), "{error:?}");
    assert_contains(&error, "the peer's certificate expired on 2021-01-01: renew it");
    accepted.await.unwrap().unwrap_err();
}

#[tokio::test]
async fn server_rejects_client_of_another_authority() {
    let certs = Certs::new("main");
    let other_certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let files = RawFiles {
        ca: &certs.dir.path().join("ca.pem"),
        certificate: &other_certs.dir.path().join("client.pem"),
        key: &other_certs.dir.path().join("client.key"),
    };
    let error = raw_rejection(&files, &address).await;
    assert!(error.contains("UnknownIssuer") || error.contains("BadSignature"), "{error}");
    assert_answers(&remote(&certs.client(), &address)).await;
}

/// Connects with a certificate that the server rejects, and returns the error.
async fn raw_rejection(files: &RawFiles<'_>, address: &str) -> String {
    let endpoint = raw_client(files, "inkfast");
    let connecting = endpoint.connect(address.parse().unwrap(), "metastore.main.inkfast").unwrap();
    match connecting.await {
        Err(error) => error.to_string(),
        Ok(connection) => {
            let hello = Frame::message(1, &Hello::good()).encode();
            assert!(raw_exchange(&connection, &hello).await.is_err());
            connection.closed().await.to_string()
        }
    }
}

#[tokio::test]
async fn server_checks_the_names_in_a_certificate() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let dir = certs.dir.path();
    let files = RawFiles {
        ca: &dir.join("ca.pem"),
        certificate: &dir.join("custom.pem"),
        key: &dir.join("custom.key"),
    };
    for (names, text) in [
        (["client.main.inkfast", "a.client.other.inkfast"], "is not for the cluster main"),
        (["bookie.main.inkfast", "a.bookie.main.inkfast"], "the role bookie may not connect"),
        (["client.main.inkfast", "a.b.client.main.inkfast"], "exactly one name"),
        (["a.admin.main.inkfast", "a.client.main.inkfast"], "exactly one name"),
    ] {
        certs.issue("custom", names, |_| ());
        let error = raw_rejection(&files, &address).await;
        assert!(error.contains(text), "{error}");
    }
    // With correct names, a certificate made in the same way is accepted.
    certs.issue("custom", ["client.main.inkfast", "a.client.main.inkfast"], |_| ());
    let endpoint = raw_client(&files, "inkfast");
    let connecting = endpoint.connect(address.parse().unwrap(), "metastore.main.inkfast").unwrap();
    let hello = Frame::message(1, &Hello::good()).encode();
    assert!(raw_exchange(&connecting.await.unwrap(), &hello).await.is_ok());
}

#[tokio::test]
async fn client_rejects_server_of_another_cluster_name() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let other = Certs::new("other");
    // This client trusts the authority of the server, so only the name is wrong.
    fs::copy(certs.dir.path().join("ca.pem"), other.dir.path().join("main.pem")).unwrap();
    let files = RawFiles {
        ca: &other.dir.path().join("main.pem"),
        certificate: &other.dir.path().join("client.pem"),
        key: &other.dir.path().join("client.key"),
    };
    let endpoint = raw_client(&files, "inkfast");
    let connecting = endpoint.connect(address.parse().unwrap(), "metastore.other.inkfast").unwrap();
    let error = connecting.await.unwrap_err().to_string();
    assert!(error.contains("not valid for name"), "{error}");
}

#[tokio::test]
async fn both_sides_check_the_role() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let target = Target { role: Role::Bookie, ..target(&address) };
    let error = connect_error(&Remote::new(&certs.client(), target)).await;
    assert!(matches!(error, Error::WrongPeer { .. }), "{error:?}");

    let bookie = certs.identity(Role::Bookie);
    let bookie = Endpoint::client(&Net::Os, &bookie, CLIENT, None).unwrap();
    let error = connect_error(&remote(&bookie, &address)).await;
    assert!(matches!(error, Error::Refused { .. }), "{error:?}");
    assert_contains(&error, "the role bookie may not connect to a metastore");
    assert_eq!(bookie.cluster(), None);
}

#[tokio::test]
async fn client_of_another_cluster_is_rejected() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let (_other, other_address) = start_as(
        &certs,
        ServerConfig { cluster: STRANGER, ..server("127.0.0.1:0") },
        EchoService::default(),
    )
    .await;
    let identity = certs.identity(Role::Client);
    let client = Endpoint::client(&Net::Os, &identity, CLIENT, None).unwrap();
    // The client adopts the cluster id of the first server.
    assert_answers(&remote(&client, &address)).await;
    let error = connect_error(&remote(&client, &other_address)).await;
    assert!(matches!(error, Error::Refused { .. }), "{error:?}");
    assert_contains(
        &error,
        &format!("the client belongs to cluster {CLUSTER}, the server to {STRANGER}"),
    );
}

#[tokio::test]
async fn server_rejects_client_that_expects_another_instance() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let client = certs.client();
    let expecting = |instance| Target { instance: Some(instance), ..target(&address) };
    assert_answers(&Remote::new(&client, expecting(SERVER))).await;
    let error = connect_error(&Remote::new(&client, expecting(STRANGER))).await;
    assert!(matches!(error, Error::Refused { .. }), "{error:?}");
    assert_contains(
        &error,
        &format!("the server has the instance id {SERVER}, expected {STRANGER}"),
    );
}

#[tokio::test]
async fn invalid_hello_is_rejected_with_a_reason() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    for (hello, text) in [
        (Hello { version_min: 5, version_max: 9, ..Hello::good() }, "upgrade the server"),
        (Hello { version_min: 1, version_max: 3, ..Hello::good() }, "programs to 0.1.8"),
        (Hello { version_min: 9, version_max: 1, ..Hello::good() }, "no common protocol version"),
        (Hello { instance: vec![1; 15], ..Hello::good() }, "id of 15 bytes"),
        (Hello { cluster: Some(vec![]), ..Hello::good() }, "id of 0 bytes"),
        (Hello { expected_instance: Some(vec![0; 17]), ..Hello::good() }, "id of 17 bytes"),
    ] {
        let (_endpoint, connection) = raw_connect(&certs, &address).await;
        assert!(raw_exchange(&connection, &Frame::message(1, &hello).encode()).await.is_err());
        let (code, reason) = raw_closed(&connection).await;
        assert_eq!(code, 1);
        assert!(reason.contains(text), "{reason}");
    }
}

#[tokio::test]
async fn handshake_is_laid_out_as_documented() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let (_endpoint, connection) = raw_connect(&certs, &address).await;
    let hello = Hello { version_max: 1000, cluster: None, ..Hello::good() };
    let answer = raw_exchange(&connection, &Frame::message(1, &hello).encode()).await.unwrap();
    let welcome = Welcome {
        version: 4,
        cluster: CLUSTER.into_bytes().to_vec(),
        instance: SERVER.into_bytes().to_vec(),
        release: Some(env!("CARGO_PKG_VERSION").to_owned()),
    };
    assert_eq!(answer, Frame::message(2, &welcome).encode());
    let echoed = raw_exchange(&connection, &[3, 0, 0, 0, 1, b'h', b'i']).await.unwrap();
    assert_eq!(echoed, [3, 0, 0, 0, 1, b'h', b'i']);
}

/// Accepts one connection and answers with the given bytes. Returns the code and the reason with
/// which the client closes the connection.
async fn answer_once(server: &quinn::Endpoint, welcome: &[u8]) -> (u64, String) {
    // A client on a busy machine begins a second handshake, and gives one of the two up.
    let (connection, (mut sender, mut receiver)) = loop {
        if let Ok(connection) = server.accept().await.unwrap().await
            && let Ok(stream) = connection.accept_bi().await
        {
            break (connection, stream);
        }
    };
    let hello = receiver.read_to_end(1000).await.unwrap();
    Hello::decode(&hello[5..]).unwrap();
    sender.write_all(welcome).await.unwrap();
    sender.finish().unwrap();
    raw_closed(&connection).await
}

#[tokio::test]
async fn client_checks_the_welcome() {
    let certs = Certs::new("main");
    let server = raw_server(&certs);
    let address = server.local_addr().unwrap().to_string();
    let client = certs.client();
    let welcome = |version, cluster: Uuid, instance: Uuid| Welcome {
        version,
        cluster: cluster.into_bytes().to_vec(),
        instance: instance.into_bytes().to_vec(),
        release: None,
    };
    for (welcome, text) in [
        (welcome(5, CLUSTER, SERVER), "version 5"),
        (welcome(3, CLUSTER, SERVER), "version 3"),
        (
            Welcome { release: Some("0.1.7".into()), ..welcome(4, CLUSTER, SERVER) },
            "programs to 0.1.8",
        ),
        (welcome(4, STRANGER, SERVER), "the server belongs to cluster"),
        (welcome(4, CLUSTER, STRANGER), "the server has the instance id"),
        (Welcome { instance: vec![], ..welcome(4, CLUSTER, SERVER) }, "id of 0 bytes"),
    ] {
        let target = Target { instance: Some(SERVER), ..target(&address) };
        let remote = Remote::new(&client, target);
        let bytes = Frame::message(2, &welcome).encode();
        let (error, (code, reason)) =
            tokio::join!(connect_error(&remote), answer_once(&server, &bytes));
        assert!(matches!(error, Error::WrongPeer { .. }), "{error:?}");
        assert_contains(&error, text);
        assert_eq!(code, 1);
        assert!(reason.contains(text), "{reason}");
    }
    for (bytes, text) in [
        (&[1, 0, 0, 0, 77][..], "frame of kind 77 in the handshake"),
        (&[], "handshake without a frame"),
        (&[255, 255, 255, 255, 2], "exceeds the limit"),
        (&[3, 0, 0, 0, 2, 255, 255], "malformed"),
    ] {
        let remote = remote(&client, &address);
        let (error, _) = tokio::join!(connect_error(&remote), answer_once(&server, bytes));
        assert_contains(&error, text);
    }
}
