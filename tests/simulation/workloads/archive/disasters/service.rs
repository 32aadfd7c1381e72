//! The replicated service of the manual, with snapshots and trims. Its operator accepts every gap.
//!
//! A record is `SERIAL KEY VALUE`, or `SERIAL KEY deleted`. The serial number identifies the state that the leader had
//! after the record, so each new leader can check what it has replayed.

use std::collections::BTreeMap;
use std::time::Duration;

use inkfast::{Client, Error, Log, LogWriter, Outcome, Record, Records, Retention};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::oracle::Oracle;

pub(super) const LOG: &str = "all-service";
/// There are enough keys that the few changes between two snapshots do not restore them all.
const KEYS: u8 = 8;
/// A new cluster does not issue this many ids in a run, so it cannot pass the earlier epochs by chance.
const EPOCH_MARGIN: u64 = 1 << 20;
const LEASE: Duration = Duration::from_secs(2);

type State = BTreeMap<u8, u64>;

/// What the service has done in all clusters.
#[derive(Default)]
pub(super) struct History {
    /// The name in the archiver's certificate.
    pub(super) archiver: String,
    /// Whether a leader has checked its state since the last disaster.
    pub(super) has_resumed: bool,
    /// How many trims have come before the archiver had copied a whole snapshot after them.
    pub(super) early_trims: usize,
    /// Every append, by its serial number.
    appends: Vec<Append>,
    /// The last append that a lost cluster has archived.
    last_archived: Option<Append>,
    /// The highest epoch of a leader in the current cluster.
    highest_epoch: Option<u64>,
    /// The highest epoch of a leader in the lost clusters of which the archive or the backup knows.
    fencing_token: Option<u64>,
}

#[derive(Clone)]
struct Append {
    epoch: u64,
    /// The leader's state after the record.
    state: State,
    position: u64,
}

/// One instance of the service.
pub(super) struct Instance<'a> {
    pub(super) log: Log,
    /// The operator's client.
    pub(super) admin: &'a Client,
    pub(super) history: &'a Mutex<History>,
    pub(super) oracle: &'a Oracle,
}

/// The state that the records before a position give.
#[derive(Default)]
struct Replica {
    state: State,
    position: u64,
    /// The serial number of the last record that was applied.
    last_serial: Option<usize>,
}

/// The content of a record.
struct Change {
    serial: usize,
    key: u8,
    value: Option<u64>,
}

impl Change {
    fn decode(bytes: &[u8]) -> Self {
        let words = Vec::from_iter(str::from_utf8(bytes).unwrap().split(' '));
        let [serial, key, value] = words[..] else { panic!("{words:?} is not a change") };
        Self {
            serial: serial.parse().unwrap(),
            key: key.parse().unwrap(),
            value: value.parse().ok(),
        }
    }

    fn encode(&self) -> String {
        match self.value {
            Some(value) => format!("{} {} {value}", self.serial, self.key),
            None => format!("{} {} deleted", self.serial, self.key),
        }
    }

    fn apply(&self, state: &mut State) {
        match self.value {
            Some(value) => state.insert(self.key, value),
            None => state.remove(&self.key),
        };
    }
}

impl History {
    /// Notes the loss of a cluster. `last_archived` is the content of the log's last record in the archive. `is_known`
    /// says whether the archive or the backup has anything of that cluster.
    pub(super) fn on_disaster(&mut self, last_archived: Option<&[u8]>, is_known: bool) {
        self.has_resumed = false;
        self.last_archived =
            last_archived.map(|bytes| self.appends[Change::decode(bytes).serial].clone());
        let highest_epoch = self.highest_epoch.take();
        if is_known {
            self.fencing_token = self.fencing_token.max(highest_epoch);
        }
    }

    /// Checks a new leader, which has replayed the whole log.
    fn on_leader(&mut self, epoch: u64, replica: &Replica) -> Result<(), String> {
        self.has_resumed = true;
        self.highest_epoch = self.highest_epoch.max(Some(epoch));
        if let Some(token) = self.fencing_token
            && epoch < token + EPOCH_MARGIN
        {
            return Err(format!("has epoch {epoch}, after {token} in a lost cluster"));
        }

        let last = replica.last_serial.map(|serial| &self.appends[serial]);
        let replayed = last.map(|append| append.position);
        let archived = self.last_archived.as_ref().map(|append| append.position);
        if replayed < archived {
            return Err(format!("has replayed up to {replayed:?}, but {archived:?} is archived"));
        }
        let expected = last.map(|append| append.state.clone()).unwrap_or_default();
        if replica.state != expected {
            return Err(format!("has {:?} after {replayed:?}, not {expected:?}", replica.state));
        }
        Ok(())
    }
}

