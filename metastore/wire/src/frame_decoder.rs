//! Decodes frames from the chunks in which a stream's data arrives.

use std::{collections::VecDeque, mem};

use bytes::{Buf, Bytes, BytesMut};

use crate::{Error, FRAME_BYTES_MAX, FRAME_HEADER_BYTES, Frame, frame::LENGTH_BYTES};

/// Splits a stream's data into frames.
///
/// A frame that lies within one chunk is not copied. A frame that spans several is collected in a
/// buffer, which grows with the received data and not with the announced length: a peer cannot
/// make us reserve memory by a large length alone.
#[derive(Debug, Default)]
pub(crate) struct FrameDecoder {
    chunks: VecDeque<Bytes>,
    /// The received part of a frame that spans chunks, from its length field on.
    partial: BytesMut,
}

impl FrameDecoder {
    /// Appends received data.
    pub(crate) fn push(&mut self, chunks: impl Iterator<Item = Bytes>) {
        self.chunks.extend(chunks.filter(|chunk| !chunk.is_empty()));
    }

    /// Returns the next frame that has been received whole. After an error, every further call
    /// returns the same error.
    pub(crate) fn next(&mut self) -> Result<Option<Frame>, Error> {
        // A frame that lies within the first chunk needs no copy.
        if self.partial.is_empty()
            && let Some(chunk) = self.chunks.front_mut()
            && let Some(length_field) = chunk.first_chunk()
        {
            let frame_end = LENGTH_BYTES + decode_length(*length_field)?;
            if chunk.len() >= frame_end {
                let frame = chunk.split_to(frame_end);
                if chunk.is_empty() {
                    self.chunks.pop_front();
                }
                return Ok(Some(split_frame(frame)));
            }
            // The length is known already, so `partial` gets one allocation for all that has arrived of the frame.
            self.collect(frame_end);
        }

        // Any other frame is collected in `partial`: first its length field, then the rest.
        self.collect(LENGTH_BYTES);
        let Some(length_field) = self.partial.first_chunk() else { return Ok(None) };
        let frame_end = LENGTH_BYTES + decode_length(*length_field)?;
        self.collect(frame_end);
        if self.partial.len() < frame_end {
            return Ok(None);
        }
        Ok(Some(split_frame(mem::take(&mut self.partial).freeze())))
    }

    /// Returns whether no frame has been received in part. Valid after [`next`](Self::next) has
    /// returned `None`.
    pub(crate) fn is_between_frames(&self) -> bool {
        self.partial.is_empty()
    }

    /// Returns the length of the frame that has been received in part, if it is known yet, and the length of that
    /// part. Valid after [`next`](Self::next) has returned `None`.
    pub(crate) fn incomplete_frame(&self) -> Option<(usize, usize)> {
        let frame = decode_length(*self.partial.first_chunk()?).ok()?;
        Some((frame, self.partial.len()))
    }

    /// Moves received data to `partial` until `partial` has `end` bytes.
    fn collect(&mut self, end: usize) {
        let received_bytes: usize = self.chunks.iter().map(Bytes::len).sum();
        let missing_bytes = end.saturating_sub(self.partial.len());
        // Only received data gets memory, so that a peer cannot use it up by announcing a large frame.
        self.partial.reserve(received_bytes.min(missing_bytes));

        while self.partial.len() < end
            && let Some(chunk) = self.chunks.front_mut()
        {
            let moved_bytes = chunk.len().min(end - self.partial.len());
            self.partial.extend_from_slice(&chunk.split_to(moved_bytes));
            if chunk.is_empty() {
                self.chunks.pop_front();
            }
        }
    }
}

/// Decodes and checks the length field: the size of kind and body together.
fn decode_length(length: [u8; LENGTH_BYTES]) -> Result<usize, Error> {
    match u32::from_le_bytes(length) as usize {
        0 => Err(Error::malformed("frame without a kind")),
        bytes if bytes > FRAME_BYTES_MAX => Err(Error::FrameTooLarge { bytes }),
        bytes => Ok(bytes),
    }
}

