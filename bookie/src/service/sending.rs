//! Sends responses over a link that may be slow, to a client that may not read them.

use bytes::Bytes;
use inkfast_wire::{Error, FrameBatch, FrameSender};
use tokio::time::{Duration, timeout};

/// How long a client may take to accept the next piece of a response. Then the stream ends, because its frames hold
/// memory.
pub(super) const SEND_TIMEOUT: Duration = Duration::from_secs(30);
const PIECE_BYTES: usize = 64 << 10;

/// Sends frames, for as long as the client keeps reading them.
pub(super) async fn send(sender: &mut FrameSender, frames: &mut FrameBatch) -> Result<(), Error> {
    send_chunks(sender, frames.take()).await
}

/// Like [`send`], for the chunks that were taken from a batch.
pub(super) async fn send_chunks(sender: &mut FrameSender, chunks: Vec<Bytes>) -> Result<(), Error> {
    let timed_out = |_| Error::TimedOut { what: "waiting for the client to read".to_owned() };
    // A piece may end within a frame. Nothing else is awaited between two pieces, so the sender still notices if this
    // future is dropped.
    for mut chunk in chunks {
        while !chunk.is_empty() {
            let piece = chunk.split_to(chunk.len().min(PIECE_BYTES));
            timeout(SEND_TIMEOUT, sender.send_encoded(&mut [piece])).await.map_err(timed_out)??;
        }
    }
    Ok(())
}
