//! Runs many seeds, each in a process of its own, and shortens the plan of one that fails.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::iter::once;
use std::path::Path;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use crate::faults;
use crate::process::{self, Outcome};
use crate::run::Report;
use crate::seed_record::SeedRecord;

/// The tests that make the twelve runs of a seed.
pub(crate) const GENERAL: &str = "random_faults_break_no_promise";
pub(crate) const RETENTION: &str = "nothing_is_deleted_by_mistake";
pub(crate) const RESTORE: &str = "a_restore_loses_no_record";
pub(crate) const SERVICE: &str = "the_documentation_can_be_followed_literally";
pub(crate) const RACKS: &str = "the_loss_of_a_rack_loses_no_record";
pub(crate) const FAILOVER: &str = "a_healthy_status_means_that_every_log_can_be_taken_over";
pub(crate) const MOVES: &str = "only_an_admin_declares_a_loss";
pub(crate) const ARCHIVE: &str = "retention_deletes_only_what_the_archive_has";
pub(crate) const REPLAY: &str = "every_replay_ends_with_bounded_disk_work";
pub(crate) const DISASTERS: &str = "archived_records_outlive_their_cluster";
pub(crate) const NETWORK: &str = "work_proceeds_while_network_faults_last";
pub(crate) const ALARMS: &str = "ordinary_events_raise_no_alarm";
pub(crate) const ALL_RUNS: [&str; 12] = [
    GENERAL, RETENTION, RESTORE, SERVICE, RACKS, FAILOVER, MOVES, ARCHIVE, REPLAY, DISASTERS,
    NETWORK, ALARMS,
];

/// After this many seeds, everything must have happened at least once.
const ALL_EVENTS_SEEDS: usize = 64;
/// Random seeds are lower, so that they are short.
const RANDOM_SEEDS_END: u64 = 1_000_000_000;

/// What must happen in a long run besides each kind of fault, because it would show little without it.
const EXPECTED_EVENTS: [&str; 28] = [
    "bookies decommissioned",
    "clients blocked",
    "disks replaced",
    "diverged members stopped",
    "drains stopped",
    "entries read",
    "entries tailed",
    "failed calls",
    "floods",
    "healthy reports checked",
    "idle writers continued",
    "idle writers stayed fenced",
    "incomplete reads reported",
    "leaders followed",
    "leaders transferred",
    "leases expired",
    "ledgers deleted",
    "member volumes lost",
    "members replaced",
    "metastore calls without an answer",
    "metastore conflicts",
    "pages read at single members",
    "removals refused",
    "requests denied",
    "servers restarted in turn",
    "stale pages read",
    "tails ended",
    "takeovers by standbys",
];

/// The same for the runs about retention.
const RETENTION_EVENTS: [&str; 10] = [
    "calls denied",
    "deletions audited",
    "deletions finished by bookies",
    "forged transactions denied",
    "logs rolled from outside",
    "segments expired by age",
    "segments expired by size",
    "segments trimmed by clients",
    "slow enforcer",
    "wrong clock",
];

/// The same for the runs about restores.
const RESTORE_EVENTS: [&str; 6] = [
    "logs rolled forward",
    "pauses of retention checked",
    "restores after a disk replacement",
    "restores from a mirror",
    "restores without a bookie",
    "restores without a mirror",
];

/// The same for the runs about a service.
const SERVICE_EVENTS: [&str; 8] = [
    "calls retried",
    "campaigns ended by a seal",
    "campaigns given up",
    "commits with an unknown outcome",
    "outcomes looked up",
    "outcomes undecided",
    "streams resumed",
    "unknown outcomes",
];

/// The same for the runs about racks.
const RACK_EVENTS: [&str; 5] = [
    "ledgers rebalanced",
    "misplaced ledgers reported",
    "racks lost during a drain",
    "racks lost during a rebalance",
    "racks lost during a repair",
];

/// The same for the runs about failover.
const FAILOVER_EVENTS: [&str; 6] = [
    "blocked takeovers reported",
    "takeovers after a healthy status",
    "unreadable ledgers reported",
    "unrecoverable ledgers reported",
    "unwritable ledgers reported",
    "writers checked after a permitted withdrawal",
];

/// The same for the runs about moves.
const MOVE_EVENTS: [&str; 7] = [
    "advised losses checked",
    "disks wiped during moves",
    "ledgers force-closed",
    "losses of closed ledgers accepted",
    "lost records reported",
    "planners paused",
    "replicas moved at random",
];

/// The same for the runs about the archive.
const ARCHIVE_EVENTS: [&str; 7] = [
    "cursors of the archive forged",
    "dropped PUTs",
    "late PUTs",
    "logs trimmed behind the archiver",
    "reads resumed",
    "records read through the archive",
    "requests to the bucket that hang",
];

