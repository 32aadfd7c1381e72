//! Limits the bytes that are on their way to a bookie to what the link carries in a moment.
//!
//! QUIC would buffer 8 MiB per stream. At 200 KB/s, an entry behind those waits for 40 s, and the client cannot tell
//! that wait from a silent bookie. So the stream asks the bookie for a *receipt* after each turn, and entries stay
//! in the queues of their sessions, which take turns, until the window has room.

use std::collections::VecDeque;

use tokio::time::{Duration, Instant};

/// The window holds what the link carries in this time and three round trips.
const QUEUE_TIME: Duration = Duration::from_millis(200);
/// The window of a link whose rate is unknown.
const FIRST_BYTES: u64 = 192 << 10;
/// The window exceeds the measured bytes by this much, so that it can grow.
const SPARE_BYTES: u64 = 32 << 10;
/// QUIC's flow control permits no more on a stream.
const BYTES_MAX: u64 = 8 << 20;
/// How long a measurement counts while the stream sends less.
const MEASUREMENT_LIFETIME: Duration = Duration::from_secs(10);
/// The most bytes of one turn.
pub(super) const TURN_BYTES_MAX: usize = 256 << 10;

/// The send window of one add stream.
pub(super) struct SendWindow {
    bytes: u64,
    measured_at: Instant,
    /// All bytes that were passed to QUIC.
    sent_bytes: u64,
    /// The part of them for which a receipt was requested.
    requested_bytes: u64,
    outstanding: VecDeque<Request>,
    /// The latest receipts, oldest first.
    receipts: VecDeque<Receipt>,
}

/// A request for a receipt of the bytes from `start` to `end`.
#[derive(Clone, Copy)]
struct Request {
    start: u64,
    end: u64,
    sent_at: Instant,
}

struct Receipt {
    request: Request,
    arrived_at: Instant,
}

impl SendWindow {
    pub(super) fn new() -> Self {
        Self {
            bytes: FIRST_BYTES,
            measured_at: Instant::now(),
            sent_bytes: 0,
            requested_bytes: 0,
            outstanding: VecDeque::new(),
            receipts: VecDeque::new(),
        }
    }

    /// Returns whether the stream must wait for a receipt.
    pub(super) fn is_full(&self) -> bool {
        self.outstanding.front().is_some_and(|oldest| self.sent_bytes - oldest.start >= self.bytes)
    }

    /// Returns how many bytes to send at a time.
    pub(super) fn turn_bytes(&self) -> usize {
        usize::try_from(self.bytes / 4).unwrap_or(usize::MAX).min(TURN_BYTES_MAX)
    }

    /// Counts bytes that are about to be sent. Returns the number of a receipt if one is to be requested behind them.
    pub(super) fn on_send(&mut self, bytes: usize, now: Instant) -> Option<u64> {
        self.sent_bytes += bytes as u64;
        if self.sent_bytes - self.requested_bytes < self.turn_bytes() as u64 {
            return None;
        }

        // The link may have become slower since the stream last filled it.
        if now - self.measured_at > MEASUREMENT_LIFETIME {
            let recent_bytes = self.bytes_received_within(QUEUE_TIME, now);
            self.resize(recent_bytes.max(FIRST_BYTES), now);
        }
        Some(self.request_receipt(now))
    }

    /// Returns the number of a receipt that is to be requested behind all bytes that were sent so far.
    pub(super) fn request_receipt(&mut self, now: Instant) -> u64 {
        let request = Request { start: self.requested_bytes, end: self.sent_bytes, sent_at: now };
        self.outstanding.push_back(request);
        self.requested_bytes = request.end;
        request.end
    }

    /// Handles a receipt, which also stands for all earlier ones. `round_trip` is that of the idle link.
    ///
    /// Suppose that receipts for 40 KiB have arrived in the last 200 ms. If this one took 900 ms, the link is full, and
    /// the window shrinks to those 40 KiB and the spare 32. If it took 5 ms, the stream merely had little to send, and
    /// a larger window stays.
    pub(super) fn on_receipt(&mut self, number: u64, round_trip: Duration, now: Instant) {
        while let Some(&request) = self.outstanding.front()
            && request.end <= number
        {
            self.outstanding.pop_front();
            self.receipts.push_back(Receipt { request, arrived_at: now });
        }

        let period = QUEUE_TIME + 3 * round_trip;
        let measured_bytes = self.bytes_received_within(period, now) + SPARE_BYTES;
        if self.last_delay() > period || measured_bytes >= self.bytes {
            self.resize(measured_bytes, now);
        }
    }

    /// Shrinks the window of a stream that waits for the bookie's disk, and not for the link.
    ///
    /// Suppose that the bookie queues a share of 2 MB for a disk of 125 MB/s. One more share is enough to refill that
    /// queue, and 375 KB cover three round trips of 1 ms. Further bytes would only delay the other sessions.
    pub(super) fn limit_to_share(&mut self, share_bytes: u64, round_trip: Duration, now: Instant) {
        let transit = 3 * round_trip;
        let period = QUEUE_TIME + transit;
        let period_bytes = u128::from(self.bytes_received_within(period, now));
        let transit_bytes = period_bytes * transit.as_micros() / period.as_micros();
        let limit = u128::from(share_bytes.max(SPARE_BYTES)) + transit_bytes;
        self.bytes = self.bytes.min(u64::try_from(limit).unwrap_or(u64::MAX));
    }

