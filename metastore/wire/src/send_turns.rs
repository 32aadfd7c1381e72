//! Shares the full send window of a connection among its streams.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use tokio::{
    sync::{Mutex, Notify},
    time::timeout,
};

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
        let readiness = Arc::new(Readiness::default());
        let waker = Waker::from(Arc::clone(&readiness));
        loop {
            // QUIC does not wake a stream whose reader has paused, so that stream takes no turns from the others.
            if let Poll::Ready(outcome) = sending.as_mut().poll(&mut Context::from_waker(&waker)) {
                return outcome;
            }
            readiness.0.notified().await;

            let _turn = self.0.lock().await;
            if let Ok(outcome) = timeout(TURN, &mut sending).await {
                return outcome;
            }
        }
    }
}

/// A waker that reports that a send can continue, without continuing it.
#[derive(Default)]
struct Readiness(Notify);

impl Wake for Readiness {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::pending, pin::pin};

    use tokio::time::{Instant, sleep, sleep_until};

    use super::*;

    /// As in QUIC, all sends are woken when the window has room, and the first that asks takes all of it.
    #[tokio::test(start_paused = true)]
    async fn a_long_send_does_not_starve_a_later_one() {
        let turns = SendTurns::default();
        let has_room = Cell::new(false);
        let opened = Notify::new();
        let send = async |mut pieces: usize| {
            while pieces > 0 {
                if has_room.replace(false) {
                    pieces -= 1;
                } else {
                    opened.notified().await;
                }
            }
        };
        let link = async {
            loop {
                sleep(Duration::from_millis(10)).await;
                has_room.set(true);
                opened.notify_waiters();
            }
        };

        let long = pin!(send(1000));
        let short = pin!(send(10));
        tokio::select! {
            biased;
            () = turns.run(long) => panic!("the short send has waited for all of the long one"),
            () = turns.run(short) => {}
            () = link => {}
        }
    }

    #[tokio::test(start_paused = true)]
    async fn paused_streams_do_not_delay_a_send() {
        let turns = Arc::new(SendTurns::default());
        for _ in 0..200 {
            let turns = Arc::clone(&turns);
            tokio::spawn(async move { turns.run(pin!(pending::<()>())).await });
        }
        let writable_at = Instant::now() + 2 * TURNS_AFTER;
        turns.run(pin!(sleep_until(writable_at))).await;
        assert!(writable_at.elapsed() < TURN);
    }
}
