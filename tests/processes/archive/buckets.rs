//! The same requests to a directory and to two servers with the API of S3, also with faults.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast_archive::internal::{Bucket, Entry, open_bucket};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::amazon::{self, SECRET};
use super::servers::{Server, proxy, rejection, response, run_with, strict_proxy, variables};
use super::write;
use crate::harness::{Cluster, lines};

/// A page of the listings has 10 entries.
const OBJECTS: usize = 25;

async fn list(bucket: &dyn Bucket, folder: &str) -> Vec<Entry> {
    let mut all = Vec::<Entry>::new();
    loop {
        match bucket
            .list(folder, &all.last().map(Entry::key).unwrap_or_default(), 10)
            .await
            .unwrap()
        {
            page if page.is_empty() => return all,
            page => all.extend(page),
        }
    }
}

fn check_bucket(url: &str, variables: &BTreeMap<String, String>) {
    Runtime::new().unwrap().block_on(async {
        let bucket = &*open_bucket(url, variables).unwrap();
        bucket.create().await.unwrap();
        assert_eq!(
            (bucket.get("a/b", 9).await.unwrap(), list(bucket, "a").await),
            (None, Vec::new())
        );
        let large = Bytes::from_iter((0..9 << 20).map(|_| fastrand::u8(..)));
        for _ in 0..2 {
            bucket.put("a/=41/large", large.clone()).await.unwrap();
        }
        assert!(bucket.get("a/=41/large", large.len()).await.unwrap() == Some(large.clone()));
        assert!(bucket.get("a/=41/large", 1).await.unwrap().unwrap().len() < large.len());

        let paths =
            (0..OBJECTS).flat_map(|n| [format!("a/{n:04}"), format!("a/b{}/c", "-".repeat(n))]);
        let put = |path: String| async move { bucket.put(&path, "xy".into()).await };
        stream::iter(paths).map(put).buffer_unordered(16).try_collect::<()>().await.unwrap();
        bucket.put("ab", Bytes::new()).await.unwrap();
        let objects = (0..OBJECTS).map(|n| Entry { name: format!("{n:04}"), bytes: Some(2) });
        let folders = (0..OBJECTS).rev().map(|n| format!("b{}", "-".repeat(n)));
        let folders =
            ["=41".to_owned()].into_iter().chain(folders).map(|name| Entry { name, bytes: None });
        assert_eq!(list(bucket, "a").await, Vec::from_iter(objects.chain(folders)));
    });
}

#[test]
fn a_directory_is_a_bucket() {
    let home = TempDir::new().unwrap();
    check_bucket(&format!("file://{}/a%20b", home.path().display()), &BTreeMap::new());
    for path in ["a b/a", "a b/ab"] {
        assert_eq!(home.path().join(path).metadata().unwrap().mode() & 0o007, 0, "{path}");
    }
}

/// Returns a cluster whose log `orders` has 300 records, in three objects of a server.
fn archived_in(start: fn(&Path) -> Option<Server>) -> Option<(Cluster, Server)> {
    let cluster = Cluster::start(3);
    let server = start(cluster.home())?;
    (0..3).for_each(|n| write(&cluster, n * 100..n * 100 + 100));
    for line in [
        "archive init s3://logs/prod",
        "archive copy s3://logs/prod/ orders",
        "log trim orders --before 200",
    ] {
        run_with(&cluster, &strict_proxy(&server.address), "", line).expect_success();
    }
    Some((cluster, server))
}

