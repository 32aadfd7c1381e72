//! Leader discovery, shared by all requests of a client.
//!
//! The known leader changes when it responds that it is not the leader, when its connection is
//! lost, or when a member reports the leader of a later term. While a request has no leader, or has
//! waited too long for a response, one task polls all members for their status. Requests only wait
//! for its result, so ten thousand of them cause no more polling than one.
//!
//! That task is the *search*, and each of its status requests is a *probe*. A *refusal* is a connection that fails for
//! a permanent reason, such as a wrong certificate. A *denial* is a member's statement that this process is blocked.
//! The members are *settled* once it is clear which cluster this client uses.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

use inkfast_wire::sync::Mutex;
use inkfast_wire::{Connection, Error as WireError};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::members::{Member, Members};
use super::overload::Overload;
use super::{AbortOnDrop, REFUSALS_MAX, jittered};
use crate::error::Error;
use crate::status::MemberStatus;

/// How long the leader may take for an answer before the search for another begins.
const PROBE_AFTER: Duration = Duration::from_millis(400);
/// The interval between two polling rounds, at the start of a search and after some seconds. Jitter makes it up to
/// twice as long.
const PROBE_INTERVAL: (Duration, Duration) =
    (Duration::from_millis(100), Duration::from_millis(500));

/// Finds the leader among the members.
pub(super) struct Leader {
    pub(super) members: Members,
    known: watch::Sender<KnownLeader>,
    search: Mutex<Search>,
    /// The reason, if the search was last given up because the members deny this process access.
    denial: Mutex<Option<String>>,
    /// The era of the latest commit.
    pub(super) era: AtomicU64,
    pub(super) overload: Overload,
}

/// The leader, as far as it is known.
enum KnownLeader {
    Member {
        member: Arc<Member>,
        /// A term in which it leads; it may lead in later ones too. None if it is a guess.
        term: Option<u64>,
    },
    /// The cluster is not known yet.
    NoCluster,
    /// No leader is known.
    Unknown,
    /// No leader is known, and the members refuse our connections.
    Refused {
        /// When the oldest probe was sent that a member has denied. It says nothing about later requests, for which
        /// the client may have been unblocked.
        oldest_probe_at: Option<Instant>,
    },
}

/// The failures of the last requests to the members, by their addresses.
#[derive(Default)]
pub(super) struct Refusals {
    /// Since when members refuse our connections.
    since: BTreeMap<String, Instant>,
    errors: BTreeMap<String, WireError>,
    /// When each probe of a search was sent whose denial is in `errors`.
    denied_probes_sent_at: BTreeMap<String, Instant>,
}

/// The search for the leader, which may be running.
struct Search {
    /// The task. It is held by the requests that need it, and ends with the last of them.
    running: Weak<AbortOnDrop>,
    /// When the next round may begin.
    next: Instant,
}

impl Leader {
    /// Begins with the guess that the first configured member leads, if the cluster is known.
    pub(super) fn new(members: Members) -> Self {
        let known = match members.all().into_iter().next() {
            Some(_) if !members.is_settled() => KnownLeader::NoCluster,
            // A guess has no term, so any status that names a leader replaces it.
            Some(member) => KnownLeader::Member { member, term: None },
            None => KnownLeader::Unknown,
        };
        let search = Search { running: Weak::new(), next: Instant::now() };
        Self {
            members,
            known: watch::Sender::new(known),
            search: Mutex::new(search),
            denial: Mutex::default(),
            era: AtomicU64::new(0),
            overload: Overload::default(),
        }
    }

    /// Returns the known leader.
    pub(super) fn current(&self) -> Option<Arc<Member>> {
        self.known.borrow().member().cloned()
    }

    /// Returns whether it is useless to wait for a leader: every member refuses our connections, or
    /// no address is known.
    pub(super) fn is_refused(&self) -> bool {
        self.known.borrow().is_refused() || self.members.all().is_empty()
    }

    /// Returns the error of a request for which it is useless to wait, if the cause is a denial.
    pub(super) fn denial(&self) -> Option<Error> {
        self.denial.lock().as_deref().map(Error::denied)
    }

