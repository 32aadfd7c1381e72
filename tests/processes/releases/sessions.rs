//! Records a session with a release, and replays the session of the last release.

use std::path::Path;
use std::{env, fs, thread};

use inkfast::ledger::Uuid;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{RELEASES, folder};
use crate::harness::{Cluster, Outcome};

const FILE: &str = "session.jsonl";

/// These fields of JSON keep their values. The others, such as ids and times, keep their types or are null.
const FIXED_FIELDS: &str = "ack_quorum age_ms can_stop cursor ensemble entries first group ignores_cursors \
    last_entry log namespace next open position rack rights sealed segment_age_ms segment_bytes strict_racks \
    survive_rack_loss text write_quorum";

/// A command line and its result.
#[derive(Debug, Deserialize, Serialize)]
struct Step {
    line: String,
    terminal: bool,
    status: Option<i32>,
    /// The JSON values, or the exact text, or null if the output is for people.
    output: Value,
}

#[test]
#[ignore = "records the session of the command INKFAST_RELEASE in INKFAST_FOLDER, for scripts/release"]
fn record() {
    let lines = include_str!("session.txt").lines();
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut recorded = String::new();
    for terminal in [false, true] {
        let cluster = start();
        for line in lines.clone() {
            let (step, outcome) = run(&cluster, line, terminal);
            let text = String::from_utf8_lossy(&outcome.stdout) + outcome.stderr.as_str();
            let unknown = ["unexpected argument", "unrecognized subcommand", "invalid value"];
            if !unknown.iter().any(|it| text.contains(it)) {
                recorded += &(serde_json::to_string(&step).unwrap() + "\n");
            }
        }
    }
    fs::write(Path::new(&env::var("INKFAST_FOLDER").unwrap()).join(FILE), recorded).unwrap();
}

/// The steps in Releases that a script must take, as replacements within its lines.
const UPGRADE_STEPS: &[(&str, &str)] = &[
    ("--since 3600", "--since 1h"),
    ("read tenant-1 --since", "read tenant-1 --allow-incomplete --since"),
    ("log trim orders", "log trim orders --force"),
    ("inkfast configure", "INKFAST_CONFIG= inkfast configure"),
    // The line is meant to be refused, but the quorums that are not given now follow the ensemble.
    ("--ensemble 1 <", "--ensemble 1 --write-quorum 3 <"),
];

/// The same for the steps that are not needed at a terminal.
const UPGRADE_STEPS_OF_SCRIPTS: &[(&str, &str)] = &[
    (r#"delete "$(<chunks)""#, r#"delete "$(<chunks)" --yes"#),
    ("bookie drain", "bookie drain --force"),
];

/// The commands that the last release has recorded although its manual does not have them, and that are gone.
const REMOVED_COMMANDS: &[&str] = &["inkfast metastore restore"];

#[test]
fn the_session_of_the_last_release_has_the_same_results() {
    let release = RELEASES.last().unwrap();
    let text = fs::read_to_string(folder(release).join(FILE)).unwrap();
    let mut session =
        Vec::from_iter(text.lines().map(|line| serde_json::from_str::<Step>(line).unwrap()));
    session.retain(|step| !REMOVED_COMMANDS.iter().any(|command| step.line.starts_with(command)));
    for step in &mut session {
        let of_scripts = if step.terminal { &[] } else { UPGRADE_STEPS_OF_SCRIPTS };
        for (old, new) in UPGRADE_STEPS.iter().chain(of_scripts) {
            step.line = step.line.replace(old, new);
        }
    }

    let session = &session;
    let differences: Vec<_> = thread::scope(|scope| {
        let runs = [false, true].map(|terminal| scope.spawn(move || replay(session, terminal)));
        runs.into_iter().flat_map(|run| run.join().unwrap()).collect()
    });
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// Replays one half of a session, and returns the differences.
fn replay(session: &[Step], terminal: bool) -> Vec<String> {
    let cluster = start();
    let steps = Vec::from_iter(session.iter().filter(|it| it.terminal == terminal));
    assert!(steps.len() > 20, "the session is missing");
    let difference = |old: &Step| {
        let (new, outcome) = run(&cluster, &old.line, terminal);
        let is_kept = new.status == old.status && is_compatible(&old.output, &new.output, true);
        (!is_kept).then(|| format!("{old:?}\nis now {new:?}\n{outcome}"))
    };
    // A query can time out on a busy machine, and each line with JSON can be repeated.
    let lasting = |old: &Step| {
        let tries = if old.line.ends_with("json") { 3 } else { 1 };
        (0..tries).try_fold(String::new(), |_, _| difference(old))
    };
    steps.into_iter().filter_map(lasting).collect()
}

fn start() -> Cluster {
    Cluster::start_in_racks(&["a", "a", "b", "c"].map(Some))
}

/// Runs a line. A terminal is its standard input and error, and has no input, so each prompt is declined.
fn run(cluster: &Cluster, line: &str, terminal: bool) -> (Step, Outcome) {
    let bookies = (1..).zip(&cluster.bookies).map(|(n, it)| format!(" B{n}={}", it.address));
    let variables = format!("M={}{}", cluster.metastore.address, String::from_iter(bookies));
    let shell =
        if terminal { r#"script -qec "$commands" /dev/null"# } else { r#"bash -c "$commands""# };
    let script = format!(
        r#"mkdir -p bin; ln -sf "$0" bin/inkfast; export PATH=$PWD/bin:$PATH SHELL=$BASH {variables}
           commands="set -o pipefail; exec >output; $1"; exec {shell}"#
    );
    let mut process = cluster.cli.start_by(&script, &[line]);
    process.end_input();
    let outcome = process.wait();
    let text = fs::read_to_string(cluster.home().join("output")).unwrap();
    let output = if line.ends_with("# exact") {
        text.into()
    } else if line.ends_with("json") {
        let values = serde_json::Deserializer::from_str(&text).into_iter();
        Value::Array(values.map(|it| it.unwrap_or_else(|_| panic!("{line}: {text}"))).collect())
    } else {
        Value::Null
    };
    (Step { line: line.to_owned(), terminal, status: outcome.status, output }, outcome)
}

/// Returns whether a script that handles `old` also handles `new`, which may have more fields.
fn is_compatible(old: &Value, new: &Value, is_fixed: bool) -> bool {
    let is_id = |text: &str| Uuid::try_parse(text).is_ok();
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => old.iter().all(|(name, old)| {
            // A member's `log` is a number, and that of a data directory is an id.
            let is_fixed = FIXED_FIELDS.split_whitespace().any(|it| it == name)
                && (name != "log" || old.as_str().is_some_and(|it| !is_id(it)));
            is_id(name) || new.get(name).is_some_and(|new| is_compatible(old, new, is_fixed))
        }),
        // The order of a list can depend on ids, and a list of problems on the moment.
        (Value::Array(old), Value::Array(new)) => {
            let is_kept = |old| new.iter().any(|new| is_compatible(old, new, is_fixed));
            !is_fixed && new.is_empty() || old.iter().all(is_kept)
        }
        _ if is_fixed => old == new,
        (Value::Null, _) | (_, Value::Null) => true,
        _ => std::mem::discriminant(old) == std::mem::discriminant(new),
    }
}
