//! `inkfast bench`: every measurement has figures, in the documented format.

use std::fs;

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Cluster, Outcome, Process, Signal, wait_until};

/// A short measurement that leaves the processors to the other tests.
const LIGHT: [&str; 7] = ["--seconds", "1", "--rate", "500", "--no-baseline", "-o", "json"];

#[test]
fn appends_reads_and_tails_are_measured() {
    let cluster = Cluster::start(3);
    for command in ["append", "read", "tail"] {
        assert_measured(&json(cluster.cli.run(&[&["bench", command], &LIGHT[..]].concat())));
    }
    let tasks =
        ["bench", "append", "--seconds", "1", "--tasks", "5", "--logs", "2", "--no-baseline"];
    assert_measured(&json(cluster.cli.run(&[&tasks[..], &["-o", "json"]].concat())));
    let error =
        cluster.cli.run(&["bench", "append", "--tasks", "1", "--logs", "2"]).expect_failure(2);
    assert!(error.contains("pass --tasks 2 or more"), "{error}");
    let rate = ["bench", "append", "--seconds", "1", "--rate", "200", "--ledgers", "3"];
    assert_measured(&json(cluster.cli.run(&[&rate[..], &["-o", "json"]].concat())));
}

#[test]
fn a_tenant_measures_in_its_own_namespace() {
    let cluster = Cluster::start(3);
    let shop = crate::access::client(&cluster, "shop");
    let grant = ["access", "grant", "shop", "billing", "--namespace", "--write", "--delete"];
    cluster.cli.run(&grant).expect_success();
    cluster.cli.run(&["access", "close", "--force"]).expect_success();

    let append = [&["bench", "append"], &LIGHT[..]].concat();
    assert!(shop.run(&append).expect_failure(1).contains("permission denied"));
    assert_measured(&json(shop.run(&[&append[..], &["--namespace", "billing"]].concat())));
    shop.run(&["bench", "append", "--logs", "1", "--namespace", "billing"]).expect_failure(2);
}

#[test]
fn an_interrupted_benchmark_deletes_its_logs_and_ledgers() {
    let cluster = Cluster::start(3);
    let ledgers =
        || json(cluster.cli.run(&["ledger", "list", "-o", "json"])).as_array().unwrap().len();
    for load in ["append --logs 2 --rate 10", "tail --ledgers 2 --rate 10", "idle --logs 2"] {
        let line = format!("bench {load} --seconds 600");
        let bench = cluster.cli.start(&line.split(' ').collect::<Vec<_>>());
        wait_until("the benchmark has created its ledgers", || ledgers() == 2);
        bench.signal(Signal::Interrupt);
        assert_eq!((bench.wait().status, ledgers()), (Some(130), 0), "{load}");
    }
}

#[test]
fn a_replay_is_measured_and_its_logs_are_deleted() {
    let cluster = Cluster::start(3);
    let replay = "bench read --logs 3 --replayed 2 --fill 6 --entry-bytes 50000 --large-every 20 \
        --segment-bytes 200000 --append-rate 100 --no-baseline -o json";
    let measured = json(cluster.cli.run(&replay.split_whitespace().collect::<Vec<_>>()));
    assert_measured(&measured);
    assert!(measured["replay"]["read_amplification"].as_f64().unwrap() >= 1.0, "{measured}");
    assert!(measured["replay"]["append_latency_us"]["p99"].is_u64(), "{measured}");
    let listed = String::from_utf8(cluster.cli.run(&["log", "list"]).expect_success()).unwrap();
    assert!(!listed.contains("bench-"), "{listed}");
    for wrong in ["--replayed 1", "--replayed 1 --seconds 1", "--logs 1 --replayed 2 --no-baseline"]
    {
        let words: Vec<_> = ["bench", "read"].into_iter().chain(wrong.split(' ')).collect();
        assert!(cluster.cli.run(&words).expect_failure(2).contains("--replayed"), "{wrong}");
    }
}

#[test]
fn a_trace_shows_the_stages_of_an_append_in_their_order() {
    let cluster = Cluster::start(3);
    let traced = ["bench", "append", "--trace", "--window", "1"];
    let trace = &json(cluster.cli.run(&[&traced[..], &LIGHT].concat()))["trace"];
    let acknowledged = trace["acknowledged_us"].as_array().unwrap();
    assert_eq!(acknowledged.len(), 2, "as many as the ack quorum: {trace}");
    let stages = [&trace["queued_us"], &acknowledged[0], &acknowledged[1]];
    assert!(stages.map(|stage| stage["p50"].as_u64().unwrap()).is_sorted(), "{trace}");
    assert!(trace["in_bookie_us"].as_u64().unwrap() > 0, "{trace}");
}

#[test]
fn idle_logs_are_measured_and_deleted() {
    let cluster = Cluster::start(3);
    let idle = ["bench", "idle", "--logs", "5", "--seconds", "1", "-o", "json"];
    let measured = json(cluster.cli.run(&idle));
    for figure in ["opened_per_second", "cpu_percent"] {
        assert!(measured[figure].as_f64().unwrap() > 0.0, "{measured}");
    }
    let listed = String::from_utf8(cluster.cli.run(&["log", "list"]).expect_success()).unwrap();
    assert!(!listed.contains("bench-"), "{listed}");
    let error = cluster.cli.run(&["bench", "idle", "--logs", "0"]).expect_failure(2);
    assert!(error.contains("--logs 0"), "{error}");
}

