//! The faults of a run about retention: a few ordinary ones, one wrong clock at a time, and slow links of the bookie
//! that enforces the policies.

use std::time::Duration;

use fastrand::Rng;

use super::bad_links::BadLinks;
use super::clock_jump::{ClockJump, SECONDS_MAX};
use super::{Fault, PlannedFault, times};
use crate::cluster::Shape;

/// The kinds that lose no data, and make no server exit.
const ORDINARY: [&str; 8] = [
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
/// How far a bookie's clock may be ahead. The records that it has timed are kept that much longer.
const BOOKIE_AHEAD_SECONDS_MAX: i64 = 30;

pub(crate) fn plan(
    random: &mut Rng,
    shape: &Shape,
    enforcer: usize,
    duration: Duration,
) -> Vec<PlannedFault> {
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
    let mut begin = Duration::ZERO;
    while begin < duration {
        let end = duration.min(begin + Duration::from_millis(random.u64(4000..20_000)));
        let (machine, ahead_max) = match random.u8(..3) == 0 {
            true => (bookie, BOOKIE_AHEAD_SECONDS_MAX),
            false => (random.usize(shape.clients()), SECONDS_MAX),
        };
        let seconds =
            if random.bool() { random.i64(1..ahead_max) } else { -random.i64(1..SECONDS_MAX) };
        add("wrong clock", (begin, end), Box::new(ClockJump::of(machine, seconds)));
        begin = end + Duration::from_millis(1);
    }
    faults.iter_mut().enumerate().for_each(|(number, fault)| fault.number = number);
    faults
}