impl Replica {
    /// Applies the records from `position` on.
    async fn follow(&mut self, log: &Log, read: impl Fn(u64) -> Records) -> Result<(), Error> {
        self.skip_trimmed(log).await?;
        let mut records = read(self.position);
        while let Some(record) = records.next().await {
            match record {
                Ok(Record { position, bytes, .. }) => {
                    let change = Change::decode(&bytes);
                    change.apply(&mut self.state);
                    self.last_serial = Some(change.serial);
                    self.position = position + 1;
                }
                Err(error) if error.is_retryable() => {}
                Err(Error::Trimmed { .. } | Error::Lost { .. })
                    if self.skip_trimmed(log).await? =>
                {
                    records = read(self.position);
                }
                Err(Error::Lost { to, .. }) => {
                    self.position = to;
                    records = read(to);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Starts again at the log's first position if the next record was trimmed. Returns whether it was.
    async fn skip_trimmed(&mut self, log: &Log) -> Result<bool, Error> {
        let first = log.first().await?;
        let is_trimmed = self.position < first;
        if is_trimmed {
            *self = Self { position: first, ..Self::default() };
        }
        Ok(is_trimmed)
    }
}

impl Instance<'_> {
    /// Stands by, leads for a while, and steps down.
    pub(super) async fn serve(&self, may_create_log: bool) -> Result<(), Error> {
        let (writer, mut state) = self.elect(may_create_log).await?;
        self.check_earlier_outcome().await?;

        // The operator makes the trims wait for the archiver, and resumes them after a restore.
        let archiver = self.history.lock().archiver.parse().unwrap();
        self.admin.log(LOG).set_retention(Retention::default().with_archiver(archiver)).await?;
        self.admin.catalog().resume_retention().await?;

        // With all keys set, any missing part of a snapshot changes the state.
        if state.is_empty() {
            for key in 0..KEYS {
                self.set(&writer, &mut state, key, Some(0)).await?;
            }
        }
        for _ in 0..fastrand::u8(1..20) {
            if self.oracle.is_over() {
                break;
            }
            if fastrand::u8(..3) == 0 {
                self.snapshot(&writer, &mut state).await?;
            } else {
                let value = if fastrand::u8(..5) == 0 { None } else { Some(fastrand::u64(..1000)) };
                self.set(&writer, &mut state, fastrand::u8(..KEYS), value).await?;
            }
            sleep(Duration::from_millis(fastrand::u64(..300))).await;
        }
        writer.close().await.map(drop)
    }

    /// Follows the log as a warm standby until this instance leads, and checks its state and its epoch.
    async fn elect(&self, may_create_log: bool) -> Result<(LogWriter, State), Error> {
        let log = &self.log;
        let mut campaign = log.campaign("address").with_lease(LEASE);
        if !may_create_log {
            campaign = campaign.only_existing();
        }
        let mut replica = Replica::default();
        let tail = async {
            log.created().await?;
            replica.follow(log, |position| log.tail(position)).await
        };
        let writer = tokio::select! {
            biased;
            writer = campaign => writer?,
            Err(error) = tail => return Err(error),
        };
        replica.follow(log, |position| writer.read(position..)).await?;
        // A leader that was fenced meanwhile may have met the trim of its successor. It serves nothing.
        writer.ensure_linearizable().await?;

        let checked = self.history.lock().on_leader(writer.epoch(), &replica);
        if let Err(why) = checked {
            self.oracle.violation(format!("the service's leader {why}"));
        }
        Ok((writer, replica.state))
    }

    /// Asks for the outcome of a record that has come back from a lost cluster.
    async fn check_earlier_outcome(&self) -> Result<(), Error> {
        let last_archived = self.history.lock().last_archived.clone();
        let Some(Append { epoch, position, .. }) = last_archived else { return Ok(()) };
        match self.log.outcome(epoch, position).await {
            Ok(Outcome::InLog) | Err(Error::LogDeleted(_)) => {
                self.oracle.count("leaders with the state of a lost cluster");
            }
            Ok(outcome) => self.oracle.violation(format!(
                "the restored record {position} of epoch {epoch} has the outcome {outcome:?}"
            )),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Appends the whole state again, and trims the earlier records.
    async fn snapshot(&self, writer: &LogWriter, state: &mut State) -> Result<(), Error> {
        let begin = self.log.roll().await?;
        for key in 0..KEYS {
            let value = state.get(&key).copied();
            self.set(writer, state, key, value).await?;
            // The archiver gets the chance to copy a part of the snapshot.
            sleep(Duration::from_millis(fastrand::u64(..150))).await;
        }
        writer.ensure_linearizable().await?;
        let first = self.log.trim_consumed(begin).await?;

        // The archiver has the only cursor.
        let archived_end = self.admin.log(LOG).cursors().await?.into_values().max().unwrap_or(0);
        if first > 0 && (first..first + u64::from(KEYS) / 2).contains(&archived_end) {
            self.history.lock().early_trims += 1;
        }
        Ok(())
    }

    /// Sets or deletes a key, and waits for the confirmation.
    async fn set(
        &self,
        writer: &LogWriter,
        state: &mut State,
        key: u8,
        value: Option<u64>,
    ) -> Result<(), Error> {
        let position = writer.flush().await?;
        let change = Change { serial: self.history.lock().appends.len(), key, value };
        change.apply(state);
        let append = Append { epoch: writer.epoch(), state: state.clone(), position };
        self.history.lock().appends.push(append);
        writer.append(change.encode()).await?.await.map(drop)
    }
}
