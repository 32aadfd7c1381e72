//! Several clients share bookies whose disks have limits of IOPS and throughput.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::{join_all, try_join_all};
use inkfast::ledger::{CreateOptions, LedgerId};
use inkfast::{Log, LogOptions, Replication};
use inkfast_catalog::repair::RepairSettings;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{interval, sleep, timeout};

use crate::invariants::consumers_catch_up::{self, CatchUp};
use crate::invariants::floods_add_bounded_delay::{self, Floods};
use crate::process::simulate;
use crate::scenario::Scenario;
use crate::world::{VolumeLimits, elapsed};

/// A cloud volume at a fifth of its speed. Less data saturates it, and the clock's step of 1 ms distorts it less.
const VOLUME: VolumeLimits =
    VolumeLimits { latency: Duration::from_millis(5), bytes_per_second: 25_000_000, iops: 600 };

/// These records bypass a bookie's cache while nobody reads.
const LARGE: SteadyLoad =
    SteadyLoad { log: "large", record_bytes: 64 << 10, period: Duration::from_millis(29) };
/// These are cached, and so evict all that is older than 3 s.
const MEDIUM: SteadyLoad =
    SteadyLoad { log: "medium", record_bytes: 24 << 10, period: Duration::from_millis(19) };
/// Other records lie between these, so each takes a disk access of its own.
const SMALL: SteadyLoad =
    SteadyLoad { log: "small", record_bytes: 1 << 10, period: Duration::from_millis(37) };

const FLOOD_RECORD_BYTES: usize = 64 << 10;
/// The records that a flood keeps in flight.
const FLOOD_WINDOW: usize = 128;

/// A log that gets one record in each period.
#[derive(Clone, Copy)]
struct SteadyLoad {
    log: &'static str,
    record_bytes: usize,
    period: Duration,
}

impl SteadyLoad {
    /// Returns the part of a volume's time that it takes to write these records one by one, or to read them.
    fn utilisation(self) -> f64 {
        VOLUME.service_time(self.record_bytes).div_duration_f64(self.period)
    }
}

/// What a writer has observed. Clones share it.
#[derive(Clone, Default)]
struct Progress {
    confirmed: Arc<Mutex<usize>>,
    latencies: Arc<Mutex<Vec<Duration>>>,
}

impl Progress {
    fn confirmed(&self) -> usize {
        *self.confirmed.lock()
    }

    /// Returns these percentiles of the latencies since the previous call.
    fn take_percentiles<const N: usize>(&self, percents: [usize; N]) -> [Duration; N] {
        let mut latencies = mem::take(&mut *self.latencies.lock());
        assert!(!latencies.is_empty(), "no append was confirmed");
        latencies.sort_unstable();
        percents.map(|percent| latencies[(latencies.len() - 1) * percent / 100])
    }
}

fn start<const CLIENTS: usize>(bookies: usize) -> (Scenario, [usize; CLIENTS]) {
    Scenario::start_after(1, bookies, |cluster| {
        for bookie in cluster.shape.bookies() {
            cluster.disk(bookie, 0).set_capacity_bytes(Some(4 << 30));
            cluster.machine(bookie).disks.set_limits(VOLUME);
        }
    })
}

/// Returns a log that has a replica on each bookie.
fn log_on_all_bookies(scenario: &Scenario, client: usize, name: &str) -> Log {
    let bookies = scenario.cluster.shape.bookies;
    let replication = Replication::new(bookies, bookies, bookies / 2 + 1).unwrap();
    scenario
        .client(client)
        .log(name)
        .with_options(LogOptions::default().with_replication(replication))
}

fn begin_steady_load(scenario: &mut Scenario, client: usize, load: SteadyLoad) -> Progress {
    let log = log_on_all_bookies(scenario, client, load.log);
    begin_steady_load_on(scenario, client, load, log)
}

