//! What the leader knows about the other members: their network latency, free disk space and certificates.
//!
//! The [timing](crate::raft::timing) explains why latency matters. A member's round trip is the
//! fastest of several requests, without the time in which this process did not run, so that a busy
//! machine does not look like a distant one.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use inkfast_disk::SpaceLevel;
use inkfast_metastore::{Error, MemberInfo};
use inkfast_wire::Frame;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use uuid::Uuid;

use super::Consensus;
use super::network::Network;
use super::state_machine::Raft;
use super::transport::{KIND_DONE, KIND_REFUSED, KIND_REPORT};
use crate::proto;
use crate::raft::timing::Timing;

/// How often the leader asks the others.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long one request may take.
const REQUEST_DEADLINE: Duration = Duration::from_secs(1);
/// How long the requests to a new member continue if none of them is fast enough.
const MEASUREMENT_DEADLINE: Duration = Duration::from_secs(5);
/// How long a new member may take to measure its distance to all others.
const REPORT_DEADLINE: Duration = Duration::from_secs(10);
/// How many requests must be slow for a warning, or fail to end a measurement.
const REQUESTS: usize = 10;
/// How many slow answers show that a new member is too far. A single one may have waited for a connection.
const SLOW_ANSWERS_MIN: usize = 3;
/// How often a measurement checks that this process runs.
const STOPWATCH_STEP: Duration = Duration::from_millis(10);

/// The other members, while this one leads.
#[derive(Default)]
pub(super) struct OtherMembers(Mutex<BTreeMap<Uuid, OtherMember>>);

#[derive(Default)]
struct OtherMember {
    address: String,
    /// The last measurements, at most [`REQUESTS`].
    round_trips: VecDeque<Duration>,
    /// The longest round trip that both members are set to.
    limit: Duration,
    /// Whether it has answered the last request.
    answers: bool,
    space: FreeSpace,
    has_invalid_certificate: bool,
}

/// What may keep a member from leading well.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fitness {
    pub(super) has_invalid_certificate: bool,
    /// A higher level means less free space.
    pub(super) space: SpaceLevel,
}

/// The free disk space of a member.
#[derive(Clone, Copy, Default)]
struct FreeSpace {
    level: SpaceLevel,
    bytes: u64,
}

impl Consensus {
    /// Fails if a new member is too far from any of the present ones. A distance that cannot be
    /// measured does not count.
    pub(crate) async fn check_distance(&self, id: Uuid, address: &str) -> Result<(), Error> {
        let members = self.status().members;
        // A member that repeats its request to join is not new.
        if members.iter().any(|member| member.id == id) {
            return Ok(());
        }

        let network = &self.0.network;
        let Some((round_trip, limit)) = network.measure(id, address).await else { return Ok(()) };
        if round_trip > limit {
            return Err(too_far(address, "the leader", round_trip, limit));
        }

        // The new member itself measures its distance to the remaining members.
        let others: Vec<_> = members.into_iter().filter(|member| member.id != self.0.id).collect();
        let request = proto::ReportRequest { others: others.iter().map(node).collect() };
        let report = network.report(id, address, &request, REPORT_DEADLINE).await;
        // The report lists the round trips in the order of `others`, with 0 for those that it could not measure.
        let round_trips = report.map(|report| report.round_trips_us).unwrap_or_default();
        for (other, micros) in others.iter().zip(round_trips) {
            let round_trip = Duration::from_micros(micros);
            if round_trip > limit {
                return Err(too_far(address, &other.address, round_trip, limit));
            }
        }
        Ok(())
    }

    /// Returns the warnings for the operator: this member's nearly full disk and, on the leader,
    /// high latency to other members.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let others = self.0.others.0.lock();
        let mut warnings = Vec::new();
        let own_space = self.own_space();
        // A higher level means less free space.
        if own_space.level > SpaceLevel::Plenty {
            warnings.push(own_space.describe(self.0.id, &self.0.address));
        }

