//! The faults of a run about retention: a few ordinary ones, one wrong clock at a time, and slow links of the bookie
//! that enforces the policies.

use std::time::Duration;

use fastrand::Rng;

use super::bad_links::BadLinks;
use super::clock_jump::{ClockJump, SECONDS_MAX};
use super::{Fault, PlannedFault, times};
use crate::cluster::Shape;

/// The kinds that lose no data, and make no server exit.
pub(crate) const ORDINARY: [&str; 8] = [
    "bad links",
    "kill",
    "leader transfer",
    "partition",
    "restart",
    "slow disk",
    "slow machine",
    "suspension",
];
const ORDINARY_MAX: usize = 5;

/// Returns the faults, and the last time at which a bookie's clock is ahead.
pub(crate) fn plan(
    random: &mut Rng,
    shape: &Shape,
    enforcer: usize,
    duration: Duration,
) -> (Vec<PlannedFault>, Duration) {
    let mut faults = super::plan(random, shape, duration);
    faults.retain(|fault| ORDINARY.contains(&fault.kind));
    faults.truncate(random.usize(..=ORDINARY_MAX));
    let mut add = |kind, (begin, end), fault: Box<dyn Fault>| {
        faults.push(PlannedFault { number: 0, kind, begin, end, fault });
    };
    for _ in 0..random.usize(..3) {
        let links = BadLinks::slow(enforcer, shape, random.u64(20..300));
        add("slow enforcer", times(random, duration), Box::new(links));
    }
    // Always the same one: a slow reading of all clocks could otherwise find two wrong ones.
    let bookie = if random.bool() { enforcer } else { random.usize(shape.bookies()) };
    let (mut begin, mut ahead_until) = (Duration::ZERO, Duration::ZERO);
    while begin < duration {
        let end = duration.min(begin + Duration::from_millis(random.u64(2000..12_000)));
        let machine = if random.bool() { bookie } else { random.usize(shape.clients()) };
        let seconds_max = [10, SECONDS_MAX, SECONDS_MAX][random.usize(..3)];
        let seconds = random.i64(-seconds_max..seconds_max);
        if machine == bookie && seconds > 0 {
            ahead_until = end;
        }
        add("wrong clock", (begin, end), Box::new(ClockJump::of(machine, seconds)));
        begin = end + Duration::from_millis(1);
    }
    faults.iter_mut().enumerate().for_each(|(number, fault)| fault.number = number);
    (faults, ahead_until)
}
