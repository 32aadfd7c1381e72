//! Two servers with the API of S3, and a proxy that enforces Amazon's rules and injects faults. All of them listen on
//! loopback.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command};
use std::sync::Arc;
use std::{env, thread};

use super::amazon::{self, KEY, REGION, SECRET, Violation};
use crate::harness::{Cluster, Outcome, wait_until};

/// A server with the bucket `logs`.
pub(super) struct Server {
    process: Child,
    pub(super) address: String,
}

impl Server {
    /// Returns none if Garage is not installed.
    pub(super) fn garage(home: &Path) -> Option<Self> {
        let ([rpc, address], config) = (free_addresses(), home.join("garage.toml"));
        let [meta, data] = ["meta", "data"].map(|it| config.with_extension(it));
        let text = format!(
            "metadata_dir = {meta:?}\ndata_dir = {data:?}\ndb_engine = 'sqlite'\nreplication_factor = 1\n\
             rpc_bind_addr = '{rpc}'\nrpc_public_addr = '{rpc}'\nrpc_secret = '{SECRET}'\n\
             [s3_api]\ns3_region = '{REGION}'\napi_bind_addr = '{address}'\n"
        );
        fs::write(&config, text).unwrap();
        let server = Self::start(
            Command::new("garage").arg("-c").arg(&config).arg("server"),
            home,
            address,
        )?;
        let administer = |line: &str| {
            let output = Command::new("garage")
                .arg("-c")
                .arg(&config)
                .args(line.split(' '))
                .output()
                .unwrap();
            assert!(output.status.success(), "garage {line}: {output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        let node = administer("node id --quiet");
        administer(&format!("layout assign --zone z --capacity 1G {}", &node[..16]));
        administer("layout apply --version 1");
        administer("bucket create logs");
        administer(&format!("key import --yes {KEY} {SECRET}"));
        administer(&format!("bucket allow --read --write logs --key {KEY}"));
        Some(server)
    }

    /// Returns none if MinIO is not installed. The bucket has Object Lock.
    pub(super) fn minio(home: &Path) -> Option<Self> {
        let [address] = free_addresses();
        let mut command = Command::new("minio");
        command.args(["server", "--quiet", "--address", &address]).arg(home.join("minio"));
        command.env("HOME", home).env("MINIO_ROOT_USER", KEY).env("MINIO_ROOT_PASSWORD", SECRET);
        command
            .env("MINIO_SITE_REGION", REGION)
            .env("MINIO_UPDATE", "off")
            .env("MINIO_BROWSER", "off");
        let server = Self::start(&mut command, home, address)?;
        let put = |path: &str, body: &str| {
            let mut curl = Command::new("curl");
            curl.args(["--fail", "--noproxy", "*", "--request", "PUT", "--data", body]);
            curl.args([
                "--aws-sigv4",
                &format!("aws:amz:{REGION}:s3"),
                "--user",
                &format!("{KEY}:{SECRET}"),
            ]);
            curl.args([
                "-H",
                "x-amz-bucket-object-lock-enabled: true",
                "-H",
                "x-amz-content-sha256: UNSIGNED-PAYLOAD",
            ]);
            curl.arg(format!("http://{}/{path}", server.address)).output().unwrap().status.success()
        };
        wait_until("MinIO has created the bucket", || put("logs", ""));
        let lock = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
                    <Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
        assert!(put("logs?object-lock=", lock));
        Some(server)
    }

    fn start(command: &mut Command, home: &Path, address: String) -> Option<Self> {
        let log = File::create(home.join("s3.log")).unwrap();
        let Ok(process) = command.stdout(log.try_clone().unwrap()).stderr(log).spawn() else {
            eprintln!("skipped: {:?} is not installed; see tests/README.md", command.get_program());
            return None;
        };
        let server = Self { process, address };
        wait_until("the server has started", || TcpStream::connect(&server.address).is_ok());
        Some(server)
    }

    pub(super) fn stop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The servers must know their ports in advance.
fn free_addresses<const N: usize>() -> [String; N] {
    let listeners = [(); N].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    listeners.map(|it| it.local_addr().unwrap().to_string())
}

/// Returns the variables with the endpoint at an address, and static keys.
pub(super) fn variables(address: &str) -> BTreeMap<String, String> {
    let variables = [
        ("AWS_ENDPOINT_URL", &*format!("http://{address}")),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_REGION", REGION),
        ("AWS_ACCESS_KEY_ID", KEY),
        ("AWS_SECRET_ACCESS_KEY", SECRET),
    ];
    variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

/// Runs a command line with these variables and some changes. It gets none of the caller's.
pub(super) fn run_with(cluster: &Cluster, address: &str, changed: &str, line: &str) -> Outcome {
    let variables =
        Vec::from_iter(variables(address).iter().map(|(name, it)| format!("{name}={it}")));
    let script = format!(
        r#"exec env -i INKFAST_CONFIG="$INKFAST_CONFIG" {} {changed} "$0" {line}"#,
        variables.join(" ")
    );
    cluster.cli.start_by(&script, &[]).wait()
}

/// Starts a proxy, and returns its address. `edit` gets the head of each request and the server's response, and returns
/// the response to send. A request that Amazon would refuse reaches neither the server nor `edit`.
pub(super) fn proxy(
    server: &str,
    edit: impl Fn(&str, Vec<u8>) -> Vec<u8> + Send + Sync + 'static,
) -> String {
    let (listener, server, edit) =
        (TcpListener::bind("127.0.0.1:0").unwrap(), server.to_owned(), Arc::new(edit));
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let (server, edit) = (server.clone(), Arc::clone(&edit));
            thread::spawn(move || {
                let (head, body) = receive(&client)?;
                let response = match amazon::check(&head, &body) {
                    Ok(()) => edit(&head, forward(&head, &body, &server)?),
                    Err(Violation { status, code }) => {
                        let request = head.lines().next().unwrap_or_default();
                        eprintln!("Amazon would refuse {request} with {code}");
                        rejection(status, code, "Amazon's rules")
                    }
                };
                client.write_all(&response)
            });
        }
    });
    address
}

/// Starts a proxy without faults, and returns its address.
pub(super) fn strict_proxy(server: &str) -> String {
    proxy(server, |_, response| response)
}

/// Prints the variables that lead to the strict proxy and MinIO, and serves until the standard input closes.
#[test]
#[ignore = "serves a bucket in INKFAST_FOLDER, for scripts/soak"]
fn serve_for_the_soak_test() {
    let home = env::var("INKFAST_FOLDER").unwrap();
    let server = Server::minio(Path::new(&home));
    let variables = server.as_ref().map(|server| variables(&strict_proxy(&server.address)));
    // The test program may have begun a line with the test's name.
    writeln!(io::stdout(), "\ns3 {}", serde_json::to_string(&variables).unwrap()).unwrap();
    io::copy(&mut io::stdin(), &mut io::sink()).unwrap();
}

pub(super) fn response(status: u16, body: &str) -> Vec<u8> {
    format!("HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{body}").into_bytes()
}

pub(super) fn rejection(status: u16, code: &str, message: &str) -> Vec<u8> {
    response(status, &format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>"))
}

/// Returns the head and the body of a request.
fn receive(client: &TcpStream) -> io::Result<(String, Vec<u8>)> {
    let mut client = BufReader::new(client);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if client.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    client.read_exact(&mut body)?;
    Ok((head, body))
}

/// Passes a request on, and returns the response.
fn forward(head: &str, body: &[u8], server: &str) -> io::Result<Vec<u8>> {
    let mut server = TcpStream::connect(server)?;
    write!(server, "{}\r\nconnection: close\r\n\r\n", head.trim_end())?;
    server.write_all(body)?;
    let mut response = Vec::new();
    server.read_to_end(&mut response)?;
    Ok(response)
}
