//! Problems that `inkfast status` and the logs of the servers name before they do harm.

use crate::harness::Cluster;

#[test]
fn a_certificate_that_expires_soon_is_a_problem() {
    let mut cluster = Cluster::start(0);
    crate::certs::make_due(&cluster.home().join("certs"), &[inkfast_wire::Role::Bookie], None);
    cluster.cli.run(&["status"]).expect_success();
    cluster.add_bookie();
    let bookie = &mut cluster.bookies[0];
    bookie.process().wait_for_log("the certificate of this process expires on 2");
    let expected = format!("error: the certificate of bookie {} expires on 2", bookie.address);
    let error = cluster.cli.run(&["status"]).expect_failure(1);
    assert!(error.starts_with(&expected), "{error}");
}
