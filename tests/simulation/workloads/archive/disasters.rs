//! Logs that outlive their cluster. One client archives, one is an application that never waits for a restore, and one
//! is the operator's `archive restore`. The application includes two instances of a [replicated service](service).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{OptionFuture, join, join_all, join4};
use futures::stream::TryStreamExt;
use inkfast::{Client, Error, Log, LogOptions};
use inkfast_archive::Archive;
use inkfast_archive::internal::{
    Archiver, Lineage, Outcome, Restore, RestoreAll, RestorePlan, Selection,
};
use inkfast_catalog::access::{Grant, Right};
use inkfast_catalog::backup::Backup;
use inkfast_protocol::log::GAP;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::bucket::{FaultyBucket, Objects, TimedBucket};
use crate::cluster::security;
use crate::cluster::{Configs, Shape};
use crate::oracle::Oracle;
use crate::workloads::{RETRY_PAUSE, connect};

mod service;

/// The log that is trimmed whether or not it is archived, the one that the archiver ignores, and the one that is restored
/// alone, from any position and with a Ctrl-C.
const TRIMMED: &str = "all-trimmed";
const UNARCHIVED: &str = "unarchived";
const SINGLE: &str = "single";
/// The log whose trims wait for its cursors.
const KEPT: &str = "all-kept";
const NAMES: [&str; 4] = [KEPT, TRIMMED, UNARCHIVED, SINGLE];
/// The patterns of the archiver.
const ARCHIVED: [&str; 2] = ["all-*", SINGLE];
/// Ends a step whose request to the bucket hangs.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
/// The same for the archiver, which would otherwise miss most of a cluster's life.
const PASS_TIMEOUT: Duration = Duration::from_secs(3);

/// The contents of records, by their positions.
type Records = BTreeMap<u64, Bytes>;

/// The bucket, the backup, and what the logs must have. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct World {
    objects: Objects,
    state: Arc<Mutex<State>>,
    service: Arc<Mutex<service::History>>,
}

#[derive(Default)]
struct State {
    /// How many clusters were destroyed.
    generation: u8,
    backup: Option<Arc<Backup>>,
    /// The generation in which the backup was taken.
    backup_generation: Option<u8>,
    /// The archived records of earlier clusters that belong to each log.
    owed: BTreeMap<String, Records>,
    /// Those of the single log that its restore has left out.
    left_out: Records,
    /// The names and positions that earlier clusters have archived.
    archived: BTreeSet<(String, u64)>,
    /// The folders of earlier clusters.
    folders: BTreeSet<inkfast::internal::LogIdentity>,
    lacks_single: bool,
    lacks_others: bool,
}

/// A client's process.
struct Process {
    client: Client,
    admin: Client,
    archive: Archive,
    oracle: Oracle,
    world: World,
}

/// Returns the machine that runs the restores.
pub(crate) fn restorer(shape: Shape) -> usize {
    shape.clients().start + 2
}

/// Returns the grants of the archiver, or of the application. The restores use the admin's certificate.
pub(crate) fn grants(machine: usize, shape: Shape) -> Vec<Grant> {
    if machine == restorer(shape) {
        Vec::new()
    } else if machine == shape.clients().start {
        security::grants(&ARCHIVED, &[Right::Read])
    } else {
        let names = [&NAMES[..], &[service::LOG]].concat();
        security::grants(&names, &[Right::Write, Right::Delete])
    }
}

/// Runs a client's process until the work is over.
pub(crate) async fn run(
    configs: Configs,
    oracle: Oracle,
    world: World,
    machine: usize,
    shape: Shape,
) {
    let Some(client) = connect(configs.client, &oracle, machine).await else { return };
    let Some(admin) = connect(configs.admin, &oracle, machine).await else { return };
    let process = &Process { client, admin, archive: world.archive(&oracle), oracle, world };
    if machine == restorer(shape) {
        return process.restore().await;
    }
    if machine == shape.clients().start {
        while timeout(PASS_TIMEOUT, attempt(process.archive.init())).await != Ok(true) {}
        return process.repeat(1500, || process.archive()).await;
    }
    let use_log = |name| async move {
        join(
            process.repeat(1500, || process.write(name)),
            process.repeat(4000, || process.read(name)),
        )
        .await;
        while !attempt(process.read(name)).await {}
    };
    let instance = || process.repeat(500, || process.serve());
    let new_records = process.repeat(3000, || process.read_new_record());
    Box::pin(join4(join_all(NAMES.map(use_log)), instance(), instance(), new_records)).await;
}

