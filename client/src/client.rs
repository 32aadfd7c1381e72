//! The client: creates, opens, recovers, lists and deletes ledgers.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use futures::TryFutureExt;
use futures::future::join_all;
use inkfast_catalog::{Catalog, rack_label};
use inkfast_metastore::validation::check_address;
use inkfast_metastore::{Metastore, RemoteMetastore};
use inkfast_protocol::messages::{GetLoad, Load, kind};
use inkfast_protocol::{
    BookieId, EntryId, LedgerId, LedgerMetadata, Refusal, VersionedLedger, WriterId,
};
use inkfast_wire::sync::Mutex;
use inkfast_wire::{Endpoint, Frame, PeerName, Role, Window};
use tokio::time::{Duration, timeout};
use uuid::Uuid;

use crate::admin::Remains;
use crate::bookies::{Bookies, Connections};
use crate::directives::{DirectiveFeed, DirectiveWatch};
use crate::leases::LeasePool;
use crate::ledger::recover;
use crate::ledger::recover::forced_end;
use crate::ledger::{CreateOptions, LedgerReader, LedgerWriter};
use crate::placement::Rule;
use crate::runtime::ClientRuntime;
use crate::turn::TAKEOVERS_MAX;
use crate::{ArchiveSource, Budgets, Config, Deadlines, Error, Log};

pub(crate) use ensembles::PreparedLedger;
pub use lists::BookieInfo;

mod ensembles;
mod lists;
pub(crate) mod permissions;
mod revocation;

/// How many request ids of failed creations are remembered for their retries.
const PENDING_REQUESTS_MAX: usize = 1024;
/// How long a client that is closed waits for the bookies to learn what its open writers have confirmed.
const CONFIRMED_DELIVERY_TIME: Duration = Duration::from_secs(1);
/// How long a client that is closed gets to tell the servers.
const DISCONNECT_TIME: Duration = Duration::from_millis(50);
/// The environment variable with the rack of the process.
const RACK_VARIABLE: &str = "INKFAST_RACK";

/// A client of one cluster. Clones share its connections.
///
/// A client is bound to the tokio runtime in which it was connected, but can be called from any thread, inside
/// another runtime or outside any. When its runtime shuts down, all calls, writers and readers fail with
/// [`Error::RuntimeEnded`]. Tests that each have their own runtime therefore each need their own client.
#[derive(Clone)]
pub struct Client {
    bookies: Bookies,
    catalog: Catalog,
    /// The name in the client's certificate.
    name: String,
    /// The writer id of each creation that has a request id and has not returned a writer yet. The calls in progress
    /// hold a reference to it.
    pending_requests: Arc<Mutex<BTreeMap<Uuid, Arc<WriterId>>>>,
    directives: Arc<DirectiveFeed>,
    leases: Arc<LeasePool>,
    takeovers: Arc<Window>,
    acl_changes: Arc<revocation::AclChanges>,
    archive: Option<Arc<dyn ArchiveSource>>,
}

impl Client {
    /// Connects using the `client.toml` named by the `INKFAST_CONFIG` environment variable.
    pub async fn from_env() -> Result<Self, Error> {
        Self::connect(Config::from_env()?).await
    }

    /// Connects to a cluster. Returns once the metastore has responded.
    ///
    /// If no server responds in time, the error [is retryable](Error::is_retryable), because the servers may
    /// still be starting. It is not retryable if every address is invalid or belongs to a server that rejects
    /// the certificates, or if the client is blocked ([`Error::PermissionDenied`]).
    ///
    /// If the environment variable `INKFAST_RACK` is set, this is [`connect_in_rack`](Self::connect_in_rack).
    pub async fn connect(config: Config) -> Result<Self, Error> {
        Self::connect_in_rack(config, &std::env::var(RACK_VARIABLE).unwrap_or_default()).await
    }

    /// Connects like [`connect`](Self::connect), from a rack. Reads and tails then prefer the bookies with this
    /// rack label, as long as they respond. Labels are trimmed, and an empty one stands for no rack.
    pub async fn connect_in_rack(config: Config, rack: &str) -> Result<Self, Error> {
        Self::connect_by(config, rack, |endpoint| endpoint).await
    }

    /// Connects a client that only checks the cluster's health, and so does not count towards the servers' limits.
    #[doc(hidden)]
    pub async fn connect_for_health_checks(config: Config) -> Result<Self, Error> {
        Self::connect_by(config, "", |endpoint| endpoint.for_health_checks()).await
    }