/// The same for the runs about disasters.
const DISASTER_EVENTS: [&str; 10] = [
    "backups of a trim without its snapshot",
    "leaders with the state of a lost cluster",
    "records of lost clusters read",
    "restores continued after a Ctrl-C",
    "restores ended by a takeover",
    "restores fenced",
    "restores killed",
    "servers killed during a restore",
    "takeovers refused",
    "unfinished logs not archived",
];

/// How often each event has happened.
type Counts = BTreeMap<String, u64>;

/// The seeds of an exploration that are left, and what the others have shown.
struct Exploration {
    seeds: Box<dyn Iterator<Item = u64> + Send>,
    runs: usize,
    counts: Counts,
    failed: Vec<(&'static str, u64)>,
    record: Option<SeedRecord>,
}

/// The test of one kind of run. It makes that run for one fixed seed, unless the environment asks for others.
///
/// `INKFAST_SEED` is a seed, or `random` for new ones each time. With `INKFAST_HOURS`, the seeds after it
/// follow for this long. With `INKFAST_SEED_RECORD`, they follow until that file has `ALL_EVENTS_SEEDS` of them.
/// With any of these variables, the general test also makes the other runs of each seed.
pub(crate) fn test(name: &'static str, run: fn(u64, Option<&[usize]>) -> Report, fixed_seed: u64) {
    if process::is_alone(name, move || run_one(run)) {
        return;
    }
    let first = env::var("INKFAST_SEED").ok().map(|seed| match seed.as_str() {
        "random" => fastrand::u64(..RANDOM_SEEDS_END),
        seed => seed.parse().unwrap(),
    });
    let hours = env::var("INKFAST_HOURS").ok().map(|hours| hours.parse::<f64>().unwrap());
    let tests: &[&str] = if name == GENERAL { &ALL_RUNS } else { &[name] };

    if let Some(path) = env::var_os("INKFAST_SEED_RECORD") {
        complete(tests, SeedRecord::open(Path::new(&path), first.unwrap_or(0)));
    } else if let Some(hours) = hours {
        let first = first.unwrap_or(0);
        println!("running seeds from {first} on for {hours} hours");
        let end = Instant::now() + Duration::from_secs_f64(hours * 3600.0);
        explore(tests, (first..).take_while(move |_| Instant::now() < end));
    } else if let Some(seed) = first {
        explore(tests, once(seed));
    } else {
        explore(&[name], once(fixed_seed));
    }
}

/// Makes some kinds of runs for each seed, and expects that none breaks a promise.
pub(crate) fn explore(tests: &[&'static str], seeds: impl Iterator<Item = u64> + Send + 'static) {
    let Exploration { runs, counts, .. } = run_all(tests, Box::new(seeds), None);
    if runs >= ALL_EVENTS_SEEDS {
        assert_all_have_happened(tests, &counts.into_keys().collect());
    }
}

/// Runs the seeds that a record lacks, and expects that everything has happened in the seeds that it then has.
fn complete(tests: &[&'static str], record: SeedRecord) {
    let seeds = record.remaining(ALL_EVENTS_SEEDS);
    println!("{} of {ALL_EVENTS_SEEDS} seeds remain: {seeds:?}", seeds.len());
    let exploration = run_all(tests, Box::new(seeds.into_iter()), Some(record));
    assert_all_have_happened(tests, &exploration.record.unwrap().events);
}

/// Runs the seeds on all processors, and expects that none fails.
fn run_all(
    tests: &[&'static str],
    seeds: Box<dyn Iterator<Item = u64> + Send>,
    record: Option<SeedRecord>,
) -> Exploration {
    let started = Instant::now();
    let exploration =
        Exploration { seeds, runs: 0, counts: Counts::new(), failed: Vec::new(), record };
    let exploration = Mutex::new(exploration);
    let workers = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| run_seeds(tests, &exploration));
        }
    });

    let exploration = exploration.into_inner().unwrap();
    let Exploration { runs, counts, failed, .. } = &exploration;
    let seconds = started.elapsed().as_secs_f64();
    println!("{runs} seeds in {seconds:.0} s, with:");
    for (event, count) in counts {
        println!("{count:>12} {event}");
    }
    // Shortening repeats a run for each fault, which would hold up the suite for many minutes.
    if let Some((test, seed)) = failed.first()
        && env::var_os("INKFAST_HOURS").is_some()
    {
        shorten(test, *seed);
    }
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
    exploration
}

/// Expects that each fault and each event that some kinds of runs rely on has happened.
fn assert_all_have_happened(tests: &[&str], happened: &BTreeSet<String>) {
    let mut missing = Vec::from_iter(tests.iter().flat_map(|test| expected_events(test)));
    missing.retain(|event| !happened.contains(*event));
    assert!(
        missing.is_empty(),
        "these never happened: {missing:?}; make them likelier, and delete any seed record"
    );
}

