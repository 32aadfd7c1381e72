//! Clients that send garbage, announce wrong lengths, or stall.

use std::time::Duration;

use inkfast_wire::{Endpoint, Error, FRAME_BYTES_MAX, Frame, Net, Role};
use tokio::{
    net::UdpSocket,
    sync::mpsc,
    time::{Instant, timeout},
};

use crate::support::{
    Certs, EchoService, Hello, LONG, RawFiles, assert_answers, raw_client, raw_closed, raw_connect,
    raw_exchange, remote, server, start, start_as,
};

#[tokio::test]
async fn garbage_datagrams_disturb_no_connection() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let client = certs.client();
    let before = remote(&client, &address);
    assert_answers(&before).await;
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut random = fastrand::Rng::with_seed(7);
    for round in 0..3000 {
        let mut datagram = vec![0; random.usize(0..1500)];
        random.fill(&mut datagram);
        // Every other datagram begins like the first packet of a QUIC connection.
        if round % 2 == 0 && datagram.len() > 6 {
            datagram[..6].copy_from_slice(&[0xc0 | random.u8(..4), 0, 0, 0, 1, 8]);
        }
        socket.send_to(&datagram, &address).await.unwrap();
        if round % 100 == 0 {
            assert_answers(&before).await;
        }
    }
    assert_answers(&before).await;
    assert_answers(&remote(&client, &address)).await;
}

#[tokio::test]
async fn client_with_another_alpn_protocol_is_rejected() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let dir = certs.dir.path();
    let files = RawFiles {
        ca: &dir.join("ca.pem"),
        certificate: &dir.join("client.pem"),
        key: &dir.join("client.key"),
    };
    let endpoint = raw_client(&files, "h3");
    let connecting = endpoint.connect(address.parse().unwrap(), "metastore.main.inkfast").unwrap();
    let error = connecting.await.unwrap_err().to_string();
    assert!(error.contains("error 120"), "{error}");
    assert_answers(&remote(&certs.client(), &address)).await;
}

#[tokio::test]
async fn client_that_stalls_in_the_handshake_is_disconnected() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let half = &Frame::message(1, &Hello::good()).encode()[..9];
    tokio::join!(
        assert_disconnected(&certs, &address, None),
        assert_disconnected(&certs, &address, Some(&[])),
        assert_disconnected(&certs, &address, Some(half)),
    );
}

/// Connects, sends only these bytes on a stream, and checks that the server disconnects.
async fn assert_disconnected(certs: &Certs, address: &str, bytes: Option<&[u8]>) {
    let (_endpoint, connection) = raw_connect(certs, address).await;
    let began = Instant::now();
    let mut stream = connection.open_bi().await.unwrap();
    if let Some(bytes) = bytes {
        stream.0.write_all(bytes).await.unwrap();
    }
    let (code, reason) = raw_closed(&connection).await;
    assert_eq!(code, 2, "a client that was only slow may retry");
    assert!(reason.contains("the handshake"), "{reason}");
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn excess_handshakes_are_refused_temporarily() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    // As many handshakes as the server allows at a time, all of them stalled.
    let connecting = (0..128).map(|_| raw_connect(&certs, &address));
    let mut stalling = Vec::new();
    for connecting in connecting {
        stalling.push(connecting.await);
    }
    let refused = remote(&certs.client(), &address);
    let error = refused.connection().await.unwrap_err();
    assert!(matches!(error, Error::Refused { temporary: true, .. }), "{error:?}");
    assert!(error.to_string().contains("retry later"), "{error}");
    // They all have the same address. This process has another one.
    let other = certs.identity(Role::Admin);
    let other = Endpoint::server(&Net::Os, &other, server("127.0.0.2:0")).await.unwrap();
    assert_answers(&remote(&other, &address)).await;
    for (_endpoint, connection) in &stalling {
        connection.closed().await;
    }
    assert_answers(&refused).await;
}

#[tokio::test]
async fn malformed_hello_is_rejected_with_a_reason() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    for (bytes, text) in [
        (&[0, 0, 0, 0][..], "frame without a kind"),
        (&[255, 255, 255, 255], "exceeds the limit"),
        (b"GET / HTTP/1.1\r\n\r\n", "exceeds the limit"),
        (&[1, 0, 0, 0, 9], "kind 9"),
        (&[3, 0, 0, 0, 1, 255, 255], "frame of kind 1"),
        (&[3, 0, 0, 0, 1], "in the middle of a frame"),
        (&[], "without a frame"),
    ] {
        let (_endpoint, connection) = raw_connect(&certs, &address).await;
        // A stream without data reaches the server when it is finished.
        assert!(raw_exchange(&connection, bytes).await.is_err());
        let (code, reason) = raw_closed(&connection).await;
        assert_eq!(code, 1);
        assert!(reason.contains(text), "{reason}");
    }
}

