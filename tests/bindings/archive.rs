//! Reading through the archive.

use std::fs;

use inkfast_archive::Archive;
use inkfast_archive::internal::Archiver;
use tempfile::TempDir;

use crate::driver::{Driver, Language};
use crate::start;

fn read_trimmed_records(language: Language) {
    let ((runtime, cluster), home) = (start(), TempDir::new().unwrap());
    let url = format!("file://{}/archive", home.path().display());
    let archive = Archive::open(&url).unwrap();
    runtime.block_on(archive.init()).unwrap();
    let client = runtime.block_on(cluster.client()).unwrap();
    let archiver = Archiver::new(client, archive, vec!["s".parse().unwrap()], 0).unwrap();
    let mut driver = Driver::with_archive(language, &cluster, &url);
    let mut expect = |lines: &[(&str, &str)]| {
        lines.iter().for_each(|(command, output)| {
            assert_eq!(driver.run(command), *output, "{language:?}: {command}")
        });
    };
    expect(&[
        ("take a s", "ok 0"),
        ("append a first", "ok 0"),
        ("append a second", "ok 1"),
        ("roll s", "ok 2"),
    ]);
    expect(&[("cursor_set s billing 1", "ok"), ("append a third", "ok 2"), ("close a", "ok 3")]);
    assert!(runtime.block_on(archiver.pass(None, &|_| {})).unwrap().failed.is_empty());
    expect(&[
        ("trim_forced s 2", "ok 2"),
        ("read s - -", "ok 2:third"),
        ("read s 0 -", "ok 0:first 1:second 2:third"),
        ("tail s 1 2", "ok 1:second 2:third"),
        ("consumer c s billing beginning", "ok 1"),
        ("next c", "ok 1:second"),
    ]);
    fs::rename(home.path().join("archive"), home.path().join("unmounted")).unwrap();
    expect(&[("read s 0 -", "error unavailable 31")]);
    driver.finish();
    runtime.block_on(cluster.stop());
}

#[test]
fn rust_and_c_read_trimmed_records() {
    [Language::Rust, Language::C].into_iter().for_each(read_trimmed_records);
}

#[test]
#[ignore = "slow"]
fn python_and_java_read_trimmed_records() {
    [Language::Python, Language::Asyncio, Language::Java]
        .into_iter()
        .for_each(read_trimmed_records);
}
