//! A connection that has completed the handshake.

use std::{
    convert::Infallible, future::pending, net::SocketAddr, pin::pin, sync::Arc, time::Duration,
};

use tokio::time::{Instant, timeout};
use uuid::Uuid;

use crate::net::canonical;
use crate::sync::Mutex;
use crate::{
    Error, Frame, PeerName, StallTimer, Stream, cluster::Origin, congestion, error::CLOSE_DONE,
    unless_stalled,
};

/// A request up to this size crosses any usable link quickly, so its delivery is not observed.
const SMALL_REQUEST_BYTES_MAX: usize = 16 << 10;

/// How often the delivery of a larger request is checked for progress.
const DELIVERY_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Is called whenever a part of a large request or response has crossed the link, with the time that it has needed.
pub type OnTransfer<'a> = &'a (dyn Fn(Duration) + Sync);

/// The process at the other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The name in the peer's certificate.
    pub name: PeerName,
    /// The instance id that the peer reported in the handshake.
    pub instance: Uuid,
    /// The protocol version negotiated for this connection.
    pub version: u32,
}

/// A connection from this process to a server.
///
/// Clones share the connection. It stays open until it is closed or lost, or until the last clone
/// and the last stream are dropped.
#[derive(Clone, Debug)]
pub struct Connection {
    quinn: quinn::Connection,
    peer: Arc<Peer>,
    origin: Origin,
    release: Arc<str>,
    /// Each direction of an open stream holds a weak reference to this.
    streams: Arc<()>,
}

impl Connection {
    pub(crate) fn new(quinn: quinn::Connection, peer: Peer, origin: Origin, release: &str) -> Self {
        Self {
            quinn,
            peer: Arc::new(peer),
            origin,
            release: release.into(),
            streams: Arc::default(),
        }
    }

    /// Returns the server's release, such as `0.2.0`.
    pub fn release(&self) -> &str {
        &self.release
    }

    /// Returns the server at the other end.
    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    /// Returns the id of the server's cluster.
    pub fn cluster(&self) -> Uuid {
        self.origin.cluster
    }

    /// Returns the generation that a metastore member reported in the handshake. Returns `None` if
    /// the server has no data yet, runs a release without generations, or is not a metastore
    /// member.
    pub fn generation(&self) -> Option<u64> {
        self.origin.generation
    }

    /// Returns the server's IP address and port.
    pub(crate) fn address(&self) -> SocketAddr {
        canonical(self.quinn.remote_address())
    }

    pub(crate) fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Opens a stream. The server accepts it when the first frame arrives.
    ///
    /// Waits while 16,384 streams of this connection are open.
    pub async fn open_stream(&self) -> Result<Stream, Error> {
        let stream = self.quinn.open_bi().await.map_err(Error::connection_lost)?;
        Ok(Stream::new(stream).counted_by(&self.streams))
    }

    /// Returns whether this process holds a stream of the connection, or one direction of a stream.
    pub fn has_streams(&self) -> bool {
        Arc::weak_count(&self.streams) > 0
    }

    /// Sends one frame on a new stream, and waits for the response. `deadline` is the timeout of a [`StallTimer`]: a part
    /// of the response is progress, and the delivery of a large request is link progress.
    ///
    /// If the request fails or its future is dropped, the stream is reset in both directions. The
    /// server may still have executed the request.
    pub async fn request(&self, frame: Frame, deadline: Duration) -> Result<Frame, Error> {
        self.request_with(frame, deadline, 0, &|_transfer_time| {}).await
    }

    /// Like [`request`](Self::request), on a stream with a [priority](crate::FrameSender::set_priority), and for a
    /// caller that has further deadlines to extend.
    pub async fn request_with(
        &self,
        frame: Frame,
        limit: Duration,
        priority: i32,
        on_transfer: OnTransfer<'_>,
    ) -> Result<Frame, Error> {
        let timer = Mutex::new(StallTimer::start(limit, Instant::now()));
        let link_progressed_at = Mutex::new(None);
        let on_response_part = |transfer_time| {
            timer.lock().on_progress(Instant::now());
            on_transfer(transfer_time);
        };
        let on_delivery = |transfer_time| {
            *link_progressed_at.lock() = Some(Instant::now());
            on_transfer(transfer_time);
        };
        let request = pin!(async {
            let mut stream = self.open_stream().await?;
            // A new stream has the priority 0 already.
            if priority != 0 {
                stream.sender.set_priority(priority);
            }
            if frame.body.len() <= SMALL_REQUEST_BYTES_MAX {
                return exchange(&mut stream, &frame, &on_response_part).await;
            }

            // This future is boxed, so that small requests do not take its memory.
            let reports = Box::pin(self.report_delivery(stream.sender.abandoned(), &on_delivery));
            tokio::select! {
                biased;
                response = exchange(&mut stream, &frame, &on_response_part) => response,
                never = reports => match never {},
            }
        });
        let expires_at = || timer.lock().expires_at(*link_progressed_at.lock());
        unless_stalled(request, expires_at).await.ok_or_else(|| {
            let role = self.peer.name.role;
            let address = self.address();
            Error::TimedOut {
                what: format!("a request to the {role} at {address} (limit {limit:?})"),
            }
        })?
    }