fn check_server(start: fn(&Path) -> Option<Server>) {
    let Some((cluster, mut server)) = archived_in(start) else { return };
    let strict = strict_proxy(&server.address);
    check_bucket("s3://logs", &variables(&strict));
    check_bucket("s3://logs/a%20b+c&%C3%A4", &variables(&strict));
    let read =
        run_with(&cluster, &strict, "INKFAST_ARCHIVE=s3://logs/prod", "log read orders --from 0");
    assert!(read.expect_success() == lines(0..300));
    // These requests go to the server directly, to get its own errors.
    let address = server.address.clone();
    let assert_fails = |changed, url, expected| {
        let error = run_with(&cluster, &address, changed, &format!("archive check {url}"))
            .expect_failure(1);
        assert!(
            error.contains(expected) && !error.contains(SECRET) && !error.contains("waiting"),
            "{error}"
        );
    };
    assert_fails("AWS_SECRET_ACCESS_KEY=wrong", "s3://logs/prod", "the credentials were rejected");
    assert_fails("AWS_REGION=wrong", "s3://logs/prod", "the region is wrong");
    assert_fails("", "s3://missing/prod", "the bucket does not exist");
    assert_fails("", "s3://logs/test", "there is no archive at s3://logs/test");
    server.stop();
    assert_fails("", "s3://logs/prod", "check AWS_ENDPOINT_URL");
}

#[test]
fn garage_is_a_bucket_and_its_errors_name_the_cause() {
    check_server(Server::garage);
}

#[test]
fn minio_with_object_lock_is_a_bucket_and_its_errors_name_the_cause() {
    check_server(Server::minio);
}

#[test]
fn the_proxy_refuses_an_upload_that_was_changed_after_it_was_signed() {
    let home = TempDir::new().unwrap();
    let Some(server) = Server::garage(home.path()) else { return };
    let (sender, heads) = mpsc::channel();
    let address = proxy(&server.address, move |head, original| {
        sender.send(head.to_owned()).unwrap();
        original
    });
    Runtime::new().unwrap().block_on(async {
        let bucket = open_bucket("s3://logs", &variables(&address)).unwrap();
        bucket.put("a", "xy".into()).await.unwrap();
    });
    let head = heads.try_recv().unwrap();
    for (part, changed, code) in [
        ("SignedHeaders=content-md5;", "SignedHeaders=", "AccessDenied"),
        ("host: ", "x-amz-acl: private\r\nhost: ", "AccessDenied"),
        ("/logs/a ", "/logs/b ", "SignatureDoesNotMatch"),
        ("x-amz-date: 2", "x-amz-date: 1", "RequestTimeTooSkewed"),
        ("content-length: 2\r\n", "", "MissingContentLength"),
    ] {
        assert_eq!(amazon::check(&head.replace(part, changed), b"xy").unwrap_err().code, code);
    }
    assert_eq!(amazon::check(&head, b"xz").unwrap_err().code, "BadDigest");
}

#[test]
fn commands_outlast_the_faults_of_a_bucket_and_find_all_of_a_listing_that_is_cut_short() {
    let Some((cluster, server)) = archived_in(Server::garage) else { return };
    let failures = Arc::new(Mutex::new(0));
    let counted = Arc::clone(&failures);
    let address = proxy(&server.address, move |head, mut original| {
        let mut failures = counted.lock();
        *failures += usize::from(!head.contains("/prod/archive "));
        let text = String::from_utf8_lossy(&original).into_owned();
        match (*failures, text.split_once("<ListBucketResult")) {
            (1, _) => response(200, "<html>a login page</html>"),
            (2, _) => rejection(400, "RequestTimeout", "idle"),
            (3, _) => response(307, ""),
            (4, _) => original.drain(..original.len() - 9).collect(),
            (5 | 6, _) => rejection(503, "SlowDown", "reduce your rate"),
            (_, Some((_, listing))) => match listing.split_once("</Contents>") {
                Some((first, _)) => response(
                    200,
                    &format!("<ListBucketResult{first}</Contents></ListBucketResult>"),
                ),
                None => original,
            },
            _ => original,
        }
    });
    write(&cluster, 300..400);
    for (line, expected) in [
        ("archive copy s3://logs/prod orders", "copied 100 records"),
        ("archive check s3://logs/prod", "checked 4 objects"),
        ("archive restore s3://logs/prod orders --as copy", "400 records"),
        (
            "log read orders --from 0 --archive s3://logs/prod",
            &String::from_utf8(lines(0..400)).unwrap(),
        ),
    ] {
        *failures.lock() = 0;
        let outcome = run_with(&cluster, &address, "", line);
        assert!(outcome.stderr.contains("waiting"), "{line}: {outcome}");
        assert!(String::from_utf8(outcome.expect_success()).unwrap().contains(expected), "{line}");
    }
}