/// Runs a step, and returns whether it has succeeded.
async fn attempt<T>(step: impl Future<Output = Result<T, Error>>) -> bool {
    let outcome = timeout(STEP_TIMEOUT, step).await.map(|it| it.map(drop));
    if !matches!(outcome, Ok(Ok(()))) {
        tracing::info!(?outcome, "step failed");
        sleep(RETRY_PAUSE).await;
    }
    matches!(outcome, Ok(Ok(())))
}

impl World {
    pub(crate) fn set_backup(&self, backup: Backup) {
        let state = &mut *self.state.lock();
        state.backup = Some(Arc::new(backup));
        state.backup_generation = Some(state.generation);
    }

    pub(crate) fn set_archiver(&self, name: String) {
        self.service.lock().archiver = name;
    }

    pub(crate) fn early_trims(&self) -> usize {
        self.service.lock().early_trims
    }

    pub(crate) fn has_service_resumed(&self) -> bool {
        self.service.lock().has_resumed
    }

    pub(crate) fn has_single(&self) -> bool {
        !self.state.lock().lacks_single
    }

    pub(crate) fn is_restored(&self) -> bool {
        !self.state.lock().lacks_others
    }

    /// Notes what the destroyed cluster has archived. It decodes the objects, and follows no link.
    pub(crate) async fn note_disaster(self) {
        let faultless = Oracle::default();
        faultless.end_work();
        let archive = self.archive(&faultless);
        archive.init().await.unwrap();
        let mut found = BTreeMap::<String, Records>::new();
        for log in archive.contents(None).await.unwrap().logs {
            if !self.state.lock().folders.insert(log.clone()) {
                continue;
            }
            let objects: Vec<_> = archive.objects(&log).try_collect().await.unwrap();
            let fetches = objects.into_iter().map(|object| archive.fetch(log.clone(), object));
            let records = join_all(fetches).await.into_iter().flat_map(|it| it.unwrap().unwrap());
            found
                .entry(log.name.clone())
                .or_default()
                .extend(records.map(|it| (it.position, it.bytes)));
        }
        let state = &mut *self.state.lock();
        let is_known = !found.is_empty() || state.backup_generation == Some(state.generation);
        let left_out = std::mem::take(&mut state.left_out);
        if !found.contains_key(SINGLE) {
            // Nothing says that the log was restored before.
            found.insert(SINGLE.to_owned(), left_out);
        }
        for (name, records) in found {
            state.archived.extend(records.keys().map(|position| (name.clone(), *position)));
            state.owed.entry(name).or_default().extend(records);
        }
        let last_archived = state.owed.get(service::LOG).and_then(Records::last_key_value);
        self.service.lock().on_disaster(last_archived.map(|(_, bytes)| &bytes[..]), is_known);
        (state.generation, state.lacks_single, state.lacks_others) =
            (state.generation + 1, true, true);
    }

    fn archive(&self, oracle: &Oracle) -> Archive {
        Archive::new(Arc::new(FaultyBucket(self.objects.clone(), oracle.clone())), "memory")
    }
}

impl Process {
    async fn repeat<F: Future<Output = Result<(), Error>>>(
        &self,
        pause_ms_max: u64,
        step: impl Fn() -> F,
    ) {
        while !self.oracle.is_over() {
            attempt(step()).await;
            sleep(Duration::from_millis(fastrand::u64(..pause_ms_max))).await;
        }
    }

    async fn archive(&self) -> Result<(), Error> {
        let patterns = ARCHIVED.map(|it| it.parse().unwrap()).into();
        let archiver = Archiver::new(self.client.clone(), self.archive.clone(), patterns, 0)?;
        let pass = timeout(PASS_TIMEOUT, archiver.pass(None, &|_| {})).await;
        let skipped = pass.ok().transpose()?.map(|pass| pass.restoring.len());
        self.oracle.add("unfinished logs not archived", skipped.unwrap_or(0));
        Ok(())
    }

    /// Runs an instance of the service for one term. It campaigns during the restore too.
    async fn serve(&self) -> Result<(), Error> {
        let instance = service::Instance {
            log: self.client.log(service::LOG),
            admin: &self.admin,
            history: &self.world.service,
            oracle: &self.oracle,
        };
        instance.serve(self.world.is_restored()).await
    }

