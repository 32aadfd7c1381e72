//! Sends responses over a link that may be slow, to a client that may not read them.

use std::pin::pin;

use inkfast_wire::{Error, FrameBatch, FrameSender};
use tokio::sync::Mutex;
use tokio::time::{Duration, timeout};

/// How long a client may take to accept the next piece of a response. Then the stream ends, because its frames hold
/// memory.
pub(super) const SEND_TIMEOUT: Duration = Duration::from_secs(30);
const PIECE_BYTES: usize = 64 << 10;
/// A response that takes longer than this continues in turns.
const TURNS_AFTER: Duration = Duration::from_secs(1);
const TURN: Duration = Duration::from_millis(50);

/// Sends frames, for as long as the client keeps reading them.
pub(super) async fn send(sender: &mut FrameSender, frames: &mut FrameBatch) -> Result<(), Error> {
    let timed_out = |_| Error::TimedOut { what: "waiting for the client to read".to_owned() };
    // A piece may end within a frame. Nothing else is awaited between two pieces, so the sender still notices if this
    // future is dropped.
    for mut chunk in frames.take() {
        while !chunk.is_empty() {
            let piece = chunk.split_to(chunk.len().min(PIECE_BYTES));
            timeout(SEND_TIMEOUT, sender.send_encoded(&mut [piece])).await.map_err(timed_out)??;
        }
    }
    Ok(())
}

/// Shares the full send window of a connection among its streams. QUIC gives all free space to the stream that asks
/// first, so the others would time out although their client reads.
#[derive(Default)]
pub(super) struct SendTurns(Mutex<()>);

impl SendTurns {
    /// Like [`send`]. Responses that have to wait long take turns.
    pub(super) async fn send(
        &self,
        sender: &mut FrameSender,
        frames: &mut FrameBatch,
    ) -> Result<(), Error> {
        let mut sending = pin!(send(sender, frames));
        if let Ok(outcome) = timeout(TURNS_AFTER, &mut sending).await {
            return outcome;
        }
        loop {
            // The lock is granted in arrival order.
            let _turn = self.0.lock().await;
            if let Ok(outcome) = timeout(TURN, &mut sending).await {
                return outcome;
            }
        }
    }
}
