//! What goes wrong, one kind a file. A seed determines a plan: which faults begin and end when. Each
//! fault has a seed of its own, so that the plan can be shortened without changing the rest.

use std::fmt::{self, Display, Formatter};
use std::mem;
use std::time::Duration;

use fastrand::Rng;

use crate::cluster::{Cluster, Shape};
use crate::world::CpuSpeed;

mod bad_links;
pub(crate) mod bit_rot;
mod clock_jump;
mod copied_disks;
mod full_disk;
mod kill;
pub(crate) mod lasting;
mod leader_transfer;
pub(crate) mod lost_disk;
mod lost_time;
mod partition;
mod replaced_member;
mod restart;
pub(crate) mod retention;
pub(crate) mod rollback;
mod slow_disk;
mod swapped_disks;
mod sync_error;
mod unreadable_files;

/// A fault while it lasts.
pub(crate) trait Fault: fmt::Debug {
    fn begin(&mut self, cluster: &mut Cluster);
    /// Repairs what the fault has broken.
    fn end(&mut self, cluster: &mut Cluster);

    /// Returns the servers whose processes may end by themselves: their disk is bad, or they are removed
    /// while they join.
    fn servers_that_may_end(&self) -> Vec<usize> {
        Vec::new()
    }

    /// Returns whether a bookie may refuse the writers of existing ledgers for good.
    fn fences_writers(&self) -> bool {
        false
    }

    /// Returns whether the unlucky bookie may lose what was synced.
    fn loses_data(&self) -> bool {
        false
    }
}

type NewFault = fn(&mut Rng, &Shape) -> Box<dyn Fault>;

/// Each kind, and how often it is chosen in comparison with the others.
const KINDS: [(&str, usize, NewFault); 17] = [
    ("bad links", 3, |random, shape| Box::new(bad_links::BadLinks::new(random, shape))),
    ("bit rot", 1, |random, shape| Box::new(bit_rot::BitRot::new(random, shape))),
    ("clock jump", 1, |random, shape| Box::new(clock_jump::ClockJump::new(random, shape))),
    ("full disk", 1, |random, shape| Box::new(full_disk::FullDisk::new(random, shape))),
    ("kill", 6, |random, shape| Box::new(kill::Kill::new(random, shape))),
    ("leader transfer", 1, |random, shape| {
        Box::new(leader_transfer::LeaderTransfer::new(random, shape))
    }),
    (LOST_DISK, 1, |random, shape| Box::new(lost_disk::LostDisk::new(random, shape))),
    ("partition", 4, |random, shape| Box::new(partition::Partition::new(random, shape))),
    ("replaced member", 2, |random, shape| {
        Box::new(replaced_member::ReplacedMember::new(random, shape))
    }),
    ("restart", 1, |random, shape| Box::new(restart::Restart::new(random, shape))),
    ("rollback", 1, |_, shape| Box::new(rollback::Rollback::new(shape))),
    ("slow disk", 2, |random, shape| Box::new(slow_disk::SlowDisk::new(random, shape))),
    ("slow machine", 1, |random, shape| {
        Box::new(lost_time::LostTime::new(random, shape, CpuSpeed::Tenth))
    }),
    ("suspension", 2, |random, shape| {
        Box::new(lost_time::LostTime::new(random, shape, CpuSpeed::Suspended))
    }),
    (SWAPPED_DISKS, 1, |random, shape| Box::new(swapped_disks::SwappedDisks::new(random, shape))),
    ("sync error", 1, |random, shape| Box::new(sync_error::SyncError::new(random, shape))),
    ("unreadable files", 1, |random, shape| {
        Box::new(unreadable_files::UnreadableFiles::new(random, shape))
    }),
];

const COPIED_DISKS: &str = "copied disks";
const LOST_DISK: &str = "lost disk";
const SWAPPED_DISKS: &str = "swapped disks";
/// The most faults in a plan.
pub(crate) const FAULTS_MAX: usize = 32;
/// The longest time that a fault lasts: longer than leases and requests to the metastore.
const DURATION_MAX: Duration = Duration::from_secs(15);
/// How long a bookie runs beside its copy at least. A disk that is older by less than 2 s may not notice that.
const COPIED_MIN: Duration = Duration::from_secs(3);

