//! The network layer of Inkfast: frames over QUIC, authenticated with mutual TLS.
//!
//! **This crate is internal:** its API can change in any release.
//!
//! Clients, bookies and metastore members communicate through this crate. It knows nothing about
//! ledgers.
//!
//! - [`Remote`] connects to one process, and reconnects when the connection is lost.
//! - [`serve`] accepts connections and hands their streams to a [`Service`].
//! - [`Endpoint`] owns the UDP socket that both of them use.
//! - [`CertificateAuthority`] issues the certificates that a process loads as its [`Identity`].
//! - [`StallTimer`] tells a slow link from a dead peer, here and in the crates above.
//!
//! The *client* of a connection is the process that opened it, and the *server* the process that
//! accepted it. A bookie or a metastore is both. The purpose of a process in the cluster is its
//! [`Role`].
//!
//! # Guarantees
//!
//! - **Authentication.** A peer has a certificate from the cluster's CA, the expected role, the
//!   same cluster id, and the expected instance id if one was given. Both sides check this before
//!   the first request. Addresses are not trusted: a process that has taken over another's address
//!   rejects the connection.
//! - **Ordered delivery.** The frames of a [`Stream`] arrive complete, in order, and at most once.
//!   When they can no longer be delivered, both sides get an [`Error`].
//! - **Timeouts.** Connecting, handshakes, requests and partially received frames all have
//!   timeouts. A connection is lost after 6 s of silence, and a restarted peer resets it at the
//!   next packet. Two waits have no timeout while the connection is alive: for the start of the
//!   next frame, and for a peer that does not read. Callers add their own where needed.
//! - **Bounded resources.** No input from a peer can crash this process, or make it use more memory
//!   than the limits below allow. Clients cannot use the connection slots of servers and admins.
//!
//! # Frames
//!
//! A stream carries frames and nothing else, in both directions. All integers are little endian:
//!
//! | offset | bytes | field | value |
//! |---|---|---|---|
//! | 0 | 4 | length | u32, the bytes that follow this field: 1 for the kind, and the body's |
//! | 4 | 1 | kind | u8, the type of the body |
//! | 5 | length - 1 | body | depends on the kind, may be empty |
//!
//! The length is 1 to 16,842,752 ([`FRAME_BYTES_MAX`]). The next frame follows without padding. A
//! side may finish its direction of the stream between two frames, not within one.
//!
//! ```
//! use inkfast_wire::Frame;
//!
//! let frame = Frame { kind: 7, body: "abc".into() };
//! assert_eq!(frame.encode(), [4, 0, 0, 0, 7, b'a', b'b', b'c'].as_slice());
//! ```
//!
//! Each service numbers its own kinds; so does the handshake. Most bodies are protobuf messages.
//! Frames on the path of appends and reads have a fixed layout instead, which is documented with
//! their kinds. Readers skip protobuf fields that they do not know. A new kind of frame needs a
//! new version of the protocol.
//!
//! # Connecting from another language
//!
//! 1. Use QUIC version 1 and TLS 1.3 with the ALPN protocol `inkfast`, without session tickets or
//!    early data. Both sides present a certificate, and accept only certificates signed by a CA in
//!    `ca.pem`. That file contains two CAs during a rotation.
//! 2. A certificate is valid for TLS clients and servers, and has two DNS names:
//!    `<role>.<cluster>.inkfast` and `<name>.<role>.<cluster>.inkfast`. The roles are `client`,
//!    `bookie`, `metastore` and `admin`. Cluster and name are labels of 1 to 63 characters out of
//!    `a-z`, `0-9` and `-`. The client verifies the server name `<role>.<cluster>.inkfast`, with
//!    the role that it wants to reach and its own cluster.
//! 3. The client opens the first bidirectional stream, sends a frame of kind 1 with the message
//!    `Hello`, and finishes its direction.
//! 4. The server responds on that stream with a frame of kind 2 with the message `Welcome`, or
//!    closes the connection with the application error code 1 and a reason in UTF-8. It does so
//!    within 10 s of the first packet. The code is 2 if the server has too many connections, or the
//!    `Hello` is late; the client may then retry later.
//! 5. The client compares the `Welcome` with what it expects. If they differ, it closes the
//!    connection with the code 1.
//! 6. From now on the client opens bidirectional streams, and the service defines the frames on
//!    them. The server opens no streams. There are no unidirectional streams and no datagrams.
//!
//! `Hello` and `Welcome` are protobuf messages:
//!
//! ```protobuf
#![doc = include_str!("handshake.proto")]
//! ```
//!
//! The server rejects a `Hello` with another cluster id, with an expected instance id that is not
//! its own, or without a common version ([`PROTOCOL_VERSIONS`]). It also rejects certificates of
//! another cluster and roles that it does not serve.
//!
//! # Versions
//!
//! The current version is 4. A release works with the one before it, so a program uses the features of a new version
//! only with peers that support it ([`Peer::version`]). A field that a peer omits means "unknown", never "no". A client
//! also refuses a server whose `Welcome` names a release before 0.1.8.
//!
//! # Closing
//!
//! A graceful close uses the code 0 and a reason. Resetting or stopping a stream, with any code,
//! abandons only that stream. A client cancels a request by resetting its stream.
//!
//! The services declare their messages in `.proto` files beside the code: the bookies in
//! `client/protocol/src/messages.proto`, the metastore in `metastore/src/messages.proto`.
//!
//! # Certificate rotation
//!
//! An [`Identity`] that was loaded from files reloads them: both sides read changed files before a
//! new connection. Existing connections stay open. Files that peers would reject are not loaded:
//! the process logs a warning and keeps the previous ones. A server also warns in the last third of
//! its certificate's lifetime, at most 30 days. [`CertificateState`] reports both.
//!
//! # Limits
//!
//! | subject | limit |
//! |---|---|
//! | frame: kind and body | 16 MiB + 64 KiB |
//! | each 16 KiB of a client's frame; of a longer message or a response ([`MinimumRate`]) | 10 s; 30 s |
//! | waiting for the memory for a client's frame or message | 10 s |
//! | silence within a server's frame | 10 s |
//! | wait of a request, or any [`StallTimer`], while the link may be moving only other data | 2 min |
//! | received and unread data: a stream / a connection | 8 MiB / 32 MiB |
//! | partially received frames per certificate, over all connections to a server | 512 MiB |
//! | partially received messages of several frames, likewise | 256 MiB |
//! | sent and unacknowledged data of a connection | 16 MiB |
//! | open streams of a connection | 16,384 |
//! | connections of clients to a server; of each other role | 1024, or as configured; 1024 |
//! | connections in the handshake: in all / from one address | 512 / 96 |
//! | connections in the handshake, before addresses are validated by QUIC's Retry packets | 32 |
//! | handshake / a caller's wait for a connection | 10 s / 2 s |
//! | backoff between handshakes with an address that does not respond | 0.1 to 3 s |
//! | further source ports in use, for addresses that the first port fails to reach | 16 |
//! | keep-alive packets of the client / idle timeout | 0.5 s / 6 s |
//! | host names that are remembered or being resolved; lookups in flight per name | 1024; 1 |
//! | UDP payload, found by path MTU discovery | 1200 to 6500 bytes |
//!
//! # Non-goals
//!
//! - No authorization. A service gets the [`Peer`] with each stream, and decides what its role may do.
//! - No retries. The peer may have executed a failed request, and only the caller knows whether a
//!   retry is safe. [`Remote`] reconnects, but never repeats a request.
//! - No load balancing. A [`Remote`] reaches one process, or the first of several that responds.
//! - No certificate revocation lists. A service may reject a peer by name ([`Service::admit`],
//!   [`Service::accompany`]).
//! - No TCP, no unencrypted connections, and no compression.

