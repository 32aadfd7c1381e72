//! The queue of a disk with limits of IOPS and throughput, such as a cloud volume.
//!
//! Accesses are served in their order of arrival, and each returns one latency after it was served. There is no page
//! cache for reads.
//!
//! Blocking work runs at one instant, although each of its accesses would wait for the previous one. So an access may
//! arrive in the future. Suppose that a job reads at 0 ms and at 9 ms. A write at 5 ms then waits only for the first
//! read. It is too late to delay the second read, but all that arrives after 9 ms waits for all three.

use std::collections::VecDeque;
use std::time::Duration;

/// A longer access counts as several operations.
const OPERATION_BYTES_MAX: usize = 256 << 10;

/// The limits of a volume, which reads and writes share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VolumeLimits {
    pub(crate) latency: Duration,
    pub(crate) bytes_per_second: u64,
    pub(crate) iops: u64,
}

impl VolumeLimits {
    /// Returns for how long one access occupies the volume.
    pub(crate) fn service_time(self, bytes: usize) -> Duration {
        let operations = bytes.div_ceil(OPERATION_BYTES_MAX).max(1) as u64;
        let by_operations = Duration::from_micros(operations * 1_000_000 / self.iops);
        let by_bytes = Duration::from_micros(bytes as u64 * 1_000_000 / self.bytes_per_second);
        by_operations.max(by_bytes)
    }
}

/// The accesses to one disk.
#[derive(Default)]
pub(super) struct Volume {
    /// When the accesses that have left `upcoming` are served.
    busy_until: Duration,
    /// Sorted by arrival.
    upcoming: VecDeque<Access>,
}

struct Access {
    arrives_at: Duration,
    service_time: Duration,
}

impl Access {
    fn served_at(&self, busy_until: Duration) -> Duration {
        busy_until.max(self.arrives_at) + self.service_time
    }
}

impl Volume {
    /// Queues an access, and returns when it has been served.
    pub(super) fn push(
        &mut self,
        now: Duration,
        arrives_at: Duration,
        service_time: Duration,
    ) -> Duration {
        assert!(arrives_at >= now, "an access cannot arrive in the past");
        while let Some(access) = self.upcoming.front()
            && access.arrives_at <= now
        {
            self.busy_until = access.served_at(self.busy_until);
            self.upcoming.pop_front();
        }

        let index = self.upcoming.partition_point(|access| access.arrives_at <= arrives_at);
        self.upcoming.insert(index, Access { arrives_at, service_time });
        let mut served_at = self.busy_until;
        for access in self.upcoming.range(..=index) {
            served_at = access.served_at(served_at);
        }
        served_at
    }
}

#[test]
fn an_access_waits_for_those_that_arrive_before_it() {
    let ms = Duration::from_millis;
    let limits = VolumeLimits { latency: ms(1), bytes_per_second: 125_000_000, iops: 500 };
    let read = limits.service_time(1_000_000);
    let write = limits.service_time(4096);
    let mut volume = Volume::default();
    assert_eq!(volume.push(ms(0), ms(0), read), ms(8));
    assert_eq!(volume.push(ms(0), ms(9), read), ms(17));
    assert_eq!(volume.push(ms(5), ms(5), write), ms(10));
    assert_eq!(volume.push(ms(11), ms(11), write), ms(20));
    assert_eq!(volume.push(ms(30), ms(30), write), ms(32));
}