        for (id, member) in others.iter() {
            if let Some(round_trip) = member.round_trip()
                && round_trip > member.limit
            {
                let why = describe(&member.address, "the leader", round_trip, member.limit);
                warnings.push(format!("member {id} is too far away: {why}"));
            }
        }
        warnings
    }

    /// Returns the space that changes may use, and which disks are nearly full. Returns none if there is
    /// plenty: on this member, and on as many others as a majority needs.
    pub(crate) fn space_shortage(&self) -> Option<(SpaceLevel, String)> {
        let own_space = self.own_space();
        let mut levels = Vec::new();
        let mut low_disks = Vec::new();
        let others = self.0.others.0.lock();
        for member in self.status().members {
            if !member.voter {
                continue;
            }
            let other = others.get(&member.id);
            let space = match other {
                Some(other) => other.space,
                None if member.id == self.0.id => own_space,
                // The member was not asked yet.
                None => FreeSpace::default(),
            };
            // A member that does not respond cannot help a majority to store a change, so it counts as full.
            let is_silent = other.is_some_and(|other| !other.answers);
            levels.push(if is_silent { SpaceLevel::Full } else { space.level });
            if space.level > SpaceLevel::Plenty {
                low_disks.push(space.describe(member.id, &member.address));
            }
        }
        drop(others);

        // A higher level means less space, so a majority of the voters has at least as much space as the median. With
        // `Plenty`, `Low` and `Full`, two of three voters are at `Low` or better. This member must store every change
        // too, so its own level applies if that is worse.
        levels.sort_unstable();
        let median = levels.get(levels.len() / 2).copied().unwrap_or_default();
        let level = own_space.level.max(median);
        // If no disk is low, silent members are no shortage of space: changes wait for a majority, as usual.
        if level == SpaceLevel::Plenty || low_disks.is_empty() {
            return None;
        }
        Some((level, low_disks.join(", and ")))
    }

    /// Responds to a request for this member's report. Measures the round trips to the members that the request names.
    pub(super) async fn report(&self, request: Frame) -> Frame {
        let network = &self.0.network;
        let request = match proto::ReportRequest::decode(request.body) {
            Ok(request) => request,
            Err(error) => return Frame { kind: KIND_REFUSED, body: error.to_string().into() },
        };

        let measurements = request.others.iter().map(async |proto::Node { id, address }| {
            let id = Uuid::from_slice(id).ok()?;
            let (round_trip, _) = network.measure(id, address).await?;
            Some(micros(round_trip))
        });
        // A distance that could not be measured is reported as 0.
        let round_trips = join_all(measurements).await.into_iter().map(Option::unwrap_or_default);

        let (level, free_bytes) = self.0.store.space().level();
        let report = proto::Report {
            round_trip_max_us: micros(network.timing.round_trip()),
            round_trips_us: round_trips.collect(),
            // The free bytes are sent only if space is short. Their absence means that there is plenty.
            low_free_bytes: (level > SpaceLevel::Plenty).then_some(free_bytes),
            is_nearly_full: level == SpaceLevel::Full,
            has_invalid_certificate: Some(self.0.has_invalid_certificate.load(Ordering::Relaxed)),
        };
        Frame { kind: KIND_DONE, body: report.encode_to_vec().into() }
    }

    fn own_space(&self) -> FreeSpace {
        let (level, bytes) = self.0.store.space().level();
        FreeSpace { level, bytes }
    }
}

impl FreeSpace {
    fn describe(self, id: Uuid, address: &str) -> String {
        format!(
            "the disk of metastore member {id} at {address} is nearly full ({} MB free)",
            self.bytes / 1_000_000
        )
    }
}

impl Network {
    /// Returns the round trip to a member, and the limit on it, which is the lower of the two members' settings. The
    /// first response within the limit ends the measurement. If all are slow, the fastest counts. Returns none if the
    /// member responds too seldom.
    async fn measure(&self, id: Uuid, address: &str) -> Option<(Duration, Duration)> {
        let deadline = Instant::now() + MEASUREMENT_DEADLINE;
        let mut slow = Vec::new();
        let mut failures = 0;
        while failures < REQUESTS
            && let Ok(answer) = timeout_at(deadline, self.timed_report(id, address)).await
        {
            let Ok((report, round_trip)) = answer else {
                failures += 1;
                continue;
            };
            let limit = self.timing.round_trip().min(report.round_trip_max());
            if round_trip <= limit {
                return Some((round_trip, limit));
            }
            slow.push((round_trip, limit));
        }

        tracing::info!(member = %id, ?slow, failures, "no fast response of a member");
        // A few slow responses prove no distance: a request may have waited for its connection.
        if slow.len() < SLOW_ANSWERS_MIN {
            return None;
        }
        slow.into_iter().min()
    }

    /// Asks a member for its report, and returns the round trip too.
    async fn timed_report(
        &self,
        id: Uuid,
        address: &str,
    ) -> Result<(proto::Report, Duration), String> {
        let request = proto::ReportRequest::default();
        let deadline = REQUEST_DEADLINE * self.clock.slowdown();
        let mut pending_report = pin!(self.report(id, address, &request, deadline));

        // We wait in short steps and add them up, so that pauses of this process can be left out.
        let mut round_trip = Duration::ZERO;
        loop {
            let step_began_at = Instant::now();
            let answer = timeout(STOPWATCH_STEP, &mut pending_report).await;
            // If a step took much longer than its timeout, this process was not running. No part of such a step is
            // known to be network latency, and the parts of many would add up to a distance.
            let step = step_began_at.elapsed();
            if step <= 2 * STOPWATCH_STEP {
                round_trip += step;
            }
            if let Ok(answer) = answer {
                return Ok((answer?, round_trip));
            }
        }
    }

    /// Asks a member for its report: its round-trip setting, whether its disk is nearly full, and its round trips to
    /// the members that `request` names.
    pub(super) async fn report(
        &self,
        id: Uuid,
        address: &str,
        request: &proto::ReportRequest,
        deadline: Duration,
    ) -> Result<proto::Report, String> {
        let frame = Frame { kind: KIND_REPORT, body: request.encode_to_vec().into() };
        let body = self.request(id, address, frame, deadline).await?;
        proto::Report::decode(body).map_err(|error| error.to_string())
    }
}

