//! The same requests to a directory and to Garage, a server with the API of S3.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::{Child, Command};

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast_archive::internal::{Entry, open_bucket};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::write;
use crate::harness::{Cluster, lines, wait_until};

const KEY: &str = "GK000000000000000000000001";
const SECRET: &str = "1111111111111111111111111111111111111111111111111111111111111111";
/// A listing of S3 has 1,000 names on a page.
const OBJECTS: usize = 1001;

/// A server on loopback, with the bucket `logs`.
struct Garage {
    server: Child,
    config: PathBuf,
    address: String,
}

fn check_bucket(url: &str, variables: &BTreeMap<String, String>, objects: usize) {
    Runtime::new().unwrap().block_on(async {
        let bucket = &open_bucket(url, variables).unwrap();
        bucket.create().await.unwrap();
        assert_eq!(
            (bucket.get("a/b", 9).await.unwrap(), bucket.list("a").await.unwrap()),
            (None, Vec::new())
        );
        let large = Bytes::from_iter((0..9 << 20).map(|_| fastrand::u8(..)));
        for _ in 0..2 {
            bucket.put("a/=41/large", large.clone()).await.unwrap();
        }
        assert!(bucket.get("a/=41/large", large.len()).await.unwrap() == Some(large.clone()));
        assert!(bucket.get("a/=41/large", 1).await.unwrap().unwrap().len() < large.len());

        let put = |n| async move { bucket.put(&format!("a/{n:04}"), "xy".into()).await };
        stream::iter(0..objects).map(put).buffer_unordered(16).try_collect::<()>().await.unwrap();
        bucket.put("ab", Bytes::new()).await.unwrap();
        let mut listed = bucket.list("a").await.unwrap();
        listed.sort();
        let expected = (0..objects).map(|n| Entry { name: format!("{n:04}"), bytes: Some(2) });
        assert_eq!(
            listed,
            Vec::from_iter(expected.chain([Entry { name: "=41".to_owned(), bytes: None }]))
        );
    });
}

#[test]
fn a_directory_is_a_bucket() {
    let home = TempDir::new().unwrap();
    check_bucket(&format!("file://{}/a%20b", home.path().display()), &BTreeMap::new(), 3);
    for path in ["a b/a", "a b/ab"] {
        assert_eq!(home.path().join(path).metadata().unwrap().mode() & 0o007, 0, "{path}");
    }
}

#[test]
fn s3_is_a_bucket_and_its_errors_name_the_cause() {
    let cluster = Cluster::start(3);
    let Some(mut garage) = Garage::start(cluster.home().join("garage.toml")) else {
        eprintln!(
            "skipped: garage is not installed; `micromamba create --name garage garage` installs it"
        );
        return;
    };
    let endpoint = format!("http://{}", garage.address);
    let variables = [
        ("AWS_ENDPOINT_URL", endpoint.as_str()),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_REGION", "garage"),
        ("AWS_ACCESS_KEY_ID", KEY),
        ("AWS_SECRET_ACCESS_KEY", SECRET),
    ];
    check_bucket(
        "s3://logs",
        &variables.map(|(name, it)| (name.to_owned(), it.to_owned())).into(),
        OBJECTS,
    );

    // The command gets none of the caller's variables.
    let variables = variables.map(|(name, value)| format!("{name}={value}")).join(" ");
    let run = |changed: &str, line: &str| {
        let script = format!(
            r#"exec env -i INKFAST_CONFIG="$INKFAST_CONFIG" {variables} {changed} "$0" {line}"#
        );
        cluster.cli.start_by(&script, &[]).wait()
    };
    (0..2).for_each(|n| write(&cluster, n * 100..n * 100 + 100));
    for line in [
        "archive init s3://logs/prod",
        "archive copy s3://logs/prod/ orders",
        "log trim orders --before 100",
    ] {
        run("", line).expect_success();
    }
    assert!(
        run("INKFAST_ARCHIVE=s3://logs/prod", "log read orders --from 0").expect_success()
            == lines(0..200)
    );
    let assert_fails = |changed, url, expected| {
        let error = run(changed, &format!("archive check {url}")).expect_failure(1);
        assert!(error.contains(expected) && !error.contains(SECRET), "{error}");
    };
    assert_fails("AWS_SECRET_ACCESS_KEY=wrong", "s3://logs/prod", "the credentials were rejected");
    assert_fails("AWS_REGION=wrong", "s3://logs/prod", "the region is wrong");
    assert_fails("", "s3://missing/prod", "the bucket does not exist");
    assert_fails("", "s3://logs/test", "there is no archive at s3://logs/test");
    garage.stop();
    assert_fails("", "s3://logs/prod", "check AWS_ENDPOINT_URL");
}

impl Garage {
    /// Returns none if Garage is not installed.
    fn start(config: PathBuf) -> Option<Self> {
        // Garage must know its ports in advance.
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [rpc, address] = listeners.map(|it| it.local_addr().unwrap().to_string());
        let [meta, data, log] = ["meta", "data", "log"].map(|it| config.with_extension(it));
        let text = format!(
            "metadata_dir = {meta:?}\ndata_dir = {data:?}\ndb_engine = 'sqlite'\nreplication_factor = 1\n\
             rpc_bind_addr = '{rpc}'\nrpc_public_addr = '{rpc}'\nrpc_secret = '{SECRET}'\n\
             [s3_api]\ns3_region = 'garage'\napi_bind_addr = '{address}'\n"
        );
        fs::write(&config, text).unwrap();
        let mut server = Command::new("garage");
        let server = server
            .arg("-c")
            .arg(&config)
            .arg("server")
            .stderr(File::create(log).unwrap())
            .spawn()
            .ok()?;
        let garage = Self { server, config, address };
        wait_until("Garage has started", || TcpStream::connect(&garage.address).is_ok());
        let node = garage.administer("node id --quiet");
        garage.administer(&format!("layout assign --zone z --capacity 1G {}", &node[..16]));
        garage.administer("layout apply --version 1");
        garage.administer("bucket create logs");
        garage.administer(&format!("key import --yes {KEY} {SECRET}"));
        garage.administer(&format!("bucket allow --read --write logs --key {KEY}"));
        Some(garage)
    }

    fn administer(&self, line: &str) -> String {
        let output = Command::new("garage")
            .arg("-c")
            .arg(&self.config)
            .args(line.split(' '))
            .output()
            .unwrap();
        assert!(output.status.success(), "garage {line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn stop(&mut self) {
        let _ = self.server.kill().and_then(|()| self.server.wait());
    }
}

impl Drop for Garage {
    fn drop(&mut self) {
        self.stop();
    }
}
