//! Streams of frames, one sender and one receiver at each end.

use std::{
    net::SocketAddr,
    slice,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use quinn::{ReadError, RecvStream, SendStream, VarInt, WriteError};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout, timeout_at},
};

use crate::{
    Error, FRAME_BYTES_MAX, Frame, FrameBatch, MinimumRate, frame_budget::FrameBudget,
    frame_decoder::FrameDecoder,
};

/// A large frame is passed to QUIC in pieces of this size, because a piece occupies the send window until all of it is
/// acknowledged. Eight whole frames of 2 MiB would block all other streams for 27 s at 5 Mbit/s.
const PIECE_BYTES: usize = 16 << 10;

/// The same for responses. QUIC searches the unacknowledged pieces for each packet, so long reads need larger ones.
const RESPONSE_PIECE_BYTES: usize = 64 << 10;

/// The most chunks that are read from QUIC at a time.
const CHUNKS_MAX: usize = 32;

/// The error code of a stream that is reset. Peers ignore its value.
const ABANDONED: VarInt = VarInt::from_u32(0);

/// A bidirectional stream of frames, ordered within each direction. It cannot outlive its
/// connection.
#[derive(Debug)]
pub struct Stream {
    /// The direction to the peer.
    pub sender: FrameSender,
    /// The direction from the peer.
    pub receiver: FrameReceiver,
}

impl Stream {
    pub(crate) fn new((sender, receiver): (SendStream, RecvStream)) -> Self {
        Self {
            sender: FrameSender {
                stream: sender,
                is_broken: false,
                is_finished: false,
                _count: Weak::new(),
            },
            receiver: FrameReceiver {
                stream: receiver,
                decoder: FrameDecoder::default(),
                rate: MinimumRate::FRAME,
                budget: None,
                reserved: None,
                peer_address: None,
                _count: Weak::new(),
            },
        }
    }

    /// Makes each direction hold a weak reference to `counter` until it is dropped.
    pub(crate) fn counted_by(mut self, counter: &Arc<()>) -> Self {
        self.sender._count = Arc::downgrade(counter);
        self.receiver._count = Arc::downgrade(counter);
        self
    }

    /// Makes incomplete frames of the peer take a part of a budget.
    pub(crate) fn with_budget(mut self, budget: Arc<FrameBudget>) -> Self {
        self.receiver.budget = Some(budget);
        self
    }

    /// Makes a stream that a client at this address has opened.
    pub(crate) fn accepted(stream: (SendStream, RecvStream), address: SocketAddr) -> Self {
        let mut stream = Self::new(stream);
        stream.receiver.peer_address = Some(address);
        stream
    }

    /// Returns the address of the client that opened the stream, or `None` if this process opened
    /// it.
    pub const fn peer_address(&self) -> Option<SocketAddr> {
        self.receiver.peer_address
    }
}

/// Sends frames.
///
/// Call [`finish`](Self::finish) after the last frame. A sender that is dropped without it resets
/// the stream: frames that were not delivered yet may be lost, and the peer's receiver gets an
/// error.
#[derive(Debug)]
pub struct FrameSender {
    stream: SendStream,
    /// A frame was sent in part only, so the peer could not decode what would follow.
    is_broken: bool,
    is_finished: bool,
    /// See [`Stream::counted_by`].
    _count: Weak<()>,
}

impl FrameSender {
    /// Passes a frame to QUIC, which sends it.
    ///
    /// Waits while the send window is full, because the peer does not read or the network is slow.
    /// This wait has no timeout while the connection is alive: add one if you need it.
    ///
    /// If the future is dropped, half a frame may have been sent. All later calls then fail.
    pub async fn send(&mut self, frame: &Frame) -> Result<(), Error> {
        let bytes = frame.body.len() + 1;
        if bytes > FRAME_BYTES_MAX {
            return Err(Error::FrameTooLarge { bytes });
        }
        let mut batch = FrameBatch::default();
        batch.push(frame.kind, &frame.body);
        let mut pieces = Vec::new();
        for mut chunk in batch.take() {
            while chunk.len() > PIECE_BYTES {
                pieces.push(chunk.split_to(PIECE_BYTES));
            }
            pieces.push(chunk);
        }
        self.send_encoded(&mut pieces).await
    }

