//! Restores that are interrupted, that follow a log's origins, and that bring a whole cluster back.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use inkfast::{Bytes, Error};
use serde_json::Value;

use super::{archived, assert_fails, assert_notes, assert_prints, json, run, write};
use crate::harness::{Cluster, Library, Process, Signal, lines, wait_until};

pub(super) const GAP: u64 = 1 << 32;

/// An object whose read hangs, as on a mount that is gone.
pub(super) struct Stuck(PathBuf, Vec<u8>);

impl Stuck {
    pub(super) fn new(object: &Path) -> Self {
        let stuck = Self(object.to_owned(), fs::read(object).unwrap());
        fs::remove_file(object).unwrap();
        assert!(Command::new("mkfifo").arg(object).status().unwrap().success());
        stuck
    }

    /// Waits for a read, and lets that one succeed.
    pub(super) fn serve_once(&self) {
        fs::write(&self.0, &self.1).unwrap();
    }

    /// Lets later reads succeed.
    pub(super) fn repair(self) {
        fs::remove_file(&self.0).unwrap();
        fs::write(&self.0, self.1).unwrap();
    }
}

/// Starts a restore as a name, and waits until it has copied the first object.
fn begin(cluster: &Cluster, name: &str) -> Process {
    let restore = cluster.cli.start(&["archive", "restore", "./bucket", "orders", "--as", name]);
    wait_until("the first object is restored", || {
        let shown = run(cluster, &format!("log show {name} -o json")).stdout;
        serde_json::from_slice(&shown).is_ok_and(|it: Value| it["restore"]["copied"] == 100)
    });
    restore
}

pub(super) fn append(cluster: &Cluster, name: &str, count: u64) -> u64 {
    let mut writer = cluster.cli.start(&["log", "write", name]);
    writer.send(lines(0..count));
    writer.end_input();
    writer.wait().expect_success();
    json(cluster, &format!("log show {name}"))["next"].as_u64().unwrap()
}

fn library(cluster: &Cluster) -> Library {
    Library::new(cluster.home().join("certs"), vec![cluster.metastore.address])
}

#[test]
fn a_killed_restore_does_not_pass_for_whole_and_is_continued() {
    let (cluster, objects) = archived();
    let stuck = Stuck::new(&objects[1]);
    begin(&cluster, "copy").kill();

    for line in ["write copy", "read copy", "seal copy --yes", "roll copy"] {
        assert_fails(&cluster, &format!("log {line}"), "log copy is being restored");
    }
    let library = library(&cluster);
    let end = library.run(library.client().log("copy").end()).unwrap_err();
    assert!(matches!(end, Error::Restoring(_)) && end.is_retryable(), "{end}");
    let warnings = json(&cluster, "status")["warnings"].to_string();
    assert!(warnings.contains("1 log (copy) has copied 100 of 300 records"), "{warnings}");
    let status = || String::from_utf8(run(&cluster, "status --wait 1m").expect_success()).unwrap();
    assert!(status().starts_with("restore   UNFINISHED: 1 log "), "{}", status());
    assert_fails(&cluster, "archive copy ./bucket copy", "left out until its restore has ended");
    assert_eq!(json(&cluster, "archive list ./bucket").as_array().unwrap().len(), 1);
    assert_fails(
        &cluster,
        "archive restore ./bucket orders --as copy --from 5",
        "of other records",
    );

    stuck.repair();
    assert_eq!(json(&cluster, "archive restore ./bucket orders --as copy")["records"], 300);
    assert!(status().starts_with("cluster   "), "{}", status());
    assert_prints(&cluster, "log read copy --to 299", 0..300);
    // The first attempt has noted its gap in the archive, and the second cannot know that nobody has used it.
    assert_eq!(append(&cluster, "copy", 1), 301 + 2 * GAP);
}