    /// Waits until the cluster is known. Returns false if it is useless to wait.
    pub(super) async fn find_cluster(self: &Arc<Self>) -> bool {
        if self.members.is_settled() {
            return true;
        }
        let _search = self.keep_searching();
        let mut known = self.known.subscribe();
        let found = known.wait_for(|known| !matches!(known, KnownLeader::NoCluster)).await;
        found.is_ok_and(|known| !known.is_refused())
    }

    /// Waits until a leader is known. Returns none if no address is known, or if the search gives up.
    pub(super) async fn find(self: &Arc<Self>) -> Option<Arc<Member>> {
        if let Some(member) = self.current() {
            return Some(member);
        }
        if self.members.all().is_empty() {
            return None;
        }

        let called_at = Instant::now();
        // The search runs as long as this handle is held.
        let _search = self.keep_searching();
        let mut known = self.known.subscribe();
        let ends_wait = |known: &KnownLeader| match known {
            KnownLeader::Member { .. } => true,
            // A denial from before this call does not count, because the block may have been lifted since.
            KnownLeader::Refused { oldest_probe_at } => {
                oldest_probe_at.is_none_or(|at| at >= called_at)
            }
            KnownLeader::Unknown | KnownLeader::NoCluster => false,
        };
        known.wait_for(ends_wait).await.ok()?.member().cloned()
    }

    /// Awaits `work`, a request to `member`, which is believed to lead. If the request is slow, searches for the leader
    /// meanwhile. Returns none if another leader is found before the request ends.
    pub(super) async fn unless_leader_moves<T>(
        self: &Arc<Self>,
        member: &Arc<Member>,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut work = pin!(work);
        // A lost leader may come back, but another one is more likely: search at once.
        let patience = if member.is_lost() { Duration::ZERO } else { PROBE_AFTER };
        if let Ok(done) = timeout(patience, &mut work).await {
            return Some(done);
        }

        member.note("no response yet");
        let _search = self.keep_searching();
        tokio::select! {
            biased;
            done = &mut work => Some(done),
            () = self.moved(member) => None,
        }
    }

    /// Waits until another member is known to lead.
    pub(super) async fn moved(&self, member: &Arc<Member>) {
        let other =
            |known: &KnownLeader| known.member().is_some_and(|leads| !Arc::ptr_eq(leads, member));
        // It cannot fail: the sender is in `self`.
        let _ = self.known.subscribe().wait_for(other).await;
    }

    /// Handles the answer of a member that it does not lead. It may have named the leader.
    pub(super) fn redirect(&self, responder: &Arc<Member>, leader_address: Option<&str>) {
        responder.note(match leader_address {
            Some(address) => format!("not the leader, redirects to {address}").into(),
            None => std::borrow::Cow::from("not the leader, and no leader is known"),
        });
        responder.disconnect_if_misdirected();
        let named_leader = leader_address.and_then(|address| self.members.at(address));
        // A redirect to the responder itself counts as naming no leader.
        let named_leader =
            named_leader.filter(|named_leader| !Arc::ptr_eq(named_leader, responder));
        self.known.send_if_modified(|known| {
            // A redirect has no term. Keeping the old one prevents a status of that term from undoing the redirect.
            let term = match &*known {
                KnownLeader::Member { member, term } if Arc::ptr_eq(member, responder) => *term,
                // Another leader was found in the meantime, so the redirect is outdated.
                KnownLeader::Member { .. } => return false,
                KnownLeader::Unknown | KnownLeader::NoCluster | KnownLeader::Refused { .. } => None,
            };
            *known = match named_leader {
                Some(member) => KnownLeader::Member { member, term },
                None => KnownLeader::Unknown,
            };
            true
        });
    }

    /// Handles a request without an answer: the member no longer counts as the leader, unless its
    /// connection still works and only the stream was lost.
    pub(super) fn fail(
        &self,
        failed_member: &Arc<Member>,
        connection: Option<&Connection>,
        error: &WireError,
    ) {
        failed_member.note(error.to_string());
        let is_connected = connection.is_some_and(|connection| !connection.is_closed());
        if is_connected && matches!(error, WireError::Lost { .. }) {
            return;
        }

        self.known.send_if_modified(|known| {
            let was_leader =
                known.member().is_some_and(|member| Arc::ptr_eq(member, failed_member));
            if was_leader {
                *known = KnownLeader::Unknown;
            }
            was_leader
        });
    }

