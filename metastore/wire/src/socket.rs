//! The UDP socket of an endpoint on Unix. It costs fewer wake-ups and less memory than quinn's own.
//!
//! * Quinn's socket also waits for writability, so each datagram that leaves the send buffer wakes a thread. This one does
//!   not, and a sender pauses if that buffer is full.
//! * A receive that fills only a part of its batch has emptied the socket, so no further one has to find that out.
//! * Quinn allocates room for 32 receives of 64 datagrams each, which is 13 MiB at our largest datagram. But the kernel
//!   coalesces at most 64 KiB into one receive. Once such a buffer was freed, glibc serves the next ones from its heap,
//!   and keeps them: an application with a client for each request would keep hundreds of MiB.

use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Duration, Sleep, sleep};

use crate::quic_config::DATAGRAM_BYTES_MAX;

/// This many of the largest datagrams cover the longest receive.
const SEGMENTS_MAX: usize = u16::MAX.div_ceil(DATAGRAM_BYTES_MAX) as usize;
/// How long a sender waits after it has found the send buffer full. At 10 Gbit/s, that buffer lasts three times as long.
const FULL_PAUSE: Duration = Duration::from_millis(1);

#[derive(Debug)]
struct Socket {
    io: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    /// Whether a send has found the buffer full, and no sender has paused for that yet.
    is_full: AtomicBool,
}

/// Registers a socket with the current runtime.
pub(crate) fn wrap(socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    // This also makes the socket non-blocking.
    let state = UdpSocketState::new((&socket).into())?;
    #[expect(unsafe_code, reason = "a socket owns its descriptor, and keeps it open")]
    let io = unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?;
    Ok(Arc::new(Socket { io, state, is_full: AtomicBool::new(false) }))
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Sender { socket: self, pause: None })
    }

    fn try_send(&self, transmit: &Transmit) -> io::Result<()> {
        // The only error is `WouldBlock`, after which quinn polls its sender, and tries again.
        let sent = self.state.send(self.io.get_ref().into(), transmit);
        sent.inspect_err(|_| self.is_full.store(true, Ordering::Relaxed))
    }

    fn poll_recv(
        &self,
        context: &mut Context,
        buffers: &mut [IoSliceMut<'_>],
        received: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut readiness = ready!(self.io.poll_read_ready(context))?;
            let receive =
                |io: &AsyncFd<UdpSocket>| self.state.recv(io.get_ref().into(), buffers, received);
            // Any other error than `WouldBlock` concerns an earlier datagram, and must not end the endpoint.
            if let Ok(Ok(count)) = readiness.try_io(receive) {
                if count < buffers.len() {
                    readiness.clear_ready();
                }
                return Poll::Ready(Ok(count));
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments().min(SEGMENTS_MAX)
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Tells one connection when it may send. It keeps the port open, and a closing endpoint waits until it is dropped.
#[derive(Debug)]
struct Sender {
    socket: Arc<Socket>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl UdpPoller for Sender {
    fn poll_writable(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<io::Result<()>> {
        if self.pause.is_none() && self.socket.is_full.swap(false, Ordering::Relaxed) {
            self.pause = Some(Box::pin(sleep(FULL_PAUSE)));
        }
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.pause = None;
        }
        Poll::Ready(Ok(()))
    }
}
