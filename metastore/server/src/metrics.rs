//! The metrics of a metastore member.
//!
//! The `metrics` crate passes the values to the process's recorder. Without a recorder, they cost
//! nothing.

use inkfast_disk::Space;
use metrics::{
    Counter, Gauge, Histogram, Unit, counter, describe_counter, describe_gauge, describe_histogram,
    gauge, histogram,
};
use uuid::Uuid;

use crate::consensus::ConsensusStatus;

/// The metrics of one member. Clones are the same metrics.
#[derive(Clone)]
pub(crate) struct MemberMetrics {
    id: Uuid,
    pub(crate) change_seconds: Histogram,
    pub(crate) expired_leases: Counter,
    pub(crate) queue: QueueMetrics,
    slowdown: Gauge,
    leading: Gauge,
    term: Gauge,
    members: Gauge,
    log_index: Gauge,
    applied_index: Gauge,
    free_bytes: Gauge,
    capacity_bytes: Gauge,
}

/// The metrics of a member's queues of requests.
#[derive(Clone)]
pub(crate) struct QueueMetrics {
    pub(crate) wait_seconds: Histogram,
    pub(crate) refusals: Counter,
}

impl MemberMetrics {
    /// Registers the metrics, labelled with the member's id.
    pub(crate) fn new(id: Uuid) -> Self {
        describe();
        let labels = [("member", id.to_string())];
        Self {
            id,
            change_seconds: histogram!("inkfast_metastore_change_seconds", &labels),
            expired_leases: counter!("inkfast_metastore_expired_leases_total", &labels),
            queue: QueueMetrics {
                wait_seconds: histogram!("inkfast_metastore_queue_seconds", &labels),
                refusals: counter!("inkfast_metastore_refused_requests_total", &labels),
            },
            slowdown: gauge!("inkfast_metastore_slowdown", &labels),
            leading: gauge!("inkfast_metastore_leading", &labels),
            term: gauge!("inkfast_metastore_term", &labels),
            members: gauge!("inkfast_metastore_members", &labels),
            log_index: gauge!("inkfast_metastore_log_index", &labels),
            applied_index: gauge!("inkfast_metastore_applied_index", &labels),
            free_bytes: gauge!("inkfast_metastore_free_bytes", &labels),
            capacity_bytes: gauge!("inkfast_metastore_capacity_bytes", &labels),
        }
    }

    pub(crate) fn publish(&self, status: &ConsensusStatus, slowdown: u32) {
        self.slowdown.set(slowdown);
        self.leading.set(f64::from(u8::from(status.leader == Some(self.id))));
        self.term.set(status.term as f64);
        self.members.set(status.members.len() as f64);
        self.log_index.set(status.log.unwrap_or_default() as f64);
        self.applied_index.set(status.applied.unwrap_or_default() as f64);
    }

    pub(crate) fn publish_space(&self, space: Space) {
        self.free_bytes.set(space.free_bytes as f64);
        self.capacity_bytes.set(space.capacity_bytes as f64);
    }
}

/// Registers the help text and unit of each metric with the process's recorder.
fn describe() {
    describe_histogram!(
        "inkfast_metastore_queue_seconds",
        Unit::Seconds,
        "Time for which requests wait in the member before they are executed or refused"
    );
    describe_counter!(
        "inkfast_metastore_refused_requests_total",
        "Requests that were refused as busy, and that their clients retry"
    );
    describe_gauge!(
        "inkfast_metastore_slowdown",
        "Factor by which Raft's timeouts are extended because members respond slowly; normally 1"
    );
    describe_histogram!(
        "inkfast_metastore_change_seconds",
        Unit::Seconds,
        "Write latency on the leader, from proposing a change until it is committed and applied"
    );
    describe_counter!(
        "inkfast_metastore_expired_leases_total",
        "Leases that expired without a keep-alive, counted on the leader"
    );
    describe_gauge!(
        "inkfast_metastore_leading",
        "1 if this member is the leader, and a majority has recently acknowledged it"
    );
    describe_gauge!("inkfast_metastore_term", "Current Raft term; increases with each election");
    describe_gauge!(
        "inkfast_metastore_members",
        "Members known to this member, including learners"
    );
    describe_gauge!(
        "inkfast_metastore_log_index",
        "Index of the last entry in this member's Raft log"
    );
    describe_gauge!(
        "inkfast_metastore_applied_index",
        "Index of the last Raft entry that this member has applied"
    );
    describe_gauge!("inkfast_metastore_free_bytes", Unit::Bytes, "Free space on the file system");
    describe_gauge!("inkfast_metastore_capacity_bytes", Unit::Bytes, "Size of the file system");
}
