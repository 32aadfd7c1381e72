//! The client of a running metastore.
//!
//! [`members`] holds the addresses and connections, [`cluster_choice`] determines which cluster
//! they belong to, [`leader`] discovers the leader, and [`request`] sends and retries requests.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use inkfast_wire::{Backoff, Endpoint, Window};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use crate::Metastore;
use crate::command::{Answer, Operation};
use crate::error::Error;
use crate::keys::{KeyValue, LeaseId, Page, Scan, Version};
use crate::messages::{Request, WatchOptions};
use crate::state::REMEMBERED_MS;
use crate::status::{MemberReport, MemberStatus};
use crate::transaction::{Transaction, Write};
use crate::validation::{check_address, check_key, check_operation, check_scan};
use crate::watch::Watch;

mod backup;
mod cluster_choice;
mod feed;
mod gets;
mod leader;
mod members;
mod overload;
mod relay;
mod request;
mod watch;

pub use backup::Backup;
use feed::Feed;
use gets::Gets;
use leader::Leader;
use members::{Member, Members};
use relay::Relays;
use watch::{RemoteWatch, WatchContext};

/// How many requests of a client are in flight, and how many more of its background work.
const WINDOW: usize = 128;
const BACKGROUND_WINDOW: usize = 8;
/// The same for requests that read keys. Each has up to 256.
const GETS_WINDOW: usize = 4;
const BACKGROUND_GETS_WINDOW: usize = 1;
/// The timeout of a change of the members. A new member receives the whole state first.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a member's status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest time for retries of a write. The metastore remembers the answer for twice as long, so
/// that it recognises every retry.
const WRITE_TIMEOUT_MAX: Duration = Duration::from_millis(REMEMBERED_MS / 2);
/// How many rounds [`RemoteMetastore::status`] makes. Each asks the members that the last one named.
const STATUS_ROUNDS: usize = 3;
/// The first interval between two log lines about a metastore that is unavailable.
const WAIT_MIN: Duration = Duration::from_secs(1);
/// The longest interval between two such lines.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// A key that is read only to get an answer of the leader.
const UNUSED_KEY: &str = "leader";
/// The backoff before a request is retried. It stays short, because a failover waits for it.
const BACKOFF: Backoff = Backoff::from_millis(50, 100);
/// How long all members may refuse our connections before requests fail. A short time is normal
/// while certificates are replaced.
const REFUSALS_MAX: Duration = Duration::from_secs(1);

/// The client of a metastore with one or more members.
///
/// Requests go to the leader, which the client discovers automatically: it needs the address of one
/// member, and learns the others. If the leader does not respond for 0.4 s, the client asks all
/// members for the new one.
///
/// A request that gets no response is retried until the timeout, and a write for at most 30 s.
/// Retries have the same request id, so the metastore applies a write only once. The time in which a large request or
/// response crosses the link does not count towards the timeout, but it does towards those 30 s.
///
/// At most 128 requests are in flight, and further ones wait in the client. That wait counts towards their timeout
/// only while the metastore responds to none. Reads of keys wait sooner, and then share a request.
/// Keep-alives never wait. If the leader refuses a request as
/// [busy](Error::busy), all requests back off together.
///
/// If the members that respond close the connections because this process is blocked, requests fail at once
/// with a [denial](Error::denial). A write that may have been applied fails with [`Error::TimedOut`] instead.
///
/// A watch resumes at the new leader, and fails with [`Error::Unavailable`] if there is none within
/// the timeout. Beyond 128 watches, those with the same text up to the first slash share one watch on
/// the leader, and wait for a leader without a timeout. A client can have 10,000 watches on the leader.
/// While it has any, it sends the leader a heartbeat every 0.5 to 1 s.
pub struct RemoteMetastore {
    endpoint: Endpoint,
    leader: Arc<Leader>,
    watches: Arc<WatchContext>,
    relays: Arc<Relays>,
    feed: Option<Arc<Feed>>,
    window: Arc<Window>,
    gets: Arc<Gets>,
    timeout: Duration,
}

impl RemoteMetastore {
    /// Creates a client. `addresses` lists some of the members, as `host:port`. The first request
    /// connects.
    ///
    /// `timeout` applies to each request, including its retries.
    pub fn new(endpoint: &Endpoint, addresses: Vec<String>, timeout: Duration) -> Self {
        let leader = Arc::new(Leader::new(Members::new(endpoint, addresses)));
        let window = Arc::new(Window::new(WINDOW));
        let relays = Arc::default();
        let watches = Arc::new(WatchContext::new(leader.clone(), window.clone(), timeout));
        let gets = Gets::new(&leader, GETS_WINDOW, timeout);
        Self {
            endpoint: endpoint.clone(),
            leader,
            watches,
            relays,
            feed: None,
            window,
            gets,
            timeout,
        }
    }

