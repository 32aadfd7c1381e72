//! The figures of the console, and the commands that print the same ones.

use serde_json::{Value, json};

use crate::access::client;
use crate::harness::{Cli, Cluster, lines, wait_until};
use crate::monitoring::{get, restart_with_http};

/// Requests a path until its JSON meets a condition, and returns that JSON.
fn await_json(http: &str, path: &str, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let mut json = Value::Null;
    wait_until(what, || {
        json = serde_json::from_str(&get(http, path).1).unwrap_or_default();
        !json.is_null() && condition(&json)
    });
    json
}

fn write(cli: &Cli, log: &str, count: u64) {
    let mut writer = cli.start(&["log", "write", log]);
    writer.send(lines(0..count));
    writer.end_input();
    writer.wait().expect_success();
}

fn stats(cli: &Cli, args: &[&str]) -> Value {
    let args = [&["log", "stats", "-o", "json", "--interval", "1s"], args].concat();
    serde_json::from_slice(&cli.run(&args).expect_success()).unwrap()
}

/// Returns the sum of a series of rates over time.
fn integral(series: &Value) -> f64 {
    let part = |pair: &[Value]| {
        let ms = pair[1][0].as_f64().unwrap() - pair[0][0].as_f64().unwrap();
        pair[1][1].as_f64().unwrap_or_default() * ms / 1000.0
    };
    series.as_array().unwrap().windows(2).map(part).sum()
}

#[test]
fn a_record_counts_once_with_all_replicas_and_without_one() {
    let mut cluster = Cluster::start_with_short_leases(3);
    let http = restart_with_http(&mut cluster.metastore, &[]);
    await_json(&http, "/overview", "a first scan", |it| it["totals"].is_object());
    let mut writer = cluster.cli.start(&["log", "write", "orders", "--confirmations"]);
    let mut append = |from: u64, to: u64| {
        writer.send(lines(from..to));
        writer.wait_for_line(&format!("confirmed {}", to - 1));
        await_json(&http, "/log-stats", "the records are surveyed", |it| {
            it["logs"][0]["next"] == to
        });
        let history = await_json(&http, "/history", "a history", |_| true);
        for (series, total) in
            [("records_per_second", to), ("bytes_per_second", lines(0..to).len() as u64)]
        {
            let error = integral(&history[series]) / total as f64 - 1.0;
            assert!(error.abs() < 0.02, "{series} is not {total}: {history}");
        }
    };
    append(0, 1000);
    cluster.bookies[0].kill();
    append(1000, 2000);

    // The whole replica of the open ledger is missing.
    let bytes = lines(0..2000).len();
    let overview = await_json(&http, "/overview", "the bytes are under-replicated", |it| {
        it["totals"]["under_replicated_bytes"] == bytes && it["findings"] != json!([])
    });
    assert_eq!(overview["tasks"][0]["kind"], "repair", "{overview}");
    cluster.bookies[0].assert_named_in(&overview["findings"].to_string());
    let marked = await_json(&http, "/log-stats?only=under-replicated", "a list", |_| true);
    assert_eq!(marked["logs"][0]["under_replicated_segments"], 1, "{marked}");
}

#[test]
fn the_command_prints_the_figures_of_the_console_as_far_as_it_may_read() {
    let mut cluster = Cluster::start(3);
    let http = restart_with_http(&mut cluster.bookies[0], &[]);
    for (log, count, cursor) in [("large", 300, "290"), ("lagging", 100, "20")] {
        write(&cluster.cli, log, count);
        cluster.cli.run(&["log", "cursors", log, "--set", "app", cursor]).expect_success();
    }
    cluster.cli.run(&["log", "cursors", "lagging", "--set", "fast", "99"]).expect_success();
    cluster.cli.run(&["status", "--wait", "1m"]).expect_success();

    let printed = stats(&cluster.cli, &["--sort", "lag"]);
    let figures =
        |log: &Value| json!([log["log"], log["lag"], log["bytes"], log["records_per_second"]]);
    assert_eq!(figures(&printed[0]), json!(["lagging", 80, lines(0..100).len(), 0.0]));
    assert_eq!(figures(&printed[1]), json!(["large", 10, lines(0..300).len(), 0.0]));
    await_json(&http, "/log-stats?sort=lag", "the figures are equal", |it| it["logs"] == printed);
    assert_eq!(stats(&cluster.cli, &["--sort", "size", "-n", "1"]), json!([printed[1]]));

    let shop = client(&cluster, "shop");
    cluster.cli.run(&["access", "grant", "shop", "large", "--read"]).expect_success();
    cluster.cli.run(&["access", "close", "--force"]).expect_success();
    assert_eq!(stats(&shop, &[]), json!([printed[1]]));

    for (path, status, advice) in [
        ("/log-stats?sort=age", 400, "name, size, rate, lag or records-behind"),
        ("/history?since_ms=-1", 400, "Unix time"),
        ("/bookie?id=7", 400, "the id of a bookie"),
        ("/bookie?id=00000000-0000-0000-0000-000000000007", 404, "has no bookie"),
        ("/log?name=missing", 404, "missing"),
        // A search by time would reveal when records were written.
        ("/records?name=large&time_ms=0", 403, "--http-records"),
    ] {
        let response = get(&http, path);
        assert!(response.0 == status && response.1.contains(advice), "{path}: {response:?}");
    }
}

#[test]
#[ignore = "slow"]
fn rebalances_and_drains_show_their_progress() {
    let mut cluster = Cluster::start(3);
    let http = restart_with_http(&mut cluster.metastore, &[]);
    cluster.cli.run(&["bookie", "repairs", "--rate", "1"]).expect_success();
    let content = [&[b'x'; 9999][..], b"\n"].concat().repeat(100);
    (0..24).for_each(|_| drop(cluster.cli.write(&[], content.clone())));
    cluster.add_bookie();
    cluster.cli.run(&["status", "--wait", "1m"]).expect_success();
    let await_estimate = |kind: &str| {
        let is_estimated = |it: &Value| it["kind"] == kind && it["seconds_left"].is_f64();
        let find = |it: &Value| it["tasks"].as_array()?.iter().find(|it| is_estimated(it)).cloned();
        let task = find(&await_json(&http, "/overview", kind, |it| find(it).is_some())).unwrap();
        assert!((0.01..1.0).contains(&task["progress"].as_f64().unwrap()), "{task}");
        task
    };

    let rebalance = cluster.cli.start(&["bookie", "rebalance"]);
    await_estimate("rebalance");
    rebalance.kill();
    // The moves that the bookies have received would remain a task until they finish.
    cluster.cli.run(&["bookie", "rebalance", "--cancel"]).expect_success();
    await_json(&http, "/overview", "the report expires", |it| it["tasks"] == json!([]));

    let id = cluster.bookies[0].id.clone().unwrap();
    let _drain = cluster.cli.start(&["bookie", "drain", &id]);
    assert_eq!(await_estimate("drain")["bookie"], id);
}