    /// Reports the time in which this connection delivers data, until a request has been `delivered`. The data may be
    /// that of other streams, behind which the request waits.
    async fn report_delivery(
        &self,
        delivered: impl Future<Output = ()>,
        on_transfer: OnTransfer<'_>,
    ) -> Infallible {
        let mut delivered = pin!(delivered);
        let mut progressed_at = Instant::now();
        let mut sent_before = self.quinn.stats().frame_tx.stream;
        let mut acknowledged_before = congestion::acknowledged_packets(&self.quinn);
        while timeout(DELIVERY_CHECK_INTERVAL, &mut delivered).await.is_err() {
            let sent = self.quinn.stats().frame_tx.stream;
            let acknowledged = congestion::acknowledged_packets(&self.quinn);
            // Neither count is enough alone. Data is also retransmitted to a peer that is down, and a peer that accepts
            // no more data still acknowledges pings.
            if sent > sent_before && acknowledged > acknowledged_before {
                on_transfer(progressed_at.elapsed());
                progressed_at = Instant::now();
                sent_before = sent;
                acknowledged_before = acknowledged;
            }
        }
        pending().await
    }

    /// Closes the connection immediately, and sends the reason to the peer.
    pub fn close(&self, reason: &str) {
        self.quinn.close(CLOSE_DONE, reason.as_bytes());
    }

    /// Waits until the connection is closed or lost, and returns the cause.
    pub async fn closed(&self) -> Error {
        Error::connection_lost(self.quinn.closed().await)
    }

    /// Returns whether the connection is known to be closed or lost.
    pub fn is_closed(&self) -> bool {
        self.quinn.close_reason().is_some()
    }

    /// Returns why the connection was closed or lost, if it was.
    pub(crate) fn close_reason(&self) -> Option<Error> {
        self.quinn.close_reason().map(Error::connection_lost)
    }

    /// Counts the packets that the peer has acknowledged, and the sent QUIC frames that it must
    /// acknowledge.
    pub(crate) fn acknowledged_and_sent(&self) -> (u64, u64) {
        let sent = self.quinn.stats().frame_tx;
        // While a sender has nothing new, quinn's only frames are its probes, which request an immediate acknowledgement.
        let probes = sent.ping + sent.immediate_ack;
        let ack_eliciting = sent.stream + probes + sent.max_data + sent.max_stream_data;
        (congestion::acknowledged_packets(&self.quinn), ack_eliciting)
    }

    /// Returns the shortest round-trip time so far, which is that of the idle link.
    pub fn idle_round_trip(&self) -> Duration {
        self.quinn.min_rtt()
    }

    /// Returns the current estimate of the round-trip time.
    pub(crate) fn round_trip(&self) -> Duration {
        self.quinn.rtt()
    }
}

/// Sends the only request of a stream, and receives the response. Reports the time between the parts of the response.
async fn exchange(
    stream: &mut Stream,
    request: &Frame,
    on_transfer: OnTransfer<'_>,
) -> Result<Frame, Error> {
    stream.sender.send(request).await?;
    // Dropping the stream during the wait must still reset it, so that the server stops its work.
    stream.sender.finish_or_reset_on_drop();

    let mut last_part_at: Option<Instant> = None;
    while stream.receiver.receive().await? {
        if let Some(response) = stream.receiver.next_buffered()? {
            // The exchange is over, so dropping the stream must no longer reset it.
            stream.sender.finish();
            return Ok(response);
        }
        if let Some(previous_part_at) = last_part_at.replace(Instant::now()) {
            on_transfer(previous_part_at.elapsed());
        }
    }
    Err(Error::malformed("the peer closed the stream without a response"))
}