    /// Lets all watches share one watch of the whole store, which omits the keys with the prefix `except`. So may a watch
    /// of a shorter prefix. Watches among these keys go to the leader as before.
    #[doc(hidden)]
    #[must_use]
    pub fn with_feed(mut self, except: &str) -> Self {
        self.feed = Some(Arc::new(Feed::new(self.watches.clone(), except)));
        self
    }

    /// Returns a client for background work, which shares this one's connections. It has a small window of its own, so
    /// that it takes little of a busy metastore, and delays no request of this client.
    /// A window limits the requests in flight.
    #[must_use]
    pub fn for_background(&self) -> Self {
        Self {
            endpoint: self.endpoint.clone(),
            leader: self.leader.clone(),
            watches: self.watches.clone(),
            relays: self.relays.clone(),
            feed: self.feed.clone(),
            window: Arc::new(Window::new(BACKGROUND_WINDOW)),
            gets: Gets::new(&self.leader, BACKGROUND_GETS_WINDOW, self.timeout),
            timeout: self.timeout,
        }
    }

    /// Waits, without a timeout, until the metastore has a leader that responds. Logs the reason
    /// while it waits.
    ///
    /// Fails only if waiting cannot help: every member refuses this process's connections, the
    /// addresses are evenly split between clusters, or `addresses` is empty.
    pub async fn wait_until_available(&self) -> Result<(), Error> {
        self.wait_logging("metastore unavailable, waiting").await
    }

    /// Like [`wait_until_available`](Self::wait_until_available), with another message for the log.
    #[doc(hidden)]
    pub async fn wait_logging(&self, message: &str) -> Result<(), Error> {
        let started_at = Instant::now();
        let mut timeout = WAIT_MIN;
        loop {
            // The key does not matter: only a leader responds to a read that must not be stale.
            let request = Request::Get { key: UNUSED_KEY.into(), stale: false };
            match self.leader.ask(&self.window, request, timeout).await {
                Err(Error::Unavailable { why: members }) if !self.leader.is_refused() => {
                    let waited = started_at.elapsed();
                    tracing::warn!(members, ?waited, "{message}");
                }
                outcome => return outcome.map(drop),
            }

            // Each failed attempt logs one line, so longer attempts keep a long outage from flooding the log.
            timeout = WAIT_MAX.min(2 * timeout);
        }
    }

    /// Returns the addresses that the client was created with.
    #[doc(hidden)]
    pub fn configured_addresses(&self) -> Vec<String> {
        self.leader.members.configured.iter().map(|member| member.address().to_owned()).collect()
    }

    /// Returns the release of the member at an address, such as `0.2.0`. Returns `None` if the member
    /// cannot be reached within 2 s.
    pub async fn release(&self, address: &str) -> Option<String> {
        let member = self.leader.members.all().into_iter().find(|it| it.address() == address)?;
        let connection = timeout(STATUS_TIMEOUT, member.connection()).await.ok()?.ok()?;
        Some(connection.release().to_owned())
    }

    /// Returns each member's address with its status, or with an error if it did not respond within
    /// 2 s. Includes members that were discovered through others.
    pub async fn status(&self) -> Vec<(String, Result<MemberStatus, Error>)> {
        let reports = self.reports().await.into_iter();
        reports.map(|(address, report)| (address, report.map(|report| report.status))).collect()
    }

    /// Asks the member at an address for its report, once. Fails if it does not respond within 2 s.
    #[doc(hidden)]
    pub async fn report(&self, address: &str) -> Result<MemberReport, Error> {
        check_address(address)?;
        // Choose among the clusters of the configured addresses first. Otherwise the handshake with this one member
        // could determine the cluster.
        let _ = timeout(STATUS_TIMEOUT, self.leader.find_cluster()).await;
        let invalid = || Error::bad_request(format!("{address:?} is not a valid address"));
        let member = self.leader.members.at(address).ok_or_else(invalid)?;
        report_of(&member).await
    }

