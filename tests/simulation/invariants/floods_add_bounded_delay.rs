//! A client that appends more than a disk can write delays the appends of others by a bounded time. The bound does not
//! come from leaving the disk idle, or from starving one of the floods.

use std::time::Duration;

use crate::world::VolumeLimits;

/// How much of each flood may be written ahead of another client's append, on a cloud volume.
const AHEAD_BYTES_MAX: usize = 2 << 20;
/// An append that just misses a full batch begins the next one, and so also waits for the later arrivals in that batch.
const BATCH_BYTES: usize = 4 << 20;
/// The part of an equal share of the volume's throughput that each flood must get.
const THROUGHPUT_MIN: f64 = 0.8;

/// What was observed while clients flooded one volume.
#[derive(Debug)]
pub(crate) struct Floods {
    pub(crate) volume: VolumeLimits,
    /// The confirmed bytes per second of each flood.
    pub(crate) rates: Vec<f64>,
    /// The longest append of the other client before the floods.
    pub(crate) usual_latency: Duration,
    /// Its appends beside them.
    pub(crate) median: Duration,
    pub(crate) longest: Duration,
}

pub(crate) fn check(seen: &Floods) -> Result<(), String> {
    let floods = seen.rates.len();
    let median_max = seen.usual_latency + seen.volume.service_time(floods * AHEAD_BYTES_MAX);
    if seen.median > median_max {
        return Err(format!("the median append took more than {median_max:?}: {seen:?}"));
    }
    let latency_max = median_max + seen.volume.service_time(BATCH_BYTES);
    if seen.longest > latency_max {
        return Err(format!("an append took more than {latency_max:?}: {seen:?}"));
    }
    let rate_min = THROUGHPUT_MIN * seen.volume.bytes_per_second as f64 / floods as f64;
    if seen.rates.iter().any(|rate| *rate < rate_min) {
        return Err(format!("a flood got less than {rate_min:.0} bytes/s: {seen:?}"));
    }
    Ok(())
}