#[test]
fn a_restore_is_fenced_by_a_second_one_and_by_a_deletion() {
    let (cluster, objects) = archived();
    let stuck = Stuck::new(&objects[1]);
    let (pipe, content) = (cluster.home().join("pipe"), stuck.1.clone());
    fs::hard_link(&objects[1], &pipe).unwrap();
    let first = begin(&cluster, "copy");
    stuck.repair();
    run(&cluster, "archive restore ./bucket orders --as copy --no-gap").expect_success();
    fs::write(&pipe, &content).unwrap();
    assert!(first.wait().expect_failure(1).contains("fenced"));
    assert_prints(&cluster, "log read copy", 0..300);

    let _stuck = Stuck::new(&objects[1]);
    let abandoned = begin(&cluster, "abandoned");
    run(&cluster, "log delete abandoned --yes").expect_success();
    fs::write(&objects[1], content).unwrap();
    assert!(abandoned.wait().expect_failure(1).contains("fenced"));
    assert_eq!(append(&cluster, "abandoned", 1), 1);
}

#[test]
fn after_ctrl_c_a_restore_is_continued_or_ends_with_the_next_takeover() {
    let (mut cluster, objects) = archived();
    let stuck = Stuck::new(&objects[1]);
    for (name, has_bookies) in [("continued", true), ("ended", true), ("alone", false)] {
        let restore = begin(&cluster, name);
        let mut signal = |signal| {
            let bookies = cluster.bookies.iter_mut().filter(|_| !has_bookies);
            bookies.for_each(|bookie| bookie.process().signal(signal));
        };
        signal(Signal::Stop);
        restore.signal(Signal::Interrupt);
        assert!(restore.wait().expect_failure(130).contains("a takeover ends the restore"));
        signal(Signal::Continue);
    }
    stuck.repair();
    run(&cluster, "archive restore ./bucket orders --as continued --no-gap").expect_success();
    assert_prints(&cluster, "log read continued", 0..300);
    for name in ["ended", "alone"] {
        assert_eq!(append(&cluster, name, 1), 101 + GAP);
        run(&cluster, &format!("log trim {name} --before {} --force", 100 + GAP)).expect_success();
        // The origin's later records are not in this log.
        let read = run(&cluster, &format!("log read {name} --from 0 --archive ./bucket"));
        assert!(read.stdout == lines(0..100), "{read}");
        assert!(read.expect_failure(1).contains("lost records starting at position 100"));
    }
}

#[test]
fn a_restored_log_keeps_its_history_through_a_second_restore() {
    let (cluster, _) = archived();
    for (from, end) in [(200, 310), (305, 320)] {
        run(&cluster, "log delete orders --yes").expect_success();
        let restore = format!("archive restore ./bucket orders --from {from} --no-gap");
        run(&cluster, &restore).expect_success();
        write(&cluster, end - 10..end);
        assert_prints(&cluster, "log read orders --from 0 --archive ./bucket", 0..end);
        assert_prints(&cluster, "log read orders", from..end);
        assert_eq!(json(&cluster, "archive copy ./bucket orders")["skipped"], json!([]));
        assert_prints(&cluster, "archive read ./bucket orders", from..end);
        assert_prints(&cluster, "archive read ./bucket orders --from 0", 0..end);
    }
    run(&cluster, "archive restore ./bucket orders --from 0 --as all --no-gap").expect_success();
    assert_prints(&cluster, "log read all", 0..320);
}

/// Returns a cluster with logs in every state, their archive, and a backup that is older than some records.
fn cluster_to_lose() -> Cluster {
    let (lost, _) = archived();
    let succeed =
        |lines: &[&str]| lines.iter().for_each(|it| drop(run(&lost, it).expect_success()));
    for name in ["sealed", "cut", "deleted", "holed"] {
        append(&lost, name, 5);
    }
    succeed(&["archive copy ./bucket *"]);
    for name in ["cut", "holed", "holed", "unarchived"] {
        append(&lost, name, 5);
    }
    let library = library(&lost);
    let log = library.client().log("orders");
    let mut properties = library.run(log.properties()).unwrap();
    properties.values.insert("schema".into(), "7".into());
    library.run(log.set_properties(&mut properties)).unwrap();
    succeed(&[
        "log seal sealed --yes",
        "log seal cut --yes",
        "log delete deleted --yes",
        "log trim orders --before 100 --force",
        "log cursors orders --set billing 150",
        "log options orders --ack-quorum 3",
        "log retain orders --age 1d --archived-by client",
        "access grant client * --read --write --delete",
        "access grant app * --read",
        "access close",
        "metastore backup saved.backup",
        "log trim holed --before 10 --force",
    ]);
    write(&lost, 300..310);
    append(&lost, "late", 5);
    assert_fails(&lost, "archive copy ./bucket orders holed late", "log holed no longer has");
    lost
}

