//! Logs whose policies wait for an archiver. The first client runs two archivers, which crash and stall. The others
//! write, read through the archive, trim, delete, and meddle with the archiver's cursor.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use inkfast::{ClientName, CursorVersion, Error, Log, LogOptions, Record, Replication, Retention};
use inkfast_archive::Archive;
use inkfast_archive::internal::Archiver;
use inkfast_catalog::access::{Grant, Right};
use inkfast_catalog::cursors::archive_cursor;
use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Session, connect};
use crate::cluster::security;
use crate::cluster::{Configs, Shape};
use crate::oracle::Oracle;
use crate::world::current_machine;

use bucket::{FaultyBucket, Objects};

mod bucket;
pub(crate) mod check;
pub(crate) mod disasters;

/// The log that is also trimmed by hand, and the one that is deleted again and again.
const TRIMMED: &str = "trimmed";
const RECREATED: &str = "recreated";
const NAMES: [&str; 3] = ["kept", TRIMMED, RECREATED];
/// Where other clients create the archiver's cursor.
const FAR: u64 = 1_000_000;

/// The bucket, and what clients were told. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct World {
    objects: Objects,
    history: Arc<Mutex<History>>,
    /// A restore of the metastore may undo a deletion, so such a run has none.
    pub(crate) has_restores: bool,
}

#[derive(Default)]
struct History {
    archiver: Option<ClientName>,
    /// The content of each record that was appended, by its epoch and position.
    submitted: BTreeMap<(u64, u64), Bytes>,
    /// The epoch of each confirmed record, by the id of its log and its position.
    confirmed: BTreeMap<(u64, u64), u64>,
    /// The highest position that a trim was asked to keep.
    trimmed_before: u64,
}

/// A client's process.
#[derive(Clone)]
struct User {
    session: Session,
    world: World,
    archive: Archive,
}

impl World {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    fn archive(&self, oracle: &Oracle) -> Archive {
        Archive::new(Arc::new(FaultyBucket(self.objects.clone(), oracle.clone())), "memory")
    }

    /// Returns the position from which the archive must have every record of a log.
    fn owed_from(&self, name: &str) -> u64 {
        if name == TRIMMED { self.history().trimmed_before } else { 0 }
    }

    fn check_record(&self, record: &Record, position: u64, oracle: &Oracle) {
        if self.history().submitted.get(&(record.epoch, position)) != Some(&record.bytes)
            || record.position != position
        {
            oracle.violation(format!("a read of position {position} has returned {record:?}"));
        }
    }
}