fn expected_events(test: &str) -> Vec<&'static str> {
    match test {
        GENERAL => faults::kinds().chain(EXPECTED_EVENTS).collect(),
        RETENTION => RETENTION_EVENTS.to_vec(),
        RESTORE => RESTORE_EVENTS.to_vec(),
        SERVICE => SERVICE_EVENTS.to_vec(),
        RACKS => RACK_EVENTS.to_vec(),
        FAILOVER => FAILOVER_EVENTS.to_vec(),
        MOVES => MOVE_EVENTS.to_vec(),
        ARCHIVE => ARCHIVE_EVENTS.to_vec(),
        DISASTERS => DISASTER_EVENTS.to_vec(),
        NETWORK => faults::lasting::KINDS.to_vec(),
        _ => Vec::new(),
    }
}

/// Makes a run twice, and expects the same datagrams.
pub(crate) fn repeat(test: &str, seed: u64) {
    let report = |outcome: &Outcome| {
        let output = &outcome.output;
        let (counts, rest) =
            output.split_once(" with checksum ").unwrap_or_else(|| panic!("{output}"));
        // The test program adds lines about the time that a test takes.
        let is_of_run = |line: &&str| !line.starts_with("test ");
        let counts: Vec<_> = counts.lines().filter(is_of_run).collect();
        format!("{} {}", counts.join("\n"), &rest[..8])
    };
    assert_eq!(report(&run_seed(test, seed)), report(&run_seed(test, seed)), "{test}");
}

fn run_seed(test: &str, seed: u64) -> Outcome {
    process::run(test, &[("INKFAST_SEED", seed.to_string())])
}

fn run_seeds(tests: &[&'static str], exploration: &Mutex<Exploration>) {
    loop {
        let seed = {
            let mut exploration = exploration.lock().unwrap();
            let Some(seed) = exploration.seeds.next() else { return };
            exploration.runs += 1;
            seed
        };
        run_and_note(tests, seed, exploration);
    }
}

/// Makes the runs of one seed, and adds their results to the exploration.
fn run_and_note(tests: &[&'static str], seed: u64, exploration: &Mutex<Exploration>) {
    let mut counts = Counts::new();
    let mut failed = Vec::new();
    for test in tests {
        let outcome = run_seed(test, seed);
        for line in outcome.output.lines() {
            if let Some((count, event)) =
                line.strip_prefix("count ").and_then(|it| it.split_once(' '))
            {
                *counts.entry(event.to_owned()).or_default() += count.parse::<u64>().unwrap();
            }
        }
        if !outcome.succeeded {
            println!("seed {seed} has failed in {test}:\n{}", outcome.output);
            failed.push((*test, seed));
        }
    }

    let mut exploration = exploration.lock().unwrap();
    if let Some(record) = &mut exploration.record
        && failed.is_empty()
    {
        record.add(seed, counts.keys().cloned());
    }
    exploration.failed.extend(failed);
    for (event, count) in counts {
        *exploration.counts.entry(event).or_default() += count;
    }
}

/// Leaves out one fault after the other, as long as the seed still fails, and prints the rest.
fn shorten(test: &str, seed: u64) {
    let run = |faults: &[usize]| {
        let list = faults.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let variables = [("INKFAST_SEED", seed.to_string()), ("INKFAST_FAULTS", list.clone())];
        (process::run(test, &variables), list)
    };
    let mut faults: Vec<usize> = (0..faults::FAULTS_MAX).collect();
    for fault in 0..faults::FAULTS_MAX {
        let fewer: Vec<usize> = faults.iter().copied().filter(|other| *other != fault).collect();
        if !run(&fewer).0.succeeded {
            faults = fewer;
        }
    }
    let (outcome, list) = run(&faults);
    println!("seed {seed} also fails with fewer faults:\n{}", outcome.output);
    let option = match test {
        RETENTION => " --retention",
        RESTORE => " --restore",
        SERVICE => " --service",
        RACKS => " --racks",
        FAILOVER => " --failover",
        MOVES => " --moves",
        ARCHIVE => " --archive",
        ALARMS => " --alarms",
        DISASTERS => " --disasters",
        REPLAY => " --replay",
        NETWORK => " --network",
        _ => "",
    };
    println!("for its events: INKFAST_FAULTS={list} scripts/simulate {seed}{option}");
}

/// Runs the seed of this process.
fn run_one(run: fn(u64, Option<&[usize]>) -> Report) {
    let seed = env::var("INKFAST_SEED").unwrap().parse().unwrap();
    let faults = env::var("INKFAST_FAULTS").ok().map(|faults| {
        let faults = faults.split(',').filter(|fault| !fault.is_empty());
        faults.map(|fault| fault.parse().unwrap()).collect::<Vec<usize>>()
    });
    let report = run(seed, faults.as_deref());
    println!("{report}");
    assert!(report.violations.is_empty());
}