#[test]
fn repeated_restores_reuse_no_position_and_keep_their_gaps() {
    let cluster = Cluster::start(3);
    let succeed = |line: &str| drop(run(&cluster, line).expect_success());
    let archive = || {
        let copy = run(&cluster, "archive copy ./bucket orders");
        assert!(!copy.stderr.contains("skipped"), "{copy}");
        copy.expect_success();
    };
    let restore = |options: &str| {
        succeed("log delete orders --yes");
        succeed(&format!("archive restore ./bucket orders {options}"));
    };
    succeed("archive init ./bucket");
    append(&cluster, "orders", 3);
    succeed("metastore backup saved.backup");
    succeed("log delete orders --yes");
    let unarchived = "archive restore ./bucket orders --all --settings saved.backup";
    assert_fails(&cluster, unarchived, "restored as empty");
    assert_eq!(append(&cluster, "orders", 1), GAP + 1);
    archive();

    // The archiver sees each of these logs only before its writer has left the gap.
    for (gaps, options) in [(2, "--all --no-settings"), (3, "--all --no-settings"), (4, "--newest")]
    {
        restore(options);
        archive();
        assert_eq!(append(&cluster, "orders", 1), gaps * GAP + 2);
        let read = run(&cluster, "log read orders --from 0");
        assert!(read.stderr.contains("may have lost"), "{read}");
    }
    archive();
}

#[test]
fn an_archiver_fails_if_the_notes_of_trims_are_refused() {
    let cluster = Cluster::start(3);
    append(&cluster, "orders", 10);
    run(&cluster, "archive init ./bucket").expect_success();
    fs::write(cluster.home().join("bucket/trims"), "").unwrap();
    let copy = run(&cluster, "archive copy ./bucket orders");
    assert!(copy.status == Some(1) && copy.stderr.contains("trims/orders"), "{copy}");
}

#[test]
fn a_trim_comes_back_only_with_the_snapshot_that_follows_it() {
    let cluster = Cluster::start(3);
    let succeed = |line: &str| drop(run(&cluster, line).expect_success());
    succeed("archive init ./bucket");
    // Each log gets a snapshot at 10..12, but only one is archived again after that.
    for name in ["behind", "current"] {
        append(&cluster, name, 10);
        succeed(&format!("archive copy ./bucket {name}"));
        append(&cluster, name, 2);
        succeed(&format!("log trim {name} --before 10 --consumed"));
    }
    succeed("archive copy ./bucket current");
    // The archiver first sees this log after its trim.
    append(&cluster, "late", 10);
    append(&cluster, "late", 2);
    succeed("log trim late --before 10 --consumed");
    succeed("archive copy ./bucket late");
    succeed("metastore backup saved.backup");
    succeed("log delete behind --yes");
    succeed("log delete current --yes");
    succeed("log delete late --yes");

    // Returns the planned positions, and whether the command warns of a missing snapshot.
    let plan = |selection: &str| {
        let restore = "archive restore ./bucket --all --settings saved.backup --dry-run -o json";
        let outcome = run(&cluster, &format!("{restore} {selection}"));
        let warns = outcome.stderr.contains("may begin after its last complete snapshot");
        let view: Value = serde_json::from_slice(&outcome.expect_success()).unwrap();
        let position = |field: &str| view["logs"][0][field].as_u64().unwrap();
        (position("first")..position("next"), warns)
    };
    assert_eq!(plan("behind"), (0..10, false));
    assert_eq!(plan("current"), (10..12, false));
    let restore = "archive restore ./bucket --all --settings saved.backup --dry-run behind current";
    let warnings = run(&cluster, restore).stderr;
    assert!(warnings.contains("behind begins at position 0, although it was trimmed before 10"));
    assert!(!warnings.contains("current begins"), "{warnings}");
    assert!(warnings.contains("--trims-from-backup"), "{warnings}");
    assert_eq!(plan("behind --trims-from-backup"), (10..10, true));
    assert_eq!(plan("current --before 11"), (0..11, false));
    assert_eq!(plan("late"), (10..12, false));
    assert_eq!(plan("late --before 11"), (10..11, true));

    // An archive of 0.1.5 has no notes.
    fs::remove_dir_all(cluster.home().join("bucket/trims")).unwrap();
    assert_eq!(plan("behind"), (10..10, true));
    assert_eq!(plan("current"), (10..12, false));
}