    /// Passes encoded frames to QUIC without a copy, and leaves the slices empty. Waits and fails
    /// like [`send`](Self::send).
    ///
    /// A frame may span several slices. It may also span several calls, if nothing else is awaited between them.
    /// [`FrameBatch`] makes slices of a good size.
    pub async fn send_encoded(&mut self, frames: &mut [Bytes]) -> Result<(), Error> {
        self.begin_send()?;
        self.stream.write_all_chunks(frames).await.map_err(send_error)?;
        self.is_broken = false;
        Ok(())
    }

    /// Like [`send_encoded`](Self::send_encoded), for a server: fails if the client reads more slowly than the
    /// [`MinimumRate`].
    pub async fn send_response(&mut self, chunks: Vec<Bytes>) -> Result<(), Error> {
        let timed_out = |_| Error::TimedOut { what: "waiting for the client to read".to_owned() };
        self.begin_send()?;
        let mut rate = MinimumRate::MESSAGE;
        for mut chunk in chunks {
            while !chunk.is_empty() {
                let mut piece = chunk.split_to(chunk.len().min(RESPONSE_PIECE_BYTES));
                while !piece.is_empty() {
                    // QUIC takes what fits into its window from the front of the piece.
                    let writing = self.stream.write_chunks(slice::from_mut(&mut piece));
                    let written = timeout_at(rate.wait_until(Instant::now()), writing).await;
                    rate.on_bytes(written.map_err(timed_out)?.map_err(send_error)?.bytes);
                }
            }
        }
        self.is_broken = false;
        Ok(())
    }

    /// Marks the stream as broken. It stays so if the send is dropped or fails.
    fn begin_send(&mut self) -> Result<(), Error> {
        if self.is_broken {
            return Err(Error::lost("an earlier frame was only partially sent on this stream"));
        }
        self.is_broken = true;
        Ok(())
    }

    /// Closes this direction of the stream. All frames are still delivered, even if the sender is
    /// dropped now.
    pub fn finish(&mut self) {
        self.finish_or_reset_on_drop();
        self.is_finished = !self.is_broken;
    }

    /// Ends this direction of the stream, but resets it if the sender is dropped before
    /// [`finish`](Self::finish).
    pub(crate) fn finish_or_reset_on_drop(&mut self) {
        if !self.is_broken {
            // Fails only if the stream has already ended.
            let _ = self.stream.finish();
        }
    }

    /// Waits until the peer no longer reads this direction of the stream, or has received it up to its end.
    pub fn abandoned(&self) -> impl Future<Output = ()> + use<> {
        let stopped = self.stream.stopped();
        // An error means that the connection is lost.
        async move { drop(stopped.await) }
    }

    /// Waits up to `limit` for the delivery of a finished stream, and discards the rest if the peer stops reading.
    ///
    /// QUIC would otherwise send all that it has buffered, which can fill a slow link for many seconds.
    pub async fn reset_if_abandoned(mut self, limit: Duration) {
        if let Ok(Ok(Some(_code))) = timeout(limit, self.stream.stopped()).await {
            // Fails only if the stream has already ended.
            let _ = self.stream.reset(ABANDONED);
        }
    }

    /// Sets the order in which the streams of a connection get to send: higher priorities first.
    /// The default is 0.
    pub fn set_priority(&self, priority: i32) {
        // Fails only if the stream has already ended.
        let _ = self.stream.set_priority(priority);
    }
}

impl Drop for FrameSender {
    fn drop(&mut self) {
        if !self.is_finished {
            // Fails only if the stream has already ended.
            let _ = self.stream.reset(ABANDONED);
        }
    }
}

fn send_error(error: WriteError) -> Error {
    match error {
        WriteError::Stopped(_) => Error::lost("the peer stopped reading this stream"),
        WriteError::ConnectionLost(error) => Error::connection_lost(error),
        other => Error::lost(other.to_string()),
    }
}

/// Receives frames. Dropping it early tells the peer to stop sending.
#[derive(Debug)]
pub struct FrameReceiver {
    stream: RecvStream,
    decoder: FrameDecoder,
    /// Limits the wait for more of a frame that has arrived in part, and so holds memory.
    rate: MinimumRate,
    /// The memory for incomplete frames. Clients do not limit their servers.
    budget: Option<Arc<FrameBudget>>,
    /// The part of it that the current frame has.
    reserved: Option<OwnedSemaphorePermit>,
    peer_address: Option<SocketAddr>,
    /// See [`Stream::counted_by`].
    _count: Weak<()>,
}

