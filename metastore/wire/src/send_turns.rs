//! Shares the full send window of a connection among its streams.

use std::{pin::Pin, time::Duration};

use tokio::{sync::Mutex, time::timeout};

/// A send that takes longer than this continues in turns.
const TURNS_AFTER: Duration = Duration::from_secs(1);
const TURN: Duration = Duration::from_millis(50);

/// The turns of one connection's streams.
///
/// QUIC gives all free space of the send window to the stream that asks first. On a slow link, the others would send
/// nothing for so long that their peer takes it for silence.
#[derive(Debug, Default)]
pub struct SendTurns(Mutex<()>);

impl SendTurns {
    /// Waits for a send. If that takes long, the send continues only during its turns.
    pub async fn run<T>(&self, mut sending: Pin<&mut impl Future<Output = T>>) -> T {
        if let Ok(outcome) = timeout(TURNS_AFTER, &mut sending).await {
            return outcome;
        }
        loop {
            let _turn = self.0.lock().await;
            if let Ok(outcome) = timeout(TURN, &mut sending).await {
                return outcome;
            }
        }
    }
}
