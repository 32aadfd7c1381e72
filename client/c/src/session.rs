//! A client with its runtime.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use inkfast::{Budgets, Bytes, Client, Config, Deadlines, Identity, Role};
use inkfast_archive::Archive;
use tokio::runtime::{Builder, Handle, Runtime};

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
    pub(crate) fn start(count: usize) -> Result<Arc<Self>, Failure> {
        if !(1..=THREADS_MAX).contains(&count) {
            return Err(Failure::invalid(format!("`threads` must be between 1 and {THREADS_MAX}")));
        }
        let runtime = without_fork(|| {
            Builder::new_multi_thread()
                .worker_threads(count)
                .thread_name("inkfast")
                .enable_all()
                .build()
        });
        let runtime = runtime.map_err(|error| {
            Failure::invalid(format!("cannot start the client's runtime: {error}"))
        })?;
        Ok(Arc::new(Self {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
            client: OnceLock::new(),
        }))
    }

    /// Starts a call. The runtime lives at least until it has finished, or is freed.
    pub(crate) fn call(self: &Arc<Self>, work: impl Work) -> Arc<Call> {
        let threads = Arc::clone(self);
        Call::start(&self.handle, async move {
            let _threads = threads;
            work.await
        })
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        let (runtime, client) = (self.runtime.take(), self.client.take());
        self.handle.spawn(async move {
            if let Some(client) = client {
                client.close().await;
            }
            runtime.into_iter().for_each(Runtime::shutdown_background);
        });
    }
}

pub(crate) fn connect(options: u64) -> Started {
    let (source, (rack, archive), threads, has_metrics, limits) =
        Options::read(options, |options| {
            Ok((
                Source::of(options)?,
                (options.text("rack")?, options.text("archive")?),
                options.size("threads")?,
                options.flag("metrics")?,
                limits(options)?,
            ))
        })?;
    let threads = Threads::start(threads.unwrap_or(1))?;
    // The first connection initializes the process-wide values of the dependencies.
    Ok(Arc::clone(&threads).call(polled_without_fork(async move {
        if has_metrics {
            tokio::spawn(recorder::enable().keep_up());
        }
        let mut config = source.load()?;
        let (deadlines, budgets) = limits(config.deadlines, config.budgets);
        (config.deadlines, config.budgets) = (deadlines, budgets);
        let archive = match archive.as_deref() {
            Some("") => None,
            Some(url) => Some(Archive::open(url)?),
            None => Archive::from_env()?,
        };
        let client = match rack {
            Some(rack) => Client::connect_in_rack(config, &rack).await?,
            None => Client::connect(config).await?,
        };
        let client = archive.into_iter().fold(client, Client::with_archive);
        threads.client.get_or_init(|| client.clone());
        let session = Session { client, deadlines, budgets, threads };
        Ok(vec![("client", Value::Object(Arc::new(session)))])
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

    fn load(self) -> Result<Config, Failure> {
        let (addresses, identity) = match self {
            Self::File(path) => return Ok(path.map_or_else(Config::from_env, Config::from_file)?),
            Self::Directory { addresses, certs, identity } => {
                (addresses, Identity::load(Path::new(&certs), Role::Client, identity.as_deref()))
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

/// Returns a function that overrides the configured deadlines and budgets.
fn limits(
    options: &mut Options,
) -> Result<impl FnOnce(Deadlines, Budgets) -> (Deadlines, Budgets) + use<>, Failure> {
    let mut durations = Vec::new();
    for name in ["add", "read", "metastore", "quorum", "close", "recovery"] {
        match options.duration(&format!("{name}_deadline"))? {
            Some(Duration::ZERO) => {
                return Err(Failure::invalid(format!("`{name}_deadline` must be positive")));
            }
            duration => durations.push(duration.map(|duration| duration.min(DURATION_MAX))),
        }
    }
    let sizes = [options.size("unconfirmed_bytes")?, options.size("backlog_bytes")?];
    Ok(move |mut deadlines: Deadlines, mut budgets: Budgets| {
        let Deadlines { add, read, metastore, quorum, close, recovery, .. } = &mut deadlines;
        for (deadline, given) in
            [add, read, metastore, quorum, close, recovery].into_iter().zip(durations)
        {
            *deadline = given.unwrap_or(*deadline);
        }
        for (budget, given) in
            [&mut budgets.unconfirmed_bytes, &mut budgets.backlog_bytes].into_iter().zip(sizes)
        {
            *budget = given.unwrap_or(*budget).min(BUDGET_BYTES_MAX);
        }
        (deadlines, budgets)
    })
}