/// Splits one encoded frame into its kind and its body.
fn split_frame(mut frame: Bytes) -> Frame {
    let kind = frame[LENGTH_BYTES];
    frame.advance(FRAME_HEADER_BYTES);
    Frame { kind, body: frame }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn decode_all(decoder: &mut FrameDecoder, frames: &mut Vec<Frame>) -> Result<(), Error> {
        while let Some(frame) = decoder.next()? {
            frames.push(frame);
        }
        Ok(())
    }

    /// Splits bytes into chunks of the given sizes, which are repeated as often as necessary.
    fn chunks(bytes: &Bytes, sizes: &[usize]) -> Vec<Bytes> {
        let mut rest = bytes.clone();
        let mut sizes = sizes.iter().cycle();
        let mut chunks = Vec::new();
        while !rest.is_empty() {
            let size = sizes.next().map_or(rest.len(), |size| rest.len().min(*size));
            chunks.push(rest.split_to(size));
        }
        chunks
    }

    #[test]
    fn frame_within_one_chunk_is_not_copied() {
        let frame = Frame { kind: 3, body: Bytes::from_static(b"body") };
        let chunk = Bytes::from([frame.encode(), frame.encode()].concat());
        let mut decoder = FrameDecoder::default();
        decoder.push([chunk.clone()].into_iter());
        for body_offset in [5, 14] {
            let decoded = decoder.next().unwrap().unwrap();
            assert_eq!(decoded, frame);
            assert_eq!(decoded.body.as_ptr(), chunk[body_offset..].as_ptr());
        }
        assert!(decoder.is_between_frames());
    }

    #[test]
    fn invalid_length_is_rejected_before_the_rest_of_the_frame_arrives() {
        for (length, expected) in [
            (0, Error::malformed("frame without a kind")),
            (FRAME_BYTES_MAX + 1, Error::FrameTooLarge { bytes: FRAME_BYTES_MAX + 1 }),
            (u32::MAX as usize, Error::FrameTooLarge { bytes: u32::MAX as usize }),
        ] {
            let length = Bytes::copy_from_slice(&u32::try_from(length).unwrap().to_le_bytes());
            for sizes in [[4], [1]] {
                let mut decoder = FrameDecoder::default();
                decoder.push(chunks(&length, &sizes).into_iter());
                assert_eq!(decoder.next(), Err(expected.clone()));
                assert_eq!(decoder.next(), Err(expected.clone()));
            }
        }
    }

    #[test]
    fn buffer_of_a_large_frame_grows_with_the_received_data() {
        let frame = Frame { kind: 1, body: Bytes::from(vec![7; FRAME_BYTES_MAX - 1]) };
        let bytes = frame.encode();
        let mut decoder = FrameDecoder::default();
        decoder.push([bytes.slice(..100)].into_iter());
        assert_eq!(decoder.next(), Ok(None));
        assert!(decoder.partial.capacity() < 1000);
        decoder.push([bytes.slice(100..)].into_iter());
        assert_eq!(decoder.next(), Ok(Some(frame)));
    }

    proptest! {
        #[test]
        fn frames_survive_any_chunking(
            bodies in vec((any::<u8>(), vec(any::<u8>(), 0..300)), 0..20),
            sizes in vec(1_usize..200, 1..10),
            chunks_per_push in 1_usize..5,
        ) {
            let frames: Vec<Frame> =
                bodies.into_iter().map(|(kind, body)| Frame { kind, body: body.into() }).collect();
            let bytes: Vec<u8> = frames.iter().flat_map(Frame::encode).collect();
            let mut decoder = FrameDecoder::default();
            let mut decoded = Vec::new();
            for received in chunks(&bytes.into(), &sizes).chunks(chunks_per_push) {
                decoder.push(received.iter().cloned());
                decode_all(&mut decoder, &mut decoded).unwrap();
            }
            prop_assert_eq!(decoded, frames);
            prop_assert!(decoder.is_between_frames());
        }

        #[test]
        fn arbitrary_bytes_decode_the_same_in_any_chunking(
            bytes in vec(prop_oneof![3 => 0_u8..3, 1 => any::<u8>()], 0..400),
            sizes in vec(1_usize..50, 1..10),
        ) {
            let bytes = Bytes::from(bytes);
            let decode = |sizes: &[usize]| {
                let mut decoder = FrameDecoder::default();
                let mut frames = Vec::new();
                let mut outcome = Ok(());
                for chunk in chunks(&bytes, sizes) {
                    decoder.push([chunk].into_iter());
                    outcome = decode_all(&mut decoder, &mut frames);
                }
                (frames, outcome)
            };
            let (frames, outcome) = decode(&[usize::MAX]);
            prop_assert_eq!(decode(&sizes), (frames.clone(), outcome));
            let encoded: Vec<u8> = frames.iter().flat_map(Frame::encode).collect();
            prop_assert!(bytes.starts_with(&encoded));
        }
    }
}