mod admission;
mod algorithms;
mod authority;
mod backoff;
mod bursts;
mod certificate_state;
mod chain;
mod cluster;
mod compact_socket;
mod congestion;
mod connect;
mod connection;
mod credentials;
mod crypto;
mod denial;
mod dialer;
mod endpoint;
mod error;
mod frame;
mod frame_budget;
mod frame_decoder;
mod handshake;
mod identity;
mod loopback;
mod minimum_rate;
mod names;
mod net;
mod pem_file;
#[rustfmt::skip]
#[expect(unreachable_pub, reason = "it is generated")]
mod proto;
mod quic_config;
mod rate_limiter;
mod refusals;
mod remote;
mod renewal;
mod resolver;
mod send_turns;
mod serve;
mod silence;
#[cfg(unix)]
mod socket;
mod source_ports;
mod stall;
mod stored_certificate;
mod stream;
pub mod sync;
mod validity;
mod window;

pub use admission::{ClientLimits, DEFAULT_MAX_CLIENTS};
pub use authority::CertificateAuthority;
pub use backoff::Backoff;
pub use bursts::{expect_burst, let_others_run};
pub use certificate_state::{CertificateState, certificate_warning};
pub use congestion::LossLimit;
pub use connection::{Connection, OnTransfer, Peer};
pub use crypto::crypto_provider;
pub use denial::{AUDIT, denial, denied};
pub use endpoint::{Endpoint, ServerConfig, check_listen_address};
pub use error::Error;
pub use frame::{FRAME_BYTES_MAX, FRAME_HEADER_BYTES, Frame, FrameBatch};
pub use handshake::{NO_CLUSTER, PROTOCOL_VERSIONS};
pub use identity::Identity;
pub use loopback::loopback_warning;
pub use minimum_rate::MinimumRate;
pub use names::{IdentityError, PeerName, Role, check_label, check_no_key};
pub use net::{Net, SocketFactory, socket_buffer_bytes};
pub use pem_file::read_certificates;
pub use rate_limiter::RateLimiter;
pub use remote::{Remote, Target};
pub use send_turns::SendTurns;
pub use serve::{Service, serve, serve_with};
pub use stall::{StallTimer, unless_stalled, until_stalled};
pub use stored_certificate::{Signer, StoredCertificate};
pub use stream::{FrameReceiver, FrameSender, Stream};
pub use validity::{says_expired, says_not_valid_yet};
pub use window::Window;
