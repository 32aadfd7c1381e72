//! The members whose addresses are known, and the connections to them.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use inkfast_wire::sync::Mutex;
use inkfast_wire::{Connection, Endpoint, Error as WireError, Frame, Remote, Role, Target};
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use crate::command::Answer;
use crate::error::Error;
use crate::messages::{Request, answer_from_frame, encode_request, status_from_frame};
use crate::status::{MemberReport, MemberStatus};
use crate::validation::check_address;

/// The most members that are remembered in addition to the configured ones.
const LEARNED_MAX: usize = 16;

/// The shortest and the longest deadline of a member's status in a search.
const PROBE_DEADLINE: (Duration, Duration) = (Duration::from_millis(400), Duration::from_secs(10));

/// The shortest interval between two reconnections to an address that leads to the wrong member.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// The known members: the configured ones, and others that they have named.
pub(super) struct Members {
    endpoint: Endpoint,
    pub(super) configured: Vec<Arc<Member>>,
    /// Describes the clusters of the configured members, if none could be chosen.
    pub(super) conflict: Mutex<Option<String>>,
    /// The member that was named last is at the end.
    learned: Mutex<Vec<Arc<Member>>>,
    /// The first choice for requests that any member can answer.
    pub(super) preferred: Mutex<Option<Arc<Member>>>,
}

/// An address at which a member should be.
pub(super) struct Member {
    address: String,
    pub(super) endpoint: Endpoint,
    remote: Remote,
    /// The last connection, which may be closed.
    connection: Mutex<Option<Connection>>,
    /// The id that the latest status of any member lists for this address.
    listed_id: Mutex<Option<Uuid>>,
    /// When a connection was last closed because it led to the wrong member.
    misdirected_at: Mutex<Option<Instant>>,
    /// Twice the time of the last [probe](Self::probe), within [`PROBE_DEADLINE`].
    probe_deadline: Mutex<Duration>,
    /// The outcome of the last request, for error messages.
    last_outcome: Mutex<Cow<'static, str>>,
}

impl Members {
    pub(super) fn new(endpoint: &Endpoint, addresses: Vec<String>) -> Self {
        // Several addresses may belong to different clusters, so the endpoint must not adopt the cluster of the first
        // member that responds.
        let member_endpoint =
            if addresses.len() > 1 { endpoint.undecided() } else { endpoint.clone() };
        let configured =
            addresses.into_iter().map(|address| Member::new(&member_endpoint, address));
        Self {
            endpoint: endpoint.clone(),
            configured: configured.collect(),
            conflict: Mutex::default(),
            learned: Mutex::default(),
            preferred: Mutex::default(),
        }
    }

    /// Returns whether the cluster is known, or is that of the only configured address.
    pub(super) fn is_settled(&self) -> bool {
        self.configured.len() <= 1 || self.endpoint.cluster().is_some()
    }

    /// Refuses members of other clusters from now on, and those with data from before a generation.
    pub(super) fn settle(&self, cluster: Uuid, generation: u64) {
        // Another client with the same endpoint may have chosen before.
        if self.endpoint.adopt_or_match_cluster(cluster) {
            self.endpoint.learn_generation(generation);
        }
    }

    /// Returns all members, the configured ones first.
    pub(super) fn all(&self) -> Vec<Arc<Member>> {
        self.configured.iter().chain(self.learned.lock().iter()).cloned().collect()
    }

    /// Returns the member at an address, and remembers a new one. Returns none if the address is not
    /// valid.
    ///
    /// A member is forgotten only when there are too many newer ones, not when it does not answer: it
    /// may be the only way back to the cluster.
    pub(super) fn at(&self, address: &str) -> Option<Arc<Member>> {
        let has_address = |member: &Arc<Member>| member.address == address;
        if let Some(member) = self.configured.iter().find(|member| has_address(member)) {
            return Some(member.clone());
        }

        let mut learned = self.learned.lock();
        // A known member moves to the end of the list, so that it is forgotten last.
        let member = match learned.iter().position(has_address) {
            Some(index) => learned.remove(index),
            None => {
                check_address(address).ok()?;
                if learned.len() >= LEARNED_MAX {
                    learned.remove(0);
                }
                Member::new(&self.endpoint, address.into())
            }
        };
        learned.push(member.clone());
        Some(member)
    }

    /// Describes the last outcome of each member, for error messages.
    pub(super) fn describe(&self) -> String {
        // If the addresses are evenly split between clusters, that explains every failure.
        if let Some(conflict) = &*self.conflict.lock() {
            return conflict.clone();
        }
        let members = self.all();
        let outcomes = members
            .iter()
            .map(|member| format!("{}: {}", member.address, member.last_outcome.lock()));
        let outcomes = outcomes.collect::<Vec<_>>().join("; ");
        if outcomes.is_empty() { "no address is configured".into() } else { outcomes }
    }
}