#[test]
fn a_log_whose_folder_cannot_be_read_does_not_come_back_empty() {
    let (cluster, objects) = archived();
    // Without an intact log, the command would reject the backup, and create nothing for that reason.
    append(&cluster, "intact", 1);
    for line in [
        "archive copy ./bucket intact",
        "archive restore ./bucket orders --as copy",
        "metastore backup saved.backup",
        "log delete orders --yes",
        "log delete copy --yes",
    ] {
        run(&cluster, line).expect_success();
    }
    let restore = "archive restore ./bucket --all --settings saved.backup";
    let id = json(&cluster, &format!("{restore} copy --dry-run"))["logs"][0]["id"].clone();
    let by_id = format!("{restore} copy --dry-run --id {}", id.as_str().unwrap());
    let assert_refused = || {
        assert_fails(&cluster, restore, "error: log orders: ");
        // The records of the copy are only in the folder of its origin.
        assert_fails(&cluster, restore, "error: log copy: ");
        assert_fails(&cluster, &by_id, "error: log copy: ");
        assert_eq!(json(&cluster, "log list").as_array().unwrap().len(), 1);
    };
    let (own, home) = (objects[0].parent().unwrap(), cluster.home());
    let named = own.parent().unwrap();
    for paths in [vec![own], vec![named], objects.iter().map(PathBuf::as_path).collect()] {
        paths.iter().for_each(|path| fs::rename(path, path.with_extension("old")).unwrap());
        assert_refused();
        paths.iter().for_each(|path| fs::rename(path.with_extension("old"), path).unwrap());
    }
    // A log could have this name.
    let other = named.with_file_name("orders-old").join(own.file_name().unwrap());
    fs::rename(named, other.parent().unwrap()).unwrap();
    assert_refused();
    // An archiver that continues after the renaming puts the later objects into a new folder.
    fs::create_dir_all(own).unwrap();
    let move_back = |it: &PathBuf| fs::rename(other.join(it.file_name().unwrap()), it).unwrap();
    objects[1..].iter().for_each(move_back);
    assert_refused();
    move_back(&objects[0]);
    fs::remove_dir_all(other.parent().unwrap()).unwrap();
    for folder in [own, named, named.parent().unwrap()] {
        let mounted = home.join(folder.file_name().unwrap());
        fs::rename(folder, home.join("unmounted")).unwrap();
        symlink(&mounted, folder).unwrap();
        if folder.ends_with("logs") {
            assert_fails(&cluster, restore, "symbolic link without a target");
        } else {
            assert_refused();
        }
        fs::rename(home.join("unmounted"), mounted).unwrap();
    }
    let last = objects[2].with_extension("old");
    fs::rename(&objects[2], &last).unwrap();
    assert_notes(&cluster, &format!("{restore} --dry-run"), "so records may be missing");
    fs::rename(last, &objects[2]).unwrap();

    run(&cluster, restore).expect_success();
    for name in ["orders", "copy"] {
        assert_prints(&cluster, &format!("log read {name} --to 299"), 0..300);
    }

    let (renamed, read) = (own.with_extension("old"), "archive read ./bucket orders");
    fs::rename(own, &renamed).unwrap();
    assert_fails(&cluster, read, "undo its renaming");
    symlink(&renamed, own).unwrap();
    assert_notes(&cluster, read, "undo its renaming");
}

