//! Derives rates and latencies from the counters of the bookies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use inkfast::Client;
use inkfast::ledger::BookieId;
use inkfast_control::health::Members;
use inkfast_protocol::messages::{BUCKETS_PER_DOUBLING, DirectoryLoad, Load};
use serde::Serialize;
use tokio::time::{Instant, timeout};
use uuid::Uuid;

/// How long a bookie may take to report its load, and the metastore to list the bookies.
const DEADLINE: Duration = Duration::from_secs(1);

pub(crate) type MemberLoads = BTreeMap<Uuid, f64>;

#[derive(Default)]
pub(crate) struct Loads {
    /// The bookies that have responded.
    pub(crate) bookies: BTreeMap<BookieId, BookieLoad>,
    /// The write latency over all of them.
    pub(crate) latency: Latency,
    /// The registered bookies that have not responded. A scan takes longer to find them.
    pub(crate) unresponsive: BTreeSet<BookieId>,
}

#[derive(Clone, Serialize)]
pub(crate) struct BookieLoad {
    #[serde(flatten)]
    pub(crate) rates: Rates,
    directories: Vec<Directory>,
    clients: Vec<String>,
}

/// The load between two samples. Null after a start.
#[derive(Clone, Copy, Default, Serialize)]
pub(crate) struct Rates {
    pub(crate) entries_per_second: Option<f64>,
    pub(crate) bytes_per_second: Option<f64>,
    pub(crate) read_bytes_per_second: Option<f64>,
    pub(crate) write_latency: Latency,
    pub(crate) journal_latency: Latency,
    response_ms: f64,
}

#[derive(Clone, Serialize)]
struct Directory {
    path: String,
    capacity_bytes: Option<u64>,
    free_bytes: Option<u64>,
    writable: bool,
    journal_latency: Latency,
}

/// Null without a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Latency {
    pub(crate) p50_ms: Option<f64>,
    pub(crate) p99_ms: Option<f64>,
}

/// A bookie's counters.
pub(crate) struct Sample {
    pub(crate) load: Load,
    pub(crate) response_time: Duration,
    at: Instant,
}

/// Keeps the previous samples.
#[derive(Default)]
pub(super) struct LoadReader {
    bookies: Vec<BookieId>,
    previous: BTreeMap<BookieId, Sample>,
}

/// Counts of latencies, in the buckets of [`DirectoryLoad`].
#[derive(Default)]
struct Histogram(Vec<u64>);

/// Asks a bookie for its counters. Returns `None` if it does not respond.
pub(crate) async fn sample(client: &Client, bookie: BookieId) -> Option<Sample> {
    let since = Instant::now();
    let load = timeout(DEADLINE, client.bookie_load(bookie)).await.ok()?.ok()?;
    Some(Sample { load, response_time: since.elapsed(), at: Instant::now() })
}

/// Returns how many Raft entries each member has applied per second.
///
/// A member is left out if either check lacks its applied index, or if that index has decreased.
pub(super) fn of_members(previous: &Members, current: &Members, elapsed: Duration) -> MemberLoads {
    let applied_index = |members: &Members, id| {
        let member = members.all.iter().find(|member| member.id == id)?;
        member.report.as_ref().ok()?.status.applied
    };
    let seconds = elapsed.as_secs_f64();

    let mut loads = MemberLoads::new();
    for member in &current.all {
        if let Some(before) = applied_index(previous, member.id)
            && let Some(now) = applied_index(current, member.id)
            && now >= before
        {
            loads.insert(member.id, (now - before) as f64 / seconds);
        }
    }
    loads
}

impl LoadReader {
    /// Samples the counters of all running bookies, and returns their loads since the previous call.
    pub(super) async fn read(&mut self, client: &Client) -> Loads {
        // If the metastore does not respond, ask the bookies of the last round, because writes continue without it.
        if let Ok(Ok(running)) = timeout(DEADLINE, client.catalog().registrations()).await {
            self.bookies = running.into_iter().map(|(bookie, _)| bookie).collect();
        }
        let requests: Vec<_> = self.bookies.iter().map(|bookie| sample(client, *bookie)).collect();
        let responses = join_all(requests).await;

        let mut samples = BTreeMap::new();
        let mut unresponsive = BTreeSet::new();
        for (&bookie, response) in self.bookies.iter().zip(responses) {
            if let Some(sample) = response {
                samples.insert(bookie, sample);
            } else {
                unresponsive.insert(bookie);
            }
        }
        Loads { unresponsive, ..self.compare(samples) }
    }

    /// Returns the loads between the previous samples and these, which it keeps for the next call.
    ///
    /// The caller fills in `unresponsive`.
    fn compare(&mut self, samples: BTreeMap<BookieId, Sample>) -> Loads {
        let mut bookies = BTreeMap::new();
        let mut cluster_writes = Histogram::default();
        for (bookie, now) in &samples {
            // The counters begin at zero in a new process.
            let is_same_process = |earlier: &&Sample| {
                earlier.load.adds <= now.load.adds && earlier.load.read_bytes <= now.load.read_bytes
            };
            let before = self.previous.get(bookie).filter(is_same_process);
            bookies.insert(*bookie, BookieLoad::between(before, now, &mut cluster_writes));
        }

        self.previous = samples;
        Loads { bookies, latency: cluster_writes.latency(), unresponsive: BTreeSet::new() }
    }
}

