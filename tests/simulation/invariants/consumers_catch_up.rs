//! Consumers that are behind catch up whenever the disks have room, and the appends' p90 at most doubles meanwhile.
//!
//! Loads are measured in volumes: a load of 0.5 keeps one volume busy for half of the time. Suppose that writes leave
//! 2.7 of three volumes. Reads must get a third of that, or 0.9. If the consumers need 0.3 to keep pace, the other 0.6
//! reduce their lag by 2 s in each second.

use std::time::Duration;

/// The part of the volumes' idle time that reads must get.
const ROOM_USED_MIN: f64 = 1.0 / 3.0;
/// The time for opening the log, and for the read limit to adapt.
const START_TIME: Duration = Duration::from_secs(1);

/// What was observed while consumers caught up.
#[derive(Debug)]
pub(crate) struct CatchUp {
    /// The volumes that the writes leave idle.
    pub(crate) room: f64,
    /// The volumes that all consumers need to keep pace with the writer.
    pub(crate) demand: f64,
    pub(crate) initial_lag: Duration,
    pub(crate) took: Duration,
    pub(crate) usual_p90: Duration,
    pub(crate) p90: Duration,
}

pub(crate) fn check(seen: &CatchUp) -> Result<(), String> {
    let surplus = seen.room * ROOM_USED_MIN - seen.demand;
    assert!(surplus > 0.0, "the disks have no room: {seen:?}");
    let time_max = START_TIME + seen.initial_lag.mul_f64(seen.demand / surplus);
    if seen.took > time_max {
        return Err(format!("the consumers did not catch up in {time_max:?}: {seen:?}"));
    }
    if seen.p90 > 2 * seen.usual_p90 {
        return Err(format!("the consumers more than doubled the p90 of appends: {seen:?}"));
    }
    Ok(())
}
