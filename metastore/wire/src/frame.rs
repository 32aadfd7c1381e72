//! The layout of frames, and batches of encoded frames.

use std::mem;

use bytes::{BufMut, Bytes, BytesMut};

use crate::Error;

/// The maximum size of a frame's kind and body together, in bytes.
pub const FRAME_BYTES_MAX: usize = (16 << 20) + (64 << 10);

/// The size of the length field.
pub(crate) const LENGTH_BYTES: usize = 4;

/// The size of the length and kind fields, which precede the body.
pub const FRAME_HEADER_BYTES: usize = LENGTH_BYTES + 1;

/// Larger bodies are not copied into a batch. They become chunks of their own.
const COPY_BYTES_MAX: usize = 16 << 10;

/// One message: its kind and its encoded body.
///
/// The body of a received frame shares memory with neighbouring data. Copy it if you keep it for
/// long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The type of the body. Each service numbers its own kinds.
    pub kind: u8,
    /// The encoded message.
    pub body: Bytes,
}

impl Frame {
    /// Creates a frame whose body is a protobuf message.
    pub fn message<M: prost::Message>(kind: u8, message: &M) -> Self {
        Self { kind, body: message.encode_to_vec().into() }
    }

    /// Decodes the body as a protobuf message, and skips unknown fields.
    pub fn decode<M: prost::Message + Default>(&self) -> Result<M, Error> {
        M::decode(self.body.clone())
            .map_err(|error| Error::malformed(format!("frame of kind {}: {error}", self.kind)))
    }

    /// Encodes the frame as it is sent: length, kind, body.
    ///
    /// # Panics
    /// If the frame is larger than [`FRAME_BYTES_MAX`].
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(FRAME_HEADER_BYTES + self.body.len());
        bytes.put_slice(&encode_header(self.kind, self.body.len()));
        bytes.put_slice(&self.body);
        bytes.freeze()
    }
}

/// Collects encoded frames that are sent together, in few large chunks.
///
/// For each packet that it sends, QUIC searches all unacknowledged chunks of the stream, so
/// small chunks cost time. Bodies over 16 KiB are not copied.
#[derive(Debug, Default)]
pub struct FrameBatch {
    chunks: Vec<Bytes>,
    /// The last chunk, to which frames are still appended.
    open_chunk: BytesMut,
}

impl FrameBatch {
    /// Creates an empty batch with memory for this many bytes of encoded frames.
    pub fn with_capacity(bytes: usize) -> Self {
        Self { chunks: Vec::new(), open_chunk: BytesMut::with_capacity(bytes) }
    }

    /// Appends a frame.
    ///
    /// # Panics
    /// If the frame is larger than [`FRAME_BYTES_MAX`].
    pub fn push(&mut self, kind: u8, body: &Bytes) {
        if body.len() <= COPY_BYTES_MAX {
            return self.push_copy(kind, body);
        }
        self.open_chunk.put_slice(&encode_header(kind, body.len()));
        self.close_chunk();
        self.chunks.push(body.clone());
    }

    /// Appends a frame with a copy of a short body. Panics as [`push`](Self::push) does.
    #[inline]
    pub fn push_copy(&mut self, kind: u8, body: &[u8]) {
        self.open_chunk.extend_from_slice(&encode_header(kind, body.len()));
        self.open_chunk.extend_from_slice(body);
    }

    /// Appends a frame whose memory has [`FRAME_HEADER_BYTES`] of free space before the body, and
    /// writes the header there.
    ///
    /// The frame is not copied if it is larger than 16 KiB, or if it directly follows the previous
    /// frame in memory because both were split off the same buffer.
    ///
    /// # Panics
    /// If `frame` is shorter than the header, or the frame is larger than [`FRAME_BYTES_MAX`].
    pub fn push_in_place(&mut self, kind: u8, mut frame: BytesMut) {
        let header = encode_header(kind, frame.len() - FRAME_HEADER_BYTES);
        frame[..FRAME_HEADER_BYTES].copy_from_slice(&header);

        // The frame joins the open chunk, which is the batch's last. Closing that first avoids a large copy.
        let is_adjacent = self.open_chunk.as_ptr_range().end == frame.as_ptr();
        // Growing a large chunk would copy all of it.
        let would_grow_large_chunk = self.open_chunk.len() > COPY_BYTES_MAX && !is_adjacent;
        if frame.len() > COPY_BYTES_MAX || would_grow_large_chunk {
            self.close_chunk();
        }
        // `unsplit` appends the frame. It copies only if the two are not adjacent, and neither is empty.
        self.open_chunk.unsplit(frame);
    }

    /// Returns whether the batch has no frame.
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty() && self.open_chunk.is_empty()
    }

    /// Drains the batch, and returns its frames as chunks for
    /// [`FrameSender::send_encoded`](crate::FrameSender::send_encoded).
    pub fn take(&mut self) -> Vec<Bytes> {
        self.close_chunk();
        mem::take(&mut self.chunks)
    }

    fn close_chunk(&mut self) {
        if !self.open_chunk.is_empty() {
            self.chunks.push(self.open_chunk.split().freeze());
        }
    }
}

#[inline]
fn encode_header(kind: u8, body_bytes: usize) -> [u8; FRAME_HEADER_BYTES] {
    assert!(body_bytes < FRAME_BYTES_MAX, "frame body of {body_bytes} bytes exceeds the limit");
    let length = u32::try_from(body_bytes + 1).expect("the limit fits into 32 bits");
    let [a, b, c, d] = length.to_le_bytes();
    [a, b, c, d, kind]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_frames_in_place_share_one_chunk_without_a_copy() {
        let mut memory = BytesMut::with_capacity(2 * COPY_BYTES_MAX);
        let start = memory.as_ptr();
        let mut batch = FrameBatch::default();
        let mut expected = Vec::new();
        for body_bytes in [10, 0, 20, COPY_BYTES_MAX, 5] {
            memory.put_bytes(0, FRAME_HEADER_BYTES);
            memory.put_bytes(7, body_bytes);
            batch.push_in_place(3, memory.split());
            expected.extend(Frame { kind: 3, body: vec![7; body_bytes].into() }.encode());
        }
        let chunks = batch.take();
        assert_eq!(chunks.concat(), expected);
        assert_eq!(chunks[0].as_ptr(), start);
        let lengths: Vec<_> = chunks.iter().map(Bytes::len).collect();
        assert_eq!(lengths, [30 + 15, COPY_BYTES_MAX + 5 + 10]);
    }
}