/// A fault that begins and ends at given times.
#[derive(Debug)]
pub(crate) struct PlannedFault {
    pub(crate) number: usize,
    pub(crate) kind: &'static str,
    pub(crate) begin: Duration,
    pub(crate) end: Duration,
    pub(crate) fault: Box<dyn Fault>,
}

/// Lets a plan begin now, instead of at the start of the simulation.
pub(crate) fn postpone(plan: &mut [PlannedFault]) {
    let delay = crate::world::elapsed();
    for fault in plan {
        fault.begin += delay;
        fault.end += delay;
    }
}

/// Returns the names of all kinds.
pub(crate) fn kinds() -> impl Iterator<Item = &'static str> {
    KINDS.into_iter().map(|(name, ..)| name).chain([COPIED_DISKS])
}

/// Plans the faults of a run that lasts so long.
pub(crate) fn plan(random: &mut Rng, shape: &Shape, duration: Duration) -> Vec<PlannedFault> {
    let count = random.usize(..=FAULTS_MAX);
    let new = |number| PlannedFault::new(number, random.fork(), shape, duration);
    let mut faults: Vec<_> = (0..count).map(new).collect();
    // Only one swap: after two that overlap, a disk could be in a third place.
    let mut is_first = true;
    faults.retain(|fault| fault.kind != SWAPPED_DISKS || mem::take(&mut is_first));
    // Apart from the others, so that there is at most one.
    let mut random = random.clone().fork();
    if count < FAULTS_MAX && random.u8(..4) == 0 {
        let copied = PlannedFault::copied_disks(count, random, shape, duration);
        // A bookie that has lost its disks is a new one, and its copy would be the old one.
        let overlaps = |fault: &PlannedFault| {
            fault.kind == LOST_DISK && fault.begin <= copied.end && copied.begin <= fault.end
        };
        if !faults.iter().any(overlaps) {
            faults.push(copied);
        }
    }
    faults
}

impl PlannedFault {
    /// Returns whether the fault leaves each disk with its bookie and its contents.
    pub(crate) fn keeps_disks(&self) -> bool {
        self.kind != SWAPPED_DISKS && !self.fault.loses_data()
    }

    fn new(number: usize, mut random: Rng, shape: &Shape, duration: Duration) -> Self {
        let each = |(kind, weight, new)| std::iter::repeat_n((kind, new), weight);
        let weighted: Vec<(&str, NewFault)> = KINDS.into_iter().flat_map(each).collect();
        let (kind, new) = weighted[random.usize(..weighted.len())];
        let (begin, end) = times(&mut random, duration);
        Self { number, kind, begin, end, fault: new(&mut random, shape) }
    }

    fn copied_disks(number: usize, mut random: Rng, shape: &Shape, duration: Duration) -> Self {
        let (begin, end) = times(&mut random, duration - COPIED_MIN);
        let end = end.max(begin + COPIED_MIN);
        let fault = Box::new(copied_disks::CopiedDisks::new(&mut random, shape));
        Self { number, kind: COPIED_DISKS, begin, end, fault }
    }
}

impl Display for PlannedFault {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self { number, kind, begin, end, fault } = self;
        write!(f, "{number}: {kind} from {begin:?} to {end:?}: {fault:?}")
    }
}

/// Chooses when a fault begins and ends.
fn times(random: &mut Rng, duration: Duration) -> (Duration, Duration) {
    let begin = duration.mul_f64(random.f64());
    (begin, duration.min(begin + DURATION_MAX.mul_f64(random.f64())))
}

/// Chooses some machines: mostly one, sometimes several, rarely all.
fn some(random: &mut Rng, machines: std::ops::Range<usize>) -> Vec<usize> {
    match random.u8(..10) {
        0 => machines.collect(),
        1..4 => machines.filter(|_| random.bool()).collect(),
        _ => random.choice(machines).into_iter().collect(),
    }
}