impl BookieLoad {
    /// Returns a bookie's load between two samples. Without `before`, the rates and latencies are unknown. Also adds
    /// the bookie's write latencies to `cluster_writes`.
    fn between(before: Option<&Sample>, now: &Sample, cluster_writes: &mut Histogram) -> Self {
        let rate = |counter: fn(&Load) -> u64| {
            let before = before?;
            let growth = counter(&now.load).checked_sub(counter(&before.load))?;
            Some(growth as f64 / (now.at - before.at).as_secs_f64())
        };

        // A bookie reports latencies per directory. Measuring a directory also adds them to these sums.
        let mut bookie_writes = Histogram::default();
        let mut bookie_journals = Histogram::default();
        let measure_directory = |current: &DirectoryLoad| {
            let mut directory_journal = Histogram::default();
            if let Some(before) = before
                && let Some(earlier) =
                    before.load.directories.iter().find(|it| it.path == current.path)
            {
                for sum in [&mut bookie_writes, &mut *cluster_writes] {
                    sum.add_growth(&earlier.add_histogram, &current.add_histogram);
                }
                for sum in [&mut directory_journal, &mut bookie_journals] {
                    sum.add_growth(&earlier.journal_histogram, &current.journal_histogram);
                }
            }
            Directory {
                path: current.path.clone(),
                capacity_bytes: current.capacity_bytes,
                free_bytes: current.free_bytes,
                writable: current.is_writable,
                journal_latency: directory_journal.latency(),
            }
        };
        let directories: Vec<_> = now.load.directories.iter().map(measure_directory).collect();

        let rates = Rates {
            entries_per_second: rate(|load| load.added_entries),
            bytes_per_second: rate(|load| load.added_bytes),
            read_bytes_per_second: rate(|load| load.read_bytes),
            write_latency: bookie_writes.latency(),
            journal_latency: bookie_journals.latency(),
            response_ms: now.response_time.as_secs_f64() * 1000.0,
        };
        Self { rates, directories, clients: now.load.clients.clone() }
    }
}

impl Histogram {
    fn add_growth(&mut self, before: &[u64], now: &[u64]) {
        self.0.resize(self.0.len().max(now.len()), 0);
        for (bucket, (sum, count)) in self.0.iter_mut().zip(now).enumerate() {
            *sum += count.saturating_sub(before.get(bucket).copied().unwrap_or_default());
        }
    }

    fn latency(&self) -> Latency {
        Latency { p50_ms: self.quantile_ms(0.5), p99_ms: self.quantile_ms(0.99) }
    }

    /// Finds the bucket of a quantile, and interpolates within it. The scale is logarithmic: the position `p` stands
    /// for `2^(p / BUCKETS_PER_DOUBLING)` microseconds. Returns `None` if the histogram is empty.
    ///
    /// With the counts `[6, 4]`, the quantile 0.8 is the 8th of 10 values. That is the 2nd of the 4 in bucket 1, so its
    /// position is 1.5.
    fn quantile_ms(&self, quantile: f64) -> Option<f64> {
        let mut remaining_rank = self.0.iter().sum::<u64>() as f64 * quantile;
        for (bucket, count) in self.0.iter().enumerate().filter(|(_, count)| **count > 0) {
            if remaining_rank <= *count as f64 {
                let position = bucket as f64 + remaining_rank / *count as f64;
                return Some((position / BUCKETS_PER_DOUBLING).exp2() / 1000.0);
            }
            remaining_rank -= *count as f64;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOOKIE: BookieId = BookieId(Uuid::nil());

    /// Returns the loads after a sample at each second.
    fn after(loads: impl IntoIterator<Item = Load>) -> Loads {
        let (mut reader, start) = (LoadReader::default(), Instant::now());
        let compare = |(load, second)| {
            let at = start + Duration::from_secs(second);
            reader.compare([(BOOKIE, Sample { load, response_time: Duration::ZERO, at })].into())
        };
        loads.into_iter().zip(0..).map(compare).collect::<Vec<_>>().pop().unwrap()
    }

    /// A bookie with these numbers of writes of about 1 ms and about 65 ms.
    fn load(fast: u64, slow: u64) -> Load {
        let add_histogram = [&[0; 40][..], &[fast], &[0; 23], &[slow]].concat();
        let directories = vec![DirectoryLoad { add_histogram, ..DirectoryLoad::default() }];
        Load { adds: fast + slow, added_entries: fast + slow, directories, ..Load::default() }
    }

    #[test]
    fn latencies_and_rates_are_those_between_two_samples() {
        let loads = after([load(0, 1000), load(98, 1002)]);
        assert_eq!(loads.bookies[&BOOKIE].rates.entries_per_second, Some(100.0));
        let Latency { p50_ms, p99_ms } = loads.latency;
        assert!((1.024..1.22).contains(&p50_ms.unwrap()), "{p50_ms:?}");
        assert!((65.5..78.0).contains(&p99_ms.unwrap()), "{p99_ms:?}");
    }

    #[test]
    fn unknown_figures_are_not_zero() {
        for loads in [after([load(5, 5)]), after([load(50, 50), load(5, 5)])] {
            assert_eq!(loads.bookies[&BOOKIE].rates.entries_per_second, None);
            assert_eq!(loads.latency, Latency::default());
        }
    }
}