    /// Waits for a new record, also of a log that is still to be restored. It must not be one of a lost cluster.
    async fn read_new_record(&self) -> Result<(), Error> {
        let Some(record) = self.client.log(KEPT).tail_new().try_next().await? else {
            return Ok(());
        };
        if record.bytes[0] != b'0' + self.world.state.lock().generation {
            self.oracle.violation(format!("a reader of new records has got {record:?}"));
        }
        Ok(())
    }

    /// Returns whether the application may use a log. It creates none that may still come back.
    async fn may_use(&self, name: &str) -> Result<bool, Error> {
        let is_complete = self.world.is_restored();
        let exists = self.client.catalog().log(name).await?.is_some();
        Ok(if name == SINGLE { self.world.has_single() } else { is_complete || exists })
    }

    async fn write(&self, name: &str) -> Result<(), Error> {
        if !self.may_use(name).await? {
            return Ok(());
        }
        let client = if fastrand::bool() { &self.client } else { &self.admin };
        let log = client.log(name).with_options(small_segments());
        let writer = log.take_over().await.inspect_err(|error| {
            self.oracle.add("takeovers refused", usize::from(matches!(error, Error::Restoring(_))));
        })?;
        for _ in 0..fastrand::usize(1..40) {
            let generation = self.world.state.lock().generation;
            let position =
                writer.append(format!("{generation} {}", fastrand::u64(..))).await?.await?;
            let state = self.world.state.lock();
            let is_known = state.backup.as_ref().is_some_and(|it| {
                it.logs.contains_key(name) && Some(it.cluster) != client.cluster_id()
            });
            if state.archived.contains(&(name.to_owned(), position)) || is_known && position < GAP {
                self.oracle
                    .violation(format!("position {position} of log {name} is confirmed again"));
            }
        }
        let end = writer.close().await?;
        match name {
            TRIMMED | SINGLE if fastrand::u8(..3) == 0 => log.trim_forced(end).await.map(drop),
            _ if fastrand::u8(..3) == 0 => log.trim_consumed(end).await.map(drop),
            _ => Ok(()),
        }
    }

    /// Reads all of a log. It must have the records that it is owed, and no other one of an earlier cluster.
    async fn read(&self, name: &str) -> Result<(), Error> {
        if !self.may_use(name).await? {
            return Ok(());
        }
        let log = self.client.clone().with_archive(self.archive.clone()).log(name);
        let mut found = match read_all(&log).await {
            Err(Error::LogNotFound(_)) => Records::new(),
            found => found?,
        };
        let state = self.world.state.lock();
        found.retain(|_, content| content[0] != b'0' + state.generation);
        let owed = state.owed.get(name).cloned().unwrap_or_default();
        let differs = |at: &&u64| found.get(at) != owed.get(at);
        if let Some(at) = found.keys().chain(owed.keys()).find(differs) {
            let (found, owed) = (found.get(at), owed.get(at));
            self.oracle.violation(format!("log {name} has {found:?} at {at}, instead of {owed:?}"));
        }
        self.oracle.add("records of lost clusters read", owed.len());
        Ok(())
    }

