//! The bookie daemon: starts its components in order, and shuts them down.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, select_all};
use inkfast::placement::Site;
use inkfast::{Budgets, Client, Deadlines};
use inkfast_catalog::{Catalog, Kind, rack_label};
use inkfast_control::planner::Planner;
use inkfast_control::{placement, repair, retention};
use inkfast_metastore::{DEFAULT_TIMEOUT, Metastore, RemoteMetastore, Version};
use inkfast_protocol::BookieId;
use inkfast_protocol::messages::UnenforcedPolicy;
use inkfast_wire::{
    Backoff, ClientLimits, Endpoint, Role, ServerConfig, check_listen_address, loopback_warning,
    serve_with,
};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use uuid::Uuid;

use crate::Error;
use crate::cluster::fetch::Fetcher;
use crate::cluster::garbage_collection::CollectedBookie;
use crate::cluster::inventory::Inventory;
use crate::cluster::moved_replicas::Claims;
use crate::cluster::own_replicas::OwnReplicas;
use crate::cluster::pulls;
use crate::cluster::registration::Registrar;
use crate::cluster::{garbage_collection, mirror, read_only, replica_checks, stale_directories};
use crate::directories::identity::BookieIdentity;
use crate::directories::ownership::ClaimedDirectories;
use crate::directories::{LedgerDirectories, OpenedDirectories};
use crate::memory_budget::{DEFAULT_BYTES, MIN_BYTES};
use crate::service::BookieService;
use crate::service::access::LedgerAccess;
use crate::store::NewLedgerId;
use crate::store::maintenance::{compaction, scrub};

use claim::{check_directories, claim_directories, started_with};
pub use config::{Config, Options};
pub use supervisor::Bookie;

mod claim;
mod config;
mod rejoin;
mod standby;
mod supervisor;

/// How many pulls that were not published may wait until their entries are judged.
const ABANDONED_PULLS_MAX: usize = 1 << 16;
/// The roles whose processes may open streams to a bookie. Metastore members may only read.
const ROLES: &[Role] = &[Role::Client, Role::Bookie, Role::Metastore, Role::Admin];
/// How fast the journal of each directory is verified, unless it is configured.
const DEFAULT_SCRUB_RATE: u64 = 8 << 20;
/// How many bytes of entries repairs have in flight.
const REPAIR_BUDGET_BYTES: usize = 4 << 20;
/// How long a stopping bookie waits for each of its tasks.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A bookie from one start to its stop. Dropping it aborts all tasks.
struct Run {
    id: BookieId,
    address: SocketAddr,
    directories: LedgerDirectories,
    catalog: Catalog,
    /// Whether this start has recorded a declared rollback, also for the directories that are not open.
    is_rolled_back: bool,
    endpoint: Endpoint,
    metastore: Endpoint,
    /// The stores, and the monitor of their directories.
    stores: Vec<Task>,
    /// Garbage collection, compaction and scrub.
    maintenance: Vec<Task>,
    service: Task,
    registrar: Task,
    stop_registrar: oneshot::Sender<()>,
    batches: Task,
    stop_batches: oneshot::Sender<()>,
    /// Receives an error if a newer process of the same bookie has started.
    replaced: mpsc::Receiver<Error>,
}

