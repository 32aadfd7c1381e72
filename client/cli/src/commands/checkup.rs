//! What `status` and `can-stop` share: evaluating the cluster's health, repeatedly with `--wait`.

use std::path::Path;
use std::time::Duration;

use inkfast::{Client, Error};
use inkfast_control::health::{Members, Severity};
use inkfast_metastore::RemoteMetastore;
use inkfast_wire::Backoff;
use tokio::time::Instant;

use crate::config::{self, User};
use crate::error::CommandError;
use crate::output::note;

/// The connections to a cluster that may be unavailable at first.
pub(super) struct Checkup<'a> {
    config: Option<&'a Path>,
    store: RemoteMetastore,
    client: Option<Client>,
}

/// The repetitions of a check.
pub(super) struct Wait {
    began: Instant,
    limit: Duration,
    backoff: Backoff,
    /// When the reason for waiting is printed next, counted from the beginning.
    next_note_after: Duration,
}

/// How often a wait prints its reason.
const NOTE_INTERVAL: Duration = Duration::from_secs(10);

impl<'a> Checkup<'a> {
    /// Reads the configuration. Sends nothing yet.
    pub(super) fn new(config: Option<&'a Path>) -> Result<Self, CommandError> {
        Ok(Self { config, store: config::metastore(User::HealthCheck, config)?, client: None })
    }

    /// Runs an evaluation. If it fails, returns the causes that can be found, followed by the error itself.
    pub(super) async fn read<T>(
        &mut self,
        evaluate: impl AsyncFnOnce(&Client, &RemoteMetastore) -> Result<T, Error>,
    ) -> Result<T, Vec<String>> {
        // The first call that can connect keeps its client for the later ones.
        let client = match self.client.take() {
            Some(client) => Ok(client),
            None => config::connect(User::HealthCheck, self.config).await,
        };
        let error = match client {
            Ok(client) => {
                let client = self.client.insert(client);
                match evaluate(client, &self.store).await {
                    Ok(evaluation) => return Ok(evaluation),
                    Err(error) => error.into(),
                }
            }
            Err(error) => error,
        };

        // If the metastore is unavailable, its members may still respond individually, and tell why.
        let mut causes = Vec::new();
        if matches!(&error, CommandError::Client(error) if error.is_metastore_unavailable())
            && let Ok(members) = Members::read(&self.store).await
        {
            for finding in members.findings() {
                if finding.severity == Severity::Unhealthy {
                    causes.push(finding.text);
                }
            }
        }
        causes.push(error.to_string());
        Err(causes)
    }
}

impl Wait {
    pub(super) fn new(limit: Option<Duration>) -> Self {
        Self {
            began: Instant::now(),
            limit: limit.unwrap_or_default(),
            backoff: Backoff::from_millis(200, 2000),
            next_note_after: Duration::ZERO,
        }
    }

    /// Waits before the next check, and now and then prints why. Returns false at once if the time is up.
    pub(super) async fn pause(&mut self, reasons: &[String]) -> bool {
        let waited = self.began.elapsed();
        if waited >= self.limit {
            return false;
        }
        if waited >= self.next_note_after {
            for reason in reasons {
                note(format_args!("waiting: {reason}"));
            }
            self.next_note_after = waited + NOTE_INTERVAL;
        }
        self.backoff.wait().await;
        true
    }
}

/// Fails with one line for each reason, if there is any.
pub(super) fn fail_with(mut reasons: Vec<String>) -> Result<(), CommandError> {
    let Some(last) = reasons.pop() else { return Ok(()) };
    for reason in reasons {
        note(format_args!("error: {reason}"));
    }
    Err(CommandError::Failed(last))
}
