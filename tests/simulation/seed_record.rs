//! A file with the seeds of a long exploration that have passed, so that it can continue after an interruption.
//!
//! The seeds are consecutive, so one that has failed is repeated by the next run. The first line has the first seed.
//! Each further line has a seed that has passed, and the events that no earlier line has, separated by tabs:
//!
//! ```text
//! first 700
//! 701    disks replaced    floods
//! 700    leases expired
//! ```
//!
//! Lines that begin with `#` are ignored.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;

pub(crate) struct SeedRecord {
    file: File,
    first: u64,
    passed: BTreeSet<u64>,
    /// The events that have happened in the seeds that have passed.
    pub(crate) events: BTreeSet<String>,
}

impl SeedRecord {
    /// Opens a record. If it has no first seed yet, it gets `first_if_new`.
    pub(crate) fn open(path: &Path, first_if_new: u64) -> Self {
        let mut file = File::options().read(true).append(true).create(true).open(path).unwrap();
        let mut text = String::new();
        file.read_to_string(&mut text).unwrap();
        let mut lines = text.lines().filter(|line| !line.starts_with('#'));

        let first = if let Some(line) = lines.next() {
            line.strip_prefix("first ").unwrap().parse().unwrap()
        } else {
            writeln!(file, "first {first_if_new}").unwrap();
            first_if_new
        };

        let mut record = Self { file, first, passed: BTreeSet::new(), events: BTreeSet::new() };
        for line in lines {
            let mut fields = line.split('\t');
            record.passed.insert(fields.next().unwrap().parse().unwrap());
            record.events.extend(fields.map(str::to_owned));
        }
        record
    }

    /// Returns those of the first `count` seeds that have not passed.
    pub(crate) fn remaining(&self, count: usize) -> Vec<u64> {
        (self.first..).take(count).filter(|seed| !self.passed.contains(seed)).collect()
    }

    /// Records that all runs of a seed have passed.
    pub(crate) fn add(&mut self, seed: u64, events: impl IntoIterator<Item = String>) {
        let mut fields = vec![seed.to_string()];
        for event in events {
            if self.events.insert(event.clone()) {
                fields.push(event);
            }
        }
        self.passed.insert(seed);
        // A single write leaves no partial line if the process is killed.
        self.file.write_all(format!("{}\n", fields.join("\t")).as_bytes()).unwrap();
    }
}

#[test]
fn an_exploration_continues_with_the_seeds_that_have_not_passed() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("seeds");
    std::fs::write(&path, "# a comment\n").unwrap();
    let mut record = SeedRecord::open(&path, 700);
    record.add(702, ["disks replaced", "floods"].map(str::to_owned));
    record.add(700, ["floods", "leases expired"].map(str::to_owned));

    let record = SeedRecord::open(&path, 5);
    assert_eq!(record.remaining(4), [701, 703]);
    assert_eq!(Vec::from_iter(record.events), ["disks replaced", "floods", "leases expired"]);
}
