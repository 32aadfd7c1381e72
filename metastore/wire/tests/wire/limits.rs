//! Clients that take all they can get, and others that are served meanwhile.

use std::{pin::pin, sync::Arc, time::Instant};

use inkfast_wire::{ClientLimits, Endpoint, Error, Frame, Identity, Net, Role, serve_with};
use tokio::{net::UdpSocket, time::timeout};

use crate::support::{
    CLIENT, CLUSTER, Certs, EchoService, Hello, LONG, RawFiles, assert_answers, frame,
    raw_client_config, raw_connect, raw_exchange, remote, server, start,
};

#[tokio::test]
async fn clients_cannot_take_the_places_of_other_roles() {
    let certs = Certs::new("main");
    let identity = certs.identity(Role::Metastore);
    let server = Endpoint::server(&Net::Os, &identity, server("127.0.0.1:0")).await.unwrap();
    let address = server.local_addr().to_string();
    tokio::spawn(serve_with(server, EchoService::default(), 2));
    let client = certs.client();
    let served = [remote(&client, &address), remote(&client, &address)];
    for client in &served {
        assert_answers(client).await;
    }

    let refused = remote(&client, &address);
    let error = refused.connection().await.unwrap_err();
    assert!(matches!(error, Error::Refused { temporary: true, .. }), "{error:?}");
    assert!(error.to_string().contains("too many clients"), "{error}");
    assert!(error.to_string().contains("--max-clients 2"), "{error}");
    let admin = certs.identity(Role::Admin);
    let admin = Endpoint::client(&Net::Os, &admin, CLIENT, Some(CLUSTER)).unwrap();
    assert_answers(&remote(&admin, &address)).await;

    served[0].close("done");
    let accepted = async { while refused.connection().await.is_err() {} };
    timeout(LONG, accepted).await.expect("there is a place again");
    assert_answers(&refused).await;
    assert_answers(&served[1]).await;
}

#[tokio::test]
async fn one_certificate_name_cannot_take_all_connection_slots() {
    let certs = Certs::new("main");
    let identity = certs.identity(Role::Metastore);
    let server = Endpoint::server(&Net::Os, &identity, server("127.0.0.1:0")).await.unwrap();
    let address = server.local_addr().to_string();
    let limits = ClientLimits { total: 2, per_name: Some(1) };
    tokio::spawn(serve_with(server, EchoService::default(), limits));
    let client = certs.client();
    let [served, refused] = [remote(&client, &address), remote(&client, &address)];
    assert_answers(&served).await;
    let error = refused.connection().await.unwrap_err();
    assert!(matches!(error, Error::Refused { temporary: true, .. }), "{error:?}");
    assert!(error.to_string().contains("--max-clients-per-name 1"), "{error}");
    certs.issue("client-other", ["client.main.inkfast", "other.client.main.inkfast"], |_| {});
    let other = Identity::load(certs.dir.path(), Role::Client, Some("other")).unwrap();
    let other = Endpoint::client(&Net::Os, &other, CLIENT, Some(CLUSTER)).unwrap();
    assert_answers(&remote(&other, &address)).await;

    served.close("done");
    let accepted = async { while refused.connection().await.is_err() {} };
    timeout(LONG, accepted).await.expect("the name has a slot again");
}

/// Returns the first packet of a connection attempt.
fn first_packet(config: &quinn::ClientConfig, address: &str) -> Vec<u8> {
    let mut endpoint = quinn_proto::Endpoint::new(Arc::default(), None, false, None);
    let address = address.parse().unwrap();
    let now = Instant::now();
    let (_, mut connection) =
        endpoint.connect(now, config.clone(), address, "metastore.main.inkfast").unwrap();
    let mut packet = Vec::new();
    let sent = connection.poll_transmit(now, 1, &mut packet).unwrap();
    assert_eq!(sent.size, packet.len());
    packet
}

/// The clock stands still meanwhile, so that no handshake of a slow machine has timed out.
#[tokio::test(start_paused = true)]
async fn unfinished_connection_attempts_keep_no_client_out() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let client = certs.client();
    let dir = certs.dir.path();
    let files = RawFiles {
        ca: &dir.join("ca.pem"),
        certificate: &dir.join("client.pem"),
        key: &dir.join("client.key"),
    };
    let config = raw_client_config(&files, "inkfast");
    let mut unfinished = Vec::new();
    for attempt in 0..150 {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        socket.send_to(&first_packet(&config, &address), &address).await.unwrap();
        // The server has processed it, and waits for the next packet.
        timeout(LONG, socket.recv(&mut [0; 2000])).await.unwrap().unwrap();
        unfinished.push(socket);
        if attempt % 50 == 0 {
            assert_answers(&remote(&client, &address)).await;
        }
    }
    assert_answers(&remote(&client, &address)).await;
}

/// A stream that stalls within a frame ends after 10 s. The clock stands still, so this never happens here.
#[tokio::test(start_paused = true)]
async fn incomplete_frames_take_memory_of_their_own_certificate_only() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let (_endpoint, connection) = raw_connect(&certs, &address).await;
    raw_exchange(&connection, &Frame::message(1, &Hello::good()).encode()).await.unwrap();
    let mut stalled = Vec::new();
    // Their frames would have 256 MiB together.
    for _ in 0..16 {
        let mut stream = connection.open_bi().await.unwrap();
        stream.0.write_all(&(16_u32 << 20).to_le_bytes()).await.unwrap();
        stalled.push(stream);
    }
    let small = frame(1, "ping").encode();
    assert_eq!(raw_exchange(&connection, &small).await.unwrap(), small);

    let large = Frame { kind: 1, body: vec![7; 1 << 19].into() };
    let encoded = large.encode();
    let mut waiting = pin!(raw_exchange(&connection, &encoded));
    let admin = certs.identity(Role::Admin);
    let admin = Endpoint::client(&Net::Os, &admin, CLIENT, Some(CLUSTER)).unwrap();
    let admin = remote(&admin, &address);
    let others = async {
        for _ in 0..10 {
            assert_eq!(admin.request(large.clone(), LONG).await.as_ref(), Ok(&large));
        }
    };
    tokio::select! {
        biased;
        answer = &mut waiting => panic!("there was memory for {:?}", answer.map(|it| it.len())),
        () = others => {}
    }
    stalled.pop();
    assert_eq!(waiting.await.unwrap(), encoded);
}
