//! `scripts/gate`, in a small repository whose steps only note that they have run.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};

use tempfile::TempDir;

const GATE: &str = include_str!("../../scripts/gate");

/// A step fails if the file `target/failing` has its name. Each run of the random seeds records one seed.
const CHECK: &str = r#"#!/bin/sh
echo "${1:-quick}" >>target/ran
[ -z "$SEED_RECORD" ] || echo seed >>"$SEED_RECORD"
! grep -qx "${1:-quick}" target/failing
"#;
/// The file `target/report` has the output. The run fails if that is not empty.
const MUTANTS: &str = r#"#!/bin/sh
echo mutants "$@" >>target/ran
! grep . target/report
"#;

struct Repository(TempDir);

impl Repository {
    fn new() -> Self {
        let repository = Self(TempDir::new().unwrap());
        for (name, script) in [("gate", GATE), ("check", CHECK), ("mutants", MUTANTS)] {
            repository.write(&format!("scripts/{name}"), script);
            let path = repository.0.path().join("scripts").join(name);
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        repository.write(".gitignore", "target\n");
        repository.write("target/failing", "");
        repository.write("target/report", "");
        repository.write("tests/gate.tsv", "");
        repository.write("tests/mutants/journal.patch", "+++ b/bookie/src/journal/writer.rs\n");
        repository.write("tests/mutants/store.patch", "+++ b/bookie/src/store.rs\n");
        assert!(repository.shell("git init").status.success());
        repository.commit("Cargo.toml", "version = \"1.0.0\"\n");
        repository
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn commit(&self, path: &str, text: &str) {
        self.write(path, text);
        let commit = "git add . && git -c user.name=test -c user.email=test@invalid commit -m test";
        assert!(self.shell(commit).status.success());
    }

    fn shell(&self, line: &str) -> Output {
        let mut shell = Command::new("timeout");
        shell.args(["120", "bash", "-c", line]).current_dir(self.0.path());
        shell.env("GIT_CONFIG_GLOBAL", "/dev/null").output().unwrap()
    }

    /// Runs the gate, expects an exit status, and returns the steps that have run, sorted.
    fn run_gate(&self, arguments: &str, status: i32) -> Vec<String> {
        self.write("target/ran", "");
        let output = self.shell(&format!("bash scripts/gate {arguments}"));
        assert_eq!(output.status.code(), Some(status), "{output:?}");
        let ran = fs::read_to_string(self.0.path().join("target/ran")).unwrap();
        let mut steps: Vec<_> = ran.lines().map(str::to_owned).collect();
        steps.sort();
        steps
    }
}

#[test]
fn the_gate_continues_with_the_steps_that_have_not_passed() {
    let repository = Repository::new();
    assert_eq!(repository.run_gate("docs seeds", 1), ["docs", "seeds"]);
    repository.write("target/failing", "quick\nrandom-seeds\n");
    assert_eq!(repository.run_gate("", 1).len(), 18);
    repository.write("target/failing", "");
    assert!(repository.run_gate("--status", 1).is_empty());
    assert_eq!(repository.run_gate("", 0), ["quick", "random-seeds"]);
    assert!(repository.run_gate("", 0).is_empty());

    // A later failure on the same commit cancels the pass.
    repository.write("target/failing", "seeds\n");
    assert_eq!(repository.run_gate("seeds", 1), ["seeds"]);
}

#[test]
fn the_record_keeps_only_its_header_and_the_results_of_the_current_version() {
    let repository = Repository::new();
    let read = || fs::read_to_string(repository.0.path().join("tests/gate.tsv")).unwrap();
    let earlier = "version\tstep\n0.9.0\tquick\tfailed\n1.0.0\tseeds\tfailed\n";
    repository.commit("tests/gate.tsv", earlier);
    repository.run_gate("--status", 1);
    assert_eq!(read(), earlier);

    repository.write("target/failing", "docs\n");
    repository.run_gate("docs", 1);
    assert_eq!(read(), "version\tstep\n1.0.0\tseeds\tfailed\n1.0.0\tdocs\tfailed\n");

    repository.commit("Cargo.toml", "version = \"1.0.1\"\n");
    repository.run_gate("docs", 1);
    assert_eq!(read(), "version\tstep\n1.0.1\tdocs\tfailed\n");
}

#[test]
fn the_seeds_that_have_passed_count_until_the_protocol_or_the_version_changes() {
    let repository = Repository::new();
    repository.write("target/failing", "random-seeds\n");
    repository.write("tests/gate-seeds.tsv", "# 0.9.0 00000000\nfirst 700\nseed\n");
    let seeds_after_a_run = || {
        assert_eq!(repository.run_gate("random-seeds", 1), ["random-seeds"]);
        let record = fs::read_to_string(repository.0.path().join("tests/gate-seeds.tsv")).unwrap();
        assert_eq!(record.lines().nth(1), Some("first 700"));
        record.lines().filter(|line| *line == "seed").count()
    };
    assert_eq!([seeds_after_a_run(), seeds_after_a_run()], [1, 2]);

    repository.commit("bookie/src/store.rs", "a fix");
    assert_eq!(seeds_after_a_run(), 3);
    repository.commit("client/protocol/src/writer.rs", "a fix");
    assert_eq!([seeds_after_a_run(), seeds_after_a_run()], [1, 2]);
    repository.commit("Cargo.toml", "version = \"1.0.1\"\n");
    assert_eq!(seeds_after_a_run(), 1);
}

#[test]
fn a_late_fix_repeats_the_quick_tier_and_the_steps_and_mutants_of_its_area() {
    let repository = Repository::new();
    assert_eq!(repository.run_gate("", 0).len(), 20);

    repository.commit("README.md", "a correction");
    assert_eq!(repository.run_gate("", 0), ["quick"]);

    repository.write("bookie/src/journal/reader.rs", "an uncommitted fix");
    assert!(repository.run_gate("", 2).is_empty());
    repository.commit("bookie/src/journal/reader.rs", "a fix");
    let repeated =
        ["docs", "mutants ^journal$", "platforms", "power-cuts", "quick", "seeds", "slow-tests"];
    assert_eq!(repository.run_gate("", 0), repeated);

    repository.commit("Cargo.toml", "version = \"1.0.1\"\n");
    assert_eq!(repository.run_gate("", 0).len(), 20);
}

#[test]
fn a_complete_run_of_the_mutants_leaves_only_the_survivors_and_the_changed_ones() {
    let repository = Repository::new();
    repository.write("target/report", "store  3 s  SURVIVES\n");
    assert_eq!(repository.run_gate("", 1).len(), 20);

    // The previous run has ended before its summary, so none of its results counts.
    repository.write("target/report", "store  3 s  SURVIVES\n1 of 2 mutants are caught\n");
    assert_eq!(repository.run_gate("", 1), ["mutants"]);

    repository.write("target/report", "error: could not compile\n");
    assert_eq!(repository.run_gate("", 1), ["mutants ^store$"]);

    repository.commit("bookie/src/journal/reader.rs", "a fix");
    repository.write("target/report", "store  3 s  SURVIVES\n1 of 2 mutants are caught\n");
    assert_eq!(repository.run_gate("mutants", 1), ["mutants ^store$ ^journal$"]);

    repository.write("target/report", "");
    assert!(repository.run_gate("", 0).contains(&"mutants ^store$".to_owned()));
    assert!(repository.run_gate("", 0).is_empty());
}

#[test]
fn a_survivor_whose_patch_is_deleted_does_not_remain() {
    let repository = Repository::new();
    repository.write("target/report", "store  3 s  SURVIVES\n1 of 2 mutants are caught\n");
    assert_eq!(repository.run_gate("", 1).len(), 20);

    assert!(repository.shell("git rm tests/mutants/store.patch").status.success());
    repository.commit("README.md", "one mutant fewer");
    assert_eq!(repository.run_gate("", 0), ["quick"]);
}