impl Run {
    fn start(config: Config, options: Options) -> BoxFuture<'static, Result<Self, Error>> {
        // This large future is boxed, so that it is compiled once.
        Self::start_all(config, options).boxed()
    }

    /// Claims, opens and checks the directories, starts all tasks, and then waits for the first registration.
    async fn start_all(mut config: Config, mut options: Options) -> Result<Self, Error> {
        check_addresses(&config).await?;
        config.rack = config.rack.as_deref().and_then(rack_label);
        let process = Uuid::new_v4();
        let metastore = Endpoint::client(&config.net, &config.identity, process, None)?;
        let members = config.metastore.clone();
        // The mirror needs every change except those of the replicas' records, so the other watches share its feed.
        let remote = RemoteMetastore::new(&metastore, members, DEFAULT_TIMEOUT);
        let remote = Arc::new(remote.with_feed(Kind::Replica.prefix()));
        let catalog = Catalog::new(Arc::clone(&remote) as Arc<dyn Metastore>);

        let (claimed, predecessor, history) =
            claim_directories(&config, &mut options, &metastore, &remote, &catalog).await?;
        let (bookie, OpenedDirectories { directories, store_tasks, monitor }) =
            open_directories(&config, &catalog, claimed).await?;
        // We take this before the check below decides which ledgers are new, so that the collector sees their deletions.
        let started_at = history.verified_revision();
        let endpoint = listen(&config, &bookie).await?.with_loss_limit(options.loss_limit);
        // This check must come before we serve any request, because a stale directory would report lost entries as
        // absent.
        let (states, writers) =
            check_directories(&remote, predecessor, options, process, &directories).await?;

        retention::begin(&catalog).await;
        let client = repair_client(&metastore, &remote, &config);
        let replicas = OwnReplicas {
            fetcher: Fetcher::new(client.clone(), bookie.id),
            client,
            bookie: bookie.id,
            process,
            directories: directories.clone(),
            writers,
            history,
            inventory: Inventory::default(),
        };
        let mut maintenance = start_maintenance(&replicas, config.scrub_rate);
        // Retention reports the policies that it cannot enforce to the service.
        let (report_unenforced, unenforced) = watch::channel(Vec::new());
        let repairs =
            start_repairs(replicas.clone(), catalog.clone(), started_at, report_unenforced);
        maintenance.extend(repairs);
        let service = serve_clients(
            endpoint.clone(),
            metastore.clone(),
            catalog.clone(),
            replicas.clone(),
            unenforced,
            config.memory_bytes.unwrap_or(DEFAULT_BYTES),
            options,
        );

        let registrar = Registrar {
            metastore: remote,
            bookie: bookie.id,
            addresses: advertised(config.advertise, endpoint.local_addr()),
            site: Site {
                rack: config.rack,
                group: options.group.map(|group| group.to_string()),
                host: None,
            },
            certificate: Some(config.identity),
            space: directories.space(),
            read_only: directories.read_only(),
            is_refusing: replicas.history.is_refusing(),
            lease: options.lease,
            process,
            started: started_with(&directories, &states),
            directories: directories.clone(),
        };
        let (registered, is_registered) = oneshot::channel();
        let (stop_registrar, stop) = oneshot::channel();
        let (stop_batches, batches_stop_signal) = oneshot::channel();
        let batches = stale_directories::publish_batches(
            catalog.clone(),
            bookie.id,
            directories.clone(),
            states,
            batches_stop_signal,
        );

        let (report_replaced, replaced) = mpsc::channel(1);
        let shutdown = ShutdownOnReplacement { endpoint: endpoint.clone(), error: report_replaced };
        let stores = store_tasks.into_iter().map(|task| Task::new("store", task));
        let mut started = Self {
            id: bookie.id,
            address: endpoint.local_addr(),
            directories,
            catalog,
            is_rolled_back: options.is_rolled_back,
            endpoint,
            metastore,
            stores: stores.chain([Task::new("health monitor", monitor)]).collect(),
            maintenance,
            service: Task::new("service", tokio::spawn(service)),
            registrar: shutdown.spawn("registration", registrar.run(registered, stop)),
            stop_registrar,
            batches: shutdown.spawn("durable batches", batches),
            stop_batches,
            replaced,
        };
        // This waits if the metastore has become unavailable. The registrar logs that. The channel fails only if
        // the registrar has exited, and `failed` then tells why.
        if is_registered.await.is_ok() { Ok(started) } else { Err(started.failed().await) }
    }

    /// Waits until a task has exited.
    async fn failed(&mut self) -> Error {
        let tasks = self.stores.iter_mut().chain(&mut self.maintenance);
        let tasks = tasks.chain([&mut self.service, &mut self.registrar, &mut self.batches]);
        let exits = tasks.map(|task| {
            Box::pin(async {
                // A return and a panic are both failures, so only the task's name matters.
                let _ = (&mut task.handle).await;
                task.name
            })
        });
        let (exited_task, ..) = select_all(exits).await;
        // A task that has detected a newer process leaves its error here before it exits.
        self.replaced.try_recv().unwrap_or(Error::Ended(exited_task))
    }

    /// Stops the tasks in the order that loses no accepted entry.
    async fn stop(self) {
        // The send fails only if the registrar has already exited.
        let _ = self.stop_registrar.send(());
        self.registrar.finish().await;

        self.endpoint.close("the bookie is shutting down").await;
        self.service.finish().await;

        // The service has stopped and acknowledges nothing more, so the durable batches that are published next are
        // final.
        let _ = self.stop_batches.send(());
        self.batches.finish().await;

        // These tasks hold handles to the stores, whose tasks end with the last handle.
        drop((self.maintenance, self.directories, self.catalog));
        for task in self.stores {
            task.finish().await;
        }
        self.metastore.close("the bookie is shutting down").await;
        tracing::info!(bookie = %self.id, "bookie stopped");
    }
}

