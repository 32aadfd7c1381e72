//! A mirror resumes after an outage of the metastore, without another scan.

use inkfast_disk::Disk;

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
