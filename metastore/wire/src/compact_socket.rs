//! A socket for which quinn allocates a small receive buffer.
//!
//! Quinn passes 32 buffers to each receive. Linux coalesces up to 64 KiB of datagrams into each, so they take more than
//! 2 MiB. This socket fills one such buffer at a time, and divides it among buffers that are as large as one datagram.
//! Those take 200 KiB, and the price is one more copy.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use quinn::udp::{BATCH_SIZE, RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use crate::quic_config::DATAGRAM_BYTES_MAX;

/// The most bytes that the kernel coalesces.
const COALESCED_BYTES_MAX: usize = u16::MAX as usize;

/// The most buffers that those bytes need. Whole datagrams fill more than half of each buffer but the last.
const BUFFERS_MAX: usize = COALESCED_BYTES_MAX.div_ceil(DATAGRAM_BYTES_MAX as usize / 2);

#[derive(Debug)]
struct CompactSocket(Arc<dyn AsyncUdpSocket>);

/// Wraps a socket, unless quinn's buffer for it is small anyway.
pub(crate) fn wrap(socket: Arc<dyn AsyncUdpSocket>) -> Arc<dyn AsyncUdpSocket> {
    if socket.max_receive_segments() == 1 || BATCH_SIZE < BUFFERS_MAX {
        return socket;
    }
    Arc::new(CompactSocket(socket))
}

impl AsyncUdpSocket for CompactSocket {
    fn poll_recv(
        &self,
        context: &mut Context,
        buffers: &mut [IoSliceMut<'_>],
        received: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        #[expect(clippy::large_stack_arrays, reason = "an idle socket should keep no memory")]
        let mut bytes = [0; COALESCED_BYTES_MAX];
        let mut whole = [RecvMeta::default()];
        ready!(self.0.poll_recv(context, &mut [IoSliceMut::new(&mut bytes)], &mut whole))?;
        let [whole] = whole;

        // No peer sends an empty datagram, or one above the limit that the handshake has announced.
        let buffer_bytes = usize::from(DATAGRAM_BYTES_MAX);
        if !(1..=buffer_bytes).contains(&whole.stride) {
            // An empty buffer still counts as work, so that quinn yields during a flood.
            received[0] = RecvMeta { len: 0, ..whole };
            return Poll::Ready(Ok(1));
        }

        let parts = bytes[..whole.len].chunks(buffer_bytes - buffer_bytes % whole.stride);
        let count = parts.len();
        for ((part, buffer), meta) in parts.zip(buffers).zip(received) {
            buffer[..part.len()].copy_from_slice(part);
            *meta = RecvMeta { len: part.len(), ..whole };
        }
        Poll::Ready(Ok(count))
    }

    fn max_receive_segments(&self) -> usize {
        1
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.0.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit) -> io::Result<()> {
        self.0.try_send(transmit)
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

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;
    use crate::Net;

    const BUFFER_BYTES: usize = DATAGRAM_BYTES_MAX as usize;

    fn bind() -> Arc<dyn AsyncUdpSocket> {
        Net::Os.bind(([127, 0, 0, 1], 0).into()).unwrap()
    }

    fn send(to: SocketAddr, contents: &[u8], segment_size: Option<usize>) {
        let transmit =
            Transmit { destination: to, ecn: None, contents, segment_size, src_ip: None };
        bind().try_send(&transmit).unwrap();
    }

    /// Receives datagrams as quinn does, until they have a total size.
    async fn receive(socket: &dyn AsyncUdpSocket, total_bytes: usize) -> Vec<Vec<u8>> {
        let mut memory = vec![0; BUFFER_BYTES * socket.max_receive_segments() * BATCH_SIZE];
        let mut buffers: Vec<_> = memory.chunks_mut(BUFFER_BYTES).map(IoSliceMut::new).collect();
        let mut received = [RecvMeta::default(); BATCH_SIZE];
        let mut datagrams: Vec<Vec<u8>> = Vec::new();
        while datagrams.iter().map(Vec::len).sum::<usize>() < total_bytes {
            let count = poll_fn(|context| socket.poll_recv(context, &mut buffers, &mut received));
            let count = timeout(Duration::from_mins(1), count).await.unwrap().unwrap();
            for (meta, buffer) in
                received.iter().zip(&buffers).take(count).filter(|(meta, _)| meta.len > 0)
            {
                datagrams.extend(buffer[..meta.len].chunks(meta.stride).map(<[u8]>::to_vec));
            }
        }
        datagrams
    }

    #[tokio::test]
    async fn coalesced_datagrams_arrive_whole_and_in_order() {
        let socket = wrap(bind());
        let mut random = fastrand::Rng::with_seed(1);
        let contents: Vec<u8> = (0..65_001).map(|_| random.u8(..)).collect();
        for size in [1200, 1452, BUFFER_BYTES / 2, BUFFER_BYTES / 2 + 1, BUFFER_BYTES] {
            send(socket.local_addr().unwrap(), &contents, Some(size));
            let datagrams = receive(&*socket, contents.len()).await;
            assert!(datagrams.iter().eq(contents.chunks(size)), "datagrams of {size} bytes");
        }
    }

    #[tokio::test]
    async fn empty_and_oversized_datagrams_are_dropped() {
        let socket = wrap(bind());
        for contents in [&[][..], &[1; BUFFER_BYTES + 1], b"valid"] {
            send(socket.local_addr().unwrap(), contents, None);
        }
        assert_eq!(receive(&*socket, 1).await, [b"valid"]);
    }
}
