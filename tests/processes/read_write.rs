//! A ledger returns the bytes that were written to it.

use inkfast::{Client, Config};
use inkfast_protocol::lost::Collector;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::harness::{Cluster, assert_keeps_confirmed, lines};

#[test]
fn a_long_file_is_read_back() {
    let cluster = Cluster::start(3);
    let mut file = lines(0..60_000);
    file.extend_from_slice(b"\n\n\0\xff not text\r\n");
    file.extend(lines(0..60_000));
    file.extend_from_slice(b"a last line without its newline");

    let ledger = cluster.cli.write(&[], file.as_slice());
    assert!(cluster.cli.read(&ledger) == file, "the content differs");
    assert!(cluster.cli.show(&ledger).contains("closed"));
}

#[test]
fn a_range_has_exactly_its_entries() {
    let cluster = Cluster::start(3);
    let ledger = cluster.cli.write(&[], lines(0..5000));
    let read = |range: &[&str]| {
        cluster.cli.run(&[&["ledger", "read", &ledger], range].concat()).expect_success()
    };
    assert!(read(&["--from", "0", "--to", "0"]) == lines(0..1));
    assert!(read(&["--from", "7", "--to", "4123"]) == lines(7..4124));
    assert!(read(&["--to", "12"]) == lines(0..13));
    assert!(read(&["--from", "4990"]) == lines(4990..5000));
    assert!(read(&["--from", "4999", "--to", "4999"]) == lines(4999..5000));
}

#[test]
fn a_read_and_a_tail_start_with_the_last_entries() {
    let cluster = Cluster::start(3);
    let closed = cluster.cli.write(&[], lines(0..10));
    let empty = cluster.cli.write(&[], "");
    for command in ["read", "tail"] {
        let last = |ledger, count| {
            cluster.cli.run(&["ledger", command, ledger, "--last", count]).expect_success()
        };
        assert_eq!(last(&closed, "3"), lines(7..10));
        assert_eq!(last(&closed, "11"), lines(0..10));
        assert_eq!(last(&closed, "0"), b"");
        assert_eq!(last(&empty, "3"), b"");
    }

    let mut writer = cluster.cli.writer(&[]);
    writer.send(lines(0..10));
    writer.wait_confirmed(9);
    let mut tail = cluster.cli.start(&["ledger", "tail", &writer.ledger, "--last", "2"]);
    assert_eq!(tail.next_line(), Some(lines(8..9)));
    writer.send(lines(10..12));
    writer.end_input();
    assert_eq!(tail.wait().expect_success(), lines(9..12));
}

#[test]
fn the_last_entries_skip_lost_ones_and_name_them() {
    let cluster = Cluster::start(3);
    let ledger = cluster.cli.write(&[], lines(0..10));
    Runtime::new().unwrap().block_on(async {
        let config = Config::from_file_for_admin(cluster.home().join("client.toml")).unwrap();
        let admin = Client::connect(config).await.unwrap();
        let mut known = admin.catalog().ledger(ledger.parse().unwrap()).await.unwrap();
        let mut lost = Collector::new(&known.value);
        for entry in 0..10 {
            lost.push([6, 7, 9].contains(&entry));
        }
        let mut metadata = known.value.clone();
        metadata.set_lost_entries(&lost.finish(), "admin", 0);
        let version = known.version;
        admin.catalog().replace(&mut known, version, metadata).await.unwrap();
    });

    for command in ["read", "tail"] {
        let outcome = cluster.cli.run(&["ledger", command, &ledger, "--last", "3"]);
        assert_eq!(outcome.stdout, [lines(4..6), lines(8..9)].concat());
        assert_eq!(outcome.expect_failure(1).matches("cannot be read").count(), 2);
    }
}

#[test]
fn entries_are_printed_as_json() {
    let cluster = Cluster::start(3);
    let ledger = cluster.cli.write(&[], b"first\ntext\n\xff".as_slice());
    for command in ["read", "tail"] {
        let printed = cluster.cli.run(&["ledger", command, &ledger, "--from", "1", "--json"]);
        let printed = String::from_utf8(printed.expect_success()).unwrap();
        let mut entries: Vec<Value> =
            printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        for entry in &mut entries {
            let time_ms = entry.as_object_mut().unwrap().remove("time_ms").unwrap();
            assert!(time_ms.as_u64() > Some(0), "{printed}");
        }
        assert_eq!(
            entries,
            [json!({"entry": 1, "text": "text\n"}), json!({"entry": 2, "base64": "/w=="})]
        );
    }
}