    /// Learns members and the leader from a member's status.
    pub(super) fn on_status(&self, status: &MemberStatus) {
        for listed in &status.members {
            // Looking up an address remembers it.
            if let Some(member) = self.members.at(&listed.address) {
                member.note_listed_id(listed.id);
            }
        }
        // A known leader would end the choice of the cluster, which may be another one.
        if !self.members.is_settled() {
            return;
        }

        let reported_leader = status.leader_address().and_then(|address| self.members.at(address));
        let Some(reported_leader) = reported_leader else { return };
        // The closure returns whether to wake the waiting requests, which a new term alone does not need.
        self.known.send_if_modified(|known| {
            if let KnownLeader::Member { member, term } = known {
                // Only a later term overrides the known leader. A mere guess has no term, and is always overridden.
                if term.is_some_and(|term| status.term <= term) {
                    return false;
                }
                *term = Some(status.term);
                let has_leader_changed = !Arc::ptr_eq(member, &reported_leader);
                *member = reported_leader;
                return has_leader_changed;
            }
            *known = KnownLeader::Member { member: reported_leader, term: Some(status.term) };
            true
        });
    }

    /// Searches for the leader, at least as long as the returned task is held.
    fn keep_searching(self: &Arc<Self>) -> Arc<AbortOnDrop> {
        let mut search = self.search.lock();
        if let Some(running) = search.running.upgrade()
            && !running.0.is_finished()
        {
            return running;
        }

        // A new search forgets that the last one was given up.
        self.known.send_if_modified(|known| {
            if !known.is_refused() {
                return false;
            }
            *known = if self.members.is_settled() {
                KnownLeader::Unknown
            } else {
                KnownLeader::NoCluster
            };
            true
        });

        // Only the callers hold the task, so it is aborted when the last of them drops it.
        let running = Arc::new(AbortOnDrop(tokio::spawn(self.clone().search())));
        search.running = Arc::downgrade(&running);
        running
    }

    /// Chooses the cluster if it is not known yet. Then asks all members for their status, round after round, with at
    /// most one outstanding probe for each.
    async fn search(self: Arc<Self>) {
        if self.members.is_settled() {
            self.begin_without_leader();
        } else if !self.choose_cluster().await {
            return;
        }

        let started_at = Instant::now();
        // This time outlives the search, so that many short searches poll no faster than a long one.
        let mut next_round_at = self.search.lock().next;
        let mut probes = JoinSet::new();
        let mut outstanding = BTreeSet::new();
        let mut refusals = Refusals::default();
        loop {
            tokio::select! {
                () = sleep_until(next_round_at) => {
                    next_round_at = Instant::now() + probe_interval(started_at);
                    self.search.lock().next = next_round_at;
                    for member in self.members.all() {
                        if outstanding.insert(member.address().to_owned()) {
                            probes.spawn(async move {
                                let sent_at = Instant::now();
                                let answer = member.probe().await;
                                (member, sent_at, answer)
                            });
                        }
                    }
                }
                Some(Ok((member, sent_at, answer))) = probes.join_next() => {
                    outstanding.remove(member.address());
                    refusals.note_probe(&member, sent_at, answer.as_ref().err());
                    match answer {
                        Ok((_, report)) => self.note_status(&member, &report.status),
                        Err(error) => member.note(error.to_string()),
                    }

                    // Giving up only fails the waiting requests. The search continues while any request holds it.
                    self.give_up_if_refused(&refusals);
                }
            }
        }
    }

    fn note_status(&self, member: &Member, status: &MemberStatus) {
        member.note(match status.leader_address() {
            Some(address) => format!("reports leader {address} in term {}", status.term),
            None => format!("reports no leader in term {}", status.term),
        });
        self.on_status(status);
    }