    /// Like [`status`](Self::status), with each member's release and readiness.
    #[doc(hidden)]
    pub async fn reports(&self) -> Vec<(String, Result<MemberReport, Error>)> {
        let mut reports = Vec::<(String, Result<MemberReport, Error>)>::new();
        // A timeout is ignored, because the error of each member below is more informative.
        let _ = timeout(STATUS_TIMEOUT, self.leader.find_cluster()).await;
        if let Some(conflict) = &*self.leader.members.conflict.lock() {
            return vec![("all addresses".to_owned(), Err(Error::unavailable(conflict.clone())))];
        }

        // A status may name members that were unknown. `on_status` remembers them, and the next round asks them.
        for _ in 0..STATUS_ROUNDS {
            // A member that was asked at one address may advertise another, where it need not be asked again.
            let was_asked = |address: &str| {
                reports.iter().any(|(asked_address, answer)| {
                    asked_address == address
                        || answer.as_ref().is_ok_and(|report| report.status.address == address)
                })
            };
            let mut requests = JoinSet::new();
            for member in self.leader.members.all() {
                if !was_asked(member.address()) {
                    requests.spawn(async move {
                        (member.address().to_owned(), report_of(&member).await)
                    });
                }
            }

            let mut answers = requests.join_all().await;
            answers.sort_by(|(one, _), (other, _)| one.cmp(other));
            for (address, answer) in answers {
                if let Ok(report) = &answer {
                    self.leader.on_status(&report.status);
                }
                reports.push((address, answer));
            }
        }
        reports
    }

    /// Adds the member at an address as a voter. It must belong to this cluster, and first receives
    /// the whole state. Does nothing if it is already a voter.
    ///
    /// Fails with [`Error::TimedOut`] if that takes longer than 60 s. The state transfer continues:
    /// call this again to wait for it.
    pub async fn add_member(&self, address: &str) -> Result<(), Error> {
        check_address(address)?;
        self.change_members(Request::AddMember { address: address.into(), id: None }).await
    }

    /// Like [`add_member`](Self::add_member), but fails if the member at the address has another
    /// id.
    pub async fn join(&self, id: Uuid, address: &str) -> Result<(), Error> {
        check_address(address)?;
        self.change_members(Request::AddMember { address: address.into(), id: Some(id) }).await
    }

    /// Changes a member's address, and waits up to 60 s for it to respond there. Fails if `id` is
    /// not a member, for example because it was removed.
    pub async fn move_member(&self, id: Uuid, address: &str) -> Result<(), Error> {
        check_address(address)?;
        self.change_members(Request::MoveMember { address: address.into(), id: Some(id) }).await
    }

    /// Removes a member within 60 s, whether it is running or not. A leader transfers its
    /// leadership first. Fails for the last voter, for an id that is not a member, and if the
    /// responding voters would not form a majority.
    pub async fn remove_member(&self, id: Uuid) -> Result<(), Error> {
        if !self.has_member(id).await? {
            return Err(Error::bad_request(format!(
                "no member has the id {id}: `inkfast metastore status` lists all members"
            )));
        }
        match self.change_members(Request::RemoveMember(id)).await {
            // If the response to the removal is lost, the retry is rejected because the member is already gone.
            Err(Error::BadRequest { .. }) if !self.has_member(id).await? => Ok(()),
            done => done,
        }
    }

    /// Transfers leadership to a voter, and waits up to 60 s for it to become the leader.
    pub async fn transfer_leader(&self, id: Uuid) -> Result<(), Error> {
        self.change_members(Request::TransferLeader(id)).await
    }

    /// Starts a backup of the whole store at its current revision.
    pub async fn backup(&self) -> Result<Backup, Error> {
        self.find_leader().await?;
        Backup::begin(&self.leader, &self.window).await
    }

    async fn change_members(&self, request: Request) -> Result<(), Error> {
        self.find_leader().await?;
        self.leader.ask(&self.window, request, MEMBERSHIP_TIMEOUT).await?.done()
    }

    /// Returns whether the leader has a member with this id.
    async fn has_member(&self, id: Uuid) -> Result<bool, Error> {
        self.find_leader().await?;
        let status = self.call(Request::Status).await?.status()?;
        Ok(status.members.iter().any(|member| member.id == id))
    }

    /// Fails after the usual timeout if there is no leader, before a request with a longer one.
    async fn find_leader(&self) -> Result<(), Error> {
        self.get(UNUSED_KEY).await.map(|_| ())
    }

    /// Validates a write, and sends it to the leader with a new request id, which its retries share.
    async fn change(&self, operation: Operation) -> Result<Answer, Error> {
        check_operation(&operation)?;
        let id = Uuid::new_v4();
        if let Operation::Commit(transaction) = &operation {
            let key = transaction.writes.first().map(Write::key);
            tracing::debug!(request = %id, key, "transaction requested");
        }

        // Retries must end while the metastore still remembers the id. A later one would be applied again.
        let request = Request::Change { request: id, operation };
        self.leader.ask(&self.window, request, self.timeout.min(WRITE_TIMEOUT_MAX)).await
    }