impl FrameReceiver {
    /// Waits for the next frame. Returns `None` once the peer has finished its direction.
    ///
    /// There is no timeout for a frame to start. After that, there is one of 10 s for each part of a server's frame,
    /// and for each 16 KiB of a client's. This method is cancel safe: dropping the future loses no data.
    pub async fn next(&mut self) -> Result<Option<Frame>, Error> {
        loop {
            if let Some(frame) = self.next_buffered()? {
                return Ok(Some(frame));
            }
            let is_open = self.receive().await?;
            if !is_open {
                return Ok(None);
            }
        }
    }

    /// Waits for more data, which need not complete a frame. Returns false once the peer has finished its direction.
    ///
    /// Call it only after [`next_buffered`](Self::next_buffered) has returned `None`. It has the timeouts of
    /// [`next`](Self::next), and is cancel safe too.
    pub async fn receive(&mut self) -> Result<bool, Error> {
        let mut chunks: [Bytes; CHUNKS_MAX] = Default::default();
        let read = if self.is_between_frames() {
            self.stream.read_chunks(&mut chunks).await
        } else {
            self.reserve_frame_memory().await?;
            let read = self.stream.read_chunks(&mut chunks);
            timeout_at(self.rate.wait_until(Instant::now()), read).await.map_err(|_| {
                let limit = self.rate.timeout();
                Error::TimedOut { what: format!("receiving the rest of a frame (limit {limit:?})") }
            })?
        };

        let chunk_count = read.map_err(|error| match error {
            ReadError::Reset(_) => Error::lost("the peer reset this stream"),
            ReadError::ConnectionLost(error) => Error::connection_lost(error),
            other => Error::lost(other.to_string()),
        })?;
        // `None` means that the peer has finished its direction.
        match chunk_count {
            Some(chunk_count) => {
                self.note_received(chunks[..chunk_count].iter().map(Bytes::len).sum());
                self.decoder.push(chunks.into_iter().take(chunk_count));
            }
            None if self.is_between_frames() => return Ok(false),
            None => return Err(Error::malformed("the stream ended in the middle of a frame")),
        }
        Ok(true)
    }

    /// Counts bytes of the current frame.
    const fn note_received(&mut self, bytes: usize) {
        // Only the streams that a server has accepted from its clients have a budget.
        if self.budget.is_some() {
            self.rate.on_bytes(bytes);
        } else {
            // Any number of a server's frames may share a slow link, so only its silence counts.
            self.rate = MinimumRate::FRAME;
        }
    }

    /// Returns whether no frame has arrived in part. It is valid after [`next_buffered`](Self::next_buffered) has
    /// returned `None`.
    pub fn is_between_frames(&self) -> bool {
        self.decoder.is_between_frames()
    }

    /// Returns how much of an incomplete frame has arrived. It is valid when
    /// [`is_between_frames`](Self::is_between_frames) is.
    pub fn partial_bytes(&self) -> usize {
        self.decoder.incomplete_frame().map_or(0, |(_, received_bytes)| received_bytes)
    }

    /// Waits until there is memory for the rest of the current frame. The time for it to arrive begins then.
    ///
    /// Does nothing in a client, which has no budget, if the memory is reserved already, or if the frame's length has
    /// not arrived yet.
    async fn reserve_frame_memory(&mut self) -> Result<(), Error> {
        if let Some(budget) = &self.budget
            && self.reserved.is_none()
            && let Some((frame_bytes, received_bytes)) = self.decoder.incomplete_frame()
        {
            self.reserved = budget.reserve(frame_bytes, received_bytes).await?;
        }
        Ok(())
    }

    /// Waits until there is memory for a message of this size that arrives in several frames. Keep the permit until
    /// the message is complete, and hold only one per stream. A client has no such budget, and gets no permit.
    pub async fn reserve_message(&self, bytes: u32) -> Result<Option<OwnedSemaphorePermit>, Error> {
        let Some(budget) = &self.budget else { return Ok(None) };
        budget.reserve_message(bytes).await.map(Some)
    }

    /// Returns the next frame if it has already been read from QUIC, without waiting.
    ///
    /// `None` does not mean that nothing has arrived: only [`next`](Self::next) reads from QUIC.
    pub fn next_buffered(&mut self) -> Result<Option<Frame>, Error> {
        let frame = self.decoder.next()?;
        if frame.is_some() {
            self.rate = MinimumRate::FRAME;
            self.reserved = None;
        }
        Ok(frame)
    }
}
