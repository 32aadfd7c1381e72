//! `inkfast bench metastore`.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use inkfast_metastore::{Metastore, RemoteMetastore, Scan, Transaction, VALUE_BYTES_MAX, Version};
use inkfast_testing::{Cluster, Options};
use inkfast_wire::Endpoint;
use serde::Serialize;
use tokio::task::JoinSet;
use uuid::Uuid;

use super::cleanup::check_interrupt;
use super::schedule::Schedule;
use super::{Latencies, Quantiles, check_range};
use crate::config::{self, User};
use crate::error::CommandError;
use crate::output::Output;

const CLIENTS_MAX: usize = 1024;
/// The supported sizes of a new metastore. An even number tolerates no more failures than the odd
/// number below it.
const MEMBER_COUNTS: [usize; 3] = [1, 3, 5];

#[derive(clap::Args)]
pub(crate) struct MetastoreArgs {
    /// The operation to measure
    #[arg(long, value_enum, default_value_t = OperationArg::All)]
    operation: OperationArg,
    /// The number of clients. Each has one operation in flight, and all share a connection
    #[arg(long, value_name = "N", default_value_t = 64)]
    clients: usize,
    /// The size of each value, in bytes
    #[arg(long, value_name = "N", default_value_t = 256)]
    value_bytes: usize,
    /// How long to measure each operation, in seconds
    #[arg(long, value_name = "N", default_value_t = 10,
        value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// The number of metastore members, if no cluster is configured: 1, 3 or 5 [default: 1]
    #[arg(long, value_name = "N")]
    metastores: Option<usize>,
    #[command(flatten)]
    output: Output,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum OperationArg {
    /// Compare-and-set: replace the value of the client's own key, if its version is unchanged
    Cas,
    /// Create a new key
    Create,
    /// Read a key
    Get,
    /// All three, in sequence
    All,
}

#[derive(Clone, Copy)]
enum Operation {
    Cas,
    Create,
    Get,
}

impl MetastoreArgs {
    /// Measures the configured cluster, or else a temporary one, and prints the report.
    pub(crate) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        self.check()?;
        let report = match config::find(User::Admin, config)? {
            Some(_) if self.metastores.is_some() => {
                let message = "--metastores has no effect on the configured cluster: omit it, or \
                               omit --config and INKFAST_CONFIG to start a new cluster";
                return Err(CommandError::Usage(message.to_owned()));
            }
            Some(config) => self.measure(config).await?,
            None => {
                let metastores = self.metastores;
                let options = Options { bookies: Some(1), metastores, ..Options::default() };
                let cluster = Cluster::start_with(options).await?;
                let report = self.measure(cluster.admin_config()).await;
                cluster.stop().await;
                report?
            }
        };
        Ok(self.output.print(&report)?)
    }

    fn check(&self) -> Result<(), CommandError> {
        check_range("clients", self.clients, 1..=CLIENTS_MAX)?;
        check_range("value-bytes", self.value_bytes, 0..=VALUE_BYTES_MAX)?;
        match self.metastores {
            Some(metastores) if !MEMBER_COUNTS.contains(&metastores) => Err(CommandError::Usage(
                format!("--metastores {metastores} is not supported: use 1, 3 or 5"),
            )),
            _ => Ok(()),
        }
    }

    /// Connects to the metastore, and measures the chosen operations one after another.
    async fn measure(&self, config: inkfast::Config) -> Result<MetastoreReport, CommandError> {
        let endpoint = Endpoint::client(&config.net, &config.identity, Uuid::new_v4(), None)
            .map_err(inkfast::Error::from)?;
        let timeout = config.deadlines.metastore;
        let store = Arc::new(RemoteMetastore::new(&endpoint, config.metastore, timeout));

        let value = Bytes::from(vec![b'x'; self.value_bytes]);
        let duration = Duration::from_secs(self.seconds.into());
        let mut report = BTreeMap::new();
        for &operation in self.operation.operations() {
            let figures =
                measure_operation(operation, &store, self.clients, &value, duration).await?;
            // Ctrl-C ends a measurement early, and its partial figures must not be reported.
            check_interrupt()?;
            report.insert(operation.name(), figures);
        }
        Ok(MetastoreReport(report))
    }
}

impl OperationArg {
    const fn operations(self) -> &'static [Operation] {
        match self {
            Self::Cas => &[Operation::Cas],
            Self::Create => &[Operation::Create],
            Self::Get => &[Operation::Get],
            Self::All => &[Operation::Cas, Operation::Create, Operation::Get],
        }
    }
}

impl Operation {
    const fn name(self) -> &'static str {
        match self {
            Self::Cas => "cas",
            Self::Create => "create",
            Self::Get => "get",
        }
    }
}

/// Measures an operation with several clients, and removes all their keys, also after a failure.
async fn measure_operation<M: Metastore + 'static>(
    operation: Operation,
    store: &Arc<M>,
    clients: usize,
    value: &Bytes,
    duration: Duration,
) -> Result<OperationFigures, inkfast::Error> {
    let prefix = format!("bench/{}/", Uuid::new_v4());
    let keys = (0..clients).map(|client| format!("{prefix}{client}")).collect();
    let figures = run_clients(operation, store, keys, value, duration).await;
    let removed = remove_keys(store.as_ref(), &prefix).await;

    // If both have failed, the error of the measurement is reported.
    let figures = figures?;
    removed?;
    Ok(figures)
}