fn begin_steady_load_on(
    scenario: &mut Scenario,
    client: usize,
    load: SteadyLoad,
    log: Log,
) -> Progress {
    let writer =
        scenario.finish(scenario.begin(client, async move { log.take_over().await.unwrap() }));
    let progress = Progress::default();
    let Progress { confirmed, latencies } = progress.clone();
    scenario.begin(client, async move {
        let mut ticks = interval(load.period);
        loop {
            ticks.tick().await;
            let since = elapsed();
            writer.append(vec![7; load.record_bytes]).await.unwrap().await.unwrap();
            *confirmed.lock() += 1;
            latencies.lock().push(elapsed() - since);
        }
    });
    progress
}

fn begin_flood(scenario: &Scenario, client: usize) -> Progress {
    let log = log_on_all_bookies(scenario, client, &format!("flood-{client}"));
    let progress = Progress::default();
    let confirmed = Arc::clone(&progress.confirmed);
    scenario.begin(client, async move {
        let writer = log.take_over().await.unwrap();
        let mut in_flight = VecDeque::new();
        loop {
            while in_flight.len() < FLOOD_WINDOW {
                in_flight.push_back(writer.append(vec![7; FLOOD_RECORD_BYTES]).await.unwrap());
            }
            in_flight.pop_front().unwrap().await.unwrap();
            *confirmed.lock() += 1;
        }
    });
    progress
}

/// Tails a log from its start, until all confirmed records have arrived.
async fn catch_up(log: &Log, writer: &Progress) {
    let mut records = log.tail(0);
    let mut received = 0;
    while received < writer.confirmed() {
        records.try_next().await.unwrap().unwrap();
        received += 1;
    }
}

/// Writes `bulk` and small records, and starts four consumers of one of the two logs 8 s late.
fn consume_late(bulk: SteadyLoad, consumed: SteadyLoad) {
    const BOOKIES: usize = 3;
    const CONSUMERS: usize = 4;
    let initial_lag = Duration::from_secs(8);
    let (mut scenario, [producer, consumer]) = start(BOOKIES);
    let bulk_writer = begin_steady_load(&mut scenario, producer, bulk);
    let small = begin_steady_load(&mut scenario, producer, SMALL);
    scenario.cluster.run_for(initial_lag);
    let [usual_p90] = small.take_percentiles([90]);

    let log = scenario.client(consumer).log(consumed.log);
    let writer = if consumed.log == bulk.log { bulk_writer } else { small.clone() };
    let since = elapsed();
    scenario.finish(scenario.begin(consumer, async move {
        let consumers = join_all((0..CONSUMERS).map(|_| catch_up(&log, &writer)));
        timeout(3 * initial_lag, consumers).await.expect("the consumers stay behind");
    }));

    let [p90] = small.take_percentiles([90]);
    let seen = CatchUp {
        room: BOOKIES as f64 * (1.0 - bulk.utilisation() - SMALL.utilisation()),
        demand: CONSUMERS as f64 * consumed.utilisation(),
        initial_lag,
        took: elapsed() - since,
        usual_p90,
        p90,
    };
    println!("{seen:?}");
    let disk_time = initial_lag.mul_f64(seen.demand / seen.room);
    assert!(seen.took > disk_time / 2, "a cache has served the consumers");
    consumers_catch_up::check(&seen).unwrap();
}

/// Floods a single bookie from up to three clients, while another appends small records.
fn append_beside_floods(count: usize) {
    const SECONDS: u64 = 5;
    let (mut scenario, [importers @ .., other]) = start::<4>(1);
    let small = begin_steady_load(&mut scenario, other, SMALL);
    scenario.run_for(2);
    let [usual_latency] = small.take_percentiles([100]);

    let floods: Vec<_> =
        importers[..count].iter().map(|client| begin_flood(&scenario, *client)).collect();
    // The latencies include the start of the floods, but the rates do not.
    scenario.run_for(1);
    let confirmed_before: Vec<_> = floods.iter().map(Progress::confirmed).collect();
    scenario.run_for(SECONDS);
    let mut rates = Vec::new();
    for (flood, before) in floods.iter().zip(confirmed_before) {
        let bytes = (flood.confirmed() - before) * FLOOD_RECORD_BYTES;
        rates.push(bytes as f64 / SECONDS as f64);
    }

    // The append that is still in flight counts too.
    let confirmed = small.confirmed();
    let deadline = elapsed() + Duration::from_secs(1);
    while small.confirmed() == confirmed {
        assert!(elapsed() < deadline, "the floods starve an append");
        scenario.cluster.run_for(SMALL.period);
    }

    let [median, longest] = small.take_percentiles([50, 100]);
    let seen = Floods { volume: VOLUME, rates, usual_latency, median, longest };
    println!("{seen:?}");
    floods_add_bounded_delay::check(&seen).unwrap();
}