    /// Connects to a cluster from a rack, which may be empty. `adapt` configures the endpoint before its first use.
    async fn connect_by(
        config: Config,
        rack: &str,
        adapt: fn(Endpoint) -> Endpoint,
    ) -> Result<Self, Error> {
        if config.metastore.is_empty() {
            return Err(Error::Invalid("no metastore address is configured".to_owned()));
        }
        for address in &config.metastore {
            check_address(address)?;
        }

        let endpoint = Endpoint::client(&config.net, &config.identity, Uuid::new_v4(), None)?;
        let endpoint = adapt(endpoint.with_loss_limit(config.budgets.loss_limit));
        let store = RemoteMetastore::new(&endpoint, config.metastore, config.deadlines.metastore);

        // The response is not needed. The request shows that the metastore is reachable and accepts this client.
        store.cluster().await?;

        let catalog = Catalog::new(Arc::new(store));
        let name = config.identity.name().name.clone();
        let client = Self::new(endpoint, catalog, name, config.deadlines, config.budgets);
        if let Some(rack) = rack_label(rack) {
            client.set_rack(rack);
            // The registry has the bookies' racks, which the first reads need in order to prefer this rack.
            client.connections().registry().until_loaded().await;
        }
        Ok(client)
    }

    /// Sets the rack of a client that has none.
    #[doc(hidden)]
    pub fn set_rack(&self, rack: String) {
        self.connections().registry().set_rack(rack);
    }

    /// Creates a client from an existing catalog and endpoint. `name` is the name in the process's certificate.
    #[doc(hidden)]
    pub fn new(
        endpoint: Endpoint,
        catalog: Catalog,
        name: String,
        deadlines: Deadlines,
        budgets: Budgets,
    ) -> Self {
        let bookies = Bookies::new(endpoint, catalog.clone(), deadlines, budgets);
        Self {
            bookies,
            catalog,
            name,
            pending_requests: Arc::default(),
            directives: Arc::default(),
            leases: Arc::default(),
            takeovers: Arc::new(Window::new(TAKEOVERS_MAX)),
            acl_changes: Arc::default(),
            archive: None,
        }
    }

    /// Returns a client with the same connections whose reads, tails and consumers take trimmed positions from an
    /// archive. The crate `inkfast-archive` opens one, and has an example.
    ///
    /// All other calls still see only the bookies, and so do a read without a start position and a new consumer. On the
    /// bookies, restored records have the time of their restore.
    ///
    /// If the archive fails, a read fails with [`Error::ArchiveUnavailable`], which is retryable. If the archive refuses
    /// the read, the error is [`Error::Invalid`].
    ///
    /// The earlier records of a restored log are in the archive of the log that it was restored from. A reader that may
    /// not list that log's folder logs a warning, and gets [`Error::Trimmed`] or [`Error::Lost`] for those records.
    #[must_use]
    pub fn with_archive(self, archive: impl ArchiveSource) -> Self {
        Self { archive: Some(Arc::new(archive)), ..self }
    }

    pub(crate) fn archive(&self) -> Option<&dyn ArchiveSource> {
        self.archive.as_deref()
    }

    /// Closes all connections of the client and its clones, and withdraws its announcements. Their calls, writers
    /// and readers fail with [`Error::RuntimeEnded`].
    ///
    /// Close the writers first. For one that is still open, this is like a crash, except that the bookies are told what
    /// it has confirmed, so that readers get those records. The call waits at most a second for that, and skips it
    /// if it is dropped. A client that is dropped closes its connections too, but only after its last writer and reader.
    pub async fn close(&self) {
        // If a bookie is late, readers learn that they may miss records.
        let deliver =
            async { timeout(CONFIRMED_DELIVERY_TIME, self.bookies.deliver_confirmed()).await };

        let client = self.clone();
        let leases = self.leases.ids();
        let disconnect = async move {
            // Errors are ignored, because a lease that cannot be revoked expires anyway.
            join_all(leases.into_iter().map(|lease| client.catalog.end_announcements(lease))).await;

            // Limit the wait: the endpoint waits for its socket to close, but clones of the client keep that open.
            let closing = client.connections().endpoint().close("the client is closed");
            let _ = timeout(DISCONNECT_TIME, closing).await;
        };
        self.runtime().close(deliver, disconnect).await;
    }

    /// Returns a handle to the named log, which need not exist yet. Sends no request.
    pub fn log(&self, name: &str) -> Log {
        Log::new(self.clone(), name)
    }

