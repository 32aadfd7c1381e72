//! Frames, requests and streams between accepted peers.

use std::time::Duration;

use bytes::Bytes;
use inkfast_wire::{Error, FRAME_BYTES_MAX, Frame};
use tokio::{sync::mpsc, time::timeout};

use crate::support::{
    COUNT, Certs, EchoService, HALF, HOLD, IGNORE, LONG, PANIC, assert_answers, frame, remote,
    server, start, start_as,
};

#[tokio::test]
async fn request_of_any_size_is_answered() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let remote = remote(&certs.client(), &address);
    for bytes in [0, 1, 5000, FRAME_BYTES_MAX - 1] {
        let body: Bytes = (0_u8..=250).cycle().take(bytes).collect();
        let sent = Frame { kind: 9, body };
        assert!(remote.request(sent.clone(), LONG).await == Ok(sent), "{bytes} bytes");
    }
}

#[tokio::test]
async fn frames_flow_in_both_directions_at_once() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let connection = remote(&certs.client(), &address).connection().await.unwrap();
    let mut stream = connection.open_stream().await.unwrap();
    let frames: Vec<Frame> = (0..5000_u32)
        .map(|index| Frame { kind: 1, body: index.to_le_bytes().repeat(300).into() })
        .collect();
    let send = async {
        for batch in frames.chunks(100) {
            let mut encoded: Vec<Bytes> = batch.iter().map(Frame::encode).collect();
            stream.sender.send_encoded(&mut encoded).await.unwrap();
        }
        stream.sender.finish();
    };
    let receive = async {
        let mut buffered = 0;
        let mut received = Vec::new();
        while let Some(frame) = stream.receiver.next().await.unwrap() {
            received.push(frame);
            while let Some(frame) = stream.receiver.next_buffered().unwrap() {
                received.push(frame);
                buffered += 1;
            }
        }
        (received, buffered)
    };
    let ((), (received, buffered)) =
        timeout(LONG, async { tokio::join!(send, receive) }).await.unwrap();
    assert!(received == frames);
    assert!(buffered > 0);
}

#[tokio::test]
async fn stream_may_carry_many_answers_to_one_frame() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let connection = remote(&certs.client(), &address).connection().await.unwrap();
    let mut stream = connection.open_stream().await.unwrap();
    stream.sender.set_priority(-1);
    stream.sender.send(&frame(COUNT, "abc")).await.unwrap();
    let mut answers = Vec::new();
    while let Some(frame) = stream.receiver.next().await.unwrap() {
        answers.push(frame.body);
    }
    assert_eq!(answers, ["abc", "bc", "c"]);
    assert_eq!(stream.receiver.next().await, Ok(None));
}

#[tokio::test]
async fn too_large_frame_is_not_sent() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let connection = remote(&certs.client(), &address).connection().await.unwrap();
    let mut stream = connection.open_stream().await.unwrap();
    let large = Frame { kind: 1, body: vec![0; FRAME_BYTES_MAX].into() };
    let refused = Err(Error::FrameTooLarge { bytes: FRAME_BYTES_MAX + 1 });
    assert_eq!(stream.sender.send(&large).await, refused);
    // The stream still works.
    stream.sender.send(&frame(1, "small")).await.unwrap();
    assert_eq!(stream.receiver.next().await, Ok(Some(frame(1, "small"))));
}

#[tokio::test]
async fn stream_that_ends_within_a_frame_is_an_error() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let remote = remote(&certs.client(), &address);
    let error = remote.request(frame(HALF, "longer than half"), LONG).await.unwrap_err();
    assert_eq!(error, Error::Malformed { why: "the stream ended in the middle of a frame".into() });
    assert_answers(&remote).await;
}