/// Writes and closes a ledger of about this size, with three replicas.
fn write_ledger(scenario: &mut Scenario, client: usize, bytes: usize) -> LedgerId {
    let connected = scenario.client(client);
    scenario.finish(scenario.begin(client, async move {
        let options = CreateOptions::default().with_replication(Replication::new(3, 3, 3).unwrap());
        let writer = connected.create_ledger(options).await.unwrap();
        let mut appends = Vec::new();
        for _ in 0..bytes / FLOOD_RECORD_BYTES {
            appends.push(writer.append(vec![7; FLOOD_RECORD_BYTES]).await.unwrap());
        }
        try_join_all(appends).await.unwrap();
        writer.close().await.unwrap();
        writer.id()
    }))
}

/// Starts the repair of a ledger whose bookie is down. The task ends when another bookie has the replica.
fn begin_repair(
    scenario: &mut Scenario,
    client: usize,
    ledger: LedgerId,
    rate: u64,
) -> JoinHandle<()> {
    let bookies_before = scenario.as_admin(client, async move |admin| {
        let settings = RepairSettings { delay_ms: Some(1000), bytes_per_second: Some(rate) };
        admin.catalog().set_repair_settings(&settings).await.unwrap();
        admin.ledger_metadata(ledger).await.unwrap().bookies()
    });
    let connected = scenario.client(client);
    scenario.begin(client, async move {
        while connected.ledger_metadata(ledger).await.unwrap().bookies() == bookies_before {
            sleep(Duration::from_millis(100)).await;
        }
    })
}

/// Two bookies serve a repair to a third, while two logs append to all three. The repair rate is far above the
/// throughput of a volume, so it does not protect the appends.
fn append_beside_a_repair() {
    /// How long the target's volume takes to write the ledger. The repair takes about a minute.
    const WRITE_SECONDS: u64 = 45;
    const PERIOD_SECONDS: u64 = 5;
    // A slower volume needs less data for a repair of a minute, and the simulated disks are in memory.
    let volume = VolumeLimits { bytes_per_second: 10_000_000, ..VOLUME };
    let ledger_bytes = usize::try_from(WRITE_SECONDS * volume.bytes_per_second).unwrap();

    let (mut scenario, [client]) = Scenario::start_after(1, 4, |cluster| {
        for bookie in cluster.shape.bookies() {
            cluster.disk(bookie, 0).set_capacity_bytes(Some(4 << 30));
        }
    });
    let ledger = write_ledger(&mut scenario, client, ledger_bytes);
    let [lost, _, _] = scenario.ensemble(client, ledger);
    scenario.cluster.stop(lost);
    scenario.run_for(2);
    scenario.cluster.destroy(lost);
    for bookie in scenario.cluster.shape.bookies() {
        scenario.cluster.machine(bookie).disks.set_limits(volume);
    }

    // The two sources can confirm an append of the first log. An append of the second log also waits for the target.
    let [via_sources, via_target] = [2, 3].map(|ack_quorum| {
        let options =
            LogOptions::default().with_replication(Replication::new(3, 3, ack_quorum).unwrap());
        let log =
            scenario.client(client).log(&format!("ack-quorum-{ack_quorum}")).with_options(options);
        begin_steady_load_on(&mut scenario, client, SMALL, log)
    });
    scenario.run_for(PERIOD_SECONDS);
    let [usual_p90] = via_sources.take_percentiles([90]);
    let [usual_longest] = via_target.take_percentiles([100]);

    // The read throttle lets this much of any disk's reads ahead of a write.
    let read_time = volume.service_time(512 << 10);
    let p90_max = usual_p90 + read_time;
    // A fetch has up to 2 MiB in flight. An append that just misses a batch with all of them waits for the next 2 MiB too.
    let median_max = usual_longest + read_time + volume.service_time(2 << 20);
    let longest_max = median_max + volume.service_time(2 << 20);
    let time_max = Duration::from_secs(2 * WRITE_SECONDS);

    let since = elapsed();
    let repair = begin_repair(&mut scenario, client, ledger, 10 * volume.bytes_per_second);
    while !repair.is_finished() {
        scenario.run_for(PERIOD_SECONDS);
        let [p90] = via_sources.take_percentiles([90]);
        let [median, longest] = via_target.take_percentiles([50, 100]);
        let time = elapsed() - since;
        println!(
            "after {time:?}: p90 {p90:?} of {p90_max:?}, median {median:?} of {median_max:?}, longest {longest:?} of {longest_max:?}"
        );
        assert!(p90 <= p90_max, "the repair's reads delay the appends");
        assert!(median <= median_max, "the repair's writes delay the appends");
        assert!(longest <= longest_max, "the repair's writes delay some append");
        assert!(time <= time_max, "the repair gets too little of the target's throughput");
    }
    scenario.finish(repair);
}