/// Returns the grants of the archiver, or of an application.
pub(crate) fn grants(machine: usize, shape: Shape) -> Vec<Grant> {
    if machine == shape.clients().start {
        security::grants(&["*"], &[Right::Read])
    } else {
        security::grants(&NAMES, &[Right::Write, Right::Delete])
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
    let Some(client) = connect(configs.client.clone(), &oracle, machine).await else { return };
    let archive = world.archive(&oracle);
    let user =
        User { session: Session { client, configs, oracle, machine, shape }, world, archive };
    let mut tasks = JoinSet::new();
    if machine == shape.clients().start {
        user.world.history().archiver = current_machine().parse().ok();
        while !timeout(Duration::from_secs(1), user.archive.init()).await.is_ok_and(|it| it.is_ok())
        {
        }
        for _ in 0..2 {
            tasks.spawn(user.clone().repeat(1000, "", User::archive));
        }
    } else {
        for name in NAMES {
            tasks.spawn(user.clone().repeat(4000, name, User::write));
            tasks.spawn(user.clone().repeat(5000, name, User::read));
            tasks.spawn(user.clone().repeat(12_000, name, User::meddle));
        }
    }
    tasks.join_all().await;
}

impl User {
    /// Repeats a step with pauses. It may be interrupted at any point, as by a crash.
    async fn repeat<F>(self, pause_ms_max: u64, name: &'static str, step: fn(Self, Log) -> F)
    where
        F: Future<Output = Result<(), Error>>,
    {
        while !self.session.oracle.is_over() {
            let limit =
                Duration::from_millis(fastrand::u64(..[500, 12_000, 12_000][fastrand::usize(..3)]));
            if let Ok(Err(error)) =
                timeout(limit, step(self.clone(), self.session.client.log(name))).await
            {
                tracing::info!(name, %error, "step failed");
            }
            self.session.pause(pause_ms_max).await;
        }
    }

    fn archiver(&self) -> Result<Archiver, Error> {
        Archiver::new(
            self.session.client.clone(),
            self.archive.clone(),
            vec!["*".parse().unwrap()],
            0,
        )
    }

    async fn archive(self, _: Log) -> Result<(), Error> {
        let pass = self.archiver()?.pass(None, &|event| tracing::debug!(?event)).await?;
        tracing::info!(?pass);
        Ok(())
    }

    async fn write(self, log: Log) -> Result<(), Error> {
        let Some(archiver) = self.world.history().archiver else { return Ok(()) };
        let options = LogOptions::default().with_replication(Replication::new(3, 3, 2).unwrap());
        let writer = log
            .clone()
            .with_options(options.with_segment_bytes(fastrand::u64(20..200)))
            .take_over()
            .await?;
        let known = self.session.client.catalog().log(log.name()).await?;
        let Some(known) = known.filter(|it| it.value.epoch.get() == writer.epoch()) else {
            return Ok(());
        };
        let policy = Retention::default().with_bytes(1).with_ignored_cursors(fastrand::bool());
        log.set_retention(policy.with_archiver(archiver)).await?;
        for _ in 0..fastrand::usize(..30) {
            let content = Bytes::from(format!("record {}", fastrand::u64(..)));
            let append = writer.append(content.clone()).await?;
            // A metastore that was rolled back gives an epoch out again. The bookies must refuse that writer's records.
            let place = (writer.epoch(), append.position());
            self.world.history().submitted.entry(place).or_insert(content);
            let position = append.await?;
            self.world.history().confirmed.insert((known.value.id.get(), position), writer.epoch());
            self.session.pause(300).await;
        }
        writer.close().await.map(drop)
    }

    /// Reads or tails slowly, so that retention overtakes the reader.
    async fn read(self, log: Log) -> Result<(), Error> {
        let (oracle, first) = (&self.session.oracle, log.info().await?.first);
        let log = self.session.client.clone().with_archive(self.archive.clone()).log(log.name());
        let mut next = fastrand::u64(..=first);
        let mut records = if fastrand::bool() { log.read(next..) } else { log.tail(next) };
        while let Some(record) = records.next().await {
            match record {
                Ok(record) => {
                    self.world.check_record(&record, next, oracle);
                    oracle.add("records read through the archive", usize::from(next < first));
                    next += 1;
                }
                Err(error) if error.is_retryable() => oracle.count("reads resumed"),
                Err(
                    error @ (Error::Trimmed { .. } | Error::Lost { .. } | Error::Diverged { .. }),
                ) => {
                    if next >= self.world.owed_from(log.name()) {
                        oracle.violation(format!(
                            "a read with the archive has failed at {next}: {error}"
                        ));
                    }
                }
                Err(error) => return Err(error),
            }
            self.session.pause(100).await;
        }
        Ok(())
    }

    async fn meddle(self, log: Log) -> Result<(), Error> {
        let cursor = log.cursor(&archive_cursor(self.archive.id().await?));
        match (fastrand::u8(..3), log.name()) {
            (0, _) => {
                cursor.delete().await?;
                if fastrand::bool() {
                    cursor.set(FAR, CursorVersion::UNSET).await?;
                    self.session.oracle.count("cursors of the archive forged");
                    self.session.pause(8000).await;
                    cursor.delete().await?;
                }
            }
            (_, TRIMMED) => {
                let before = fastrand::u64(..=log.end().await?);
                let known = self.world.history().trimmed_before;
                self.world.history().trimmed_before = known.max(before);
                log.trim_forced(before).await?;
            }
            (_, RECREATED) if !self.world.has_restores => log.delete().await?,
            // A restore can lose the policy, without which nothing holds this trim back.
            _ if !self.world.has_restores => log.trim_consumed(u64::MAX).await.map(drop)?,
            _ => {}
        }
        Ok(())
    }
}

/// Returns an archive in an empty bucket that never fails.
pub(crate) fn faultless_archive() -> Archive {
    let faultless = Oracle::default();
    faultless.end_work();
    Archive::new(Arc::new(FaultyBucket(Objects::default(), faultless)), "memory")
}
