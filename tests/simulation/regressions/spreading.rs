//! Open ledgers spread over the racks again after a rack has restarted.

use std::collections::{BTreeMap, BTreeSet};

use inkfast::Replication;
use inkfast::ledger::{BookieId, LedgerId, LedgerMetadata};
use inkfast_control::health::{Daemons, StopCheck};

use super::placement;
use crate::process::simulate;
use crate::scenario::Scenario;
use crate::workloads::metastore::connect;
use crate::workloads::racks::RACKS;

/// Bookies in three racks, and a client's open ledgers.
struct Setup {
    scenario: Scenario,
    client: usize,
    /// The bookies by their machines. The rack of a machine is its number modulo three.
    bookies: BTreeMap<usize, BookieId>,
    ledgers: Vec<LedgerId>,
}

impl Setup {
    fn new(bookie_count: usize, quorums: &[(usize, usize, usize)]) -> Self {
        let labels: Vec<_> = (1..=bookie_count).map(|it| (Some(RACKS[it % 3]), None)).collect();
        let (mut scenario, client, bookies) = placement::start(&labels);
        // The start with labels was a restart, which must not count any more.
        scenario.run_for(70);
        let create = |&(ensemble, write_quorum, ack_quorum)| {
            scenario.create_ledger(
                client,
                Replication::new(ensemble, write_quorum, ack_quorum).unwrap(),
            )
        };
        let ledgers = quorums.iter().map(create).collect();
        Self { scenario, client, bookies, ledgers }
    }

    /// Appends to all ledgers about once a second.
    fn write_for(&mut self, seconds: u64) {
        for _ in 0..seconds {
            for ledger in &self.ledgers {
                self.scenario.append(*ledger, 2).unwrap();
            }
            self.scenario.run_for(1);
        }
    }

    fn restart(&mut self, machines: &[usize]) {
        machines.iter().for_each(|machine| self.scenario.cluster.stop(*machine));
        self.write_for(2);
        machines.iter().for_each(|machine| self.scenario.cluster.start(*machine));
    }

    fn can_stop(&mut self, machines: &[usize]) -> bool {
        let bookies = machines.iter().map(|machine| self.bookies[machine]).collect();
        let stopped = Daemons { bookies, ..Daemons::default() };
        let config = self.scenario.cluster.configs(self.client).admin;
        self.scenario.as_admin(self.client, async move |admin| {
            let store = connect(&config, config.metastore.clone());
            let check = StopCheck::read(&admin, &store).await.unwrap();
            check.objections(&admin, &stopped).await.unwrap().reasons.is_empty()
        })
    }

    fn metadata(&mut self, ledger: LedgerId) -> LedgerMetadata {
        let client = self.scenario.client(self.client);
        let read =
            self.scenario.begin(self.client, async move { client.ledger_metadata(ledger).await });
        self.scenario.finish(read).unwrap()
    }

    /// Returns whether each write set of a ledger's last fragment has its bookies in different racks.
    fn is_spread(&mut self, ledger: LedgerId) -> bool {
        let metadata = self.metadata(ledger);
        let rack = |place: usize| {
            let bookie = metadata.last_fragment().ensemble[place];
            self.bookies.iter().find(|(_, id)| **id == bookie).unwrap().0 % 3
        };
        let replication = metadata.replication;
        (0..replication.ensemble() as u64).all(|entry| {
            let racks: BTreeSet<_> = replication.write_set(entry).map(rack).collect();
            racks.len() == replication.write_quorum()
        })
    }
}

#[test]
fn a_rolling_restart_by_rack_ends_unattended() {
    simulate("regressions::spreading::a_rolling_restart_by_rack_ends_unattended", || {
        let mut setup = Setup::new(9, &[(3, 3, 2), (3, 2, 2), (6, 3, 2)].repeat(3));
        for rack in 0..3 {
            let machines: Vec<_> =
                setup.bookies.keys().copied().filter(|it| it % 3 == rack).collect();
            let mut waited = 0;
            while !setup.can_stop(&machines) {
                assert!(waited < 240, "rack {rack} cannot stop");
                setup.write_for(10);
                waited += 10;
            }
            setup.restart(&machines);
        }

        setup.write_for(150);
        for ledger in setup.ledgers.clone() {
            assert!(setup.is_spread(ledger), "{:?}", setup.metadata(ledger));
            setup.scenario.recover(setup.client, ledger);
        }
    });
}

#[test]
fn a_bookie_that_keeps_restarting_adds_few_fragments() {
    simulate("regressions::spreading::a_bookie_that_keeps_restarting_adds_few_fragments", || {
        // The second bookie is alone in its rack, so every good ensemble has it.
        let mut setup = Setup::new(4, &[(3, 3, 2)]);
        setup.write_for(1);
        for _ in 0..6 {
            setup.restart(&[2]);
            setup.write_for(110);
        }
        let ledger = setup.ledgers[0];
        // The start with labels has made the probation two minutes long already.
        assert_eq!(setup.metadata(ledger).fragments.len(), 2);
        setup.write_for(30);
        assert!(setup.is_spread(ledger));
    });
}
