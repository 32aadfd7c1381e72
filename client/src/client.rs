//! The client: creates, opens, recovers, lists and deletes ledgers.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast_metastore::validation::check_address;
use inkfast_metastore::{Metastore, RemoteMetastore};
use inkfast_protocol::log::VersionedLedger;
use inkfast_protocol::messages::Load;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, Refusal, Replication, WriterId};
use inkfast_wire::Endpoint;
use parking_lot::{Mutex, MutexGuard};
use uuid::Uuid;

use crate::bookies::Bookies;
use crate::catalog::away::AwayBookie;
use crate::catalog::{Catalog, Registration};
use crate::clock::unix_time_ms;
use crate::recover::forced_end;
use crate::repair::Repairer;
use crate::runtime::ClientRuntime;
use crate::{
    Budgets, Config, Deadlines, Error, Items, LedgerReader, LedgerWriter, Log, Remains, placement,
    recover,
};

/// How many request ids a client remembers that have not returned a writer yet.
const PENDING_REQUESTS_MAX: usize = 1024;
/// How many bookies of each kind an error names.
const SHORTAGE_BOOKIES_MAX: usize = 5;

/// A client of one cluster. Clones share its connections.
///
/// It belongs to the tokio runtime in which it was connected. Any thread may call it, also from another runtime
/// or from none. When its runtime ends, the client ends: then all calls, writers and readers fail with
/// [`Error::RuntimeEnded`]. So tests that have a runtime each need a client each.
#[derive(Clone)]
pub struct Client {
    bookies: Bookies,
    catalog: Catalog,
    /// The name in the client's certificate.
    name: String,
    /// The writer id of each creation that has a request id and has not returned a writer yet.
    pending_requests: Arc<Mutex<BTreeMap<Uuid, WriterId>>>,
}

/// The properties of a new ledger. Later versions may add some, so a program names those that it sets:
///
/// ```
/// use inkfast::CreateOptions;
///
/// let options = CreateOptions { namespace: "billing".to_owned(), ..CreateOptions::default() };
/// ```
#[derive(Clone, Debug)]
pub struct CreateOptions {
    /// How many bookies and copies it has. By default an ensemble and a write quorum of three, and
    /// an ack quorum of two.
    pub replication: Replication,
    /// Whether the creation fails if the copies of some entry would stand in one rack. By default
    /// copies in two racks are only preferred.
    pub strict_racks: bool,
    /// The namespace that lists it: `default` unless another is given.
    pub namespace: String,
    /// Data of the user, which is stored with the ledger's metadata: at most 64 KiB, keys included.
    pub custom_metadata: BTreeMap<String, Bytes>,
    /// Makes the creation idempotent: if a call fails, the same client may repeat it with the same
    /// id, and there will be one ledger.
    pub request: Option<Uuid>,
}

/// A ledger that does not exist yet.
pub(crate) struct PreparedLedger {
    pub(crate) metadata: LedgerMetadata,
    /// The bookies of its ensemble that take no entries at present.
    pub(crate) away: Vec<AwayBookie>,
}

impl Default for CreateOptions {
    fn default() -> Self {
        Self {
            replication: Replication::DEFAULT,
            strict_racks: false,
            namespace: "default".to_owned(),
            custom_metadata: BTreeMap::new(),
            request: None,
        }
    }
}

impl CreateOptions {
    /// Sets how many bookies and copies the ledger has.
    #[must_use]
    pub fn with_replication(self, replication: Replication) -> Self {
        Self { replication, ..self }
    }

    /// Sets whether the creation fails if the copies of some entry would stand in one rack.
    #[must_use]
    pub fn with_strict_racks(self, strict_racks: bool) -> Self {
        Self { strict_racks, ..self }
    }

    /// Sets the namespace that lists the ledger.
    #[must_use]
    pub fn with_namespace(self, namespace: impl Into<String>) -> Self {
        Self { namespace: namespace.into(), ..self }
    }

    /// Makes the creation idempotent.
    #[must_use]
    pub fn with_request(self, request: Uuid) -> Self {
        Self { request: Some(request), ..self }
    }

    /// Sets data that is stored with the ledger's metadata.
    #[must_use]
    pub fn with_custom_metadata(self, custom_metadata: BTreeMap<String, Bytes>) -> Self {
        Self { custom_metadata, ..self }
    }
}

