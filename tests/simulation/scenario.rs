//! A cluster in which nothing happens but what a test does, step by step. The oracle checks all that
//! its clients are told.

use std::array;
use std::collections::BTreeMap;
use std::env;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use inkfast::internal::ReadEnd;
use inkfast::ledger::{CreateOptions, EntryId, LedgerId, LedgerWriter};
use inkfast::{Client, Error, Replication};
use inkfast_catalog::Catalog;
use inkfast_disk::{Disk, Space};
use inkfast_metastore::{DEFAULT_TIMEOUT, RemoteMetastore};
use inkfast_wire::Endpoint;
use tokio::task::JoinHandle;
use uuid::Uuid;

use crate::cluster::{Cluster, Shape};
use crate::oracle::{Event, Oracle};
use crate::workloads::{self, Session, payload};
use crate::world::{CpuSpeed, LinkFaults, elapsed};

/// The machine of the metastore, or of its first member.
pub(crate) const METASTORE: usize = 0;
/// How long a step may take.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);

/// A cluster for a test, whose machines are known by their index.
pub(crate) struct Scenario {
    pub(crate) cluster: Cluster,
    oracle: Oracle,
    /// The clients, by machine.
    sessions: BTreeMap<usize, Session>,
    /// The writer of each ledger, and the machine that it runs on.
    writers: BTreeMap<LedgerId, (usize, Arc<LedgerWriter>)>,
}

impl Scenario {
    /// Starts a metastore and some bookies, and connects as many clients as the caller has names for.
    /// Returns the machines of the clients.
    pub(crate) fn start<const CLIENTS: usize>(bookies: usize) -> (Self, [usize; CLIENTS]) {
        Self::start_with(1, bookies)
    }

    /// As [`start`](Self::start), with a metastore of several members. The first one leads at first.
    pub(crate) fn start_with<const CLIENTS: usize>(
        metastores: usize,
        bookies: usize,
    ) -> (Self, [usize; CLIENTS]) {
        Self::start_at(CpuSpeed::Full, metastores, bookies)
    }

    /// As [`start_with`](Self::start_with), with all machines at this speed.
    pub(crate) fn start_at<const CLIENTS: usize>(
        cpu_speed: CpuSpeed,
        metastores: usize,
        bookies: usize,
    ) -> (Self, [usize; CLIENTS]) {
        Self::start_after(metastores, bookies, |cluster| {
            for machine in &mut cluster.world.machines {
                machine.cpu_speed = cpu_speed;
            }
        })
    }

    /// As [`start_with`](Self::start_with), with a step that prepares the cluster before any process runs.
    pub(crate) fn start_after<const CLIENTS: usize>(
        metastores: usize,
        bookies: usize,
        prepare: impl FnOnce(&mut Cluster),
    ) -> (Self, [usize; CLIENTS]) {
        let shape = Shape {
            metastores,
            bookies,
            clients: CLIENTS,
            bookie_dirs: 1,
            is_about_metastore: false,
            may_lose_data: true,
            is_maintained: false,
        };
        let seed = env::var("INKFAST_SCENARIO_SEED").map_or(1, |seed| seed.parse().unwrap());
        let idle = Box::new(|_, _| pending().boxed());
        let mut scenario = Self {
            cluster: Cluster::new(seed, shape, idle),
            oracle: Oracle::default(),
            sessions: BTreeMap::new(),
            writers: BTreeMap::new(),
        };
        crate::trace::start();
        prepare(&mut scenario.cluster);
        scenario.run_for(2);
        for machine in shape.clients() {
            let configs = scenario.cluster.configs(machine);
            let oracle = scenario.oracle.clone();
            let connected = scenario.begin(machine, async move {
                let client = workloads::connect(configs.client.clone(), &oracle, machine).await;
                let client = client.unwrap();
                Session { client, configs, oracle, machine, shape }
            });
            let session = scenario.finish(connected);
            scenario.sessions.insert(machine, session);
        }
        (scenario, array::from_fn(|number| shape.clients().start + number))
    }

    /// Returns the client that is connected on a machine.
    pub(crate) fn client(&self, machine: usize) -> Client {
        self.sessions[&machine].client.clone()
    }