    /// Forgets the receipts that are older than `age`, except for the newest of them.
    pub(super) fn forget_receipts(&mut self, age: Duration, now: Instant) {
        while self.receipts.get(1).is_some_and(|next| now - next.arrived_at > age) {
            self.receipts.pop_front();
        }
    }

    /// Returns whether the stream's bytes queue for the link.
    pub(super) fn is_saturated(&self) -> bool {
        self.last_delay() > QUEUE_TIME * 3 / 4
    }

    /// Returns when the oldest receipt that has not arrived was requested.
    pub(super) fn awaited_since(&self) -> Option<Instant> {
        self.outstanding.front().map(|request| request.sent_at)
    }

    /// Returns when the last receipt arrived.
    pub(super) fn progressed_at(&self) -> Option<Instant> {
        self.receipts.back().map(|receipt| receipt.arrived_at)
    }

    /// Returns whether a receipt shows that the bookie has what was sent at this time.
    pub(super) fn has_arrived(&self, sent_at: Instant) -> bool {
        self.receipts.back().is_some_and(|receipt| receipt.request.sent_at > sent_at)
    }

    /// Returns when the bookie last received bytes that were ahead of an entry. Bytes behind the entry are no progress
    /// for it, because a bookie whose disk hangs still receives.
    pub(super) fn received_ahead_of(&self, sent_at: Instant) -> Option<Instant> {
        let ahead = self.receipts.partition_point(|receipt| receipt.request.sent_at <= sent_at);
        self.receipts.range(..ahead).next_back().map(|receipt| receipt.arrived_at)
    }

    fn resize(&mut self, bytes: u64, now: Instant) {
        self.bytes = bytes.min(BYTES_MAX);
        self.measured_at = now;
    }

    /// Returns how long the last receipt has taken.
    fn last_delay(&self) -> Duration {
        let Some(receipt) = self.receipts.back() else { return Duration::ZERO };
        receipt.arrived_at - receipt.request.sent_at
    }

    fn bytes_received_within(&self, period: Duration, now: Instant) -> u64 {
        let older = self.receipts.partition_point(|receipt| now - receipt.arrived_at > period);
        match (self.receipts.get(older), self.receipts.back()) {
            (Some(first), Some(last)) => last.request.end - first.request.start,
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_the_bytes_ahead_of_an_entry_extend_its_deadline() {
        let mut window = SendWindow::new();
        let start = Instant::now();
        let ahead = window.on_send(TURN_BYTES_MAX, start).unwrap();
        let sent_at = start + SECOND;
        let behind = window.on_send(TURN_BYTES_MAX, start + 2 * SECOND).unwrap();
        assert_eq!(window.received_ahead_of(sent_at), None);

        window.on_receipt(ahead, Duration::ZERO, start + 3 * SECOND);
        assert!(!window.has_arrived(sent_at));
        window.on_receipt(behind, Duration::ZERO, start + 4 * SECOND);
        assert!(window.has_arrived(sent_at));
        assert_eq!(window.received_ahead_of(sent_at), Some(start + 3 * SECOND));
    }

    #[test]
    fn the_window_of_a_distant_bookie_opens_within_a_few_round_trips() {
        let mut window = SendWindow::new();
        let mut now = Instant::now();
        let round_trip = Duration::from_millis(100);
        for _ in 0..7 {
            while !window.is_full() {
                window.on_send(window.turn_bytes(), now);
            }
            now += round_trip;
            window.on_receipt(window.sent_bytes, round_trip, now);
        }
        assert_eq!(window.bytes, BYTES_MAX);
    }

    #[test]
    fn a_slow_disk_limits_the_window_to_a_share_and_the_bytes_in_transit() {
        for (round_trip_ms, expected_kb) in [(0, 1000), (10, 4013)] {
            let mut window = SendWindow::new();
            let mut now = Instant::now();
            let round_trip = Duration::from_millis(round_trip_ms);
            // The disk takes 100 MB/s.
            for _ in 0..1000 {
                now += Duration::from_millis(3);
                let number = window.on_send(300_000, now).unwrap();
                window.on_receipt(number, round_trip, now);
                window.limit_to_share(1_000_000, round_trip, now);
            }
            assert_eq!(window.bytes / 1000, expected_kb);

            // The limit ends with the first receipt that has no share.
            let number = window.on_send(300_000, now).unwrap();
            window.on_receipt(number, round_trip, now);
            assert_eq!(window.bytes, BYTES_MAX);
        }
    }

    #[test]
    fn prompt_receipts_for_a_trickle_do_not_open_the_window() {
        let mut window = SendWindow::new();
        let mut now = Instant::now();
        for _ in 0..10_000 {
            now += Duration::from_millis(10);
            if let Some(number) = window.on_send(1000, now) {
                window.on_receipt(number, Duration::ZERO, now);
            }
        }
        assert_eq!(window.bytes, FIRST_BYTES);
    }
}