impl Client {
    /// Connects to the cluster whose `client.toml` the environment variable `INKFAST_CONFIG` names.
    pub async fn from_env() -> Result<Self, Error> {
        Self::connect(Config::from_env()?).await
    }

    /// Connects to a cluster. Returns once its metastore has answered.
    ///
    /// If no server answers in time, the error [is retryable](Error::is_retryable): the servers may start
    /// later. It is not if every address is wrong, or belongs to a server that does not accept the
    /// certificates.
    pub async fn connect(config: Config) -> Result<Self, Error> {
        if config.metastore.is_empty() {
            return Err(Error::Invalid("no metastore address is configured".to_owned()));
        }
        config.metastore.iter().try_for_each(|address| check_address(address))?;
        let endpoint = Endpoint::client(&config.net, &config.identity, Uuid::new_v4(), None)?;
        let store = RemoteMetastore::new(&endpoint, config.metastore, config.deadlines.metastore);
        store.cluster().await?;
        let catalog = Catalog::new(Arc::new(store));
        let name = config.identity.name().name.clone();
        Ok(Self::new(endpoint, catalog, name, config.deadlines, config.budgets))
    }

    /// Makes a client of a process that has a catalog and an endpoint already. `name` is the name in
    /// its certificate.
    #[doc(hidden)]
    pub fn new(
        endpoint: Endpoint,
        catalog: Catalog,
        name: String,
        deadlines: Deadlines,
        budgets: Budgets,
    ) -> Self {
        let bookies = Bookies::new(endpoint, catalog.clone(), deadlines, budgets);
        Self { bookies, catalog, name, pending_requests: Arc::default() }
    }

    /// Returns the log of this name, which need not exist yet. Makes no request.
    pub fn log(&self, name: &str) -> Log {
        Log::new(self.clone(), name)
    }

    /// Returns the names of all logs, in their order.
    pub async fn list_logs(&self) -> Result<Vec<String>, Error> {
        let list = async {
            let mut names: Vec<String> = Vec::new();
            loop {
                let page = self.catalog.logs(names.last().map(String::as_str)).await?;
                if page.is_empty() {
                    return Ok(names);
                }
                names.extend(page.into_iter().map(|(name, _)| name));
            }
        };
        self.runtime().run(list).await
    }

    /// Creates a ledger and returns its writer.
    ///
    /// If fewer bookies run than the ensemble has places, others that are away get the rest, as long as
    /// the ledger can be written and recovered without them: with the default replication, one of three.
    /// Otherwise the call fails with [`Error::NotEnoughBookies`]. It also does if racks are strict and
    /// there are too few.
    ///
    /// After an error the ledger may exist all the same. Repeat the call with the same
    /// [request id](CreateOptions::request) to get its writer.
    ///
    /// ```
    /// use inkfast::{CreateOptions, Replication};
    ///
    /// # use inkfast_testing::Cluster;
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = Cluster::start(5).await?;
    /// # let client = cluster.client().await?;
    /// // Five bookies share the entries; each entry is on three, and two must acknowledge it.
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

    async fn create(&self, options: CreateOptions) -> Result<LedgerWriter, Error> {
        let request = options.request;
        let writer = request.map_or_else(new_writer_id, |request| self.writer_id_for(request));
        let prepared = self.prepare_ledger(writer, options.replication, options.strict_racks);
        let PreparedLedger { metadata, away } = prepared.await?;
        let metadata = LedgerMetadata {
            namespace: options.namespace,
            request,
            custom: options.custom_metadata,
            ..metadata
        };
        let created = match (self.catalog.create_without(&away, &metadata).await?, request) {
            (Some(version), _) => VersionedLedger { version, value: metadata },
            (None, Some(request)) => self.created_before(request, writer).await?,
            (None, None) => return Err(Error::Invalid("a ledger id was used twice".to_owned())),
        };
        if let Some(request) = request
            && self.pending_requests().remove(&request) != Some(writer)
        {
            // A concurrent call with this request id has returned the writer already.
            return Err(Error::AlreadyCreated { request, ledger: created.value.ledger });
        }
        let catalog = self.catalog.clone();
        Ok(LedgerWriter::start(&self.bookies, catalog, created, away, options.strict_racks))
    }

