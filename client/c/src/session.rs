//! A client with its runtime.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use inkfast::{Budgets, Bytes, Client, Config, Deadlines, Identity, Role};
use inkfast_archive::Archive;
use tokio::runtime::{Handle, Runtime};

use crate::call::{Call, Started, Work};
use crate::failure::Failure;
use crate::fields::{Options, Value};
use crate::handles;
use crate::object::Object;
use crate::process::{polled_without_fork, process, without_fork};
use crate::recorder;

const THREADS_MAX: usize = 256;
/// The longest deadline. Timers overflow beyond some length.
const DURATION_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// The largest budget.
const BUDGET_BYTES_MAX: usize = usize::MAX >> 8;

/// A runtime. Dropping it never blocks.
pub(crate) struct Threads {
    runtime: Option<Runtime>,
    handle: Handle,
    /// The client to close before the runtime ends.
    client: OnceLock<Client>,
}

/// A connected client. Its writers, readers and calls keep it alive.
#[derive(Clone)]
pub(crate) struct Session {
    pub(crate) client: Client,
    pub(crate) deadlines: Deadlines,
    pub(crate) budgets: Budgets,
    pub(crate) threads: Arc<Threads>,
}

impl Object for Session {}

impl Threads {
    /// Starts a runtime with `count` worker threads.
    pub(crate) fn start(count: usize) -> Result<Arc<Self>, Failure> {
        if !(1..=THREADS_MAX).contains(&count) {
            return Err(Failure::invalid(format!("`threads` must be between 1 and {THREADS_MAX}")));
        }

        // A fork in another thread waits for this, so that its child inherits no half-initialized state.
        let runtime =
            without_fork(|| inkfast::internal::start_runtime(count)).map_err(Failure::invalid)?;
        Ok(Arc::new(Self {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
            client: OnceLock::new(),
        }))
    }

    /// Starts a call. The runtime lives at least until it has finished, or is freed.
    pub(crate) fn call(self: &Arc<Self>, work: impl Work) -> Arc<Call> {
        let threads = Arc::clone(self);
        // An async block would have room for the work twice.
        Call::start(&self.handle, work.inspect(move |_| drop(threads)))
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        let runtime = self.runtime.take();
        let client = self.client.take();
        // The runtime moves into a task of its own, which shuts it down once the client is closed.
        self.handle.spawn(async move {
            if let Some(client) = client {
                client.close().await;
            }
            if let Some(runtime) = runtime {
                runtime.shutdown_background();
            }
        });
    }
}

/// The options of [`connect`].
struct ConnectOptions {
    source: Source,
    rack: Option<String>,
    archive: Option<String>,
    threads: Option<usize>,
    has_metrics: bool,
    limits: Limits,
}

impl ConnectOptions {
    fn read(options: &mut Options) -> Result<Self, Failure> {
        Ok(Self {
            source: Source::of(options)?,
            rack: options.text("rack")?,
            archive: options.text("archive")?,
            threads: options.size("threads")?,
            has_metrics: options.flag("metrics")?,
            limits: Limits::read(options)?,
        })
    }
}

/// Starts a runtime, and on it a call that connects a client.
pub(crate) fn connect(options: u64) -> Started {
    let ConnectOptions { source, rack, archive, threads, has_metrics, limits } =
        Options::read(options, ConnectOptions::read)?;
    let threads = Threads::start(threads.unwrap_or(1))?;
    // The first connection initializes the process-wide values of the dependencies. A fork waits for each poll, so that
    // its child does not inherit them half-initialized.
    Ok(Arc::clone(&threads).call(polled_without_fork(async move {
        if has_metrics {
            tokio::spawn(recorder::enable().keep_up());
        }
        let mut config = source.load()?;
        limits.apply(&mut config.deadlines, &mut config.budgets);
        let deadlines = config.deadlines;
        let budgets = config.budgets;

        let archive = match archive.as_deref() {
            // An empty option turns the archive off, even if its environment variable is set.
            Some("") => None,
            Some(url) => Some(Archive::open(url)?),
            None => Archive::from_env()?,
        };
        let mut client = match rack {
            Some(rack) => Client::connect_in_rack(config, &rack).await?,
            None => Client::connect(config).await?,
        };
        if let Some(archive) = archive {
            client = client.with_archive(archive);
        }

        // The runtime keeps a clone of the client, to close it before shutting down.
        threads.client.get_or_init(|| client.clone());
        let cluster_id = client.cluster_id().map(|id| id.to_string());
        let session = Session { client, deadlines, budgets, threads };
        Ok(vec![("client", Value::Object(Arc::new(session))), ("cluster_id", cluster_id.into())])
    })))
}

/// Starts a call on a client.
pub(crate) fn on_client<F: Work>(client: u64, work: impl FnOnce(Session) -> F) -> Started {
    let session = handles::get::<Session>(client)?;
    Ok(session.threads.call(work(Session::clone(&session))))
}

pub(crate) fn disconnect(client: u64) -> Started {
    on_client(client, |session| async move {
        session.client.close().await;
        Ok(Vec::new())
    })
}

pub(crate) fn list_logs(client: u64) -> Started {
    on_client(client, |session| async move {
        Ok(vec![("names", session.client.list_logs().await?.into_iter().collect())])
    })
}