/// An accepted client that uses QUIC directly, and the outcomes of its streams on the server.
struct RawClient {
    connection: quinn::Connection,
    outcomes: mpsc::UnboundedReceiver<Result<(), Error>>,
    _endpoints: (quinn::Endpoint, Endpoint),
}

async fn raw_client_with_outcomes(certs: &Certs) -> RawClient {
    let (sender, outcomes) = mpsc::unbounded_channel();
    let echo = EchoService { outcomes: Some(sender), ..EchoService::default() };
    let (server, address) = start_as(certs, server("127.0.0.1:0"), echo).await;
    let (endpoint, connection) = raw_connect(certs, &address).await;
    let hello = Frame::message(1, &Hello::good()).encode();
    raw_exchange(&connection, &hello).await.unwrap();
    RawClient { connection, outcomes, _endpoints: (endpoint, server) }
}

impl RawClient {
    async fn next_outcome(&mut self) -> Result<(), Error> {
        timeout(LONG, self.outcomes.recv()).await.unwrap().unwrap()
    }

    async fn assert_answered(&mut self) {
        let echoed = raw_exchange(&self.connection, &[2, 0, 0, 0, 1, 5]).await.unwrap();
        assert_eq!(echoed, [2, 0, 0, 0, 1, 5]);
        assert_eq!(self.next_outcome().await, Ok(()));
    }
}

#[tokio::test]
async fn invalid_frame_ends_only_its_stream() {
    let certs = Certs::new("main");
    let mut raw = raw_client_with_outcomes(&certs).await;
    let huge = u32::try_from(FRAME_BYTES_MAX + 1).unwrap().to_le_bytes();
    for (bytes, error) in [
        (&huge[..], Error::FrameTooLarge { bytes: FRAME_BYTES_MAX + 1 }),
        (&[255; 4], Error::FrameTooLarge { bytes: u32::MAX as usize }),
        (&[0; 4], Error::Malformed { why: "frame without a kind".into() }),
        (
            &[9, 0, 0, 0, 1, 1],
            Error::Malformed { why: "the stream ended in the middle of a frame".into() },
        ),
    ] {
        assert!(raw_exchange(&raw.connection, bytes).await.is_err());
        assert_eq!(raw.next_outcome().await, Err(error));
        raw.assert_answered().await;
    }
}

#[tokio::test]
async fn stalled_frame_ends_only_its_stream() {
    let certs = Certs::new("main");
    let mut raw = raw_client_with_outcomes(&certs).await;
    let (mut sender, _receiver) = raw.connection.open_bi().await.unwrap();
    tokio::time::pause();
    // One whole frame and the beginning of another, whose body then arrives byte by byte.
    sender.write_all(&[2, 0, 0, 0, 1, 5, 99, 0, 0]).await.unwrap();
    let began = Instant::now();
    let drip = async {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            if sender.write_all(&[0]).await.is_err() {
                return;
            }
        }
    };
    drip.await;
    let outcome = raw.next_outcome().await;
    assert!(matches!(outcome, Err(Error::TimedOut { .. })), "{outcome:?}");
    let took = began.elapsed();
    assert!(took >= Duration::from_secs(10) && took < Duration::from_secs(13), "{took:?}");
    raw.assert_answered().await;
}

#[tokio::test]
async fn abandoned_streams_do_not_block_others() {
    let certs = Certs::new("main");
    let mut raw = raw_client_with_outcomes(&certs).await;
    let mut left = Vec::new();
    for _ in 0..1000 {
        let mut stream = raw.connection.open_bi().await.unwrap();
        stream.0.write_all(&[9, 0]).await.unwrap();
        left.push(stream);
    }
    raw.assert_answered().await;
    // The server accepts neither unidirectional streams nor datagrams.
    let uni = timeout(Duration::from_millis(50), raw.connection.open_uni()).await;
    assert!(uni.is_err());
    assert!(raw.connection.max_datagram_size().is_none());
}
