//! `inkfast metastore raise-ledger-ids`.

use crate::harness::Cluster;

#[test]
fn ledger_ids_only_rise_and_a_dangerous_raise_is_refused() {
    let Cluster { cli, .. } = &Cluster::start(3);
    let raise = |words: &[&str]| cli.run(&[&["metastore", "raise-ledger-ids"], words].concat());
    let next_id = || cli.write(&[], "entry\n").parse::<u64>().unwrap();

    let printed = raise(&["5000000000"]).expect_success();
    assert_eq!(printed, b"new ledgers get ids from 5000000000 on\n");
    assert!((5_000_000_000..5_000_000_100).contains(&next_id()));

    raise(&["7"]).expect_success();
    let error = raise(&["34359738368"]).expect_failure(2);
    assert!(error.contains("add --force"), "{error}");
    let error = raise(&["9000000000000000", "--force"]).expect_failure(2);
    assert!(error.contains("could then issue an id again"), "{error}");
    assert!((5_000_000_000..5_000_000_100).contains(&next_id()));

    raise(&["34359738368", "--force"]).expect_success();
    assert!(next_id() >= 1 << 35);
}
