//! QUIC's parameters: timeouts, windows and limits.

use std::{sync::Arc, time::Duration};

use quinn::{
    EndpointConfig, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt,
    crypto::rustls::QuicServerConfig,
};
use quinn_proto::RandomConnectionIdGenerator;
use ring::hmac;

use crate::congestion::{LossLimit, LossTolerantFactory};

/// How long a client's connection may be idle before it sends a ping. A client that only waits for
/// an answer notices an outage by the missing acknowledgement.
const KEEP_ALIVE: Duration = Duration::from_millis(500);

/// A connection is lost if the peer sends nothing for this long.
const IDLE_TIMEOUT_MS: u32 = 6000;

/// The largest UDP payload that path MTU discovery tries. Large packets halve the work per byte.
/// Above about 6550 bytes, Linux silently drops batches of them.
pub(crate) const DATAGRAM_BYTES_MAX: u16 = 6500;

/// The received and unread data of one stream.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;

/// The received and unread data of all streams of a connection.
const RECEIVE_WINDOW_BYTES: u32 = 32 << 20;

/// The sent and unacknowledged data of a connection. Beyond it, senders wait.
const SEND_WINDOW_BYTES: u64 = 16 << 20;

/// The streams that a client may have open on a new connection. Beyond it, opening one waits until
/// the server permits more.
pub(crate) const FIRST_STREAMS_MAX: u32 = 64;

/// The streams that a client may have open on any connection.
pub(crate) const STREAMS_MAX: u32 = 16384;

/// The connection attempts that may wait to be accepted.
const INCOMING_MAX: usize = 256;

/// The data that is buffered for connection attempts until they are accepted: for one, and for all.
const INCOMING_BYTES_MAX: u64 = 64 << 10;
const INCOMING_BYTES_TOTAL: u64 = 4 << 20;

/// Returns the parameters of a UDP endpoint. Without a reset key, a random one is used, so peers
/// are not notified of a restart.
pub(crate) fn endpoint_config(reset_key: Option<&[u8; 64]>) -> EndpointConfig {
    let mut config = EndpointConfig::default();
    if let Some(key) = reset_key {
        config.reset_key(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, key)));
        // Quinn's default generator marks its ids, and ignores packets without its own mark. So a
        // restarted server would ignore the connections of its predecessor, where a stateless reset
        // should end them at once.
        config.cid_generator(|| Box::new(RandomConnectionIdGenerator::default()));
    }
    config.max_udp_payload_size(DATAGRAM_BYTES_MAX).expect("above QUIC's minimum of 1200");
    config
}

pub(crate) fn client_transport(loss_limit: LossLimit) -> Arc<TransportConfig> {
    // Servers open no streams.
    let mut transport = transport_config(0, loss_limit);
    transport.keep_alive_interval(Some(KEEP_ALIVE));
    Arc::new(transport)
}

pub(crate) fn server_transport(loss_limit: LossLimit) -> Arc<TransportConfig> {
    Arc::new(transport_config(FIRST_STREAMS_MAX, loss_limit))
}

pub(crate) fn server_config(tls: Arc<QuicServerConfig>) -> quinn::ServerConfig {
    let mut config = quinn::ServerConfig::with_crypto(tls);
    config.max_incoming(INCOMING_MAX);
    config.incoming_buffer_size(INCOMING_BYTES_MAX);
    config.incoming_buffer_size_total(INCOMING_BYTES_TOTAL);
    config
}

/// Returns the parameters of a connection whose peer may open `peer_streams_max` streams.
fn transport_config(peer_streams_max: u32, loss_limit: LossLimit) -> TransportConfig {
    let mut mtu_discovery = MtuDiscoveryConfig::default();
    mtu_discovery.upper_bound(DATAGRAM_BYTES_MAX);

    let mut config = TransportConfig::default();
    config
        .congestion_controller_factory(Arc::new(LossTolerantFactory(loss_limit)))
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(IDLE_TIMEOUT_MS))))
        .mtu_discovery_config(Some(mtu_discovery))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(RECEIVE_WINDOW_BYTES))
        .send_window(SEND_WINDOW_BYTES)
        .max_concurrent_bidi_streams(VarInt::from_u32(peer_streams_max))
        // The protocol uses neither unidirectional streams nor datagrams, so both are disabled.
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None);
    config
}