    /// Creates a ledger and returns its writer.
    ///
    /// If there are fewer writable bookies than the ensemble size, bookies that are down or read-only fill the
    /// ensemble, provided that the ledger can be written and recovered without them: one of three with the
    /// default replication. Otherwise, or if `strict_racks` is set and there are too few racks, the call fails
    /// with [`Error::NotEnoughBookies`].
    ///
    /// The ledger may exist even if the call fails. Retry with the same [request id](CreateOptions::request) to
    /// get its writer.
    ///
    /// ```
    /// use inkfast::Replication;
    /// use inkfast::ledger::CreateOptions;
    ///
    /// # use inkfast_testing::Cluster;
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = Cluster::start(5).await?;
    /// # let client = cluster.client().await?;
    /// // Stripe over five bookies, with three replicas of each entry and an ack quorum of two.
    /// let replication = Replication::new(5, 3, 2)?;
    /// let options = CreateOptions::default().with_replication(replication);
    /// let writer = client.create_ledger(options).await?;
    /// writer.append("first").await?.await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn create_ledger(&self, options: CreateOptions) -> Result<LedgerWriter, Error> {
        self.runtime().run(self.create(options)).await
    }

    /// Creates a ledger, or finds the one that an earlier try with the same request id has created, and starts its
    /// writer.
    async fn create(&self, options: CreateOptions) -> Result<LedgerWriter, Error> {
        options.check().map_err(Error::Invalid)?;
        let request = options.request;
        // Tries with the same request id share a writer id, by which a retry recognizes its ledger.
        let held_id = request.map(|request| self.writer_id_for(request));
        let writer_id = held_id.as_deref().copied().unwrap_or_else(new_writer_id);
        let rule = Rule { replication: options.replication, placement: options.placement() };
        let PreparedLedger { metadata, unwritable } =
            self.prepare_ledger(writer_id, rule, None).await?;
        let metadata = LedgerMetadata {
            custom: options.stored_custom_metadata(),
            namespace: options.namespace,
            request,
            ..metadata
        };

        // `unwritable` lists the ensemble's bookies that are down or read-only. The result is `None` if an earlier
        // creation has used the request id or the ledger id.
        let new_version = self.catalog.create_without(&unwritable, &metadata).await?;
        let created = match (new_version, request) {
            (Some(version), _) => VersionedLedger { version, value: metadata },
            (None, Some(request)) => self.created_before(request, writer_id).await?,
            (None, None) => return Err(Error::Invalid("a ledger id was used twice".to_owned())),
        };

        // A ledger must have a single writer, so only the call that removes the pending request starts one.
        if let Some(request) = request {
            let pending_writer = self.pending_requests.lock().remove(&request);
            if pending_writer != held_id {
                // A concurrent call with this request id has returned the writer already.
                return Err(Error::AlreadyCreated { request, ledger: created.value.ledger });
            }
        }
        Ok(LedgerWriter::start(&self.bookies, created, unwritable))
    }

    /// Opens a ledger for reading, even while it is being written. Does not fence its writer.
    ///
    /// ```
    /// use inkfast::ledger::CreateOptions;
    ///
    /// # use inkfast_testing::Cluster;
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = Cluster::start(3).await?;
    /// # let client = cluster.client().await?;
    /// # let writer = client.create_ledger(CreateOptions::default()).await?;
    /// # writer.append("first").await?.await?;
    /// # let ledger = writer.id();
    /// let reader = client.open_ledger(ledger).await?;
    /// let mut entries = reader.read(..);
    /// assert_eq!(entries.next().await.unwrap()?.payload(), "first");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn open_ledger(&self, ledger: LedgerId) -> Result<LedgerReader, Error> {
        let found = self.runtime().run(self.catalog.ledger(ledger).err_into()).await;
        Ok(self.reader(self.verify_absence(found).await?))
    }

    /// Recovers and closes the ledger of a crashed writer, and opens it for reading. If the writer is still
    /// alive, it is fenced. A ledger that is already closed is just opened.
    ///
    /// The recovered ledger contains every entry that was confirmed to the writer. Each other entry is
    /// permanently either included or excluded. Several clients can recover a ledger concurrently, and all get
    /// the same last entry.
    ///
    /// Requests to unresponsive bookies are retried. If too few have responded within
    /// [`Deadlines::recovery`](crate::Deadlines::recovery) (60 s by default), the call fails with
    /// [`Error::NotRecovered`], which names the missing bookies. It is safe to retry.
    ///
    /// A client has at most 128 recoveries and takeovers in progress. Further ones wait, and that time counts towards
    /// their deadline only while none succeeds. So you can recover thousands of ledgers at once.
    ///
    /// ```
    /// use inkfast::Error;
    /// use inkfast::ledger::{CreateOptions, LedgerState};
    ///
    /// # use inkfast_testing::Cluster;
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = Cluster::start(3).await?;
    /// # let client = cluster.client().await?;
    /// let old = client.create_ledger(CreateOptions::default()).await?;
    /// old.append("written before the takeover").await?.await?;
    ///
    /// // Another process takes over.
    /// let reader = client.recover_ledger(old.id()).await?;
    /// assert!(matches!(reader.metadata().state, LedgerState::Closed { last: Some(_), .. }));
    /// let new = client.create_ledger(CreateOptions::default()).await?;
    ///
    /// // The old writer can no longer append.
    /// let late = async { old.append("too late").await?.await };
    /// assert!(matches!(late.await, Err(Error::Fenced(_))));
    /// # new.close().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn recover_ledger(&self, ledger: LedgerId) -> Result<LedgerReader, Error> {
        // The recovery has its own task, so that a caller that stops polling does not keep its turn from the others.
        let recovery =
            recover::recover_in_turn(self.bookies.clone(), Arc::clone(&self.takeovers), ledger);
        let recovered = self.runtime().run_in_task(recovery).await;
        Ok(self.reader(self.verify_absence(recovered).await?))
    }

    /// Determines what is left of a ledger whose recovery fails because replicas are permanently lost. Fences
    /// the writer on all bookies that respond, and reads the whole ledger.
    pub async fn examine_remains(&self, ledger: LedgerId) -> Result<Remains, Error> {
        self.runtime().run(forced_end::examine(self.connections(), ledger)).await
    }

    /// Force-closes a ledger at its last readable entry, without recovery, and gives up the [lost](Remains::lost)
    /// entries before it. **Confirmed entries may be lost.**
    /// Use it only if the missing bookies will never return. Requires an admin certificate.
    ///
    /// `doubt` describes the reason and what may be missing. It is stored in the metadata
    /// ([`LedgerMetadata::forced_end`]) with the time and this client's name.
    pub async fn force_end(&self, remains: &Remains, doubt: String) -> Result<LedgerReader, Error> {
        let close = forced_end::close(&self.catalog, remains, &self.name, Some(doubt));
        Ok(self.reader(self.runtime().run(close).await?))
    }

    /// Finds the entries of a closed ledger that no bookie has any more. An entry counts only if each of its bookies
    /// has responded or is decommissioned. This reads the whole ledger.
    pub async fn examine_losses(&self, ledger: LedgerId) -> Result<Remains, Error> {
        self.runtime().run(forced_end::examine_closed(self.connections(), ledger)).await
    }

    /// Permanently gives up the lost entries of a closed ledger. Requires an admin certificate.
    pub async fn accept_losses(&self, remains: &Remains) -> Result<LedgerReader, Error> {
        let accept = async {
            // Entries that were marked as lost earlier may be readable again, so the archivers must reread them.
            // The rewind before the change covers a crash of this process right after the change. The
            // rewind after it covers an archiver that has skipped the entries again in between.
            self.rewind_archives(remains).await?;
            // The ledger is already closed, so this only stores its lost entries. `None` records no forced end.
            let closed = forced_end::close(&self.catalog, remains, &self.name, None).await?;
            self.rewind_archives(remains).await?;
            Ok(closed)
        };
        Ok(self.reader(self.runtime().run(accept).await?))
    }

    /// Makes the archivers reread the entries that were marked as lost. They have skipped these entries, but some may
    /// be readable again.
    ///
    /// Does nothing unless the client is an admin, and the ledger has lost entries and is a segment of a log.
    async fn rewind_archives(&self, remains: &Remains) -> Result<(), Error> {
        let ledger = &remains.metadata.value;
        if self.certificate_name().role != Role::Admin {
            return Ok(());
        }
        let Some(log_name) = &ledger.log else { return Ok(()) };
        let Some(first_lost_range) = ledger.lost_entries().hole_from(EntryId::FIRST) else {
            return Ok(());
        };

        // The log may have been deleted, or the segment trimmed.
        let Some(log) = self.catalog.log(log_name).await? else { return Ok(()) };
        let Some(link) = log.value.link_of(ledger.ledger) else { return Ok(()) };

        // Entry ids count from the segment's start: entry 5 of a segment that starts at 100 is at position 105.
        let position = link.segment.first + first_lost_range.start.get();
        Ok(self.catalog.rewind_archives(log.value.id, position).await?)
    }

    /// Returns the metadata of a ledger.
    pub async fn ledger_metadata(&self, ledger: LedgerId) -> Result<LedgerMetadata, Error> {
        let found = self.runtime().run(self.catalog.ledger(ledger).err_into()).await;
        Ok(self.verify_absence(found).await?.value)
    }

    /// Deletes a ledger in any state. Its id is never reused.
    ///
    /// Deleting it again succeeds for as long as the deletion is [remembered](Error::LedgerNotFound).
    pub async fn delete_ledger(&self, ledger: LedgerId) -> Result<(), Error> {
        match self.runtime().run(self.catalog.delete(ledger).err_into()).await {
            Err(Error::LedgerDeleted(_)) => Ok(()),
            deleted => self.verify_absence(deleted).await,
        }
    }

    /// Passes on the outcome of a call on a ledger, but [`Error::LedgerNotFound`] only if that is certain.
    async fn verify_absence<T>(&self, outcome: Result<T, Error>) -> Result<T, Error> {
        if let Err(Error::LedgerNotFound(ledger)) = outcome {
            self.runtime().run(self.catalog.check_absence_of_ledger(ledger).err_into()).await?;
        }
        outcome
    }

    /// Returns a bookie's load counters since it started.
    #[doc(hidden)]
    pub async fn bookie_load(&self, bookie: BookieId) -> Result<Load, Refusal> {
        self.connections()
            .call(bookie, Frame::message(kind::GET_LOAD, &GetLoad {}), kind::LOAD)
            .await
    }

    /// Returns the role and the name in this client's certificate.
    #[doc(hidden)]
    pub fn certificate_name(&self) -> PeerName {
        self.connections().endpoint().name().clone()
    }

    /// Returns the catalog: typed access to the metadata in the metastore.
    #[doc(hidden)]
    pub const fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    pub(crate) fn connections(&self) -> &Connections {
        self.bookies.connections()
    }

    pub(crate) fn runtime(&self) -> &ClientRuntime {
        self.connections().runtime()
    }

    pub(crate) fn watch_directives(&self, log: LedgerId) -> DirectiveWatch {
        self.directives.watch(self.connections(), log)
    }

    pub(crate) const fn leases(&self) -> &Arc<LeasePool> {
        &self.leases
    }

    pub(crate) const fn takeovers(&self) -> &Arc<Window> {
        &self.takeovers
    }

    /// Returns the id of the cluster, once the client has connected to it. Ledger ids are unique only within a cluster.
    pub fn cluster_id(&self) -> Option<Uuid> {
        self.connections().endpoint().cluster()
    }

    #[doc(hidden)]
    pub const fn bookies(&self) -> &Bookies {
        &self.bookies
    }

    #[doc(hidden)]
    pub fn reader(&self, metadata: VersionedLedger) -> LedgerReader {
        LedgerReader::new(self.connections().clone(), metadata)
    }

    /// Returns the ledger that an earlier call with this request id has created, if that call used the same writer id.
    /// Otherwise the ledger belongs to another writer, and this fails with `AlreadyCreated`.
    async fn created_before(
        &self,
        request: Uuid,
        writer: WriterId,
    ) -> Result<VersionedLedger, Error> {
        let Some(ledger) = self.catalog.created_by(request).await? else {
            let why = format!("the ledger of request {request} has since been deleted");
            return Err(Error::Invalid(why));
        };
        let created = self.catalog.ledger(ledger).await?;
        if created.value.writer == writer {
            return Ok(created);
        }

        // No retry of this request can succeed, so its writer id need not be remembered.
        self.pending_requests.lock().remove(&request);
        Err(Error::AlreadyCreated { request, ledger })
    }

    /// Returns the writer id for a request. All calls get the same one until one of them returns
    /// the writer, so that a repeated call recognises its ledger. The request is not forgotten while the result is held.
    fn writer_id_for(&self, request: Uuid) -> Arc<WriterId> {
        let mut pending = self.pending_requests.lock();
        let writer_id =
            Arc::clone(pending.entry(request).or_insert_with(|| new_writer_id().into()));
        if pending.len() > PENDING_REQUESTS_MAX {
            // The search is bounded, because a burst of creations has nothing to forget.
            let mut searched = pending.iter().take(PENDING_REQUESTS_MAX);
            if let Some((&failed, _)) = searched.find(|(_, id)| Arc::strong_count(id) == 1) {
                pending.remove(&failed);
            }
        }
        writer_id
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("name", &self.name).finish_non_exhaustive()
    }
}

pub(crate) fn new_writer_id() -> WriterId {
    WriterId(Uuid::new_v4())
}