/// Creates a key for each client, and lets all clients run at the same time.
async fn run_clients<M: Metastore + 'static>(
    operation: Operation,
    store: &Arc<M>,
    keys: Vec<String>,
    value: &Bytes,
    duration: Duration,
) -> Result<OperationFigures, inkfast::Error> {
    let creates =
        keys.iter().map(|key| store.commit(Transaction::new().create(key.clone(), value.clone())));
    let versions: Vec<_> = join_all(creates).await.into_iter().collect::<Result<_, _>>()?;

    let start = Instant::now();
    // Without a rate, each client starts its next operation as soon as the last one ends.
    let schedule = Arc::new(Schedule::start(duration, None));
    let mut clients = JoinSet::new();
    for (key, version) in keys.into_iter().zip(versions) {
        let client = BenchClient { store: Arc::clone(store), key, version, value: value.clone() };
        clients.spawn(client.run(operation, Arc::clone(&schedule)));
    }

    let mut latencies = Latencies::default();
    // All clients must have ended before an error is returned, because the caller removes their keys.
    for client_latencies in clients.join_all().await {
        latencies.merge(&client_latencies?);
    }
    Ok(OperationFigures {
        operations_per_second: latencies.count() as f64 / start.elapsed().as_secs_f64(),
        latency_us: latencies.quantiles(),
    })
}

/// A client with a key that no other client changes.
struct BenchClient<M> {
    store: Arc<M>,
    key: String,
    version: Version,
    value: Bytes,
}

impl<M: Metastore> BenchClient<M> {
    /// Repeats the operation until the measurement is over.
    async fn run(
        mut self,
        operation: Operation,
        schedule: Arc<Schedule>,
    ) -> Result<Latencies, inkfast::Error> {
        let mut latencies = Latencies::default();
        let mut created_keys = 0_u64;
        while let Some(due_at) = schedule.next().await {
            let transaction = Transaction::new();
            match operation {
                Operation::Cas => {
                    let replace = transaction.replace(&self.key, self.version, self.value.clone());
                    self.version = self.store.commit(replace).await?;
                }
                Operation::Create => {
                    let key = format!("{}/{created_keys}", self.key);
                    self.store.commit(transaction.create(key, self.value.clone())).await?;
                    created_keys += 1;
                }
                Operation::Get => {
                    if self.store.get(&self.key).await?.is_none() {
                        let message = format!("key {} was removed by another client", self.key);
                        return Err(inkfast::Error::Invalid(message));
                    }
                }
            }
            latencies.record_since(due_at);
        }
        Ok(latencies)
    }
}

/// Deletes all keys with a prefix. Each scan starts at the beginning, because the earlier pages are deleted by then.
async fn remove_keys(store: &impl Metastore, prefix: &str) -> Result<(), inkfast::Error> {
    loop {
        let page = store.scan(Scan::new(prefix)).await?;
        // The keys of a page fit into one transaction.
        let mut transaction = Transaction::new();
        for entry in page.entries {
            transaction = transaction.delete(entry.key);
        }
        store.commit(transaction).await?;
        if !page.more {
            return Ok(());
        }
    }
}

/// The figures of each operation, as they are printed.
#[derive(Serialize)]
#[serde(transparent)]
struct MetastoreReport(BTreeMap<&'static str, OperationFigures>);

#[derive(Serialize)]
struct OperationFigures {
    operations_per_second: f64,
    latency_us: Quantiles,
}

impl fmt::Display for MetastoreReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "        {:>12} {:>12} {:>12} {:>12}", "per second", "p50", "p99", "p999")?;
        for (operation, OperationFigures { operations_per_second, latency_us }) in &self.0 {
            let Quantiles { p50, p99, p999, .. } = latency_us;
            write!(f, "\n{operation:<8}{operations_per_second:>12.0}")?;
            write!(f, " {p50:>9} us {p99:>9} us {p999:>9} us")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use inkfast_metastore::MemoryMetastore;

    use super::*;

    const DURATION: Duration = Duration::from_millis(200);

    async fn measure_three_clients(
        operation: Operation,
        store: &Arc<MemoryMetastore>,
    ) -> Result<OperationFigures, inkfast::Error> {
        measure_operation(operation, store, 3, &Bytes::from_static(b"value"), DURATION).await
    }

    async fn keys(store: &MemoryMetastore) -> Vec<String> {
        let page = store.scan(Scan::new("")).await.unwrap();
        page.entries.into_iter().map(|entry| entry.key).collect()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn every_operation_is_measured_and_its_keys_are_removed() {
        let store = Arc::new(MemoryMetastore::new());
        for &operation in OperationArg::All.operations() {
            let figures = measure_three_clients(operation, &store).await.unwrap();
            assert!(figures.operations_per_second > 10.0, "{}", operation.name());
            assert_eq!(keys(&store).await, [""; 0], "{}", operation.name());
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_keys_are_removed_after_a_failure() {
        let store = Arc::new(MemoryMetastore::new());
        for operation in [Operation::Cas, Operation::Get] {
            let remove_one_key = async {
                loop {
                    if let [key, _, _] = &keys(&store).await[..] {
                        return store.commit(Transaction::new().delete(key)).await.unwrap();
                    }
                }
            };
            let (figures, _) =
                tokio::join!(measure_three_clients(operation, &store), remove_one_key);
            assert!(figures.is_err(), "{}", operation.name());
            assert_eq!(keys(&store).await, [""; 0], "{}", operation.name());
        }
    }
}
