//! Keeps quinn's receive buffer small.
//!
//! Quinn allocates room for 32 receives of 64 datagrams each, which is 13 MiB at our largest datagram. But the kernel
//! coalesces at most 64 KiB into one receive. Once such a buffer was freed, glibc serves the next ones from its heap,
//! and keeps them: an application with a client for each request would keep hundreds of MiB.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use crate::quic_config::DATAGRAM_BYTES_MAX;

/// This many of the largest datagrams cover the longest receive.
const SEGMENTS_MAX: usize = u16::MAX.div_ceil(DATAGRAM_BYTES_MAX) as usize;

/// A socket that asks for only as much room as a receive can fill.
#[derive(Debug)]
pub(crate) struct WithSmallBuffer(pub(crate) Arc<dyn AsyncUdpSocket>);

impl AsyncUdpSocket for WithSmallBuffer {
    fn max_receive_segments(&self) -> usize {
        self.0.max_receive_segments().min(SEGMENTS_MAX)
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller { inner: Arc::clone(&self.0).create_io_poller(), _socket: self })
    }

    fn try_send(&self, transmit: &Transmit) -> io::Result<()> {
        self.0.try_send(transmit)
    }

    fn poll_recv(
        &self,
        context: &mut Context,
        buffers: &mut [IoSliceMut<'_>],
        received: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.0.poll_recv(context, buffers, received)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.0.max_transmit_segments()
    }

    fn may_fragment(&self) -> bool {
        self.0.may_fragment()
    }
}

/// A poller keeps the port open. It holds the wrapper too, because a closing endpoint waits until that is dropped.
#[derive(Debug)]
struct Poller {
    inner: Pin<Box<dyn UdpPoller>>,
    _socket: Arc<WithSmallBuffer>,
}

impl UdpPoller for Poller {
    fn poll_writable(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<io::Result<()>> {
        self.inner.as_mut().poll_writable(context)
    }
}
