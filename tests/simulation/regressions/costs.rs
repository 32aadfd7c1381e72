//! What events cost the metastore, in bytes and requests. One cluster goes through them three times: at first, with ten
//! times the unrelated ledgers, and then also with ten times the unrelated bookies.

use std::collections::BTreeMap;

use futures::future::join_all;
use inkfast::Replication;
use inkfast::ledger::{BookieId, LedgerMetadata};
use inkfast_catalog::Kind;
use inkfast_catalog::repair::RepairSettings;
use inkfast_control::health::{Daemons, Health, StopCheck};
use inkfast_metastore::{Metastore, Scan};
use inkfast_protocol::{LedgerState, WriterId};
use uuid::Uuid;

use super::metric_count::MetricCount;
use super::readiness::readiness;
use crate::process::simulate;
use crate::scenario::Scenario;
use crate::workloads::metastore::connect;
use crate::workloads::metastore::operate::transfer_leader;

const MEMBERS: usize = 3;
/// The subject of the events, its peer, a spare, and one or ten unrelated bookies.
const FEW_BOOKIES: usize = 4;
const MANY_BOOKIES: usize = 13;
const OWN_LEDGERS: u64 = 10;
const FEW_LEDGERS: u64 = 200;
const ADDED_LEDGERS: u64 = 1800;
/// What timing may change. The cheapest scan, of the replicas' records, takes over 60 bytes per ledger.
const NOISE: Cost = Cost { bytes: 25 * ADDED_LEDGERS, requests: 100 };

#[derive(Clone, Copy, Debug)]
struct Cost {
    /// What the members send, except to each other.
    bytes: u64,
    requests: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// The yardstick: a client reads the keys of ledgers as a mirror does.
    Scan,
    IdleMinute,
    LeaderChange,
    Status,
    CanStop,
    Start,
    Refill,
    Repair,
}

struct Measured {
    scenario: Scenario,
    requests: MetricCount,
    operator: usize,
    subject_machine: usize,
    subject: BookieId,
    peer: BookieId,
    unrelated: BookieId,
}

impl Measured {
    fn start() -> Self {
        // A member records the time in the queue of each request that it executes.
        let requests = MetricCount::install("inkfast_metastore_queue_seconds");
        let (mut scenario, []) = Scenario::start_after(MEMBERS, MANY_BOOKIES, |cluster| {
            for bookie in cluster.shape.bookies().skip(FEW_BOOKIES) {
                cluster.stop(bookie);
            }
        });
        scenario.run_for(5);
        let operator = scenario.cluster.shape.operator();
        let mut bookies = scenario.as_admin(operator, async |client| {
            let settings = RepairSettings { delay_ms: Some(8000), bytes_per_second: None };
            client.catalog().set_repair_settings(&settings).await.unwrap();
            client.list_bookies().await.unwrap()
        });

        // The bookie with the lowest id enforces retention. It is not the subject, so that this role stays in place.
        bookies.sort_by_key(|bookie| bookie.id);
        let [unrelated, peer, _spare, subject] = &bookies[..] else { panic!("{bookies:?}") };
        let is_subject =
            |machine: &usize| subject.addresses == [scenario.cluster.address(*machine)];
        let subject_machine = scenario.cluster.shape.bookies().find(is_subject).unwrap();
        Self {
            scenario,
            requests,
            operator,
            subject_machine,
            subject: subject.id,
            peer: peer.id,
            unrelated: unrelated.id,
        }
    }

    /// Creates empty, closed ledgers, and lets their bookies verify them.
    fn add_ledgers(&mut self, count: u64, ensemble: Vec<BookieId>) {
        self.scenario.as_admin(self.operator, async move |client| {
            let size = ensemble.len();
            let create = |_| async {
                let id = client.catalog().next_ledger_id().await.unwrap();
                let replication = Replication::new(size, size, size).unwrap();
                let writer = WriterId(Uuid::new_v4());
                let mut ledger = LedgerMetadata::new(id, writer, replication, ensemble.clone());
                ledger.state = LedgerState::Closed { last: None, length: 0 };
                client.catalog().create(&ledger).await.unwrap().unwrap();
            };
            join_all((0..count).map(create)).await;
        });
        self.scenario.run_for(10);
    }

    fn total(&self, event: Event) -> Cost {
        // The operator only causes or observes these two events, over new connections whose cost depends on timing.
        let is_operator_counted = !matches!(event, Event::LeaderChange | Event::Repair);
        let last_receiver = if is_operator_counted { self.operator } else { self.operator - 1 };
        let mut bytes = 0;
        for member in 0..MEMBERS {
            for receiver in MEMBERS..=last_receiver {
                bytes += self.scenario.cluster.bytes_between(member, receiver);
            }
        }
        Cost { bytes, requests: self.requests.count() }
    }

    fn measure_events(&mut self) -> BTreeMap<Event, Cost> {
        use Event::{CanStop, IdleMinute, LeaderChange, Refill, Repair, Scan, Start, Status};

        self.add_ledgers(OWN_LEDGERS, vec![self.subject, self.peer]);
        // A new connection costs more than `NOISE` allows. So each member leads once, and all bookies connect to it.
        for member in [1, 2, 0] {
            self.make_leader(member);
        }
        let mut costs = BTreeMap::new();
        for event in [Scan, IdleMinute, LeaderChange, Status, CanStop, Start, Refill, Repair] {
            let before = self.total(event);
            match event {
                Scan => self.scan(),
                IdleMinute => self.scenario.run_for(60),
                LeaderChange => self.change_leader(),
                Status => self.status(),
                CanStop => self.can_stop(),
                Start | Refill => self.restart(event),
                Repair => self.repair(),
            }
            let after = self.total(event);
            let bytes = after.bytes - before.bytes;
            costs.insert(event, Cost { bytes, requests: after.requests - before.requests });
        }
        self.scenario.cluster.start(self.subject_machine);
        self.scenario.run_for(3);
        println!("{costs:?}");
        costs
    }