impl Member {
    /// Creates a member without connecting to it. Any metastore process at the address is accepted, whatever its id.
    fn new(endpoint: &Endpoint, address: String) -> Arc<Self> {
        let addresses = vec![address.clone()];
        let target = Target { role: Role::Metastore, instance: None, addresses };
        let (shortest_deadline, _) = PROBE_DEADLINE;
        Arc::new(Self {
            address,
            endpoint: endpoint.clone(),
            remote: Remote::new(endpoint, target),
            connection: Mutex::default(),
            listed_id: Mutex::default(),
            misdirected_at: Mutex::default(),
            probe_deadline: Mutex::new(shortest_deadline),
            last_outcome: Mutex::new("not contacted yet".into()),
        })
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Returns the connection, and connects if there is none.
    pub(super) async fn connection(&self) -> Result<Connection, WireError> {
        let connection = self.remote.connection().await?;
        *self.connection.lock() = Some(connection.clone());
        Ok(connection)
    }

    /// Notes the id that a status lists for this address.
    pub(super) fn note_listed_id(&self, id: Uuid) {
        *self.listed_id.lock() = Some(id);
    }

    /// Closes the connection if it leads to another member than the listed one. The next request then resolves the
    /// address again. The list may be outdated, so call it only if the member has refused to act as the leader, or has
    /// itself reported another address.
    ///
    /// For example, m0 and m1 restart, and m1 gets the IP address of m0. Until DNS has caught up, a connection to "m0"
    /// reaches m1, and keep-alives would hold it open forever. Once m0 leads, every redirect to it would end at m1.
    pub(super) fn disconnect_if_misdirected(&self) {
        let Some(connection) = self.connection.lock().clone() else { return };
        let Some(expected) = *self.listed_id.lock() else { return };
        let found = connection.peer().instance;
        if found == expected || connection.is_closed() {
            return;
        }

        let mut misdirected_at = self.misdirected_at.lock();
        if misdirected_at.is_some_and(|at| at.elapsed() < RECONNECT_INTERVAL) {
            return;
        }
        *misdirected_at = Some(Instant::now());
        drop(misdirected_at);
        tracing::info!(address = self.address, %expected, %found, "address leads to another metastore member, reconnecting");
        self.endpoint.close_misdirected(&connection);
    }

    /// Disconnects from a member whose own status shows that this address is another member's. Health checks would
    /// otherwise miss that member for as long as the connection lasts.
    fn check_responder(&self, status: &MemberStatus) {
        if status.address == self.address {
            return;
        }
        if let Some(listed) = status.members.iter().find(|member| member.address == self.address) {
            self.note_listed_id(listed.id);
            self.disconnect_if_misdirected();
        }
    }

    pub(super) async fn await_lookups(&self) {
        self.remote.await_lookups().await;
    }

    /// Returns whether the last connection is closed.
    pub(super) fn is_lost(&self) -> bool {
        self.connection.lock().as_ref().is_some_and(Connection::is_closed)
    }

    /// Fails if the member has closed the last connection with a denial.
    pub(super) fn check_not_denied(&self) -> Result<(), WireError> {
        match self.remote.close_reason() {
            Some(error) if error.denial().is_some() => Err(error),
            _ => Ok(()),
        }
    }

    /// Sends a request to this member, and returns its answer.
    pub(super) async fn request(
        &self,
        frame: Frame,
        deadline: Duration,
    ) -> Result<Result<Answer, Error>, WireError> {
        let answer = self.remote.request(frame, deadline).await?;
        answer_from_frame(answer).map_err(|why| WireError::Malformed { why })
    }

    /// Asks the member for its status, and returns the connection too. The deadline covers connecting.
    pub(super) async fn report(
        &self,
        deadline: Duration,
    ) -> Result<(Connection, MemberReport), WireError> {
        let expires_at = Instant::now() + deadline;
        let Ok(connected) = timeout(deadline, self.connection()).await else {
            return Err(self.remote.timeout_error(deadline));
        };
        let connection = connected?;

        let time_left = expires_at.saturating_duration_since(Instant::now());
        let answer = connection.request(encode_request(Request::Status), time_left).await?;
        let report = status_from_frame(answer).map_err(|why| WireError::Malformed { why })?;
        self.check_responder(&report.status);
        // The member names its release in the handshake, not in the status.
        let release = Some(connection.release().to_owned());
        Ok((connection, MemberReport { release, ..report }))
    }

    /// Like [`report`](Self::report), with a deadline that doubles until the member responds in time.
    pub(super) async fn probe(&self) -> Result<(Connection, MemberReport), WireError> {
        let deadline = *self.probe_deadline.lock();
        let started_at = Instant::now();
        let reported = self.report(deadline).await;
        let (shortest, longest) = PROBE_DEADLINE;
        *self.probe_deadline.lock() = (2 * started_at.elapsed()).clamp(shortest, longest);
        reported
    }

    /// Remembers the outcome of a request, for error messages.
    pub(super) fn note(&self, outcome: impl Into<Cow<'static, str>>) {
        let outcome = outcome.into();
        tracing::debug!(address = self.address, %outcome, "metastore member contacted");
        *self.last_outcome.lock() = outcome;
    }
}

#[cfg(test)]
mod tests {
    use inkfast_wire::{CertificateAuthority, Identity, Net};
    use tempfile::TempDir;
    use uuid::Uuid;

    use super::*;

    #[tokio::test]
    async fn members_named_last_are_remembered() {
        let certs = TempDir::new().unwrap();
        let authority = CertificateAuthority::open_or_create(certs.path(), "test").unwrap();
        authority.issue(Role::Client, None).unwrap();
        let identity = Identity::load(certs.path(), Role::Client, None).unwrap();
        let endpoint = Endpoint::client(&Net::Os, &identity, Uuid::new_v4(), None).unwrap();
        let members = Members::new(&endpoint, vec!["m:1".into()]);

        assert!(members.at("nowhere").is_none());
        let learned = members.at("m:2").unwrap();
        assert!(Arc::ptr_eq(&learned, &members.at("m:2").unwrap()), "it is remembered once");
        for port in 1..100 {
            members.at(&format!("m:{port}")).unwrap();
            assert!(Arc::ptr_eq(&learned, &members.at("m:2").unwrap()), "it was named again");
        }
        let all = members.all();
        assert_eq!((all.len(), all[0].address()), (1 + LEARNED_MAX, "m:1"));
        let latest = all[LEARNED_MAX - 1..].iter().map(|member| member.address());
        assert_eq!(latest.collect::<Vec<_>>(), ["m:99", "m:2"]);
    }
}
