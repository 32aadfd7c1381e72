//! A member of the metastore whose disk is full.

use inkfast_metastore::{Transaction, VALUE_BYTES_MAX};
use tempfile::TempDir;

use crate::harness::{Library, Process, create_certs, create_founder};

#[test]
fn a_member_with_a_full_disk_exits_with_an_error() {
    let home = TempDir::new().unwrap();
    create_certs(home.path(), "certs");
    create_founder(&home.path().join("m"));
    let args = ["start", "metastore", "--dir", "m", "--certs", "certs", "--listen", "127.0.0.1:0"];
    let mut member = Process::start_with_small_files(home.path(), &args);
    let line = member.wait_for_line("ready metastore ");
    let address = line.split_whitespace().last().unwrap().parse().unwrap();
    let library = Library::new(home.path().join("certs"), vec![address]);
    let store = library.store();
    let put = |key| Transaction::new().put(format!("key/{key}"), vec![0; VALUE_BYTES_MAX]);
    let refused = (0..1000).find_map(|key| library.run(store.commit(put(key))).err());
    refused.expect("the data is larger than the disk");
    let error = member.wait().expect_failure(1);
    assert!(error.contains("error: this member cannot continue"), "{error}");
    assert!(error.contains("File too large"), "{error}");
}
