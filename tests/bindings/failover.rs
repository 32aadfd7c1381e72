//! The languages take one log from each other, while writers and a bookie are killed and paused.

use std::collections::BTreeMap;
use std::env;

use rustix::process::Signal;

use crate::driver::{Driver, Language};
use crate::start;

/// How many bursts a writer is given at once, so that it is busy when it is stopped.
const BURSTS: usize = 20;

/// What the writers were told about their records.
#[derive(Default)]
struct Outcomes {
    confirmed: BTreeMap<u64, String>,
    absent: Vec<String>,
}

impl Outcomes {
    fn note(&mut self, prefix: &str, output: &str) {
        let results = output.strip_prefix("ok").unwrap_or_else(|| panic!("{prefix}: {output}"));
        for (index, result) in results.split_whitespace().enumerate() {
            let (record, (position, code)) =
                (format!("{prefix}{index}"), result.split_once(':').unwrap());
            match code {
                "0" => assert_eq!(
                    self.confirmed.insert(position.parse().unwrap(), record),
                    None,
                    "{position}"
                ),
                "2" => {}
                _ => self.absent.push(record),
            }
        }
    }
}

fn fail_over(languages: &[Language], rounds: usize) {
    let seed =
        env::var("INKFAST_SEED").map_or_else(|_| fastrand::u64(..), |seed| seed.parse().unwrap());
    println!("INKFAST_SEED={seed}");
    let mut random = fastrand::Rng::with_seed(seed);
    let (runtime, mut cluster) = start();
    let mut tails: Vec<_> =
        languages.iter().map(|language| Driver::start(*language, &cluster)).collect();
    assert_eq!(tails[0].run("take w orders"), "ok 0");
    tails.iter_mut().for_each(|tail| tail.send("tail orders 0 1000000000"));
    let mut outcomes = Outcomes::default();
    let mut leader = Driver::start(languages[0], &cluster);
    assert_eq!(leader.run("take w orders"), "ok 0");
    for round in 0..rounds {
        let mut standby = Driver::start(languages[(round + 1) % languages.len()], &cluster);
        standby.run("created orders");
        let prefix = |burst| format!("{round}.{burst}.");
        (0..BURSTS).for_each(|burst| leader.send(&format!("burst w {} 50", prefix(burst))));
        outcomes.note(&prefix(0), &leader.receive().unwrap());
        let (signal, bookie) =
            ([Signal::KILL, Signal::STOP, Signal::CONT][random.usize(..3)], random.usize(..6));
        match bookie {
            0 => runtime.block_on(cluster.kill_bookie(0)),
            1 => runtime.block_on(cluster.pause_bookie(1)),
            _ => {}
        }
        leader.signal(signal);
        let taken = standby.run("take w orders");
        assert!(taken.starts_with("ok "), "round {round}: {taken}");
        leader.signal(Signal::CONT);
        match bookie {
            0 => runtime.block_on(cluster.start_bookie(0)).unwrap(),
            1 => cluster.resume_bookie(1),
            _ => {}
        }
        (1..BURSTS)
            .map_while(|burst| Some((burst, leader.receive()?)))
            .for_each(|(burst, it)| outcomes.note(&prefix(burst), &it));
        leader = standby;
    }
    assert!(leader.run("finish w").starts_with("ok "));
    let log = leader.run("read orders - -");
    for (tail, language) in tails.iter().zip(languages) {
        assert!(tail.receive().unwrap() == log, "the tail in {language:?} differs");
    }
    let records = log.split(' ').skip(1).map(|record| record.split_once(':').unwrap());
    let positions: BTreeMap<_, u64> =
        records.map(|(position, text)| (text, position.parse().unwrap())).collect();
    assert_eq!(positions.len(), log.split(' ').count() - 1, "a record is in the log twice");
    outcomes
        .confirmed
        .iter()
        .for_each(|(position, text)| assert_eq!(positions.get(&**text), Some(position), "{text}"));
    outcomes.absent.iter().for_each(|text| assert_eq!(positions.get(&**text), None, "{text}"));
    println!("{} records confirmed, {} fenced", outcomes.confirmed.len(), outcomes.absent.len());
    runtime.block_on(cluster.stop());
}

#[test]
fn rust_and_c_take_a_log_from_each_other() {
    fail_over(&[Language::Rust, Language::C], 4);
}

#[test]
#[ignore = "slow"]
fn all_languages_take_a_log_from_each_other() {
    let rounds = if env::var_os("INKFAST_LONG").is_some() { 100 } else { 10 };
    fail_over(
        &[Language::Rust, Language::Java, Language::Python, Language::C, Language::Asyncio],
        rounds,
    );
}