#[tokio::test]
async fn request_times_out_and_resets_its_stream() {
    let certs = Certs::new("main");
    let (outcomes, mut received) = mpsc::unbounded_channel();
    let echo = EchoService { outcomes: Some(outcomes), ..EchoService::default() };
    let (_server, address) = start_as(&certs, server("127.0.0.1:0"), echo.clone()).await;
    let remote = remote(&certs.client(), &address);
    let connection = remote.connection().await.unwrap();
    let stopped = Err(Error::Lost { why: "the peer stopped reading this stream".into() });
    let deadline = Duration::from_millis(50);

    for through_remote in [false, true] {
        let request = frame(HOLD, "anything");
        let answer = if through_remote {
            remote.request(request, deadline).await
        } else {
            connection.request(request, deadline).await
        };
        assert!(matches!(answer, Err(Error::TimedOut { .. })), "{answer:?}");
        echo.release.notify_one();
        assert_eq!(timeout(LONG, received.recv()).await.unwrap(), Some(stopped.clone()));
    }

    let dropped = timeout(deadline, connection.request(frame(HOLD, "anything"), LONG)).await;
    assert!(dropped.is_err());
    echo.release.notify_one();
    assert_eq!(timeout(LONG, received.recv()).await.unwrap(), Some(stopped));
    assert_answers(&remote).await;
}

#[tokio::test]
async fn dropped_stream_is_reset_unless_finished() {
    let certs = Certs::new("main");
    let (outcomes, mut received) = mpsc::unbounded_channel();
    let echo = EchoService { outcomes: Some(outcomes), ..EchoService::default() };
    let (_server, address) = start_as(&certs, server("127.0.0.1:0"), echo).await;
    let connection = remote(&certs.client(), &address).connection().await.unwrap();
    let lost = Err(Error::Lost { why: "the peer reset this stream".into() });
    for (finish, expected) in [(true, Ok(())), (false, lost)] {
        let mut stream = connection.open_stream().await.unwrap();
        stream.sender.send(&frame(1, "x")).await.unwrap();
        assert_eq!(stream.receiver.next().await, Ok(Some(frame(1, "x"))));
        if finish {
            stream.sender.finish();
        }
        drop(stream);
        assert_eq!(timeout(LONG, received.recv()).await.unwrap(), Some(expected));
    }
}

#[tokio::test]
async fn cancelled_send_breaks_only_its_stream() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let connection = remote(&certs.client(), &address).connection().await.unwrap();
    let mut stream = connection.open_stream().await.unwrap();
    let large = Frame { kind: IGNORE, body: vec![0; FRAME_BYTES_MAX - 1].into() };
    let cut = async {
        loop {
            stream.sender.send(&large).await.unwrap();
        }
    };
    assert!(timeout(Duration::from_millis(50), cut).await.is_err());
    let error = stream.sender.send(&frame(1, "after")).await.unwrap_err();
    assert!(error.to_string().contains("only partially sent"), "{error}");
    stream.sender.finish();
    drop(stream);
    assert_eq!(connection.request(frame(1, "x"), LONG).await, Ok(frame(1, "x")));
}

#[tokio::test]
async fn panic_of_a_service_ends_only_its_stream() {
    let certs = Certs::new("main");
    let (_server, address) = start(&certs).await;
    let remote = remote(&certs.client(), &address);
    let connection = remote.connection().await.unwrap();
    assert!(remote.request(frame(PANIC, ""), LONG).await.is_err());
    assert!(!connection.is_closed());
    assert_answers(&remote).await;
}

#[tokio::test]
async fn all_calls_report_why_the_connection_was_closed() {
    let certs = Certs::new("main");
    let (server, address) = start(&certs).await;
    let remote = remote(&certs.client(), &address);
    let connection = remote.connection().await.unwrap();
    let mut stream = connection.open_stream().await.unwrap();
    stream.sender.send(&frame(IGNORE, "")).await.unwrap();
    server.close("maintenance").await;
    let lost = Error::Lost { why: "closed by the peer: maintenance".into() };
    assert_eq!(stream.receiver.next().await, Err(lost.clone()));
    assert_eq!(connection.closed().await, lost);
    assert!(connection.is_closed());
    assert_eq!(connection.open_stream().await.unwrap_err(), lost);
}
