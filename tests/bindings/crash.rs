//! Crashes of writers: each language recovers the striped ledger of another, whose writer was killed in the middle of its
//! appends, and learns that a read before the recovery may be incomplete.

use inkfast::ledger::CreateOptions;
use rustix::process::Signal;

use crate::driver::{Driver, Language};
use crate::{crashed_writer, start};

/// How many bursts a writer is given at once, so that it is busy when it is killed.
const BURSTS: usize = 20;
const BURST_ENTRIES: usize = 50;

fn crash_and_recover(languages: &[Language]) {
    let (runtime, cluster) = start();
    let mut writer = Driver::start(languages[languages.len() - 1], &cluster);
    for &language in languages {
        let mut successor = Driver::start(language, &cluster);
        let created = writer.run("create_ledger w write_quorum=2");
        let ledger = created.strip_prefix("ok ").unwrap();
        assert_eq!(successor.run(&format!("open_ledger before {ledger}")), "ok open - -");

        for burst in 0..BURSTS {
            writer.send(&format!("burst w {burst}. {BURST_ENTRIES}"));
        }
        let mut outputs = vec![writer.receive().unwrap()];
        writer.signal(Signal::KILL);
        outputs.extend(std::iter::from_fn(|| writer.receive()));
        // The kill may have cut the last output short.
        let results = outputs.iter().flat_map(|output| output.split(' '));
        let confirmed = results.filter(|result| result.ends_with(":0")).count();
        assert!(confirmed >= BURST_ENTRIES, "{outputs:?}");

        let recovered = successor.run(&format!("recover_ledger after {ledger}"));
        let last = recovered.strip_prefix("ok closed ").and_then(|rest| rest.split(' ').next());
        let last: usize = last.unwrap_or_else(|| panic!("{recovered}")).parse().unwrap();
        assert!(last + 1 >= confirmed, "{language:?}: {confirmed} were confirmed, but {recovered}");

        let mut expected = "ok".to_owned();
        for entry in 0..=last {
            expected += &format!(" {entry}:{}.{}", entry / BURST_ENTRIES, entry % BURST_ENTRIES);
        }
        assert_eq!(successor.run("entries after - -"), expected, "{language:?}");
        // A tail of a reader from before the crash ends with the ledger.
        assert_eq!(successor.run("follow before 0 1000000"), expected, "{language:?}");
        writer = successor;
    }
    writer.finish();
    runtime.block_on(cluster.stop());
}

fn read_before_and_after_recovery(languages: &[Language]) {
    let (runtime, cluster) = start();
    for &language in languages {
        let ledger = crashed_writer::of_ledger(cluster.config(), CreateOptions::default(), 3);
        let log = format!("{language:?}");
        crashed_writer::of_log(cluster.config(), &log, 3);

        let mut driver = Driver::start(language, &cluster);
        for (command, output) in [
            (format!("open_ledger r {ledger}"), "ok open - -"),
            ("entries r - -".to_owned(), "error unavailable 34"),
            ("count r".to_owned(), "ok 2 1"),
            (format!("recover_ledger r {ledger}"), "ok closed 2 21"),
            ("count r".to_owned(), "ok 3 0"),
            (format!("count {log}"), "ok 2 1 1"),
            (format!("end {log}"), "error unavailable 34"),
            (format!("take w {log}"), "ok 3"),
            (format!("count {log}"), "ok 3 0 0"),
        ] {
            assert_eq!(driver.run(&command), output, "{language:?}: {command}");
        }
        driver.finish();
    }
    runtime.block_on(cluster.stop());
}

#[test]
fn rust_and_c_report_incomplete_reads() {
    read_before_and_after_recovery(&[Language::Rust, Language::C]);
}

#[test]
#[ignore = "slow"]
fn python_and_java_report_incomplete_reads() {
    read_before_and_after_recovery(&[Language::Python, Language::Asyncio, Language::Java]);
}

#[test]
fn rust_and_c_recover_each_others_ledgers() {
    crash_and_recover(&[Language::Rust, Language::C]);
}

#[test]
#[ignore = "slow"]
fn all_languages_recover_each_others_ledgers() {
    use Language::{Asyncio, C, Java, Python, Rust};
    crash_and_recover(&[Rust, Java, Python, C, Asyncio]);
}
