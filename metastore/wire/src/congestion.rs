//! Congestion control that distinguishes full links from lossy ones.

use std::{
    any::Any,
    mem,
    str::FromStr,
    sync::Arc,
    time::{Duration, Instant},
};

use quinn::congestion::{Controller, ControllerFactory, Cubic, CubicConfig};
use quinn_proto::RttEstimator;

/// The initial congestion window. An entry of 64 KiB is sent within the first round trip, pacing
/// included.
const INITIAL_WINDOW_BYTES: u64 = 256 << 10;

/// A path is congested once its queue delays packets by a fifth of the round-trip time, and by at
/// least this much.
const QUEUE_DELAY_MIN: Duration = Duration::from_millis(1);

/// The delay is the shortest of at least this many packets within at least one round trip. Single
/// packets are also delayed by acknowledgements that are held back, and by busy processors.
const SAMPLES_MIN: u32 = 8;

/// The share of lost packets is an average over about this many.
const LOSS_PACKETS: f64 = 1024.0;

/// The share of lost packets above which a path counts as congested, although its delay has not grown: its queue may
/// be too short to notice. It is written as a percentage, such as `8%`.
///
/// The default is 1.65 %, so a link that loses one packet in a hundred for other reasons keeps its throughput. A higher
/// limit helps on a link that loses more, but takes bandwidth from TCP on a link that is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LossLimit {
    hundredths_of_a_percent: u16,
}

impl LossLimit {
    fn share(self) -> f64 {
        f64::from(self.hundredths_of_a_percent) / 10_000.0
    }
}

impl Default for LossLimit {
    fn default() -> Self {
        Self { hundredths_of_a_percent: 165 }
    }
}

impl FromStr for LossLimit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let percent = text.trim().strip_suffix('%').and_then(|it| it.trim().parse::<f64>().ok());
        let percent = percent.filter(|percent| (0.0..=25.0).contains(percent));
        let percent =
            percent.ok_or("a loss limit must be a percentage from 0% to 25%, such as 8%")?;
        #[expect(clippy::cast_possible_truncation, reason = "the range is checked")]
        Ok(Self { hundredths_of_a_percent: (percent * 100.0).round() as u16 })
    }
}

/// Counts the packets of a connection that its peer has acknowledged.
pub(crate) fn acknowledged_packets(connection: &quinn::Connection) -> u64 {
    let controller = connection.congestion_state().into_any().downcast::<LossTolerant>();
    controller.map_or(0, |controller| controller.acknowledged)
}

/// Creates the congestion controller of each connection.
pub(crate) struct LossTolerantFactory(pub(crate) LossLimit);

impl ControllerFactory for LossTolerantFactory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let mut config = CubicConfig::default();
        config.initial_window(INITIAL_WINDOW_BYTES);
        Box::new(LossTolerant {
            cubic: Cubic::new(Arc::new(config), now, mtu),
            mtu: mtu.into(),
            acknowledged: 0,
            // `Duration::MAX` stands for no sample yet: the first round-trip time replaces it.
            rtt_min: Duration::MAX,
            previous_rtt_min: Duration::MAX,
            current_rtt_min: Duration::MAX,
            samples: 0,
            period_end: now,
            loss: 0.0,
            loss_max: self.0.share(),
        })
    }
}

/// Controls congestion by CUBIC (RFC 9438), but takes a lost packet for congestion only if the
/// path's queue has grown too.
///
/// CUBIC alone reduces its rate with every loss, and so becomes very slow on a link that loses one
/// packet in a hundred. Where packets are lost because the link is full, this controller behaves
/// like CUBIC if the queue is long enough to show in the delay. Behind a shorter one, only the
/// [`LossLimit`] slows it down, so it takes more of the link than TCP does.
#[derive(Clone)]
struct LossTolerant {
    cubic: Cubic,
    mtu: u64,
    /// The number of packets that the peer has acknowledged.
    acknowledged: u64,
    /// The lowest smoothed round-trip time, which is that of an empty queue. Single samples are not
    /// used, because they can be too short: quinn reads the clock before it reads the packet.
    rtt_min: Duration,
    /// The shortest round trip in the previous sampling period.
    previous_rtt_min: Duration,
    /// The shortest round trip in the current sampling period.
    current_rtt_min: Duration,
    /// The samples of the current period.
    samples: u32,
    /// The earliest end of the current period.
    period_end: Instant,
    /// The share of lost packets, as a moving average.
    loss: f64,
    loss_max: f64,
}