#[test]
fn a_restored_log_is_read_without_the_permission_for_its_origin() {
    let Some((cluster, server)) = archived_in(Server::garage) else { return };
    for line in [
        "archive restore s3://logs/prod orders --as shop --from 100 --no-gap",
        "archive copy s3://logs/prod shop",
    ] {
        run_with(&cluster, &strict_proxy(&server.address), "", line).expect_success();
    }
    // A listing has the folder in its query, where slashes are escaped.
    let listing = ("orders", "origin orders are left out");
    let objects = ("/orders/", "times of log orders are unknown");
    for ((denied, warning), code, message, readers_error) in [
        // A policy that hides the origin makes the log begin with its own records.
        (listing, "AccessDenied", "Access Denied", "position 100"),
        (objects, "AccessDenied", "Access Denied", "position 100"),
        // After any other refusal, the records must not count as trimmed.
        (listing, "AccessDenied", "No such key", "AccessDenied"),
        (listing, "ExpiredToken", "Expired", "ExpiredToken"),
        (objects, "InvalidObjectState", "Frozen", "InvalidObjectState"),
    ] {
        let address = proxy(&server.address, move |head, original| match head.contains(denied) {
            true => rejection(403, code, message),
            false => original,
        });
        let run = |line| run_with(&cluster, &address, "", line);
        let read = run("archive read s3://logs/prod shop");
        assert!(read.stderr.contains(warning), "{read}");
        assert!(read.expect_success() == lines(100..300));
        for (line, error) in [
            ("log read shop --from 0 --archive s3://logs/prod", readers_error),
            ("archive read s3://logs/prod shop --from 0", code),
        ] {
            // The error follows the warnings.
            let output = run(line).expect_failure(1);
            assert!(output.lines().last().unwrap().contains(error), "{line}: {output}");
        }
        let search = run("archive read s3://logs/prod shop --since 1h");
        assert!(search.expect_failure(1).contains(code));
    }
}

#[test]
fn a_listing_is_complete_although_the_server_ignores_its_offset_or_does_not_sort_it() {
    let home = TempDir::new().unwrap();
    let Some(server) = Server::garage(home.path()) else { return };
    for pages in [[[0, 1], [2, 3]], [[3, 1], [2, 0]]] {
        let address = proxy(&server.address, move |head, _| {
            let is_last = head.contains("continuation-token=");
            let objects = pages[usize::from(is_last)].map(|n| {
                let time = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
                format!("<Contents><Key>a/{n}</Key><Size>2</Size>{time}</Contents>")
            });
            let token = match is_last {
                true => "",
                false => {
                    "<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>"
                }
            };
            response(
                200,
                &format!("<ListBucketResult>{token}{}</ListBucketResult>", objects.concat()),
            )
        });
        let listed = Runtime::new().unwrap().block_on(async {
            list(&*open_bucket("s3://logs", &variables(&address)).unwrap(), "a").await
        });
        assert_eq!(
            Vec::from_iter(listed.iter().map(Entry::key)),
            ["0", "1", "2", "3"],
            "{pages:?}"
        );
    }
}

#[test]
fn an_empty_token_ends_a_listing_unless_that_is_truncated() {
    let home = TempDir::new().unwrap();
    let Some(server) = Server::garage(home.path()) else { return };
    for token in ["<NextContinuationToken/>", "<NextContinuationToken></NextContinuationToken>"] {
        for is_truncated in [false, true] {
            let page = format!(
                "<ListBucketResult><IsTruncated>{is_truncated}</IsTruncated>{token}</ListBucketResult>"
            );
            let address = proxy(&server.address, move |_, _| response(200, &page));
            let listed = Runtime::new().unwrap().block_on(async {
                open_bucket("s3://logs", &variables(&address)).unwrap().list("a", "", 10).await
            });
            assert_eq!(listed.is_err(), is_truncated, "{token}: {listed:?}");
        }
    }
}