#[test]
fn one_command_restores_a_lost_cluster_with_its_settings() {
    let (lost, cluster) = (cluster_to_lose(), Cluster::start(3));
    for file in ["bucket", "saved.backup"] {
        fs::rename(lost.home().join(file), cluster.home().join(file)).unwrap();
    }
    drop(lost);
    let restore = "archive restore ./bucket --all --settings saved.backup";
    let rows_of = |report: Value| {
        let row = |it: &Value| {
            json!([it["log"], it["state"], it["first"], it["next"], it["until_ms"].is_u64()])
        };
        Value::from_iter(report["logs"].as_array().unwrap().iter().map(row))
    };
    let rows = |line: &str| rows_of(json(&cluster, line));
    assert_eq!(
        rows(&format!("{restore} --dry-run ord*")),
        json!([["orders", "planned", 100, 310, true]])
    );
    assert_notes(
        &cluster,
        &format!("{restore} --dry-run"),
        "holed begins at position 10, after a hole",
    );
    assert!(run(&cluster, "archive restore ./bucket --all").expect_failure(2).contains("no ACLs"));
    assert_eq!(json(&cluster, "log list"), json!([]));

    run(&cluster, "archive init ./other").expect_success();
    assert_fails(&cluster, &restore.replace("bucket", "other --dry-run"), "is in another archive");
    run(&cluster, "access grant * public --read").expect_success();
    run(&cluster, "archive restore ./bucket --all sealed --no-settings").expect_success();
    assert_notes(&cluster, &format!("{restore} sealed"), "lacks some settings of the backup");
    append(&cluster, "late", 1);
    run(&cluster, "archive copy ./bucket late").expect_success();
    run(&cluster, "log delete sealed --yes").expect_success();
    assert_fails(&cluster, &format!("{restore} late"), "a writer has started too early");
    run(&cluster, "log delete late --yes").expect_success();
    let expected = json!([
        ["cut", "restored", 0, 5, true],
        ["deleted", "deleted", null, null, false],
        ["holed", "restored", 10, 15, true],
        ["late", "restored", 0, 5, true],
        ["orders", "restored", 100, 310, true],
        ["sealed", "restored", 0, 5, true],
        ["unarchived", "restored", 0, 0, false],
    ]);
    let restored = run(&cluster, &format!("{restore} -o json"));
    assert_eq!(rows_of(serde_json::from_slice(&restored.stdout).unwrap()), expected);
    assert!(restored.expect_failure(1).contains("unarchived is restored as empty"));

    assert_prints(&cluster, "log read orders --from 0 --to 309 --archive ./bucket", 0..310);
    let cursors = json(&cluster, "log cursors orders");
    assert_eq!((cursors.as_array().unwrap().len(), &cursors[0]["position"]), (1, &json!(150)));
    assert_eq!(json(&cluster, "log options orders")["ack_quorum"], 3);
    assert_eq!(json(&cluster, "log show orders")["retention"]["archived_by"], "client");
    assert!(json(&cluster, "status")["warnings"].to_string().contains("retention is paused"));
    let library = library(&cluster);
    let properties = library.run(library.client().log("orders").properties()).unwrap();
    assert_eq!(properties.values.get("schema"), Some(&Bytes::from("7")));
    assert_prints(&cluster, "log read sealed", 0..5);
    assert_fails(&cluster, "log read cut", "lost records starting at position 5");
    ["sealed", "cut"]
        .iter()
        .for_each(|it| assert_fails(&cluster, &format!("log write {it}"), "is sealed"));
    assert_fails(&cluster, "log read unarchived", "lost records starting at position 0");
    assert_eq!(append(&cluster, "unarchived", 1), GAP + 1);

    let config = fs::read_to_string(cluster.home().join("client.toml")).unwrap();
    fs::write(cluster.home().join("app.toml"), config + "identity = 'app'\n").unwrap();
    run(&cluster, "certs create --dir certs --name app").expect_success();
    assert_prints(&cluster, "--config app.toml log read sealed", 0..5);
    // A repetition restores no grant that was revoked since.
    run(&cluster, "access revoke app *").expect_success();
    let again = rows(restore);
    assert_eq!(again.as_array().unwrap().iter().filter(|it| it[1] == "present").count(), 6);
    assert_fails(&cluster, "--config app.toml log read sealed", "permission denied");
}
