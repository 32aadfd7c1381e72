//! Client configuration: metastore addresses, TLS identity, timeouts and memory limits.

use std::fmt;
use std::num::NonZeroU8;
use std::path::Path;
use std::time::Duration;

use inkfast_wire::{Identity, IdentityError, LossLimit, Net, Role, check_no_key};

use crate::Error;

pub use file::{CONFIG_VARIABLE, ClientFile, read, relative_to};
pub use units::{parse_duration, read_duration};

mod file;
mod units;

/// The configuration of a [`Client`](crate::Client). Later versions may add fields, so set only those that you need:
///
/// ```no_run
/// use std::time::Duration;
/// use inkfast::{Config, Deadlines};
///
/// # fn configure() -> Result<(), inkfast::Error> {
/// let deadlines = Deadlines::default().with_quorum(Duration::from_secs(5));
/// let config = Config { deadlines, ..Config::from_env()? };
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Config {
    /// The addresses of the metastore's members, each `host:port`.
    pub metastore: Vec<String>,
    /// The client's TLS identity. Its certificate also identifies the cluster.
    pub identity: Identity,
    /// The source of sockets: the operating system, or a simulated network in tests.
    #[doc(hidden)]
    pub net: Net,
    /// Timeouts.
    pub deadlines: Deadlines,
    /// Limits on memory and connections.
    pub budgets: Budgets,
}

impl Config {
    /// Creates a configuration from the addresses of the metastore's members and a directory that contains
    /// `ca.pem`, `client.pem` and `client.key`. The client reloads these files when they change.
    ///
    /// ```no_run
    /// use inkfast::{Client, Config};
    ///
    /// # async fn connect() -> Result<(), inkfast::Error> {
    /// let config = Config::from_certs(["meta1:7000", "meta2:7000", "meta3:7000"], "certs")?;
    /// let client = Client::connect(config).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn from_certs(
        metastore: impl IntoIterator<Item = impl Into<String>>,
        certs: impl AsRef<Path>,
    ) -> Result<Self, Error> {
        let metastore: Vec<_> = metastore.into_iter().map(Into::into).collect();
        if metastore.is_empty() {
            return Err(Error::Invalid("no metastore address is configured".to_owned()));
        }

        let unnamed_identity = identity(certs.as_ref(), None)?;
        Ok(Self::new(metastore, unnamed_identity))
    }

    /// Creates a configuration with the default timeouts and memory limits. Unlike
    /// [`from_certs`](Self::from_certs), it accepts any identity, such as one held in memory.
    ///
    /// ```no_run
    /// use inkfast::{Client, Config, Identity};
    ///
    /// # async fn connect(secrets: [Vec<u8>; 3]) -> Result<(), Box<dyn std::error::Error>> {
    /// let [ca, certificate, key] = &secrets; // PEM
    /// let identity = Identity::from_bytes(ca, certificate, key)?;
    /// let client = Client::connect(Config::new(vec!["meta1:7000".into()], identity)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn new(metastore: Vec<String>, identity: Identity) -> Self {
        Self {
            metastore,
            identity,
            net: Net::Os,
            deadlines: Deadlines::default(),
            budgets: Budgets::default(),
        }
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Without the identity, which has a private key.
        f.debug_struct("Config").field("metastore", &self.metastore).finish_non_exhaustive()
    }
}

/// Loads the identity of a client.
fn identity(certs: &Path, name: Option<&str>) -> Result<Identity, Error> {
    Identity::load(certs, Role::Client, name).map_err(|error| Error::Invalid(error.to_string()))
}

/// Loads the identity of an admin: the one with the client's name, or else the one without a name.
fn admin_identity(certs: &Path, client_name: Option<&str>) -> Result<Identity, Error> {
    let certificate_of = |name: Option<&str>| match name {
        Some(name) => certs.join(format!("admin-{name}.pem")),
        None => certs.join("admin.pem"),
    };
    // The client's name is kept if its file exists. It is also kept if there is no `admin.pem` to fall back to, so that
    // the error below reports the named file.
    let admin_name = client_name
        .filter(|name| certificate_of(Some(name)).exists() || !certificate_of(None).exists());
    let certificate = certificate_of(admin_name);

    let invalid = |error: IdentityError| Error::Invalid(error.to_string());
    // A user may have pasted a private key in place of the path, and the next error would print it.
    check_no_key("the path of the certificates", &certificate).map_err(invalid)?;
    if !certificate.exists() {
        return Err(Error::Invalid(format!(
            "this requires an admin certificate, but {} is missing: use an operator's configuration, whose \
             `certs` directory has the admin's certificate and key from `inkfast certs create`",
            certificate.display()
        )));
    }
    Identity::load(certs, Role::Admin, admin_name).map_err(invalid)
}

