//! A connection that has completed the handshake.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;
use uuid::Uuid;

use crate::net::canonical;
use crate::{Error, Frame, PeerName, Stream, cluster::Origin, congestion, error::CLOSE_DONE};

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
    release: Option<Arc<str>>,
}

impl Connection {
    pub(crate) fn new(
        quinn: quinn::Connection,
        peer: Peer,
        origin: Origin,
        release: Option<String>,
    ) -> Self {
        Self { quinn, peer: Arc::new(peer), origin, release: release.map(Arc::from) }
    }

    /// Returns the server's release, such as `0.1.3`. Earlier releases do not report it.
    pub fn release(&self) -> Option<&str> {
        self.release.as_deref()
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

    pub(crate) fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Opens a stream. The server accepts it when the first frame arrives.
    ///
    /// Waits while 16,384 streams of this connection are open.
    pub async fn open_stream(&self) -> Result<Stream, Error> {
        self.quinn.open_bi().await.map(Stream::new).map_err(Error::connection_lost)
    }

    /// Sends one frame on a new stream, and waits up to `deadline` for the response.
    ///
    /// If the request fails or its future is dropped, the stream is reset in both directions. The
    /// server may still have executed the request.
    pub async fn request(&self, frame: Frame, deadline: Duration) -> Result<Frame, Error> {
        self.request_with_priority(frame, deadline, 0).await
    }

    /// Like [`request`](Self::request), on a stream with a [priority](crate::FrameSender::set_priority).
    pub async fn request_with_priority(
        &self,
        frame: Frame,
        deadline: Duration,
        priority: i32,
    ) -> Result<Frame, Error> {
        let exchange = async {
            let mut stream = self.open_stream().await?;
            // A new stream has the priority 0 already.
            if priority != 0 {
                stream.sender.set_priority(priority);
            }
            stream.sender.send(&frame).await?;

            // Dropping this future while it waits must still reset the stream, so that the server
            // stops its work.
            stream.sender.finish_or_reset_on_drop();
            let response = stream.receiver.next().await?;
            // The exchange is over, so dropping the stream must no longer reset it.
            stream.sender.finish();
            response
                .ok_or_else(|| Error::malformed("the peer closed the stream without a response"))
        };
        timeout(deadline, exchange).await.map_err(|_| {
            let role = self.peer.name.role;
            let address = canonical(self.quinn.remote_address());
            Error::TimedOut {
                what: format!("a request to the {role} at {address} (limit {deadline:?})"),
            }
        })?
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
        let ack_eliciting = sent.stream + sent.ping + sent.max_data + sent.max_stream_data;
        (congestion::acknowledged_packets(&self.quinn), ack_eliciting)
    }

    /// Returns the current estimate of the round-trip time.
    pub(crate) fn round_trip(&self) -> Duration {
        self.quinn.rtt()
    }
}
