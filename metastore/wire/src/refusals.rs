//! Rate-limited logging of refused connections.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use quinn::ConnectionError;
use tokio::time::Instant;

use crate::sync::Mutex;
use crate::{
    AUDIT, PeerName, denial,
    error::{
        BAD_CERTIFICATE, CERTIFICATE_EXPIRED, UNKNOWN_AUTHORITY, WRONG_SIGNATURE, is_tls_alert,
    },
    validity,
};

/// A refusal for the same reason and from the same machine is logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The most refusals that are logged in this time.
const LOGGED_MAX: usize = 64;

/// Logs refused connections, but not every retry of a client.
#[derive(Default)]
pub(crate) struct RefusalLog {
    /// When each refusal was logged last.
    logged: Mutex<HashMap<(IpAddr, String), Instant>>,
}

impl RefusalLog {
    pub(crate) fn log(&self, client: SocketAddr, why: &str) {
        if self.record_if_due(client.ip(), why) {
            tracing::warn!(%client, why, "connection refused");
        } else {
            tracing::debug!(%client, why, "connection refused again");
        }
    }

    /// Logs the refusal of an authenticated peer. A denial is an event of the audit log.
    pub(crate) fn log_peer(&self, peer: &PeerName, address: SocketAddr, reason: &str) {
        let Some(why) = denial(reason) else { return self.log(address, reason) };
        let PeerName { name, role, .. } = peer;
        if self.record_if_due(address.ip(), reason) {
            tracing::warn!(target: AUDIT, name, %role, %address, "connection refused: {why}");
        } else {
            tracing::debug!(%address, why, "connection refused again");
        }
    }

    /// Returns whether a refusal is to be logged as a warning. If so, records it as logged.
    fn record_if_due(&self, client: IpAddr, why: &str) -> bool {
        let mut recently_logged = self.logged.lock();
        recently_logged.retain(|_, logged_at| logged_at.elapsed() < LOG_INTERVAL);

        let refusal = (client, why.to_owned());
        // The limit keeps many different refusals from flooding the log and this map.
        let is_due = recently_logged.len() < LOGGED_MAX && !recently_logged.contains_key(&refusal);
        if is_due {
            recently_logged.insert(refusal, Instant::now());
        }
        is_due
    }
}

/// Returns why a client and this process do not accept each other's certificates. Returns none if the
/// connection has ended for another reason: mostly, the client has given up.
pub(crate) fn certificate_refusal(error: &ConnectionError) -> Option<String> {
    match error {
        // Our TLS layer has rejected the client. Its message shows whether the certificate was the cause.
        ConnectionError::TransportError(error) if is_tls_alert(error.code) => {
            Some(if error.reason.contains("certificate") {
                format!("the client's certificate {}", validity::explain_peer(&error.reason))
            } else {
                format!("the client's protocol is not valid: {}", error.reason)
            })
        }
        // The client's TLS layer has rejected us.
        ConnectionError::ConnectionClosed(close) if is_tls_alert(close.error_code) => {
            let why = match u64::from(close.error_code) {
                CERTIFICATE_EXPIRED => "expired or not yet valid by the client's clock".into(),
                UNKNOWN_AUTHORITY | WRONG_SIGNATURE => "the client trusts another CA".into(),
                BAD_CERTIFICATE => "the client expects another cluster or role".into(),
                _ => close.error_code.to_string(),
            };
            Some(format!("the client rejected this server's certificate: {why}"))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_logged_once_a_minute() {
        let log = RefusalLog::default();
        let [one, other] = [1, 2].map(|last| IpAddr::from([127, 0, 0, last]));
        assert!(log.record_if_due(one, "wrong cluster"));
        assert!(!log.record_if_due(one, "wrong cluster"));
        assert!(log.record_if_due(one, "wrong role"));
        assert!(log.record_if_due(other, "wrong cluster"));
        tokio::time::advance(LOG_INTERVAL).await;
        assert!(log.record_if_due(one, "wrong cluster"));
        for attempt in 1..LOGGED_MAX {
            assert!(log.record_if_due(one, &attempt.to_string()));
        }
        assert!(!log.record_if_due(one, "one more"));
    }
}
