//! Measures how far a mirror is behind the metastore.
//!
//! Changes carry no time, so we time one revision after another. Suppose that the metastore has revision 100 at second
//! 0, and the mirror reaches it at second 8, when the metastore has 150. Until the mirror reaches 150, we know only that
//! it has everything up to second 0. So the result is up to twice the real lag.

use tokio::time::{Duration, Instant};

/// A mirror that may lack older changes than this is not current.
pub(super) const LAG_MAX: Duration = Duration::from_secs(30);

/// The lag of a mirror that has not reached the metastore's revision.
#[derive(Clone, Copy)]
pub(super) struct MirrorLag {
    /// The time from which the lag counts.
    since: Instant,
    /// The revision that is being timed, and when the metastore had it.
    target: u64,
    target_seen_at: Instant,
}

impl MirrorLag {
    /// Returns the lag of a mirror at the revision `mirrored`; none if it has the metastore's `latest` one.
    pub(super) fn measure(previous: Option<Self>, mirrored: u64, latest: u64) -> Option<Self> {
        if mirrored >= latest {
            return None;
        }
        let now = Instant::now();
        let since = match previous {
            Some(lag) if mirrored < lag.target => return previous,
            Some(lag) => lag.target_seen_at,
            None => now,
        };
        Some(Self { since, target: latest, target_seen_at: now })
    }

    pub(super) fn is_excessive(self) -> bool {
        self.since.elapsed() > LAG_MAX
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_steady_lag_has_a_steady_verdict() {
        for (seconds_behind, expected) in [(0, false), (14, false), (31, true)] {
            let mut lag = None;
            // The metastore has one revision per second.
            for second in 0..200 {
                lag = MirrorLag::measure(lag, second, second + seconds_behind);
                if second > LAG_MAX.as_secs() {
                    assert_eq!(
                        lag.is_some_and(MirrorLag::is_excessive),
                        expected,
                        "{seconds_behind}"
                    );
                }
                advance(Duration::from_secs(1)).await;
            }
        }
    }
}
