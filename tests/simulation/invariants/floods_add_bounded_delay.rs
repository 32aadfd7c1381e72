//! A client that appends more than a disk can write delays the appends of others by a bounded time. The bound does not
//! come from leaving the disk idle, or from starving one of the floods.

use std::time::Duration;

use crate::world::VolumeLimits;

/// How much of each flood may be written ahead of another client's append, on a cloud volume.
const AHEAD_BYTES_MAX: usize = 2 << 20;
/// The part of an equal share of the volume's throughput that each flood must get.
const THROUGHPUT_MIN: f64 = 0.8;

/// What was observed while clients flooded one volume.
#[derive(Debug)]
pub(crate) struct Floods {
    pub(crate) volume: VolumeLimits,
    /// The confirmed bytes per second of each flood.
    pub(crate) rates: Vec<f64>,
    /// The longest append of the other client, before the floods and beside them.
    pub(crate) usual_latency: Duration,
    pub(crate) latency: Duration,
}

pub(crate) fn check(seen: &Floods) -> Result<(), String> {
    let floods = seen.rates.len();
    let latency_max = seen.usual_latency + seen.volume.service_time(floods * AHEAD_BYTES_MAX);
    if seen.latency > latency_max {
        return Err(format!("an append took more than {latency_max:?}: {seen:?}"));
    }
    let rate_min = THROUGHPUT_MIN * seen.volume.bytes_per_second as f64 / floods as f64;
    if seen.rates.iter().any(|rate| *rate < rate_min) {
        return Err(format!("a flood got less than {rate_min:.0} bytes/s: {seen:?}"));
    }
    Ok(())
}