impl proto::Report {
    /// Returns the setting of the member.
    fn round_trip_max(&self) -> Duration {
        Timing::new(Duration::from_micros(self.round_trip_max_us)).round_trip()
    }

    fn space(&self) -> FreeSpace {
        let level = match (self.low_free_bytes, self.is_nearly_full) {
            (None, _) => SpaceLevel::Plenty,
            (Some(_), false) => SpaceLevel::Low,
            (Some(_), true) => SpaceLevel::Full,
        };
        FreeSpace { level, bytes: self.low_free_bytes.unwrap_or_default() }
    }
}

impl OtherMembers {
    /// Returns how fit a member is to lead, or `None` unless it has responded to the last request.
    pub(super) fn fitness(&self, id: Uuid) -> Option<Fitness> {
        let others = self.0.lock();
        let other = others.get(&id).filter(|other| other.answers)?;
        Some(Fitness {
            has_invalid_certificate: other.has_invalid_certificate,
            space: other.space.level,
        })
    }

    /// Records a member's response, and logs a warning when the member begins to count as too far away.
    fn note(
        &self,
        id: Uuid,
        address: &str,
        round_trip: Duration,
        limit: Duration,
        report: &proto::Report,
    ) {
        let mut others = self.0.lock();
        let other = others.entry(id).or_default();
        let was_far = other.round_trip().is_some_and(|fastest| fastest > other.limit);

        address.clone_into(&mut other.address);
        other.limit = limit;
        other.space = report.space();
        other.has_invalid_certificate = report.has_invalid_certificate();
        other.answers = true;
        // With the new measurement, the latest `REQUESTS` remain. `round_trip()` returns the fastest of them.
        other.round_trips.truncate(REQUESTS - 1);
        other.round_trips.push_front(round_trip);

        if !was_far
            && let Some(round_trip) = other.round_trip()
            && round_trip > limit
        {
            let why = describe(address, "the leader", round_trip, limit);
            tracing::warn!(member = %id, ?round_trip, ?limit, "member too far away: {why}");
        }
    }
}

impl OtherMember {
    /// Returns the round trip, if there are enough measurements.
    fn round_trip(&self) -> Option<Duration> {
        if self.round_trips.len() != REQUESTS {
            return None;
        }
        self.round_trips.iter().min().copied()
    }
}

/// Asks all other members for reports while this one leads.
pub(super) async fn ask_other_members(raft: Raft, network: Network, reports: Arc<OtherMembers>) {
    loop {
        sleep(INTERVAL).await;
        let addresses = others_if_leading(&raft);
        // We forget removed members, and all members once this one no longer leads.
        reports.0.lock().retain(|id, _| addresses.contains_key(id));

        join_all(addresses.iter().map(async |(id, address)| {
            match network.timed_report(*id, address).await {
                Ok((report, round_trip)) => {
                    // If the two members' round-trip settings differ, the lower one applies.
                    let limit = network.timing.round_trip().min(report.round_trip_max());
                    reports.note(*id, address, round_trip, limit, &report);
                }
                Err(_) => reports.0.lock().entry(*id).or_default().answers = false,
            }
        }))
        .await;
    }
}

/// Returns the addresses of the other members if this one leads, and none otherwise.
fn others_if_leading(raft: &Raft) -> BTreeMap<Uuid, String> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    if metrics.state != ServerState::Leader {
        return BTreeMap::new();
    }
    let nodes = metrics.membership_config.membership().nodes();
    let others = nodes.filter(|(id, _)| **id != metrics.id);
    others.map(|(id, address)| (id.0, address.0.clone())).collect()
}

fn too_far(address: &str, from: &str, round_trip: Duration, limit: Duration) -> Error {
    Error::bad_request(describe(address, from, round_trip, limit))
}

/// Describes a round trip that exceeds the limit, and what the operator can do about it.
fn describe(address: &str, other_end: &str, round_trip: Duration, limit: Duration) -> String {
    // We round up, so that 20.4 ms does not appear equal to a limit of 20 ms.
    let round_trip_ms = round_trip.as_millis() + 1;
    let distance = format!(
        "the round trip between {address} and {other_end} takes {round_trip_ms} ms, and the limit is {} ms",
        limit.as_millis()
    );
    let max_ms = Timing::ROUND_TRIP_MAX.as_millis();
    if round_trip_ms > max_ms {
        return format!(
            "{distance}: no setting allows more than {max_ms} ms, move the members closer together"
        );
    }

    // Suggest a quarter more than was measured, because round trips vary.
    let enough_ms = (round_trip_ms * 5 / 4).next_multiple_of(10);
    let suggested_ms = enough_ms.min(max_ms);
    format!("{distance}: start every member with --round-trip {suggested_ms}ms, one at a time")
}

fn node(MemberInfo { id, address, .. }: &MemberInfo) -> proto::Node {
    proto::Node { id: Bytes::copy_from_slice(id.as_bytes()), address: address.clone() }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
