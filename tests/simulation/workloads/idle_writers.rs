//! Writers that stay idle while the operator works, and append afterwards. Those that were fenced before get no
//! confirmation. The others hold up no procedure, and continue.

use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, TryStreamExt};
use inkfast::ledger::{
    CreateOptions, EntryId, LedgerId, LedgerMetadata, LedgerState, LedgerWriter,
};
use inkfast::{Error, Log, LogOptions, LogWriter};
use tokio::time::{sleep, timeout};

use super::{RETRY_PAUSE, Session, late_add};

/// Longer than a writer waits for a quorum, and then for the outcome of its records.
const APPEND_TIMEOUT: Duration = Duration::from_secs(190);

/// One writer of each kind that is fenced, and one that is not.
pub(crate) struct IdleWriters(Vec<IdleWriter>);

struct IdleWriter {
    writer: Writer,
    /// The metadata of its ledger before the fence, if it was fenced.
    fenced: Option<LedgerMetadata>,
    /// How many appends were confirmed.
    confirmed: usize,
}

enum Writer {
    Ledger(LedgerWriter),
    Log(Log, Box<LogWriter>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Ledger,
    Log,
    /// Its writer watches the metastore for a takeover.
    WatchedLog,
}

impl IdleWriters {
    pub(crate) async fn start(session: &Session) -> Self {
        let kinds = [Kind::Ledger, Kind::Log, Kind::WatchedLog].into_iter();
        let all = kinds.flat_map(|kind| [(kind, false), (kind, true)]);
        let start = async |(kind, is_fenced)| loop {
            match IdleWriter::start(session, kind, is_fenced).await {
                Ok(writer) => break writer,
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        };
        Self(join_all(all.map(start)).await)
    }

    /// Appends with each writer. The cluster is healthy.
    pub(crate) async fn append(self, session: &Session) {
        for outcome in join_all(self.0.into_iter().map(|writer| writer.resume(session))).await {
            match outcome {
                Ok(event) => session.oracle.count(event),
                Err(violation) => session.oracle.violation(violation),
            }
        }
    }
}

impl IdleWriter {
    async fn start(session: &Session, kind: Kind, is_fenced: bool) -> Result<Self, Error> {
        let replication = session.any_replication();
        let writer = if kind == Kind::Ledger {
            let options = CreateOptions::default().with_replication(replication);
            Writer::Ledger(session.client.create_ledger(options).await?)
        } else {
            let log = session.client.log(&format!("idle-{}", fastrand::u64(..)));
            let log = log.with_options(LogOptions::default().with_replication(replication));
            let writer = log.take_over().await?;
            if kind == Kind::WatchedLog {
                // The watch continues without this future.
                writer.closed().now_or_never();
            }
            Writer::Log(log, Box::new(writer))
        };
        let confirmed = fastrand::usize(..6);
        for _ in 0..confirmed {
            writer.append().await?;
        }
        let known = session.client.ledger_metadata(writer.ledger()).await?;
        match &writer {
            _ if !is_fenced => {}
            Writer::Ledger(writer) => drop(session.client.recover_ledger(writer.id()).await?),
            Writer::Log(log, _) => drop(log.take_over().await?.close().await?),
        }
        Ok(Self { writer, fenced: is_fenced.then_some(known), confirmed })
    }

    /// Appends, and checks the outcome. Returns the event to count.
    async fn resume(self, session: &Session) -> Result<&'static str, String> {
        let Self { writer, fenced, confirmed } = self;
        let (name, is_fenced) = (writer.name(), fenced.is_some());
        let appended = timeout(APPEND_TIMEOUT, writer.append()).await;
        let appended = appended.map_err(|_| format!("an append to idle {name} has not ended"))?;
        if let Some(known) = fenced
            && has_fenced_ensemble(session, &known).await
            && late_add::is_confirmed(session, &known, EntryId::new(confirmed as u64 + 1)).await
        {
            return Err(format!("an ack quorum has forgotten the fence of {name}"));
        }
        let unread = |error| format!("idle {name} cannot be read: {error}");
        let (is_open, stored) = writer.finish(session).await.map_err(unread)?;
        match appended {
            Ok(()) if is_fenced => Err(format!("the fenced writer of {name} got a confirmation")),
            _ if stored < confirmed + usize::from(appended.is_ok()) => {
                Err(format!("idle {name} has only {stored} of its confirmed records"))
            }
            Ok(()) => Ok("idle writers continued"),
            Err(_) if is_fenced => Ok("idle writers stayed fenced"),
            Err(error) if is_open => Err(format!("the idle writer of {name} has failed: {error}")),
            // Faults have kept it from its bookies during a refill or a drain.
            Err(_) => Ok("idle writers fenced by bookies"),
        }
    }
}

/// Returns whether the recovery has fenced the ensemble in this metadata: the writer had not left it before.
async fn has_fenced_ensemble(session: &Session, known: &LedgerMetadata) -> bool {
    let now = session.client.ledger_metadata(known.ledger).await;
    known.state == LedgerState::Open
        && now.is_ok_and(|now| now.fragments.len() == known.fragments.len())
}

impl Writer {
    async fn append(&self) -> Result<(), Error> {
        match self {
            Self::Ledger(writer) => writer.append("idle").await?.await.map(drop),
            Self::Log(_, writer) => writer.append("idle").await?.await.map(drop),
        }
    }

    /// Fences the writer. Returns whether it still had its ledger until then, and how many records can be read.
    async fn finish(self, session: &Session) -> Result<(bool, usize), Error> {
        match self {
            Self::Ledger(writer) => {
                let state = session.client.ledger_metadata(writer.id()).await?.state;
                let reader = session.client.recover_ledger(writer.id()).await?;
                let entries: Vec<_> = reader.read(..).try_collect().await?;
                Ok((state == LedgerState::Open, entries.len()))
            }
            Self::Log(log, writer) => {
                let is_fenced = matches!(writer.close().await, Err(Error::Fenced(_)));
                log.take_over().await?.close().await?;
                let records: Vec<_> = log.read(..).try_collect().await?;
                Ok((!is_fenced, records.len()))
            }
        }
    }

    /// Returns the writer's first ledger.
    fn ledger(&self) -> LedgerId {
        match self {
            Self::Ledger(writer) => writer.id(),
            Self::Log(_, writer) => LedgerId::new(writer.epoch()).unwrap(),
        }
    }

    fn name(&self) -> String {
        match self {
            Self::Ledger(writer) => format!("ledger {}", writer.id()),
            Self::Log(log, _) => format!("log {}", log.name()),
        }
    }
}