    async fn call(&self, request: Request) -> Result<Answer, Error> {
        self.leader.ask(&self.window, request, self.timeout).await
    }

    async fn call_any(&self, request: Request) -> Result<Answer, Error> {
        match self.leader.ask_any(request, self.timeout).await {
            Err(Error::Refused { why }) => Err(Error::Unavailable { why }),
            responded => responded,
        }
    }
}

#[async_trait]
impl Metastore for RemoteMetastore {
    async fn get(&self, key: &str) -> Result<Option<KeyValue>, Error> {
        check_key(key)?;
        self.gets.get(key).await
    }

    async fn scan(&self, scan: Scan) -> Result<Page, Error> {
        check_scan(&scan)?;
        self.call(Request::Scan { scan, stale: false }).await?.page()
    }

    async fn get_stale(&self, key: &str) -> Result<Option<KeyValue>, Error> {
        check_key(key)?;
        self.call_any(Request::Get { key: key.into(), stale: true }).await?.value()
    }

    async fn scan_stale(&self, scan: Scan) -> Result<Page, Error> {
        check_scan(&scan)?;
        self.call_any(Request::Scan { scan, stale: true }).await?.page()
    }

    async fn commit(&self, transaction: Transaction) -> Result<Version, Error> {
        self.change(Operation::Commit(transaction)).await?.committed()
    }

    async fn next_sequence(&self, name: &str, count: u64) -> Result<Range<u64>, Error> {
        self.change(Operation::NextSequence { name: name.into(), count }).await?.sequence()
    }

    async fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, Error> {
        self.change(Operation::GrantLease { ttl }).await?.granted()
    }

    async fn keep_alive(&self, lease: LeaseId) -> Result<(), Error> {
        self.leader.ask_urgently(Request::KeepAlive(lease), self.timeout).await?.done()
    }

    async fn end_lease(&self, lease: LeaseId) -> Result<(), Error> {
        self.change(Operation::EndLease(lease)).await?.done()
    }

    async fn watch(&self, prefix: &str, after: Version) -> Result<Watch, Error> {
        if let Some(feed) = self.feed.as_ref().filter(|feed| feed.covers(prefix)) {
            return Ok(Watch::new(Arc::clone(feed).watch(prefix, after).await?));
        }
        if self.watches.is_crowded()
            && let Some(relayed) = self.relays.watch(&self.watches, prefix, after)
        {
            return Ok(Watch::new(relayed));
        }
        Ok(Watch::new(
            RemoteWatch::open(&self.watches, prefix, after, WatchOptions::default()).await?,
        ))
    }

    /// Returns the cluster's id. If it is not known yet, chooses among the clusters of the configured addresses.
    async fn cluster(&self) -> Result<Uuid, Error> {
        if self.endpoint.cluster().is_none() {
            let search = timeout(self.timeout, self.leader.find_cluster()).await;
            let why = || self.leader.members.describe();
            let is_found = search.map_err(|_| Error::unavailable(why()))?;
            if !is_found {
                return Err(self.leader.denial().unwrap_or_else(|| Error::Refused { why: why() }));
            }
        }
        if self.endpoint.cluster().is_none() {
            // With only one address, the search above has contacted no member. Any request will do, because the
            // endpoint learns the cluster in the handshake.
            self.leader.ask_any(Request::Status, self.timeout).await?.status()?;
        }
        self.endpoint
            .cluster()
            .ok_or_else(|| Error::unavailable("the handshake did not name the cluster"))
    }

    fn newest_generation(&self) -> u64 {
        self.endpoint.newest_generation()
    }

    fn describe_members(&self) -> String {
        self.leader.members.describe()
    }

    fn latest_era(&self) -> u64 {
        self.leader.era.load(Ordering::Relaxed)
    }
}

async fn report_of(member: &Member) -> Result<MemberReport, Error> {
    member.await_lookups().await;
    let reported = member.report(STATUS_TIMEOUT).await;
    reported.map(|(_, report)| report).map_err(|error| Error::unavailable(error.to_string()))
}

/// Aborts a task when it is dropped.
struct AbortOnDrop<T = ()>(JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Returns a random duration between a polling interval and twice that, so that clients do not poll
/// in step.
fn jittered(interval: Duration) -> Duration {
    interval.mul_f64(1.0 + fastrand::f64())
}