#[test]
#[ignore = "slow"]
fn an_existing_ledger_is_read_in_runs_and_kept() {
    let cluster = Cluster::start(3);
    let lines: String = (0..1000).map(|line| format!("{line:09}\n")).collect();
    let ledger = cluster.cli.write(&[], lines.as_bytes());
    let bench = ["bench", "read", "--seconds", "1", "--no-baseline", "-o", "json"];
    for run in ["10", "1000000"] {
        let named =
            ["--ledger", &ledger, "--run", run, "--window", "2", "--drop-caches", ".", "--random"];
        let measured = json(cluster.cli.run(&[&bench[..], &named].concat()));
        assert_measured(&measured);
        let [entries, megabytes] = ["entries", "megabytes"]
            .map(|unit| measured[format!("{unit}_per_second")].as_f64().unwrap());
        assert!((megabytes * 1e6 / entries - 10.0).abs() < 0.1, "{measured}");
    }
    cluster.cli.run(&["ledger", "read", &ledger]).expect_success();

    let error = cluster.cli.run(&["bench", "read", "--drop-caches", "nowhere"]).expect_failure(1);
    assert!(error.contains("nowhere"), "{error}");
    let error = cluster.cli.run(&["bench", "read", "--ledger", &ledger, "--ledgers", "2"]);
    assert!(error.expect_failure(2).contains("--ledgers"));
}

#[test]
#[ignore = "slow"]
fn without_a_configuration_the_bench_starts_a_cluster_and_measures_a_baseline() {
    let home = TempDir::new().unwrap();
    let dir = home.path().join("measured");
    fs::create_dir(&dir).unwrap();
    let path = dir.to_str().unwrap();
    let run = |args: &[&str]| json(Process::start(home.path(), None, args).wait());
    for command in ["append", "read", "tail"] {
        let args = ["bench", command, "--seconds", "1", "--dir", path, "-o", "json"];
        let measured = run(&args);
        assert_measured(&measured);
        assert_eq!(measured.get("ratio").is_some(), command != "tail", "{measured}");
        if let Some(baseline) = measured.get("baseline") {
            assert_baseline(baseline);
        }
    }
    assert_baseline(&run(&["bench", "baseline", "--seconds", "1", "--dir", path, "-o", "json"]));
    assert_eq!(dir.read_dir().unwrap().count(), 0, "the bench left files behind");

    let nowhere = ["bench", "baseline", "--dir", "nowhere"];
    let error = Process::start(home.path(), None, &nowhere).wait().expect_failure(1);
    assert!(error.contains("nowhere"), "{error}");
}

#[test]
fn metastore_operations_are_measured() {
    let cluster = Cluster::start(0);
    let bench = ["bench", "metastore", "--seconds", "1", "-o", "json"];
    let measured = json(cluster.cli.run(&[&bench[..], &["--clients", "7"]].concat()));
    assert_eq!(measured.as_object().unwrap().len(), 3, "{measured}");
    for operation in ["cas", "create", "get"] {
        assert_figures(&measured[operation], &["operations_per_second"]);
    }

    let home = TempDir::new().unwrap();
    let args = [&bench[..], &["--operation", "cas", "--metastores", "1"]].concat();
    let measured = json(Process::start(home.path(), None, &args).wait());
    assert_eq!(measured.as_object().unwrap().len(), 1, "{measured}");
    assert_figures(&measured["cas"], &["operations_per_second"]);
}

#[test]
fn invalid_arguments_of_the_metastore_bench_are_rejected() {
    let cluster = Cluster::start(0);
    for (name, value) in
        [("clients", "0"), ("clients", "1025"), ("value-bytes", "1048577"), ("metastores", "2")]
    {
        let name = format!("--{name}");
        let error = cluster.cli.run(&["bench", "metastore", &name, value]).expect_failure(2);
        assert!(error.contains(&name) && error.contains(value), "{error}");
    }
    // The number of metastores of an existing cluster is fixed.
    let error = cluster.cli.run(&["bench", "metastore", "--metastores", "1"]).expect_failure(2);
    assert!(error.contains("--metastores"), "{error}");
}

fn assert_measured(measured: &Value) {
    assert_figures(measured, &["entries_per_second", "megabytes_per_second"]);
}

fn assert_baseline(baseline: &Value) {
    for append in ["append_4_kib_us", "append_256_kib_us"] {
        assert!(baseline[append]["p50"].as_u64() > Some(0), "{baseline}");
    }
    let rates = ["disk_read_megabytes_per_second", "echo_frames_per_second"];
    let others = ["echo_cpu_us_per_frame", "stream_megabytes_per_second", "socket_buffer_bytes"];
    for rate in rates.into_iter().chain(others) {
        assert!(baseline[rate].as_f64() > Some(0.0), "{rate} in {baseline}");
    }
}

fn json(outcome: Outcome) -> Value {
    serde_json::from_slice(&outcome.expect_success()).unwrap()
}

/// Panics unless all figures are there and positive. How large they are depends on the machine.
fn assert_figures(measured: &Value, rates: &[&str]) {
    let number = |path: &str| {
        let value = measured.pointer(path).and_then(Value::as_f64);
        value.filter(|&n| n > 0.0).unwrap_or_else(|| panic!("{path} in {measured}"))
    };
    let latencies = ["p50", "p99", "p999", "max"].map(|p| number(&format!("/latency_us/{p}")));
    assert!(latencies.is_sorted(), "{measured}");
    for rate in rates {
        number(&format!("/{rate}"));
    }
}
