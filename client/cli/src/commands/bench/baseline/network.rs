//! Measures the transport on loopback, with both ends in this process.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use inkfast_wire::{
    CertificateAuthority, Connection, Endpoint, Error, Frame, FrameBatch, Identity, Net, Peer,
    Remote, Role, ServerConfig, Service, Stream, Target, serve,
};
use serde::Serialize;
use tempfile::TempDir;
use tokio::time::timeout_at;
use uuid::Uuid;

use crate::commands::bench::cpu_time;
use crate::error::CommandError;

/// The most frames in flight.
const WINDOW_FRAMES: usize = 1000;
/// The most bytes in flight.
const WINDOW_BYTES: usize = 4 << 20;
/// The bytes of frames that the server sends in one call when it streams.
const SEND_BYTES: usize = 1 << 20;

/// The server returns this frame.
const ECHO: u8 = 1;
/// The server sends this frame again and again.
const REPEAT: u8 = 2;

/// The field names are part of the JSON output.
#[derive(Serialize)]
pub(crate) struct NetworkFigures {
    /// Small frames to a peer and back, with many in flight.
    pub(crate) echo_frames_per_second: f64,
    /// The CPU time of both ends.
    pub(super) echo_cpu_us_per_frame: f64,
    /// The same frames in one direction.
    pub(crate) stream_megabytes_per_second: f64,
}

/// Measures the transport with certificates from a temporary CA, because every connection uses mutual TLS.
pub(super) async fn measure(
    frame_bytes: usize,
    duration: Duration,
) -> Result<NetworkFigures, CommandError> {
    let certs = TempDir::with_prefix("inkfast-baseline-")?;
    let authority = CertificateAuthority::open_or_create(certs.path(), "baseline")?;
    let issue_identity = |role| {
        authority.issue(role, None)?;
        Identity::load(certs.path(), role, None)
    };
    let client = issue_identity(Role::Client)?;
    let server = issue_identity(Role::Bookie)?;

    let figures = measure_between(&client, &server, frame_bytes, duration).await;
    Ok(figures.map_err(inkfast::Error::from)?)
}

/// Connects a client to an echo server on loopback, and measures first the echoes and then a one-way stream.
async fn measure_between(
    client_identity: &Identity,
    server_identity: &Identity,
    frame_bytes: usize,
    duration: Duration,
) -> Result<NetworkFigures, Error> {
    let instance = Uuid::new_v4();
    let cluster = Uuid::new_v4();
    let config = ServerConfig {
        listen: "127.0.0.1:0".to_owned(),
        instance,
        cluster,
        reset_key: [0; 64],
        roles: &[Role::Client],
    };
    let server = Endpoint::server(&Net::Os, server_identity, config).await?;
    tokio::spawn(serve(server.clone(), EchoService));

    let client = Endpoint::client(&Net::Os, client_identity, Uuid::new_v4(), Some(cluster))?;
    let addresses = vec![server.local_addr().to_string()];
    let target = Target { role: Role::Bookie, instance: Some(instance), addresses };
    let connection = Remote::new(&client, target).connection().await?;
    let body = Bytes::from(vec![b'x'; frame_bytes]);

    let start = Instant::now();
    let cpu_before = cpu_time();
    let echoes = count_echoes(&connection, &body, duration).await?;
    let elapsed = start.elapsed();
    let cpu = cpu_time().saturating_sub(cpu_before);

    let start = Instant::now();
    let streamed_bytes = count_streamed_bytes(&connection, &body, duration).await?;
    let stream_megabytes_per_second = streamed_bytes as f64 / start.elapsed().as_secs_f64() / 1e6;

    client.close("baseline finished").await;
    server.close("baseline finished").await;
    Ok(NetworkFigures {
        echo_frames_per_second: echoes as f64 / elapsed.as_secs_f64(),
        // The `max` avoids a division by zero if no echo has arrived.
        echo_cpu_us_per_frame: cpu.div_f64(echoes.max(1) as f64).as_secs_f64() * 1e6,
        stream_megabytes_per_second,
    })
}

/// Keeps a window of frames in flight, and returns the number of frames that came back.
async fn count_echoes(
    connection: &Connection,
    body: &Bytes,
    duration: Duration,
) -> Result<usize, Error> {
    let Stream { mut sender, mut receiver } = connection.open_stream().await?;
    let mut received = 0;
    // The first batch fills the window, which is limited in frames and in bytes, but holds at least one frame.
    let mut to_send = WINDOW_FRAMES.min(WINDOW_BYTES / body.len()).max(1);
    let start = Instant::now();
    while start.elapsed() < duration {
        let mut frames = FrameBatch::default();
        for _ in 0..to_send {
            frames.push(ECHO, body);
        }
        sender.send_encoded(&mut frames.take()).await?;

        // Each frame that comes back frees a place in the window. Only the first is awaited: the others count if they
        // have already arrived.
        to_send = 0;
        let mut next = receiver.next().await?;
        while next.is_some() {
            to_send += 1;
            next = receiver.next_buffered()?;
        }
        received += to_send;
    }
    Ok(received)
}

/// Lets the server send as fast as it can, and returns the number of bytes that arrived.
async fn count_streamed_bytes(
    connection: &Connection,
    body: &Bytes,
    duration: Duration,
) -> Result<usize, Error> {
    let mut stream = connection.open_stream().await?;
    stream.sender.send(&Frame { kind: REPEAT, body: body.clone() }).await?;

    // The time begins with the first frame, because a busy machine may otherwise deliver none in it.
    let mut bytes = stream.receiver.next().await?.map_or(0, |frame| frame.body.len());
    let deadline = tokio::time::Instant::now() + duration;
    while let Ok(frame) = timeout_at(deadline, stream.receiver.next()).await {
        bytes += frame?.map_or(0, |frame| frame.body.len());
        while let Some(frame) = stream.receiver.next_buffered()? {
            bytes += frame.body.len();
        }
        // The timeout does not fire as long as a frame is always ready.
        if tokio::time::Instant::now() > deadline {
            break;
        }
    }
    Ok(bytes)
}

/// Responds to frames of the kinds [`ECHO`] and [`REPEAT`].
#[derive(Clone)]
struct EchoService;

impl Service for EchoService {
    async fn serve(&self, _peer: Arc<Peer>, stream: Stream) {
        // An error is expected: the client closes the stream when it has measured.
        let _ = respond(stream).await;
    }
}

/// Echoes the frames in batches. A `REPEAT` frame is instead sent back until the stream fails.
async fn respond(Stream { mut sender, mut receiver }: Stream) -> Result<(), Error> {
    while let Some(frame) = receiver.next().await? {
        let mut frames = FrameBatch::default();
        if frame.kind == REPEAT {
            let count = (SEND_BYTES / frame.body.len().max(1)).max(1);
            loop {
                for _ in 0..count {
                    frames.push(REPEAT, &frame.body);
                }
                sender.send_encoded(&mut frames.take()).await?;
            }
        }
        let mut next = Some(frame);
        while let Some(frame) = next {
            frames.push(frame.kind, &frame.body);
            next = receiver.next_buffered()?;
        }
        sender.send_encoded(&mut frames.take()).await?;
    }
    Ok(())
}