#[test]
fn a_long_repair_adds_a_bounded_delay() {
    simulate(
        "regressions::shared_volumes::a_long_repair_adds_a_bounded_delay",
        append_beside_a_repair,
    );
}

#[test]
fn late_consumers_of_large_records_catch_up() {
    simulate("regressions::shared_volumes::late_consumers_of_large_records_catch_up", || {
        consume_late(LARGE, LARGE);
    });
}

#[test]
fn late_consumers_of_scattered_records_catch_up() {
    simulate("regressions::shared_volumes::late_consumers_of_scattered_records_catch_up", || {
        consume_late(MEDIUM, SMALL);
    });
}

#[test]
fn a_read_from_slow_volumes_is_not_hedged() {
    simulate("regressions::shared_volumes::a_read_from_slow_volumes_is_not_hedged", || {
        const RECORDS: usize = 384;
        let (mut scenario, [client]) = start(3);
        let log = log_on_all_bookies(&scenario, client, "orders");
        let takeover = log.take_over();
        scenario.finish(scenario.begin(client, async move {
            let writer = takeover.await.unwrap();
            for _ in 0..RECORDS {
                writer.append(vec![7; FLOOD_RECORD_BYTES]).await.unwrap().await.unwrap();
            }
            writer.close().await.unwrap();
        }));
        scenario.run_for(2);

        // One request takes these volumes longer than the hedging delay.
        let slow = VolumeLimits { bytes_per_second: 9_000_000, ..VOLUME };
        for bookie in scenario.cluster.shape.bookies() {
            scenario.cluster.machine(bookie).disks.set_limits(slow);
        }
        let since = elapsed();
        let read = async move { log.read(..).map_ok(drop).try_collect::<Vec<_>>().await };
        assert_eq!(scenario.finish(scenario.begin(client, read)).unwrap().len(), RECORDS);
        let ideal = slow.service_time(RECORDS * FLOOD_RECORD_BYTES / 3);
        assert!(elapsed() - since < ideal.mul_f64(1.25), "{:?} for {ideal:?}", elapsed() - since);
    });
}

#[test]
fn one_flood_adds_a_bounded_delay() {
    simulate("regressions::shared_volumes::one_flood_adds_a_bounded_delay", || {
        append_beside_floods(1);
    });
}

#[test]
fn three_floods_add_a_bounded_delay() {
    simulate("regressions::shared_volumes::three_floods_add_a_bounded_delay", || {
        append_beside_floods(3);
    });
}