impl LossTolerant {
    fn is_congested(&self) -> bool {
        let recent_rtt_min = self.previous_rtt_min.min(self.current_rtt_min);
        let queue_delay = recent_rtt_min.saturating_sub(self.rtt_min);
        queue_delay > QUEUE_DELAY_MIN.max(self.rtt_min / 5) || self.loss > self.loss_max
    }
}

impl Controller for LossTolerant {
    /// Updates the two signs of congestion: the recent round-trip time (RTT) against the lowest ever, which shows a
    /// growing queue, and the share of lost packets.
    fn on_ack(
        &mut self,
        now: Instant,
        sent_at: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.acknowledged += 1;
        self.rtt_min = self.rtt_min.min(rtt.get());
        self.current_rtt_min = self.current_rtt_min.min(now.saturating_duration_since(sent_at));
        self.samples += 1;

        // Begin the next sampling period once this one has enough packets and has lasted a round trip.
        if self.samples >= SAMPLES_MIN && now >= self.period_end {
            self.previous_rtt_min = mem::replace(&mut self.current_rtt_min, Duration::MAX);
            self.samples = 0;
            self.period_end = now + rtt.get();
        }

        // An acknowledged packet lowers the moving average of the loss.
        self.loss -= self.loss / LOSS_PACKETS;
        self.cubic.on_ack(now, sent_at, bytes, app_limited, rtt);
    }

    /// Lets CUBIC reduce the window, unless the link seems to be only lossy and not full.
    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent_at: Instant,
        is_persistent_congestion: bool,
        lost_bytes: u64,
    ) {
        // `loss` is the share of lost packets, as a moving average over about `LOSS_PACKETS` packets.
        let lost_packets = lost_bytes as f64 / self.mtu as f64;
        self.loss += lost_packets / LOSS_PACKETS;

        // An event without a loss is an ECN mark, by which a router reports that its queue grows.
        let is_marked = lost_bytes == 0;
        if is_marked || is_persistent_congestion || self.is_congested() {
            // This reduction answers the loss so far. Without the cap, the next lost packet would
            // reduce the window again.
            self.loss = self.loss.min(self.loss_max / 2.0);
            self.cubic.on_congestion_event(now, sent_at, is_persistent_congestion, lost_bytes);
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.mtu = mtu.into();
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a controller with these lowest and recent round-trip times.
    fn controller(rtt_min_us: u64, recent_rtt_us: u64) -> LossTolerant {
        let controller =
            Arc::new(LossTolerantFactory(LossLimit::default())).build(Instant::now(), 1200);
        let controller = *controller.into_any().downcast::<LossTolerant>().unwrap();
        LossTolerant {
            rtt_min: Duration::from_micros(rtt_min_us),
            previous_rtt_min: Duration::from_micros(recent_rtt_us),
            current_rtt_min: Duration::from_micros(recent_rtt_us),
            ..controller
        }
    }

    /// Returns whether losing this many packets one after the other reduces the window.
    fn reduces_window(mut controller: LossTolerant, lost_packets: u32) -> bool {
        let before = controller.window();
        let sent = Instant::now();
        for _ in 0..lost_packets {
            controller.on_congestion_event(sent, sent, false, 1200);
        }
        controller.window() < before
    }

    #[test]
    fn lost_packet_means_congestion_only_if_the_queue_has_grown() {
        assert!(!reduces_window(controller(500, 1400), 1));
        assert!(reduces_window(controller(500, 1600), 1));
        assert!(!reduces_window(controller(100_000, 119_000), 1));
        assert!(reduces_window(controller(100_000, 121_000), 1));
    }

    #[test]
    fn many_lost_packets_mean_congestion_without_a_queue() {
        assert!(!reduces_window(controller(500, 500), 16));
        assert!(reduces_window(controller(500, 500), 17));
    }

    #[test]
    fn a_higher_limit_tolerates_more_lost_packets() {
        let loss_max = "8%".parse::<LossLimit>().unwrap().share();
        assert!(!reduces_window(LossTolerant { loss_max, ..controller(500, 500) }, 81));
        assert!(reduces_window(LossTolerant { loss_max, ..controller(500, 500) }, 82));
        assert_eq!(" 1.65 %".parse(), Ok(LossLimit::default()));
        for invalid in ["8", "0.08", "26%", "-1%", "NaN%", ""] {
            assert!(invalid.parse::<LossLimit>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn ecn_marks_mean_congestion() {
        let mut controller = controller(500, 500);
        let before = controller.window();
        let now = Instant::now();
        controller.on_congestion_event(now, now, false, 0);
        assert!(controller.window() < before);
    }
}
