//! A mirror resumes after an outage of the metastore or of its bookie, without another scan, and misses no change.

use bytes::{Buf, Bytes};
use inkfast::Replication;
use inkfast_catalog::Kind;
use inkfast_catalog::mirror::{MirrorBatch, Snapshot};
use inkfast_disk::Disk;
use inkfast_metastore::{Metastore, Scan};
use prost::Message;

use super::restores::{STEP_SECONDS, write};
use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};

const MEMBERS: usize = 3;
/// The machines of the bookies follow those of the members.
const BOOKIE: usize = MEMBERS;

fn mirror_bytes(scenario: &Scenario) -> Vec<u8> {
    let file = scenario.cluster.disk(BOOKIE, 0).open(".mirror").unwrap();
    let mut bytes = vec![0; usize::try_from(file.len_bytes().unwrap()).unwrap()];
    file.read_at(0, &mut bytes).unwrap();
    bytes
}

/// Checks that the bookie's mirror has exactly the ledgers of the metastore.
fn assert_mirrors_ledgers(scenario: &mut Scenario) {
    // The file has a preamble of 12 bytes, and each batch a length, a revision and a checksum.
    let mut file = Bytes::from(mirror_bytes(scenario)).split_off(12);
    let mut mirror = Snapshot::default();
    while file.has_remaining() {
        let length = file.get_u32_le() as usize;
        file.advance(12);
        mirror.apply(MirrorBatch::decode(file.split_to(length)).unwrap());
    }
    mirror.keys.retain(|key, _| key.starts_with(Kind::Ledger.prefix()));

    let compare = scenario.cluster.operate(async move |store| {
        let stored = store.scan(Scan::new(Kind::Ledger.prefix())).await.unwrap().entries;
        stored.into_iter().map(|entry| (entry.key, entry.value)).eq(mirror.keys)
    });
    assert!(scenario.finish(compare), "the mirror differs from the metastore");
}

#[test]
fn a_restart_continues_the_mirror_while_the_metastore_has_the_changes() {
    simulate(
        "regressions::mirrors::a_restart_continues_the_mirror_while_the_metastore_has_the_changes",
        || {
            let (mut scenario, [client]) = Scenario::start_with(MEMBERS, 4);
            for has_changes in [true, false] {
                let deleted = scenario.create_ledger(client, Replication::DEFAULT);
                scenario.run_for(5);
                scenario.cluster.kill(BOOKIE, Some(1));
                let before = mirror_bytes(&scenario);
                scenario.delete(client, deleted);
                scenario.create_ledger(client, Replication::DEFAULT);
                if !has_changes {
                    // The members keep the changes only in memory.
                    for member in 0..MEMBERS {
                        scenario.cluster.stop(member);
                    }
                    scenario.run_for(5);
                    for member in 0..MEMBERS {
                        scenario.cluster.start(member);
                    }
                }

                scenario.cluster.start(BOOKIE);
                scenario.run_for(STEP_SECONDS);
                assert_eq!(mirror_bytes(&scenario).starts_with(&before), has_changes);
                assert_mirrors_ledgers(&mut scenario);
            }
        },
    );
}

#[test]
fn a_mirror_resumes_after_a_slow_change_of_leader() {
    simulate("regressions::mirrors::a_mirror_resumes_after_a_slow_change_of_leader", || {
        let (mut scenario, [client]) = Scenario::start_with(MEMBERS, 3);
        scenario.run_for(STEP_SECONDS);
        write(&mut scenario, client, "one");
        let before = mirror_bytes(&scenario);

        // The other two members cannot elect a leader for longer than any request waits.
        scenario.cluster.kill(METASTORE, None);
        scenario.cut(1, 2, true);
        scenario.run_for(2 * STEP_SECONDS);
        scenario.cut(1, 2, false);
        scenario.run_for(STEP_SECONDS);
        write(&mut scenario, client, "two");

        let after = mirror_bytes(&scenario);
        assert!(after.starts_with(&before), "the mirror was rewritten");
        assert!(after.len() > before.len(), "the mirror gets no changes");
    });
}
