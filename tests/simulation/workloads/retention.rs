//! Clients with random permissions write a few small logs, and change everything that decides about their deletion.

use std::future::pending;
use std::time::Duration;

use inkfast::{Error, Log, LogOptions, LogWriter};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{RETRY_PAUSE, Session, connect};
use crate::audit::guard::has_stalled;
use crate::audit::{Audit, Rights};
use crate::cluster::{Configs, Shape};
use crate::oracle::Oracle;
use crate::world::{current_machine, elapsed};

pub(crate) mod check;
mod forgeries;
mod requests;

pub(crate) use requests::any_age;

/// One name is a prefix of another, and one looks like the key of another. The first log is often trimmed and deleted.
pub(crate) const NAMES: [&str; 3] = ["app", "app-2", "logs/app"];

/// A client and one of the logs.
#[derive(Clone)]
struct User {
    session: Session,
    audit: Audit,
    /// The name in the client's certificate.
    name: String,
    log: &'static str,
    rights: Rights,
}

/// Runs a client's process. Once the work is over, its writers are closed or stay idle.
pub(crate) async fn run(
    configs: Configs,
    oracle: Oracle,
    audit: Audit,
    machine: usize,
    shape: Shape,
) {
    let Some(client) = connect(configs.client.clone(), &oracle, machine).await else { return };
    let (session, name) = (Session { client, configs, oracle, machine, shape }, current_machine());
    let mut tasks = JoinSet::new();
    for log in NAMES {
        let rights = audit.history().rights(&name, log);
        let user = User {
            session: session.clone(),
            audit: audit.clone(),
            name: name.clone(),
            log,
            rights,
        };
        if rights.write {
            tasks.spawn(user.clone().write());
        }
        tasks.spawn(user.clone().send_requests());
        tasks.spawn(user.clone().move_cursors());
        tasks.spawn(user.send_forgeries());
    }
    tasks.join_all().await;
}

impl User {
    fn log(&self) -> Log {
        self.session.client.log(self.log)
    }

    /// Waits for up to this long. Returns whether the workload continues.
    async fn goes_on(&self, pause_ms_max: u64) -> bool {
        sleep(Duration::from_millis(fastrand::u64(..pause_ms_max))).await;
        !self.session.oracle.is_over()
    }

    /// Like [`goes_on`](Self::goes_on), but may end when a trim of the log stalls, so that the client races with it.
    async fn goes_on_or_races(&self, pause_ms_max: u64) -> bool {
        let (since, races) = (elapsed(), fastrand::bool());
        let until = since + Duration::from_millis(fastrand::u64(..pause_ms_max));
        while elapsed() < until && !(races && has_stalled(self.log, since)) {
            sleep(RETRY_PAUSE).await;
        }
        !self.session.oracle.is_over()
    }

    /// Checks that a permission covers every step of its operation.
    fn check<T>(&self, what: &str, is_permitted: bool, outcome: &Result<T, Error>) {
        let Self { session: Session { oracle, .. }, name, log, rights, .. } = self;
        tracing::info!(log, what, error = ?outcome.as_ref().err(), "request");
        match outcome {
            Err(error) if error.is_permission_denied() && is_permitted => {
                oracle.violation(format!("{name} with {rights:?} cannot {what} {log}: {error}"));
            }
            Err(error) if error.is_permission_denied() => oracle.count("calls denied"),
            _ => {}
        }
    }

    async fn write(self) {
        while self.goes_on(1000).await {
            let options = LogOptions::default()
                .with_segment_bytes(fastrand::u64(1..if self.log == NAMES[0] { 40 } else { 200 }))
                .with_segment_age(Duration::from_secs([2, 3600][fastrand::usize(..2)]));
            let taken = self.log().with_options(options).take_over().await;
            self.check("take over", true, &taken);
            let Ok(writer) = taken else { continue };
            tokio::select! {
                error = writer.closed() => self.check::<()>("write", true, &Err(error)),
                () = self.append_and_idle(&writer) => {}
            }
            if fastrand::bool() {
                self.check("close", true, &writer.close().await);
            } else {
                drop(writer);
            }
            // Sometimes long enough for a bookie to recover the segment.
            self.goes_on(if fastrand::u8(..8) == 0 { 25_000 } else { 1 }).await;
        }
    }

    async fn append_and_idle(&self, writer: &LogWriter) {
        let until = elapsed() + Duration::from_millis(fastrand::u64(..15_000));
        while elapsed() < until && self.goes_on(1000).await {
            let appended = async { writer.append(vec![b'.'; fastrand::usize(1..40)]).await?.await };
            let confirmed = appended.await;
            self.check("append to", true, &confirmed);
            let Ok(position) = confirmed else { return };
            self.audit.history().confirm(writer.epoch(), position);
        }
        if !self.goes_on(4000).await && fastrand::bool() {
            pending::<()>().await;
        }
    }
}