    fn scan(&mut self) {
        let scan = self.scenario.cluster.operate(async |store| {
            // A mirror skips the replicas' records after one page.
            store.scan(Scan::new(Kind::Replica.prefix())).await.unwrap();
            for kind in [Kind::Ledger, Kind::Namespace] {
                let mut scan = Scan::new(kind.prefix());
                while let Some(last) = store.scan(scan.clone()).await.unwrap().entries.pop() {
                    scan.after = Some(last.key);
                }
            }
            true
        });
        self.scenario.finish(scan);
    }

    fn make_leader(&mut self, member: usize) {
        let address = self.scenario.cluster.address(member);
        let transfer = self.scenario.cluster.operate(|store| transfer_leader(store, address));
        assert!(self.scenario.finish(transfer));
        self.scenario.run_for(3);
    }

    /// Transfers the leadership to a member, and then kills that.
    fn change_leader(&mut self) {
        self.make_leader(1);
        self.scenario.cluster.kill(1, None);
        self.scenario.run_for(10);
        self.scenario.cluster.start(1);
        self.scenario.run_for(3);
    }

    fn status(&mut self) {
        let config = self.scenario.cluster.client_config(self.operator);
        let health = self.scenario.as_admin(self.operator, async move |client| {
            Health::read(&client, &connect(&config, config.metastore.clone())).await.unwrap()
        });
        assert!(health.is_healthy(), "{:?}", health.findings);
    }

    fn can_stop(&mut self) {
        let config = self.scenario.cluster.client_config(self.operator);
        let stopped = Daemons { bookies: [self.subject].into(), ..Daemons::default() };
        let objections = self.scenario.as_admin(self.operator, async move |client| {
            let store = connect(&config, config.metastore.clone());
            let check = StopCheck::read(&client, &store).await.unwrap();
            check.objections(&client, &stopped).await.unwrap()
        });
        assert!(objections.reasons.is_empty(), "{objections:?}");
    }

    fn restart(&mut self, event: Event) {
        self.scenario.cluster.stop(self.subject_machine);
        self.scenario.run_for(1);
        if event == Event::Refill {
            self.scenario.cluster.empty_disks(self.subject_machine);
        }
        self.scenario.cluster.start(self.subject_machine);
        self.scenario.run_for(10);
        assert_eq!(readiness(&mut self.scenario, self.subject), Ok(()), "{event:?}");
    }

    fn repair(&mut self) {
        assert_eq!(self.ledgers_of_subject(), OWN_LEDGERS);
        self.scenario.cluster.stop(self.subject_machine);
        self.scenario.run_for(20);
        assert_eq!(self.ledgers_of_subject(), 0);
    }

    fn ledgers_of_subject(&mut self) -> u64 {
        let subject = self.subject;
        self.scenario.as_admin(self.operator, async move |client| {
            client.catalog().all_ledgers_of(subject).await.unwrap().len() as u64
        })
    }
}

#[test]
fn costs_do_not_grow_with_what_is_unrelated() {
    simulate("regressions::costs::costs_do_not_grow_with_what_is_unrelated", || {
        let mut cluster = Measured::start();
        cluster.add_ledgers(FEW_LEDGERS, vec![cluster.unrelated]);
        let at_first = cluster.measure_events();
        cluster.add_ledgers(ADDED_LEDGERS, vec![cluster.unrelated]);
        let with_ledgers = cluster.measure_events();
        for bookie in cluster.scenario.cluster.shape.bookies().skip(FEW_BOOKIES) {
            cluster.scenario.cluster.start(bookie);
        }
        let with_bookies = cluster.measure_events();

        let scan_bytes = with_ledgers[&Event::Scan].bytes - at_first[&Event::Scan].bytes;
        assert!(
            scan_bytes > NOISE.bytes && at_first[&Event::Scan].requests > 0,
            "nothing is counted"
        );
        for (event, first) in at_first {
            // A bookie with empty disks scans once, for its mirror.
            let scans = matches!(event, Event::Scan | Event::Refill);
            let fixed_bytes = if scans { scan_bytes + NOISE.bytes } else { NOISE.bytes };

            // Each bookie renews its lease and follows the changes, so the rest may grow in proportion to the bookies.
            for (cost, bookies) in
                [(with_ledgers[&event], FEW_BOOKIES), (with_bookies[&event], MANY_BOOKIES)]
            {
                // The subject is not counted, because it is down for some events.
                let scaled = |value: u64| value * (bookies as u64 - 1) / (FEW_BOOKIES as u64 - 1);
                let limit = Cost {
                    bytes: scaled(first.bytes) + fixed_bytes,
                    requests: scaled(first.requests) + NOISE.requests,
                };
                assert!(
                    cost.bytes <= limit.bytes && cost.requests <= limit.requests,
                    "{event:?} with {bookies} bookies: {cost:?} exceeds {limit:?}"
                );
            }
        }
    });
}