    /// Ends the waiting for a leader if every member has refused our connections for a while, or if the members
    /// deny this process access. Returns whether either is the case.
    pub(super) fn give_up_if_refused(&self, refusals: &Refusals) -> bool {
        if let Some(why) = refusals.denial(&self.members.all()) {
            // The denial fails only requests that were waiting when the oldest denied probe was sent. For later
            // requests, the block may have been lifted.
            let oldest_probe_at = refusals.denied_probes_sent_at.values().min().copied();
            self.give_up_with(Some(why.to_owned()), oldest_probe_at);
            return true;
        }

        // Refusals for a short time are normal during a certificate rotation.
        let has_refused_too_long = |member: &Arc<Member>| {
            refusals
                .since
                .get(member.address())
                .is_some_and(|since| since.elapsed() >= REFUSALS_MAX)
        };
        let all_refuse = self.members.all().iter().all(has_refused_too_long);
        if all_refuse {
            self.give_up();
        }
        all_refuse
    }

    /// Fails all requests that wait for a leader, for another reason than a denial.
    pub(super) fn give_up(&self) {
        self.give_up_with(None, None);
    }

    /// Stores the reason of a denial, if any. Unless a leader is known, tells the waiting requests that the members
    /// refuse this process. With `oldest_probe_at`, requests that began to wait for a leader later keep waiting.
    fn give_up_with(&self, denial: Option<String>, oldest_probe_at: Option<Instant>) {
        *self.denial.lock() = denial;
        self.known.send_if_modified(|known| {
            let has_no_leader = known.member().is_none();
            if has_no_leader {
                *known = KnownLeader::Refused { oldest_probe_at };
            }
            has_no_leader
        });
    }

    /// Notes that the cluster is known, and its leader not yet.
    pub(super) fn begin_without_leader(&self) {
        self.known.send_if_modified(|known| {
            let had_none = matches!(known, KnownLeader::NoCluster);
            if had_none {
                *known = KnownLeader::Unknown;
            }
            had_none
        });
    }
}

impl KnownLeader {
    fn member(&self) -> Option<&Arc<Member>> {
        match self {
            Self::Member { member, .. } => Some(member),
            Self::NoCluster | Self::Unknown | Self::Refused { .. } => None,
        }
    }

    const fn is_refused(&self) -> bool {
        matches!(self, Self::Refused { .. })
    }
}

impl Refusals {
    /// Records the outcome of the latest request to a member. `None` is a success, which clears its earlier failure.
    pub(super) fn note(&mut self, member: &Member, error: Option<&WireError>) {
        let address = member.address();
        if error.is_some_and(is_refusal) {
            // Consecutive refusals keep the time of the first.
            self.since.entry(address.to_owned()).or_insert_with(Instant::now);
        } else {
            self.since.remove(address);
        }
        match error {
            Some(error) => self.errors.insert(address.to_owned(), error.clone()),
            None => self.errors.remove(address),
        };
    }

    fn note_probe(&mut self, member: &Member, sent_at: Instant, error: Option<&WireError>) {
        self.note(member, error);
        match error.and_then(WireError::denial) {
            Some(_) => self.denied_probes_sent_at.insert(member.address().to_owned(), sent_at),
            None => self.denied_probes_sent_at.remove(member.address()),
        };
    }

    /// Returns the reason if a member denies this process access, and no other serves it. One denial is not
    /// enough: a member that lags may not know that a block was lifted.
    pub(super) fn denial(&self, members: &[Arc<Member>]) -> Option<&str> {
        let mut denial = None;
        for member in members {
            // A member without an error may still serve this process, so the whole result is then `None`.
            let error = self.errors.get(member.address())?;
            if denial.is_none() {
                denial = error.denial();
            }
        }
        denial
    }
}

/// Returns the time until the next round of a search. It grows once a normal failover would be over.
pub(super) fn probe_interval(search_started_at: Instant) -> Duration {
    let (shortest, longest) = PROBE_INTERVAL;
    jittered((search_started_at.elapsed() / 20).clamp(shortest, longest))
}

/// Returns whether the peer refuses our connections permanently. A busy member refuses them only
/// temporarily.
pub(super) fn is_refusal(error: &WireError) -> bool {
    matches!(error, WireError::Refused { temporary: false, .. } | WireError::WrongPeer { .. })
}
