//! Peers, directories and datagrams that do not belong to the cluster are rejected and harmless.

use std::net::UdpSocket;

use crate::harness::{Cli, Cluster, Random, create_certs, lines, run_server, write_config};

#[test]
fn a_client_with_a_foreign_certificate_is_rejected() {
    let cluster = Cluster::start(3);
    let ledger = cluster.cli.write(&[], "ours\n");
    create_certs(cluster.home(), "other-certs");
    let addresses = [cluster.metastore.address];
    let config = write_config(cluster.home(), "other.toml", &addresses, "other-certs");
    let foreign = Cli::new(cluster.home(), config);
    foreign.run(&["ledger", "list"]).expect_failure(1);
    let read = foreign.run(&["ledger", "read", &ledger]);
    assert_eq!(read.stdout, b"");
    read.expect_failure(1);
    foreign.run(&["ledger", "delete", "--yes", &ledger]).expect_failure(1);
    assert_eq!(cluster.cli.read(&ledger), b"ours\n");
}

#[test]
fn a_bookie_with_a_foreign_certificate_is_rejected() {
    let cluster = Cluster::start(3);
    create_certs(cluster.home(), "other-certs");
    let metastore = cluster.metastore.address.to_string();
    let args = ["bookie", "--dir", "foreign", "--metastore", &metastore, "--certs", "other-certs"];
    run_server(cluster.home(), &args, "127.0.0.1:0").wait().expect_failure(1);
    // It did not register: there are still three bookies.
    let sizes = ["--ensemble", "4", "--write-quorum", "3", "--ack-quorum", "2"];
    let mut write = cluster.cli.start(&[&["ledger", "write"], &sizes[..]].concat());
    write.end_input();
    write.wait().expect_failure(1);
}

#[test]
fn a_directory_of_another_cluster_is_rejected_and_unchanged() {
    let mut ours = Cluster::start(3);
    let other = Cluster::start(0);
    // With an ack quorum of 3, every bookie has every entry.
    let ledger = ours.cli.write(&["--ack-quorum", "3"], lines(0..100));
    ours.bookies[0].kill();
    let dir = ours.bookie_dir(0);
    let dir = dir.to_str().unwrap();
    let certs = other.home().join("certs");
    let certs = certs.to_str().unwrap();
    let metastore = other.metastore.address.to_string();
    let args = ["bookie", "--dir", dir, "--metastore", &metastore, "--certs", certs];
    run_server(ours.home(), &args, "127.0.0.1:0").wait().expect_failure(1);

    // A bookie rejects the directory of a metastore, and a metastore that of a bookie.
    ours.metastore.kill();
    let metastore = ours.metastore.address.to_string();
    let args = ["bookie", "--dir", "metastore", "--metastore", &metastore, "--certs", "certs"];
    run_server(ours.home(), &args, "127.0.0.1:0").wait().expect_failure(1);
    let args = ["metastore", "--dir", dir, "--certs", "certs"];
    run_server(ours.home(), &args, "127.0.0.1:0").wait().expect_failure(1);

    ours.metastore.restart();
    ours.bookies[0].restart();
    // The first bookie still has its copy.
    ours.bookies[1].kill();
    ours.bookies[2].kill();
    assert!(ours.cli.read(&ledger) == lines(0..100));
}

#[test]
fn a_directory_or_port_in_use_is_rejected() {
    let mut cluster = Cluster::start(3);
    let at_metastore = cluster.metastore.address.to_string();
    let at_bookie = cluster.bookies[0].address.to_string();
    let start_error = |args: &[&str], listen: &str| {
        run_server(cluster.home(), args, listen).wait().expect_failure(1)
    };
    let metastore = ["metastore", "--dir", "new-m", "--certs", "certs"];
    let bookie = ["bookie", "--dir", "new-b", "--metastore", &at_metastore, "--certs", "certs"];
    // At the same time, because each waits for its port.
    let starting = [(&metastore[..], &at_metastore), (&bookie, &at_bookie)]
        .map(|(args, listen)| (run_server(cluster.home(), args, listen), listen));
    for (server, listen) in starting {
        let error = server.wait().expect_failure(1);
        assert!(error.contains(listen), "{error}");
    }

    start_error(&["metastore", "--dir", "metastore", "--certs", "certs"], "127.0.0.1:0");
    let same = ["bookie", "--dir", "bookie-0", "--metastore", &at_metastore, "--certs", "certs"];
    start_error(&same, "127.0.0.1:0");

    cluster.metastore.process().assert_running();
    cluster.bookies[0].process().assert_running();
    let ledger = cluster.cli.write(&[], lines(0..100));
    assert!(cluster.cli.read(&ledger) == lines(0..100));
}

#[test]
fn garbage_datagrams_are_ignored() {
    let mut cluster = Cluster::start(3);
    let mut writer = cluster.cli.writer(&[]);
    writer.send(lines(0..100));
    writer.wait_confirmed(99);
    let mut ports = vec![cluster.metastore.address];
    ports.extend(cluster.bookies.iter().map(|bookie| bookie.address));
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut random = Random::new(1);
    for n in 0..3000 {
        let garbage = datagram(&mut random, n);
        for port in &ports {
            // An error means that the socket's buffer is full. The datagram is lost, as on any
            // network.
            socket.send_to(&garbage, port).ok();
        }
    }
    writer.send(lines(100..200));
    writer.wait_confirmed(199);
    writer.end_input();
    let ledger = writer.ledger.clone();
    writer.wait().0.expect_success();
    assert!(cluster.cli.read(&ledger) == lines(0..200));
    let ledger = cluster.cli.write(&[], lines(0..100));
    assert!(cluster.cli.read(&ledger) == lines(0..100));
    cluster.metastore.process().assert_running();
    cluster.bookies.iter_mut().for_each(|bookie| bookie.process().assert_running());
}

/// Returns random bytes. Every other datagram looks like QUIC.
fn datagram(random: &mut Random, n: usize) -> Vec<u8> {
    // An initial packet has at least 1200 bytes.
    let size = [1 + n % 64, 1200][n % 2];
    let mut bytes: Vec<u8> = (0..size).map(|_| random.next().to_le_bytes()[0]).collect();
    match n % 4 {
        // Initial packets: long header, version 1, connection ids of 8 bytes.
        1 => bytes[..6].copy_from_slice(&[0xC3, 0, 0, 0, 1, 8]),
        // A reserved version, which leads to a version negotiation.
        3 => bytes[..5].copy_from_slice(&[0xC0, 0x0A, 0x1A, 0x2A, 0x3A]),
        // A short header.
        _ => bytes[0] = 0x40 | (bytes[0] & 0x3F),
    }
    bytes
}