    async fn restore(&self) {
        while !self.world.has_single() && !attempt(self.restore_single()).await {}
        while !self.world.is_restored() {
            // The operator interrupts the command only if it makes no progress.
            let progress = Arc::new(Notify::new());
            let stall = async { while timeout(STEP_TIMEOUT, progress.notified()).await.is_ok() {} };
            let outcome = tokio::select! {
                biased;
                outcome = self.restore_all(&["all-*", UNARCHIVED], &progress) => outcome,
                () = stall => Err(Error::TimedOut { what: "the restore".to_owned() }),
            };
            self.world.state.lock().lacks_others = outcome.is_err();
            if let Err(error) = outcome {
                tracing::info!(%error, "restore failed");
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn restore_all(&self, patterns: &[&str], progress: &Arc<Notify>) -> Result<(), Error> {
        let backup = self.world.state.lock().backup.clone();
        let patterns = patterns.iter().map(|it| it.parse().unwrap()).collect();
        let selection = Selection { patterns, ..Selection::default() };
        // The command repeats a request that fails or times out. In the other attempts, a failure stands for an outage
        // that outlasts it, and a hang lasts until the operator interrupts the command.
        let archive = if fastrand::bool() {
            self.patient_archive(Arc::clone(progress))
        } else {
            self.archive.clone()
        };
        let sources = (&self.admin, &archive, backup.as_deref());
        // The plans alone can take longer than a stall, so their progress counts too.
        let plan = || RestoreAll::plan(sources, &selection, |_, _| progress.notify_one());
        let mut restore_all = plan().await?;
        // The operator may have started the command twice.
        let mut second = match fastrand::bool() {
            true => Some(plan().await?),
            false => None,
        };
        let late = async {
            sleep(Duration::from_millis(fastrand::u64(..300))).await;
            OptionFuture::from(
                second.as_mut().map(|second| second.run(|_, _| progress.notify_one())),
            )
            .await
        };
        join(restore_all.run(|_, _| progress.notify_one()), late).await.0?;
        for (name, outcome) in restore_all.outcomes {
            match outcome {
                Outcome::Failed(error) if error.is_fenced() => {
                    self.oracle.count("restores fenced");
                    return Err(error);
                }
                Outcome::Failed(error @ Error::Invalid(_)) => {
                    self.oracle.violation(format!("log {name} cannot be restored: {error}"));
                }
                Outcome::Failed(error) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the archive as the command has it. Its report of a wait keeps the operator from interrupting it.
    fn patient_archive(&self, progress: Arc<Notify>) -> Archive {
        let bucket = TimedBucket(FaultyBucket(self.world.objects.clone(), self.oracle.clone()));
        Archive::new(Arc::new(bucket), "memory").patient(Arc::new(move |_| progress.notify_one()))
    }

    async fn check_not_archived(&self, log: &Log) -> Result<(), Error> {
        let unfinished = self.admin.catalog().log(log.name()).await?.unwrap().value;
        if self.archive.logs(log.name()).await?.contains(&log.identity(unfinished.id)?) {
            self.oracle.violation("a log was archived before its link had an end");
        }
        Ok(())
    }

    /// Restores a part of the log, with interruptions. A takeover may end that early.
    async fn restore_single(&self) -> Result<(), Error> {
        let log = self.admin.log(SINGLE).with_options(small_segments());
        let owed = self.world.state.lock().owed.get(SINGLE).cloned().unwrap_or_default();
        if let Some(from) = fastrand::choice(Vec::from_iter(owed.keys().copied())) {
            let all = self.archive.logs(SINGLE).await?;
            let lineage = Lineage::read(&self.archive, &all).await?;
            let source =
                all.iter().find(|log| !all.iter().any(|it| lineage.descends_from(it, log)));
            // An earlier attempt may have begun at another position.
            match log.delete().await {
                Ok(()) | Err(Error::LogNotFound(_)) => {}
                Err(error) => return Err(error),
            }
            lineage.used_ids().raise_epochs(&self.admin).await?;
            loop {
                let plan = RestorePlan::new(&lineage, source.unwrap(), None, (Some(from), None))?;
                let mut restore =
                    Restore::begin(&self.admin, &self.archive, log.clone(), plan, None)
                        .await?
                        .unwrap();
                let ctrl_c = sleep(Duration::from_millis(fastrand::u64(..120)));
                if restore.run(&self.archive, |_| {}, ctrl_c).await? {
                    break;
                }
                restore.unlock().await?;
                // The archiver gets its chance.
                sleep(Duration::from_millis(fastrand::u64(..3000))).await;
                self.check_not_archived(&log).await?;
                if fastrand::bool() {
                    self.oracle.count("restores ended by a takeover");
                    break;
                }
                self.oracle.count("restores continued after a Ctrl-C");
            }
            let end = read_all(&log).await?.last_key_value().map_or(from, |(last, _)| last + 1);
            let state = &mut *self.world.state.lock();
            state.left_out = state.owed.get_mut(SINGLE).unwrap().split_off(&end);
        } else {
            // The archive has no record of the log, so only the backup can bring it back.
            self.restore_all(&[SINGLE], &Arc::default()).await?;
        }
        self.world.state.lock().lacks_single = false;
        Ok(())
    }
}

fn small_segments() -> LogOptions {
    LogOptions::default().with_segment_bytes(fastrand::u64(100..600))
}

/// Reads a log from position 0, and skips what it reports as missing.
async fn read_all(log: &Log) -> Result<Records, Error> {
    let (mut found, mut records) = (Records::new(), log.read(0..));
    while let Some(record) = records.next().await {
        match record {
            Ok(record) => drop(found.insert(record.position, record.bytes)),
            Err(Error::Trimmed { first: to, .. } | Error::Lost { to, .. }) => {
                records = log.read(to..)
            }
            Err(error) if error.is_retryable() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}
