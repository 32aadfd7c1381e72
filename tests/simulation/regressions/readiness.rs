//! The readiness of a bookie that has missed entries.

use inkfast::Replication;
use inkfast::ledger::BookieId;
use inkfast_control::health::Readiness;

use super::placement::start;
use crate::process::simulate;
use crate::scenario::Scenario;
use crate::workloads::metastore::connect;

/// Checks a bookie's readiness as its daemon does after a start, but from the operator's machine.
pub(super) fn readiness(scenario: &mut Scenario, bookie: BookieId) -> Result<(), String> {
    let operator = scenario.cluster.shape.operator();
    let config = scenario.cluster.client_config(operator);
    scenario.as_admin(operator, async move |client| {
        let store = connect(&config, config.metastore.clone());
        Readiness::of_bookie(bookie).check(&client, &store).await
    })
}

#[test]
fn a_bookie_is_not_ready_until_it_has_caught_up() {
    simulate("regressions::readiness::a_bookie_is_not_ready_until_it_has_caught_up", || {
        let (mut scenario, writer, ids) = start(&[(None, None); 3]);
        let (ledger, [late, second, third]) =
            scenario.create(writer, Replication::new(3, 3, 2).unwrap());
        scenario.append(ledger, 5).unwrap();
        assert_eq!(readiness(&mut scenario, ids[&late]), Ok(()));

        // Neither the metastore nor the bookie itself knows that it misses these entries.
        for other in [writer, second, third] {
            scenario.cut(late, other, true);
        }
        scenario.append(ledger, 5).unwrap();
        let behind = Err("fetching the missing entries of 1 ledger".to_owned());
        assert_eq!(readiness(&mut scenario, ids[&late]), behind);
        assert_eq!(readiness(&mut scenario, ids[&second]), Ok(()));

        assert_eq!(scenario.recover(writer, ledger), 10);
        scenario.run_for(30);
        assert_eq!(readiness(&mut scenario, ids[&late]), behind);

        scenario.cut(late, second, false);
        scenario.run_for(60);
        assert_eq!(readiness(&mut scenario, ids[&late]), Ok(()));
    });
}