    /// Runs a task with an admin's client on a machine, and returns its result.
    pub(crate) fn as_admin<T: Send + 'static, F: Future<Output = T> + Send>(
        &mut self,
        machine: usize,
        task: impl FnOnce(Client) -> F + Send + 'static,
    ) -> T {
        let config = self.cluster.configs(machine).admin;
        self.finish(
            self.begin(machine, async move { task(Client::connect(config).await.unwrap()).await }),
        )
    }

    /// Creates a ledger. Returns its id, and the machines of its ensemble.
    pub(crate) fn create<const ENSEMBLE: usize>(
        &mut self,
        client: usize,
        replication: Replication,
    ) -> (LedgerId, [usize; ENSEMBLE]) {
        let ledger = self.create_ledger(client, replication);
        (ledger, self.ensemble(client, ledger))
    }

    /// Creates a ledger, some of whose bookies may be away. Returns its id.
    pub(crate) fn create_ledger(&mut self, client: usize, replication: Replication) -> LedgerId {
        let session = self.sessions[&client].clone();
        let created = self.begin(client, async move {
            let options = CreateOptions::default().with_replication(replication);
            let writer = session.client.create_ledger(options).await.unwrap();
            session.oracle.tell(writer.id(), &Event::Created);
            writer
        });
        let writer = self.finish(created);
        let ledger = writer.id();
        self.writers.insert(ledger, (client, Arc::new(writer)));
        ledger
    }

    /// Returns the machines of a ledger's last ensemble. Its bookies must be running.
    pub(crate) fn ensemble<const ENSEMBLE: usize>(
        &mut self,
        client: usize,
        ledger: LedgerId,
    ) -> [usize; ENSEMBLE] {
        let connected = self.client(client);
        let config = self.cluster.client_config(client);
        let addresses = self.begin(client, async move {
            let metadata = connected.ledger_metadata(ledger).await.unwrap();
            let endpoint = Endpoint::client(&config.net, &config.identity, Uuid::new_v4(), None);
            let store = RemoteMetastore::new(&endpoint.unwrap(), config.metastore, DEFAULT_TIMEOUT);
            let registrations = Catalog::new(Arc::new(store)).registrations().await.unwrap();
            let registrations: BTreeMap<_, _> = registrations.into_iter().collect();
            let ensemble = metadata.last_fragment().ensemble.iter();
            ensemble.map(|bookie| registrations[bookie].addresses[0].clone()).collect::<Vec<_>>()
        });
        let addresses = self.finish(addresses);
        array::from_fn(|place| {
            let mut bookies = self.cluster.shape.bookies();
            bookies.find(|bookie| self.cluster.address(*bookie) == addresses[place]).unwrap()
        })
    }

    /// Deletes a ledger.
    pub(crate) fn delete(&mut self, client: usize, ledger: LedgerId) {
        let Session { client: connected, oracle, .. } = self.sessions[&client].clone();
        let deleted = self.begin(client, async move {
            oracle.tell(ledger, &Event::DeletionRequested);
            connected.delete_ledger(ledger).await.unwrap();
            oracle.tell(ledger, &Event::Deleted);
        });
        self.finish(deleted);
    }

    /// Appends entries, all at once, and waits until they are confirmed.
    pub(crate) fn append(&mut self, ledger: LedgerId, count: u64) -> Result<(), Error> {
        let appends = self.begin_append(ledger, count);
        self.finish(appends)
    }

    /// Begins to append entries, all at once.
    pub(crate) fn begin_append(
        &self,
        ledger: LedgerId,
        count: u64,
    ) -> JoinHandle<Result<(), Error>> {
        let (client, writer) = self.writers[&ledger].clone();
        let oracle = self.oracle.clone();
        self.begin(client, async move {
            let mut appends = Vec::new();
            for _ in 0..count {
                let entry = EntryId::new(oracle.ledgers()[&ledger].appended);
                oracle.tell(ledger, &Event::Appended(entry));
                appends.push(writer.append(payload(ledger, entry)).await?);
            }
            for append in appends {
                oracle.tell(ledger, &Event::Confirmed(append.await?));
            }
            Ok(())
        })
    }

    /// Asks the bookies how far a ledger is confirmed.
    pub(crate) fn last_add_confirmed(
        &mut self,
        reader: usize,
        ledger: LedgerId,
    ) -> Result<Option<EntryId>, Error> {
        let client = self.client(reader);
        let last = self.begin(reader, async move {
            client.open_ledger(ledger).await?.last_add_confirmed().await
        });
        self.finish(last)
    }

    /// Begins to find where a read of a ledger ends.
    pub(crate) fn begin_finding_end(&self, reader: usize, ledger: LedgerId) -> JoinHandle<ReadEnd> {
        let session = self.sessions[&reader].clone();
        self.begin(reader, async move {
            let reader = session.client.open_ledger(ledger).await.unwrap();
            workloads::read::find_end(&session, &reader).await.unwrap()
        })
    }

    /// Recovers a ledger and reads all of it. Returns how many entries it has.
    pub(crate) fn recover(&mut self, client: usize, ledger: LedgerId) -> u64 {
        let recovery = self.begin_recovery(client, ledger);
        self.finish(recovery)
    }

    /// Begins to recover a ledger, and to read all of it then.
    pub(crate) fn begin_recovery(&self, client: usize, ledger: LedgerId) -> JoinHandle<u64> {
        let session = self.sessions[&client].clone();
        self.begin(client, async move {
            assert!(workloads::recover::recover(&session, ledger).await, "not recovered and read");
            let last = session.oracle.ledgers()[&ledger].end.flatten();
            last.map_or(0, |last| last.get() + 1)
        })
    }

    /// Begins a task in a client's process.
    pub(crate) fn begin<T: Send + 'static>(
        &self,
        client: usize,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.cluster.world.machines[client].spawn(task)
    }

    /// Runs everything until a task has ended.
    pub(crate) fn finish<T>(&mut self, mut task: JoinHandle<T>) -> T {
        let end = elapsed() + STEP_TIMEOUT;
        while !task.is_finished() {
            assert!(elapsed() < end, "a step takes more than {STEP_TIMEOUT:?}");
            self.cluster.run_for(Duration::from_millis(1));
        }
        assert_eq!(self.oracle.violations(), Vec::<String>::new());
        (&mut task).now_or_never().unwrap().unwrap()
    }

    /// Runs everything for some seconds.
    pub(crate) fn run_for(&mut self, seconds: u64) {
        self.cluster.run_for(Duration::from_secs(seconds));
    }

    /// Stops all bookies in order, and starts them again.
    pub(crate) fn restart_bookies(&mut self) {
        self.cluster.shape.bookies().for_each(|bookie| self.cluster.stop(bookie));
        self.run_for(1);
        self.cluster.shape.bookies().for_each(|bookie| self.cluster.start(bookie));
        self.run_for(2);
    }

    /// Cuts the power of all bookies, and starts them again. The seed decides what is left of the
    /// bytes that were not synced.
    pub(crate) fn lose_power(&mut self, seed: u64) {
        for bookie in self.cluster.shape.bookies() {
            self.cluster.kill(bookie, Some(seed));
            self.cluster.start(bookie);
        }
        self.run_for(2);
    }

    /// Flips a bit in a bookie's copy of an entry.
    pub(crate) fn damage(&mut self, bookie: usize, ledger: LedgerId, entry: EntryId) {
        let payload = payload(ledger, entry);
        let disk = self.cluster.disk(bookie, 0);
        for name in disk.list().unwrap() {
            let file = disk.open(&name).unwrap();
            let mut contents = vec![0; usize::try_from(file.len_bytes().unwrap()).unwrap()];
            file.read_at(0, &mut contents).unwrap();
            let mut places = contents.windows(payload.len());
            if let Some(offset) = places.position(|bytes| bytes == payload) {
                return disk.flip_bit(&name, offset, 0);
            }
        }
        panic!("no copy of the entry");
    }

    /// Leaves this many percent of a bookie's disk free.
    pub(crate) fn set_free_space(&mut self, bookie: usize, percent: usize) {
        let disk = self.cluster.disk(bookie, 0);
        let Space { capacity_bytes, free_bytes, .. } = disk.space().unwrap();
        let used_bytes = usize::try_from(capacity_bytes - free_bytes).unwrap();
        disk.set_capacity_bytes(Some(used_bytes * 100 / (100 - percent)));
    }

    /// Cuts or repairs the links between two machines, in both directions.
    pub(crate) fn cut(&self, one: usize, other: usize, is_cut: bool) {
        for (from, to) in [(one, other), (other, one)] {
            self.cluster.change_link(from, to, |link| *link = LinkFaults { is_cut, ..*link });
        }
    }
}
