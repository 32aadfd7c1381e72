//! The client in all four languages: golden scripts, failovers between them, and the C interface by itself.
//!
//! The tests that need Python or Java are ignored. `scripts/check` runs them. Those in C need the compiler that Rust
//! links with.
#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "tests")]

use std::collections::BTreeSet;
use std::fs;

use inkfast_testing::Cluster;
use tokio::runtime::Runtime;

use driver::{Driver, Language, compile, root, sources};

mod archive;
mod crash;
#[path = "../crashed_writer.rs"]
mod crashed_writer;
mod driver;
mod failover;
mod rust_driver;
#[path = "../releases/008836b/tests/bindings/rust_driver.rs"]
mod rust_driver_008836b;

/// The drivers and scripts that run: the current ones, and those of the last release.
const RELEASES: [Option<&str>; 2] = [None, Some("008836b")];

/// The steps in Releases that the scripts of the last release must take, as replacements within their lines.
const UPGRADE_STEPS: [(&str, &str); 3] = [
    // The drivers of that release cannot force a trim, so the cursor is moved, as the script's end expects it.
    (
        "trim l 2 => ok 2",
        "cursor_get l old => ok 0\ncursor_set l old 2 => ok\ntrim l 2 => ok 2\ncursor_get l old => ok 2\ncursor_set l old 0 => ok",
    ),
    ("set_options l segment_bytes=7000", "set_options l segment_bytes=7000 ack_quorum=2"),
    // The numbers that are not given now follow an ack quorum of 4, so it is no longer invalid.
    ("ack_quorum=4", "ack_quorum=0"),
];

/// Starts three bookies in a runtime of their own.
fn start() -> (Runtime, Cluster) {
    let runtime = Runtime::new().unwrap();
    let cluster = runtime.block_on(Cluster::start(3)).unwrap();
    (runtime, cluster)
}

fn run_golden_scripts(language: Language) {
    for release in RELEASES {
        for script in fs::read_dir(sources(release).join("tests/bindings/golden")).unwrap() {
            let script = script.unwrap().path();
            let (runtime, cluster) = start();
            let mut driver = Driver::of(release, language, &cluster);
            let mut lines = fs::read_to_string(&script).unwrap();
            for (old, new) in UPGRADE_STEPS.iter().filter(|_| release.is_some()) {
                lines = lines.replace(old, new);
            }
            for line in lines.lines() {
                let (command, output) = line.split_once(" => ").unwrap();
                assert_eq!(driver.run(command), output, "{language:?}, {script:?}: {command}");
            }
            driver.finish();
            runtime.block_on(cluster.stop());
        }
    }
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

#[test]
fn golden_scripts_in_rust() {
    run_golden_scripts(Language::Rust);
}

#[test]
fn golden_scripts_in_c() {
    run_golden_scripts(Language::C);
}

#[test]
#[ignore = "slow"]
fn golden_scripts_in_python_and_java() {
    for language in [Language::Python, Language::Asyncio, Language::Java] {
        run_golden_scripts(language);
    }
}

#[test]
fn programs_in_c_run() {
    let (runtime, cluster) = start();
    let run = |source: &str, args: &[&str]| {
        let output = compile(None, source)
            .args(args)
            .env("INKFAST_CONFIG", cluster.client_file())
            .output()
            .unwrap();
        assert!(output.status.success(), "{source}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(run("client/c/examples/append_and_read.c", &[]), "position 0: first\n");
    assert_eq!(run("client/c/examples/ledger.c", &[]), "entry 0: first\n");
    assert!(run("client/c/examples/bench.c", &["100", "10", "0.1"]).starts_with("entries/s "));
    run("tests/bindings/host.c", &[]);
    runtime.block_on(cluster.stop());
}

/// A forked child inherits each such value in whatever state another thread has left it.
#[cfg(target_os = "linux")]
#[test]
fn every_process_wide_value_was_reviewed() {
    let library = driver::libraries().join("libinkfast_c.so");
    let mut nm = std::process::Command::new("nm");
    let output = nm.args(["--demangle", "--format=sysv"]).arg(library).output().unwrap();
    let symbols = String::from_utf8(output.stdout).unwrap();
    let writable =
        symbols.lines().filter(|line| line.ends_with("|.data") || line.ends_with("|.bss"));
    let names =
        writable.filter_map(|line| line.split('|').next()).filter(|name| name.contains("::"));
    let names: BTreeSet<_> = names.map(|name| name.trim().trim_start_matches('<')).collect();
    assert!(names.iter().any(|name| name.starts_with("inkfast_c::process::FORKS")), "{names:?}");
    let list = read("tests/bindings/statics.txt");
    let reviewed: Vec<_> =
        list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    // The call sites of `tracing` are registered without a lock.
    let is_new = |name: &&str| {
        !name.contains("::__CALLSITE") && !reviewed.iter().any(|it| name.starts_with(it))
    };
    let new: Vec<_> = names.into_iter().filter(is_new).collect();
    assert!(new.is_empty(), "make these safe to fork, and add them to statics.txt: {new:#?}");
}

/// Returns the names of functions in a source: the words with this prefix that a parenthesis follows.
fn functions<'a>(source: &'a str, prefix: &str) -> BTreeSet<&'a str> {
    let before_parentheses = source.split('(').filter_map(|text| text.rsplit([' ', '\n']).next());
    before_parentheses.filter_map(|word| word.strip_prefix(prefix)).collect()
}

#[test]
fn the_header_has_the_functions_of_the_library() {
    let (header, exports) = (read("client/c/include/inkfast.h"), read("client/c/src/exports.rs"));
    assert_eq!(functions(&header, "inkfast_"), functions(&exports, "inkfast_"));
    let errors = read("client/src/error.rs");
    let renamed = [("TOO_LARGE", "ENTRY_TOO_LARGE"), ("DENIED", "PERMISSION_DENIED")];
    let codes =
        header.split_once("INKFAST_OK = 0,").unwrap().1.split_once("INKFAST_PENDING").unwrap().0;
    for (name, code) in
        codes.lines().filter_map(|line| line.trim().strip_prefix("INKFAST_")?.split_once(" = "))
    {
        let name = renamed.iter().find(|(short, _)| *short == name).map_or(name, |(_, long)| long);
        let arms = [" { .. }", ""]
            .map(|fields| format!("SELF::{}{fields} => {code}", name.replace('_', "")));
        assert!(arms.iter().any(|arm| errors.to_uppercase().contains(arm)), "{name} is not {code}");
    }
}