    /// Takes the next ledger id, and chooses bookies for a ledger that does not exist yet.
    pub(crate) async fn prepare_ledger(
        &self,
        writer: WriterId,
        replication: Replication,
        strict_racks: bool,
    ) -> Result<PreparedLedger, Error> {
        let (ensemble, away) = self.choose_ensemble(replication, strict_racks).await?;
        let ledger = self.catalog.next_ledger_id().await?;
        let metadata = LedgerMetadata {
            owner: self.name.clone(),
            created_at_ms: unix_time_ms(),
            ..LedgerMetadata::new(ledger, writer, replication, ensemble)
        };
        Ok(PreparedLedger { metadata, away })
    }

    /// Chooses the bookies of a new ledger. Returns also those of them that are away, which get a place
    /// only if there are too few others.
    async fn choose_ensemble(
        &self,
        replication: Replication,
        strict_racks: bool,
    ) -> Result<(Vec<BookieId>, Vec<AwayBookie>), Error> {
        let registry = self.bookies.connections().registry();
        let registered = self.catalog.registrations().await?;
        let candidates = registry.candidates_of(&registered);
        let why = match placement::ensemble(&candidates, replication, strict_racks) {
            Err(Error::NotEnoughBookies(why)) => why,
            chosen => return Ok((chosen?, Vec::new())),
        };
        if candidates.len() < replication.ensemble() {
            let mut away = self.catalog.away_bookies(&registered).await?;
            away.retain(|away| !registry.is_succeeded(away.bookie, &registered));
            let chosen =
                placement::incomplete_ensemble(&candidates, &away, replication, strict_racks);
            if let Some(ensemble) = chosen {
                away.retain(|away| ensemble.contains(&away.bookie));
                return Ok((ensemble, away));
            }
        }
        Err(Error::NotEnoughBookies(self.explain_shortage(why, &registered).await))
    }