/// Serves clients, subject to the ACLs.
async fn serve_clients(
    endpoint: Endpoint,
    metastore: Endpoint,
    catalog: Catalog,
    OwnReplicas { directories, writers, history, inventory, .. }: OwnReplicas,
    unenforced: watch::Receiver<Vec<UnenforcedPolicy>>,
    memory_bytes: u64,
    options: Options,
) {
    let clients =
        ClientLimits { total: options.max_clients, per_name: options.max_clients_per_name };
    let (access, follow) = LedgerAccess::load(catalog).await;
    let service = BookieService::new(directories, access)
        .with_memory(memory_bytes)
        .with_background_work(writers, inventory, unenforced)
        .with_metastore(metastore, history);
    tokio::select! {
        () = serve_with(endpoint, service, clients) => {}
        () = follow => {}
    }
}

/// Opens the endpoint on which the bookie accepts connections.
async fn listen(config: &Config, bookie: &BookieIdentity) -> Result<Endpoint, Error> {
    let server = ServerConfig {
        listen: config.listen.clone(),
        instance: bookie.id.0,
        cluster: bookie.cluster,
        reset_key: bookie.reset_key,
        roles: ROLES,
    };
    Ok(Endpoint::server(&config.net, &config.identity, server).await?)
}

/// Returns the addresses to register: the one that the bookie listens on, unless others are configured.
fn advertised(configured: Vec<String>, address: SocketAddr) -> Vec<String> {
    if configured.is_empty() { vec![address.to_string()] } else { configured }
}

/// One of the bookie's tasks. Dropping it aborts the task.
struct Task {
    name: &'static str,
    handle: JoinHandle<()>,
}

impl Task {
    const fn new(name: &'static str, handle: JoinHandle<()>) -> Self {
        Self { name, handle }
    }