#[test]
fn binary_data_is_written_in_chunks() {
    let cluster = Cluster::start(3);
    let data: Vec<u8> =
        (0..1_500_123_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let ledger = cluster.cli.write(&["--chunk-bytes", "1000"], data.as_slice());
    assert!(cluster.cli.read(&ledger) == data, "the content differs");
    let chunk = |n| cluster.cli.run(&["ledger", "read", &ledger, "--from", n, "--to", n]);
    assert!(chunk("1").expect_success() == data[1000..2000]);
    assert!(chunk("1500").expect_success() == data[1_500_000..]);

    // An entry of the largest size.
    let largest = &data[..1 << 20];
    let ledger = cluster.cli.write(&["--chunk-bytes", "1048576"], largest);
    assert!(cluster.cli.read(&ledger) == largest, "the content differs");
}

#[test]
fn an_empty_file_makes_an_empty_ledger() {
    let cluster = Cluster::start(3);
    let ledger = cluster.cli.write(&[], "");
    assert_eq!(cluster.cli.read(&ledger), b"");
    cluster.cli.run(&["ledger", "recover", &ledger]).expect_success();
    assert_eq!(cluster.cli.read(&ledger), b"");
}

#[test]
fn a_ledger_that_was_left_open_is_recovered_whole() {
    let cluster = Cluster::start(3);
    let ledger = cluster.cli.write(&["--leave-open"], lines(0..100));
    // A read leaves the ledger open, and may not know that the last entries are confirmed.
    assert!(lines(0..100).starts_with(&cluster.cli.read(&ledger)), "the content differs");
    assert!(cluster.cli.show(&ledger).contains("open"));
    let end = cluster.cli.recover(&ledger);
    assert!(cluster.cli.show(&ledger).contains("closed"));
    assert_keeps_confirmed(&cluster.cli.read(&ledger), Some(99), end);
    assert_eq!(cluster.cli.recover(&ledger), end, "a second recovery found another end");
}

#[test]
fn a_deleted_ledger_is_not_found() {
    let cluster = Cluster::start(3);
    let deleted = cluster.cli.write(&[], "a\n");
    let kept = cluster.cli.write(&[], "b\n");
    cluster.cli.run(&["ledger", "delete", "--yes", &deleted]).expect_success();
    for command in ["read", "tail", "show", "recover", "delete"] {
        cluster.cli.run(&["ledger", command, &deleted]).expect_failure(1);
    }
    let listed = String::from_utf8(cluster.cli.run(&["ledger", "list"]).expect_success()).unwrap();
    let lists = |id: &str| listed.lines().any(|line| line.split_whitespace().next() == Some(id));
    assert!(lists(&kept) && !lists(&deleted), "{listed}");
    assert_eq!(cluster.cli.read(&kept), b"b\n");
}

#[test]
fn custom_metadata_is_stored_and_shown_without_the_placement_rule() {
    let cluster = Cluster::start_in_racks(&[Some("a"), Some("b"), Some("c")]);
    let options = ["--metadata", "shard=7", "--metadata", "query=a=b", "--survive-rack-loss"];
    let ledger = cluster.cli.write(&options, "");
    let shown = cluster.cli.run(&["ledger", "show", &ledger, "-o", "json"]).expect_success();
    let shown: Value = serde_json::from_slice(&shown).unwrap();
    assert_eq!(shown["custom_metadata"], json!({"shard": {"text": "7"}, "query": {"text": "a=b"}}));
    let listed = |args: &[&str]| {
        let list = cluster.cli.run(&[&["ledger", "list", "-o", "json"], args].concat());
        serde_json::from_slice::<Value>(&list.expect_success()).unwrap()[0]["custom_metadata"]
            .take()
    };
    assert_eq!(listed(&["--namespace", "default"]), shown["custom_metadata"]);
    assert_eq!(listed(&[]), shown["custom_metadata"]);
    let table = cluster.cli.run(&["ledger", "list", "--column", "query"]).expect_success();
    assert!(String::from_utf8(table).unwrap().ends_with("  a=b\n"));
    assert_eq!(shown["survive_rack_loss"], true);

    for (second, why) in
        [("shard", "NAME=VALUE"), ("shard=8", "twice"), ("inkfast.group=x", "reserved")]
    {
        let write = ["ledger", "write", "--metadata", "shard=7", "--metadata", second];
        let error = cluster.cli.run(&write).expect_failure(2);
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn the_ledgers_of_one_bookie_are_listed() {
    let mut cluster = Cluster::start(3);
    let earlier = cluster.cli.write(&[], "a\n");
    let added = cluster.add_bookie();
    let later = cluster.cli.write(&["--ensemble", "4"], "b\n");
    let listed = |bookie: &str| {
        let list = cluster.cli.run(&["ledger", "list", "--bookie", bookie, "-o", "json"]);
        let ledgers: Vec<Value> = serde_json::from_slice(&list.expect_success()).unwrap();
        Vec::from_iter(ledgers.iter().map(|ledger| ledger["ledger"].to_string()))
    };
    assert_eq!(listed(&cluster.bookies[added].address.to_string()), [&*later]);
    assert_eq!(listed(cluster.bookies[0].id.as_ref().unwrap()), [earlier, later]);
    let error = cluster.cli.run(&["ledger", "list", "--bookie", "127.0.0.1:1"]).expect_failure(1);
    assert!(error.contains("not found"), "{error}");
}
