//! Clients of the metastore itself, one kind a file. All of them look at the same keys, the markers:
//! each commit writes one.

use std::collections::BTreeMap;
use std::sync::Arc;

use inkfast_metastore::{Change, MemberStatus, Page, RemoteMetastore, Scan, Version};
use inkfast_metastore_testing::history::History;
use inkfast_wire::Endpoint;
use parking_lot::{Mutex, MutexGuard};
use uuid::Uuid;

pub(crate) mod administration;
pub(crate) mod check;
pub(super) mod leases;
pub(crate) mod operate;
pub(super) mod stale_reads;
pub(super) mod terms;
pub(super) mod transactions;
pub(super) mod watch;

/// Returns a client that knows these members of the metastore.
pub(crate) fn connect(config: &inkfast::Config, members: Vec<String>) -> RemoteMetastore {
    let inkfast::Config { net, identity, deadlines, .. } = config;
    let endpoint = Endpoint::client(net, identity, Uuid::new_v4(), None);
    RemoteMetastore::new(&endpoint.expect("there are free ports"), members, deadlines.metastore)
}

/// Returns the status of the leader: a member that was removed may still believe that it is one.
async fn leader_status(store: &RemoteMetastore) -> Option<MemberStatus> {
    let statuses = store.status().await.into_iter().filter_map(|(_, status)| status.ok());
    let leaders = statuses.filter(|status| status.leader == Some(status.id));
    leaders.max_by_key(|status| status.term)
}

/// What the metastore has told its clients. Clones share it.
#[derive(Clone)]
pub(crate) struct Responses {
    history: History,
    seen: Arc<Mutex<Seen>>,
}

#[derive(Default)]
struct Seen {
    watched: Vec<WatchedRange>,
    stale_pages: Vec<(Scan, Page)>,
    /// The highest revision of these pages.
    newest: Option<Version>,
    /// Keys that were taken off their leases: whether that has surely succeeded.
    kept: BTreeMap<String, bool>,
}

/// The markers that a watch has returned.
struct WatchedRange {
    /// The revision after which the watch began.
    after: Version,
    markers: Vec<(String, Version)>,
}

impl Default for Responses {
    fn default() -> Self {
        Self { history: History::new("simulation/"), seen: Arc::default() }
    }
}

impl Responses {
    /// Notes that a watch begins, and returns its number.
    fn begin_watch(&self, after: Version) -> usize {
        let mut seen = self.seen();
        seen.watched.push(WatchedRange { after, markers: Vec::new() });
        seen.watched.len() - 1
    }

    fn note_changes(&self, watch: usize, changes: Vec<Change>) {
        let markers = changes.into_iter().map(|change| (change.key, change.revision));
        self.seen().watched[watch].markers.extend(markers);
    }

    /// Notes the answer to a stale read. Returns whether a newer state was read before.
    fn note_stale_page(&self, scan: Scan, page: Page) -> bool {
        let mut seen = self.seen();
        let revision = Some(page.revision);
        seen.stale_pages.push((scan, page));
        seen.newest = seen.newest.max(revision);
        revision < seen.newest
    }

    /// Notes that a key is taken off its lease, and whether that has succeeded.
    fn note_kept(&self, key: &str, has_succeeded: bool) {
        self.seen().kept.insert(key.to_owned(), has_succeeded);
    }

    fn kept(&self) -> BTreeMap<String, bool> {
        self.seen().kept.clone()
    }

    /// Checks that every watch has returned each marker of its range once, in order.
    fn check_watches(&self, markers: &BTreeMap<String, Version>) -> Result<(), String> {
        let mut all: Vec<_> =
            markers.iter().map(|(key, version)| (key.clone(), *version)).collect();
        all.sort_unstable_by_key(|(_, version)| *version);
        for WatchedRange { after, markers } in &self.seen().watched {
            let Some((_, last)) = markers.last() else { continue };
            let first = all.partition_point(|(_, version)| version <= after);
            let end = all.partition_point(|(_, version)| version <= last);
            let expected = all.get(first..end).unwrap_or_default();
            if markers != expected {
                let equal = markers.iter().zip(expected).take_while(|(one, other)| one == other);
                let index = equal.count();
                let (found, expected) = (markers.get(index), expected.get(index));
                return Err(format!("a watch returned {found:?} instead of {expected:?}"));
            }
        }
        Ok(())
    }

    /// Checks that every stale page has the markers of its revision.
    fn check_stale_pages(&self, markers: &BTreeMap<String, Version>) -> Result<(), String> {
        for (scan, page) in &self.seen().stale_pages {
            let existing = markers
                .iter()
                .filter(|(key, version)| {
                    Some(*key) > scan.after.as_ref() && **version <= page.revision
                })
                .take(scan.limit);
            let found = page.entries.iter().map(|entry| (&entry.key, &entry.version));
            if !existing.eq(found) {
                return Err(format!("{scan:?} returned a state that never was: {page:?}"));
            }
        }
        Ok(())
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock()
    }
}