    /// Waits until the task has ended, or for as long as a stopping bookie may wait.
    async fn finish(mut self) {
        if timeout(STOP_TIMEOUT, &mut self.handle).await.is_err() {
            tracing::warn!(task = self.name, "task did not stop in time, aborting it");
        }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

/// Shuts the bookie down when a newer process has started with a copy of its directories.
struct ShutdownOnReplacement {
    endpoint: Endpoint,
    error: mpsc::Sender<Error>,
}

impl ShutdownOnReplacement {
    /// Starts a task that fails when it detects the newer process. From then on the bookie
    /// acknowledges nothing, not even durable entries.
    fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = Result<(), Error>> + Send + 'static,
    ) -> Task {
        let endpoint = self.endpoint.clone();
        let errors = self.error.clone();
        let task = async move {
            if let Err(error) = task.await {
                tracing::error!(%error, "bookie replaced by another process");
                // If the channel is full, another task has already reported the replacement.
                let _ = errors.try_send(error);
                endpoint
                    .close("shutting down: a newer process has taken over this bookie id")
                    .await;
            }
        };
        Task::new(name, tokio::spawn(task))
    }
}

async fn open_directories(
    config: &Config,
    catalog: &Catalog,
    ClaimedDirectories { bookie, usable, unavailable, .. }: ClaimedDirectories,
) -> Result<(BookieIdentity, OpenedDirectories), Error> {
    let memory = config.memory_bytes.unwrap_or(DEFAULT_BYTES).max(MIN_BYTES);
    let executor = config.disks.executor();
    let ids = new_ledger_ids(catalog.clone());
    let opening =
        LedgerDirectories::open(usable, unavailable, config.min_free, memory, executor, ids);
    Ok((bookie, opening.await?))
}

/// Returns a function that gets a new ledger id from the metastore. A store that has lost records uses the id to tell
/// which ledgers are too new to be affected. It refuses all writers until then, so the function retries forever.
fn new_ledger_ids(catalog: Catalog) -> NewLedgerId {
    Arc::new(move || {
        let catalog = catalog.clone();
        let next = async move {
            let mut backoff = Backoff::from_millis(250, 1000);
            loop {
                match catalog.next_ledger_id().await {
                    Ok(id) => return id,
                    Err(error) => {
                        tracing::warn!(%error, "cannot get a ledger id: read-only, retrying");
                    }
                }
                backoff.wait().await;
            }
        };
        next.boxed()
    })
}

/// Starts the mirror, and the compaction and scrub of each store. A rate of 0 disables scrubs.
fn start_maintenance(replicas: &OwnReplicas, scrub_rate: Option<u64>) -> Vec<Task> {
    let OwnReplicas { client, history, directories, .. } = replicas;
    let mirror = mirror::run(client.catalog().clone(), history.clone(), directories.clone());
    let mut tasks = vec![Task::new("catalog mirror", tokio::spawn(mirror))];

    for (store, free_space) in directories.stores_with_free_space() {
        let compaction = compaction::run(store.clone(), free_space);
        tasks.push(Task::new("compaction", tokio::spawn(compaction)));
        if let Some(rate) = NonZeroU64::new(scrub_rate.unwrap_or(DEFAULT_SCRUB_RATE)) {
            tasks.push(Task::new("scrub", tokio::spawn(scrub::run(store.clone(), rate))));
        } else {
            // The operator has chosen that only reads find corrupt entries.
            store.suspect_files.on_scrubbed(|_| true);
        }
    }
    tasks
}

/// Fails if others cannot use the bookie's addresses, and warns if only its own machine can.
async fn check_addresses(config: &Config) -> Result<(), Error> {
    check_listen_address(&config.net, &config.listen, &config.advertise).await?;
    if let Some(warning) = loopback_warning(&config.net, &config.listen, &config.advertise).await {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// Returns the client of the background work, which reads and copies the entries of other bookies.
fn repair_client(endpoint: &Endpoint, metastore: &RemoteMetastore, config: &Config) -> Client {
    let client = Client::new(
        endpoint.clone(),
        Catalog::new(Arc::new(metastore.for_background())),
        config.identity.name().name.clone(),
        Deadlines::default(),
        Budgets::default()
            .with_unconfirmed_bytes(REPAIR_BUDGET_BYTES)
            .with_backlog_bytes(REPAIR_BUDGET_BYTES),
    );
    if let Some(rack) = &config.rack {
        client.set_rack(rack.clone());
    }
    client
}

/// Starts the tasks that complete, move and remove replicas, and the retention of logs.
fn start_repairs(
    replicas: OwnReplicas,
    foreground: Catalog,
    started_at: Version,
    unenforced: watch::Sender<Vec<UnenforcedPolicy>>,
) -> [Task; 8] {
    let OwnReplicas { client, bookie, directories, .. } = replicas.clone();
    let planner = Planner::new(&client);
    let (awaiting, awaiting_end) = watch::channel(BTreeSet::new());
    let checks = replica_checks::run(replicas.clone(), planner.roster.clone(), awaiting);
    let retention = retention::run(client, planner.roster.clone(), bookie, unenforced);
    let placement = placement::run(planner.clone(), bookie);
    let claims = Claims::default();
    let (abandon, abandoned) = mpsc::channel(ABANDONED_PULLS_MAX);
    let pulls = pulls::run(replicas.clone(), foreground, planner.clone(), claims.clone(), abandon);
    let collected = CollectedBookie {
        id: bookie,
        catalog: replicas.client.catalog().clone(),
        history: replicas.history.clone(),
        directories: directories.clone(),
        writers: replicas.writers.clone(),
        claims,
    };
    let collection = garbage_collection::run(collected, started_at, abandoned);
    let operator = read_only::run(planner.roster.clone(), bookie, directories);
    let repairs = repair::run(planner, bookie, awaiting_end);
    [
        Task::new("read-only setting", tokio::spawn(operator)),
        Task::new("replica checks", tokio::spawn(checks)),
        Task::new("corrupt entry repair", tokio::spawn(replicas.replace_corrupt())),
        Task::new("repairs", tokio::spawn(repairs)),
        Task::new("pulls", tokio::spawn(pulls)),
        Task::new("placement", tokio::spawn(placement)),
        Task::new("garbage collection", tokio::spawn(collection)),
        Task::new("log retention", tokio::spawn(retention)),
    ]
}