/// Limits on the entry bytes that a client buffers across all of its ledgers, and on its connections. QUIC buffers
/// up to 16 MiB more per connection.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Budgets {
    /// The limit for unconfirmed entries. Appends wait while it is reached. Default: 32 MiB; minimum: 2 MiB.
    ///
    /// One log or ledger can use at most half of it, so on a high-latency link a log's throughput is limited to
    /// half of this budget per round trip. A record larger than that half is sent once all others are
    /// confirmed. A writer also takes no more than remains free, and the last eighth is reserved for writers without
    /// unconfirmed records, so stalled logs do not stop the others.
    pub unconfirmed_bytes: usize,
    /// The limit for confirmed entries that are still queued for slower bookies. When it is reached, the bookie
    /// that is furthest behind is dropped from its ledgers as if it had failed. Default: 64 MiB.
    pub backlog_bytes: usize,
    /// The limit for entries that reads, tails and consumers fetch ahead of the application. When it is used up, they
    /// continue with less read-ahead. Each also holds up to about 1 MiB outside of it, or a few entries if these are
    /// larger. Default: 128 MiB.
    pub read_bytes: usize,
    /// The number of connections to each bookie for appends, and again for reads. Default: 1.
    ///
    /// One core encrypts the traffic of a connection, so more of them let many busy logs use more cores. Each ledger
    /// uses one. They are opened on demand, and each counts towards the bookie's `--max-clients`. A connection
    /// closes after about five minutes without a writer, a read or a request.
    pub connections: NonZeroU8,
    /// The share of lost packets that appends tolerate before they slow down. Default: 1.65 %.
    pub loss_limit: LossLimit,
}

impl Budgets {
    /// Sets the limit for unconfirmed entries, in bytes.
    #[must_use]
    pub const fn with_unconfirmed_bytes(self, unconfirmed_bytes: usize) -> Self {
        Self { unconfirmed_bytes, ..self }
    }

    /// Sets the limit for confirmed entries queued for slow bookies, in bytes.
    #[must_use]
    pub const fn with_backlog_bytes(self, backlog_bytes: usize) -> Self {
        Self { backlog_bytes, ..self }
    }

    /// Sets the limit for entries that are read ahead, in bytes.
    #[must_use]
    pub const fn with_read_bytes(self, read_bytes: usize) -> Self {
        Self { read_bytes, ..self }
    }

    /// Sets the number of connections to each bookie.
    #[must_use]
    pub const fn with_connections(self, connections: NonZeroU8) -> Self {
        Self { connections, ..self }
    }

    /// Sets the share of lost packets that appends tolerate, such as `"8%".parse()?`.
    #[must_use]
    pub const fn with_loss_limit(self, loss_limit: LossLimit) -> Self {
        Self { loss_limit, ..self }
    }
}

impl Default for Budgets {
    fn default() -> Self {
        Self {
            unconfirmed_bytes: 32 << 20,
            backlog_bytes: 64 << 20,
            read_bytes: 128 << 20,
            connections: NonZeroU8::MIN,
            loss_limit: LossLimit::default(),
        }
    }
}

/// The client's timeouts.
///
/// If the process is suspended for a second or more, that time does not count towards timeouts on bookies.
#[derive(Clone, Copy, Debug)]
pub struct Deadlines {
    /// The timeout for a bookie to acknowledge an entry or fence a ledger, after which the bookie is considered
    /// failed. The wait for a slow link does not count. A bookie also fails if it stays this long behind the others.
    /// While the bookies take turns on a full link, each gets twice as long. Default: 3 s.
    pub add: Duration,
    /// The timeout for a bookie to respond to a read. A bookie that is busy with other reads counts as responding. If
    /// there is another replica, the client tries it much sooner. Three round trips are added to this time. Default: 1 s.
    pub read: Duration,
    /// The timeout for a metastore request, including retries on all members. The transfer of a large message does not
    /// count, but a write takes at most 30 s in all. Default: 10 s.
    pub metastore: Duration,
    /// How long appends wait while no entry is confirmed. The wait behind other entries on a slow link does not count,
    /// but the transfer of the entry itself does. Default: 30 s.
    ///
    /// Appends to a ledger fail 3 s later: in that time, the writer asks the metastore whether it was fenced.
    /// Appends to a log fail at most 6 s later, which includes trying a new ledger and determining the outcome
    /// of the records. A read waits as long for an entry that is confirmed, and so does a tail once it has tried
    /// each replica.
    pub quorum: Duration,
    /// The timeout for a writer to close a ledger. The wait of its last records for a slow link does not count.
    /// Default: 60 s.
    pub close: Duration,
    /// How long a recovery may read and write no entry, after which the call can be retried. Until then, requests to
    /// unresponsive bookies are retried with growing multiples of the `add` and `read` timeouts. Default: 60 s.
    pub recovery: Duration,
}

impl Deadlines {
    /// Sets the timeout for a bookie to acknowledge an entry or fence a ledger.
    #[must_use]
    pub const fn with_add(self, add: Duration) -> Self {
        Self { add, ..self }
    }

    /// Sets the timeout for a bookie to respond to a read.
    #[must_use]
    pub const fn with_read(self, read: Duration) -> Self {
        Self { read, ..self }
    }

    /// Sets the timeout for a metastore request.
    #[must_use]
    pub const fn with_metastore(self, metastore: Duration) -> Self {
        Self { metastore, ..self }
    }

    /// Sets how long appends wait while no entry is confirmed.
    #[must_use]
    pub const fn with_quorum(self, quorum: Duration) -> Self {
        Self { quorum, ..self }
    }

    /// Sets the timeout for a writer to close a ledger.
    #[must_use]
    pub const fn with_close(self, close: Duration) -> Self {
        Self { close, ..self }
    }

    /// Sets the timeout for a recovery.
    #[must_use]
    pub const fn with_recovery(self, recovery: Duration) -> Self {
        Self { recovery, ..self }
    }
}

impl Default for Deadlines {
    fn default() -> Self {
        Self {
            add: Duration::from_secs(3),
            read: Duration::from_secs(1),
            metastore: Duration::from_secs(10),
            quorum: Duration::from_secs(30),
            close: Duration::from_secs(60),
            recovery: Duration::from_secs(60),
        }
    }
}