    /// Opens a ledger for reading, also while it is written. Does not disturb its writer.
    ///
    /// ```
    /// use inkfast::CreateOptions;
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
        Ok(self.reader(self.runtime().run(self.catalog.ledger(ledger)).await?))
    }

    /// Closes the ledger of a writer that has died, and opens it for reading. A writer that is
    /// alive after all is fenced. A closed ledger is only opened.
    ///
    /// Every entry that was confirmed to the writer is in the ledger then. For any other entry it
    /// is decided once and for all whether it is. Several clients may recover a ledger at once, and
    /// all get the same end.
    ///
    /// Bookies that do not answer are asked again. If too few have answered after 60 s
    /// ([`Deadlines::recovery`](crate::Deadlines::recovery)), the call fails with
    /// [`Error::NotRecovered`], which names the missing bookies, and may be repeated.
    ///
    /// ```
    /// use inkfast::{CreateOptions, Error, LedgerState};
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
        let recovery = recover::recover(&self.bookies, &self.catalog, ledger);
        Ok(self.reader(self.runtime().run(recovery).await?))
    }

    /// Determines what is left of a ledger whose recovery has failed, and cannot succeed because copies
    /// are lost for good. The writer is fenced on all bookies that answer.
    pub async fn examine_remains(&self, ledger: LedgerId) -> Result<Remains, Error> {
        let examination = forced_end::examine(self.bookies.connections(), &self.catalog, ledger);
        self.runtime().run(examination).await
    }

    /// Closes a ledger without a recovery, after the last entry that can be read. **Confirmed entries
    /// may be lost.** Use it only if the missing bookies never come back. Only a client with the certificate of an
    /// admin may do it.
    ///
    /// `doubt` says why, and what may be missing. It is kept in the metadata
    /// ([`LedgerMetadata::forced_end`]), with the time and the name of this client.
    pub async fn force_end(&self, remains: &Remains, doubt: String) -> Result<LedgerReader, Error> {
        let close = forced_end::close(&self.catalog, remains, &self.name, doubt);
        Ok(self.reader(self.runtime().run(close).await?))
    }

    /// Lists the ledgers of one namespace, or of all, by ascending id. The stream reads one page
    /// after another from the metastore.
    pub fn list_ledgers(&self, namespace: Option<&str>) -> Items<LedgerMetadata> {
        let client = self.clone();
        let namespace = namespace.map(str::to_owned);
        let pages = stream::try_unfold(Some(None), move |after| {
            let client = client.clone();
            let namespace = namespace.clone();
            async move {
                let Some(after) = after else { return Ok(None) };
                let page = client.catalog.ledgers(namespace.as_deref(), after);
                let page = client.runtime().run(page).await?;
                let next = page.last().map(|metadata| Some(metadata.ledger));
                let page = stream::iter(page).map(Ok::<_, Error>);
                Ok::<_, Error>(Some((page, next)))
            }
        });
        Items::new(pages.try_flatten())
    }

    /// Returns the metadata of a ledger.
    pub async fn ledger_metadata(&self, ledger: LedgerId) -> Result<LedgerMetadata, Error> {
        Ok(self.runtime().run(self.catalog.ledger(ledger)).await?.value)
    }

    /// Deletes a ledger in any state. Its id is never used again.
    pub async fn delete_ledger(&self, ledger: LedgerId) -> Result<(), Error> {
        self.runtime().run(self.catalog.delete(ledger)).await
    }

    /// Returns what a bookie has done since its start.
    #[doc(hidden)]
    pub async fn bookie_load(&self, bookie: BookieId) -> Result<Load, Refusal> {
        self.bookies.connections().load(bookie).await
    }

    /// Returns a repairer of ledgers whose bookies were lost. Bookies use it by themselves.
    #[doc(hidden)]
    pub fn repairer(&self) -> Repairer {
        Repairer::new(self.bookies.clone(), self.catalog.clone())
    }

    /// Returns the ledgers and bookies as the metastore has them.
    #[doc(hidden)]
    pub const fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    pub(crate) fn runtime(&self) -> &ClientRuntime {
        self.bookies.connections().runtime()
    }

    pub(crate) const fn bookies(&self) -> &Bookies {
        &self.bookies
    }

    /// Adds to an error which bookies take no new entries, and why.
    async fn explain_shortage(
        &self,
        mut why: String,
        registered: &[(BookieId, Registration)],
    ) -> String {
        let refusing = registered.iter().filter_map(|(bookie, found)| {
            let reason = found.read_only.as_ref()?;
            Some(format!(
                "; bookie {bookie} at {} is read-only: {reason}",
                found.addresses.join(",")
            ))
        });
        why.extend(refusing.take(SHORTAGE_BOOKIES_MAX));
        let away = self.catalog.bookies().await.unwrap_or_default().into_iter();
        let away = away.filter(|bookie| registered.iter().all(|(other, _)| other != bookie));
        why.extend(
            away.take(SHORTAGE_BOOKIES_MAX).map(|bookie| format!("; bookie {bookie} does not run")),
        );
        why
    }

    pub(crate) fn reader(&self, metadata: VersionedLedger) -> LedgerReader {
        LedgerReader::new(self.bookies.connections().clone(), self.catalog.clone(), metadata)
    }

    /// Returns the ledger that an earlier call with this request id has created, if the call was
    /// ours.
    async fn created_before(
        &self,
        request: Uuid,
        writer: WriterId,
    ) -> Result<VersionedLedger, Error> {
        let Some(ledger) = self.catalog.created_by(request).await? else {
            let why = format!("the ledger of request {request} was deleted meanwhile");
            return Err(Error::Invalid(why));
        };
        let created = self.catalog.ledger(ledger).await?;
        if created.value.writer == writer {
            return Ok(created);
        }
        self.pending_requests().remove(&request);
        Err(Error::AlreadyCreated { request, ledger })
    }

    /// Returns the writer id for a request. All calls get the same one until one of them returns
    /// the writer, so that a repeated call recognises its ledger.
    fn writer_id_for(&self, request: Uuid) -> WriterId {
        let mut pending = self.pending_requests();
        if pending.len() >= PENDING_REQUESTS_MAX {
            pending.pop_first();
        }
        *pending.entry(request).or_insert_with(new_writer_id)
    }

    fn pending_requests(&self) -> MutexGuard<'_, BTreeMap<Uuid, WriterId>> {
        self.pending_requests.lock()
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