pub(crate) fn list_bookies(client: u64) -> Started {
    on_client(client, |session| async move {
        let bookies = session.client.list_bookies().await?;
        let bookies = || bookies.iter();
        Ok(vec![
            ("ids", bookies().map(|it| it.id.to_string()).collect()),
            ("is_running", bookies().map(|it| it.is_running).collect()),
            ("addresses", bookies().map(|it| it.addresses.join(",")).collect()),
            ("racks", bookies().map(|it| it.rack.clone()).collect()),
            ("read_only", bookies().map(|it| it.read_only.clone()).collect()),
            ("capacity_bytes", bookies().map(|it| it.capacity_bytes).collect()),
            ("free_bytes", bookies().map(|it| it.free_bytes).collect()),
        ])
    })
}

pub(crate) fn metrics(client: u64) -> Started {
    on_client(client, |_| async move {
        let disabled = || Failure::invalid("connect with the option `metrics` to record metrics");
        Ok(vec![("text", process().metrics.get().ok_or_else(disabled)?.render().into())])
    })
}

/// Where the addresses and the certificates come from. Files are read in the runtime, so that no caller blocks.
enum Source {
    File(Option<String>),
    Directory { addresses: String, certs: String, identity: Option<String> },
    Memory { addresses: String, parts: [Bytes; 3] },
}

impl Source {
    /// Reads from the options where the configuration is. Without the metastore's addresses, it is in a file. With
    /// them, the certificates are either in the directory `certs` or in the options themselves.
    fn of(options: &mut Options) -> Result<Self, Failure> {
        let Some(addresses) = options.text("metastore")? else {
            return Ok(Self::File(options.text("config")?));
        };
        if let Some(certs) = options.text("certs")? {
            return Ok(Self::Directory { addresses, certs, identity: options.text("identity")? });
        }
        match [options.bytes("authority")?, options.bytes("certificate")?, options.bytes("key")?] {
            [Some(authority), Some(certificate), Some(key)] => {
                Ok(Self::Memory { addresses, parts: [authority, certificate, key] })
            }
            _ => Err(Failure::invalid(
                "`metastore` needs either `certs`, or `authority`, `certificate` and `key`",
            )),
        }
    }

    /// Builds the configuration, and reads the files that it needs. Without a path, the environment supplies it.
    fn load(self) -> Result<Config, Failure> {
        let (addresses, identity) = match self {
            Self::File(path) => return Ok(path.map_or_else(Config::from_env, Config::from_file)?),
            Self::Directory { addresses, certs, identity: name } => {
                (addresses, Identity::load(Path::new(&certs), Role::Client, name.as_deref()))
            }
            Self::Memory { addresses, parts: [authority, certificate, key] } => {
                (addresses, Identity::from_bytes(&authority, &certificate, &key))
            }
        };
        Ok(Config::new(
            addresses.split(',').map(str::to_owned).collect(),
            identity.map_err(Failure::invalid)?,
        ))
    }
}

/// The options that override the configured deadlines and budgets.
struct Limits {
    add: Option<Duration>,
    read: Option<Duration>,
    metastore: Option<Duration>,
    quorum: Option<Duration>,
    close: Option<Duration>,
    recovery: Option<Duration>,
    unconfirmed_bytes: Option<usize>,
    backlog_bytes: Option<usize>,
    read_bytes: Option<usize>,
}

impl Limits {
    fn read(options: &mut Options) -> Result<Self, Failure> {
        Ok(Self {
            add: read_deadline(options, "add_deadline")?,
            read: read_deadline(options, "read_deadline")?,
            metastore: read_deadline(options, "metastore_deadline")?,
            quorum: read_deadline(options, "quorum_deadline")?,
            close: read_deadline(options, "close_deadline")?,
            recovery: read_deadline(options, "recovery_deadline")?,
            unconfirmed_bytes: options.size("unconfirmed_bytes")?,
            backlog_bytes: options.size("backlog_bytes")?,
            read_bytes: options.size("read_bytes")?,
        })
    }

    /// Overrides each deadline and budget for which an option was given.
    fn apply(&self, deadlines: &mut Deadlines, budgets: &mut Budgets) {
        deadlines.add = self.add.unwrap_or(deadlines.add);
        deadlines.read = self.read.unwrap_or(deadlines.read);
        deadlines.metastore = self.metastore.unwrap_or(deadlines.metastore);
        deadlines.quorum = self.quorum.unwrap_or(deadlines.quorum);
        deadlines.close = self.close.unwrap_or(deadlines.close);
        deadlines.recovery = self.recovery.unwrap_or(deadlines.recovery);

        // The budgets are capped. The unconfirmed bytes are the permits of a semaphore, which has a maximum.
        budgets.unconfirmed_bytes =
            self.unconfirmed_bytes.unwrap_or(budgets.unconfirmed_bytes).min(BUDGET_BYTES_MAX);
        budgets.backlog_bytes =
            self.backlog_bytes.unwrap_or(budgets.backlog_bytes).min(BUDGET_BYTES_MAX);
        budgets.read_bytes = self.read_bytes.unwrap_or(budgets.read_bytes).min(BUDGET_BYTES_MAX);
    }
}

fn read_deadline(options: &mut Options, name: &str) -> Result<Option<Duration>, Failure> {
    let Some(deadline) = options.duration(name)? else { return Ok(None) };
    if deadline.is_zero() {
        return Err(Failure::invalid(format!("`{name}` must be positive")));
    }
    Ok(Some(deadline.min(DURATION_MAX)))
}
