//! What a scan keeps of each ledger.
//!
//! A member holds two scans while it compares them, and each may have millions of ledgers. Nearly all are closed and
//! have one fragment. Such a ledger takes 40 bytes, and no allocation of its own.

use std::collections::HashSet;
use std::sync::Arc;

use inkfast::Replication;
use inkfast::ledger::{BookieId, LedgerId, LedgerMetadata, LedgerState};
use inkfast::placement::Rule;
use inkfast_protocol::Group;

use crate::ends::Size;

/// The ledgers of a scan.
#[derive(Default)]
pub struct Ledgers {
    /// Sorted by id.
    all: Vec<Ledger>,
    origins: HashSet<Arc<Origin>>,
}

/// What a scan keeps of a ledger.
pub struct Ledger {
    pub(super) id: LedgerId,
    origin: Arc<Origin>,
    contents: Contents,
}

const _: () = assert!(size_of::<Ledger>() <= 40);

/// What most segments of a log have in common.
#[derive(PartialEq, Eq, Hash)]
struct Origin {
    log: Option<String>,
    namespace: String,
    owner: String,
    replication: Replication,
    group: Option<Group>,
}

enum Contents {
    /// The ledger is closed and has one fragment, so all its replicas have the same size.
    Uniform {
        entries: u64,
        bytes: u64,
    },
    Detailed(Box<Details>),
}

/// The contents of a ledger that may still grow, or has several fragments.
pub(super) struct Details {
    state: LedgerState,
    /// None if the ledger is not closed, and none of its bookies has reported it.
    pub(super) size: Option<Size>,
    /// The payload bytes that an earlier scan has found.
    pub(super) earlier_bytes: u64,
    /// The payload bytes before the last fragment.
    length_before: u64,
    replicas: Box<[Replica]>,
}

struct Replica {
    bookie: BookieId,
    /// The payload bytes of the fragments that name the bookie, and have an end.
    ended_bytes: u64,
    /// Whether the bookie is in the fragment that is being written.
    is_current: bool,
}

impl Ledgers {
    /// Keeps what the metadata says about a ledger. The scan adds the size of an open ledger later.
    pub(super) fn add(&mut self, metadata: &LedgerMetadata) {
        let mut origin = Arc::new(Origin {
            log: metadata.log.clone(),
            namespace: metadata.namespace.clone(),
            owner: metadata.owner.clone(),
            replication: metadata.replication,
            group: Rule::of(metadata).placement.group,
        });
        if let Some(shared) = self.origins.get(&origin) {
            origin = Arc::clone(shared);
        } else {
            self.origins.insert(Arc::clone(&origin));
        }

        // Scans return the ledgers in order, so this is the end.
        let id = metadata.ledger;
        let index = self.all.partition_point(|earlier| earlier.id < id);
        self.all.insert(index, Ledger { id, origin, contents: Contents::new(metadata) });
    }

    /// Returns the number of ledgers.
    pub const fn count(&self) -> usize {
        self.all.len()
    }

    /// Returns a ledger.
    pub fn get(&self, id: LedgerId) -> Option<&Ledger> {
        Some(&self.all[self.index_of(id)?])
    }

    /// Returns all ledgers in the order of their ids.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Ledger> {
        self.all.iter()
    }

    /// Returns the details of a ledger. Every ledger that is not closed has them.
    pub(super) fn details_mut(&mut self, id: LedgerId) -> Option<&mut Details> {
        let index = self.index_of(id)?;
        match &mut self.all[index].contents {
            Contents::Uniform { .. } => None,
            Contents::Detailed(details) => Some(details),
        }
    }

    fn index_of(&self, id: LedgerId) -> Option<usize> {
        self.all.binary_search_by_key(&id, |ledger| ledger.id).ok()
    }
}

impl Contents {
    fn new(metadata: &LedgerMetadata) -> Self {
        let size = match metadata.state {
            LedgerState::Closed { length, .. } => metadata.entry_count().map(|entries| Size {
                entries,
                bytes: length,
                confirmed: entries,
            }),
            LedgerState::Open | LedgerState::InRecovery => None,
        };
        if let Some(Size { entries, bytes, .. }) = size
            && metadata.fragments.len() == 1
        {
            return Self::Uniform { entries, bytes };
        }

        let last_fragment = metadata.last_fragment();
        let replica = |bookie| {
            let fragments_on_bookie =
                metadata.fragments.iter().filter(|fragment| fragment.ensemble.contains(&bookie));
            let ended_bytes = fragments_on_bookie
                .map(|fragment| metadata.payload_bytes(fragment))
                .fold(0, u64::saturating_add);
            Replica {
                bookie,
                ended_bytes,
                // A ledger has no size here exactly if it is not closed, so its last fragment may still grow.
                is_current: size.is_none() && last_fragment.ensemble.contains(&bookie),
            }
        };
        Self::Detailed(Box::new(Details {
            state: metadata.state,
            size,
            earlier_bytes: 0,
            length_before: last_fragment.length_before,
            replicas: metadata.bookies().into_iter().map(replica).collect(),
        }))
    }
}

impl Ledger {
    /// Returns the id.
    pub const fn id(&self) -> LedgerId {
        self.id
    }

    /// Returns the namespace.
    pub fn namespace(&self) -> &str {
        &self.origin.namespace
    }

    /// Returns the ensemble size and the quorums.
    pub fn replication(&self) -> Replication {
        self.origin.replication
    }

    /// Returns the log that the ledger is a segment of.
    pub fn log(&self) -> Option<&str> {
        self.origin.log.as_deref()
    }

    /// Returns the number of bookies in each fragment.
    pub fn ensemble(&self) -> usize {
        self.origin.replication.ensemble()
    }

    /// Returns the group of bookies that the ledger is restricted to.
    pub fn group(&self) -> Option<&str> {
        self.origin.group.as_ref().map(Group::as_str)
    }

    /// Returns the name in its writer's certificate.
    pub fn owner(&self) -> &str {
        &self.origin.owner
    }

    /// Returns whether the writer may append. A ledger in recovery is neither open nor closed.
    pub fn is_open(&self) -> bool {
        self.details().is_some_and(|details| details.state == LedgerState::Open)
    }

    /// Returns whether the ledger is closed.
    pub fn is_closed(&self) -> bool {
        self.details().is_none_or(|details| matches!(details.state, LedgerState::Closed { .. }))
    }

    /// Returns the size, unless the ledger is not closed, and none of its bookies has reported it.
    pub fn size(&self) -> Option<Size> {
        match &self.contents {
            &Contents::Uniform { entries, bytes } => {
                Some(Size { entries, bytes, confirmed: entries })
            }
            Contents::Detailed(details) => details.size,
        }
    }

    /// Returns the bookies of the fragment that is being written.
    pub fn current_bookies(&self) -> impl Iterator<Item = BookieId> {
        let replicas = self.details().into_iter().flat_map(|details| &details.replicas);
        replicas.filter(|replica| replica.is_current).map(|replica| replica.bookie)
    }

    /// Returns the payload bytes, or a lower bound while no bookie reports them. So an outage does not look like
    /// the progress of a repair.
    pub fn bytes_min(&self) -> u64 {
        match &self.contents {
            Contents::Uniform { bytes, .. } => *bytes,
            Contents::Detailed(details) => {
                details.size.map_or(details.earlier_bytes, |size| size.bytes)
            }
        }
    }

    /// Returns about how many payload bytes a complete replica has on one of the ledger's bookies.
    pub fn bytes_on(&self, bookie: BookieId) -> u64 {
        let mut bytes = self.bytes_min();
        if let Some(Details { replicas, length_before, .. }) = self.details() {
            let Some(replica) = replicas.iter().find(|it| it.bookie == bookie) else { return 0 };
            let current = if replica.is_current { bytes.saturating_sub(*length_before) } else { 0 };
            bytes = current.saturating_add(replica.ended_bytes);
        }
        // Writers choose these lengths. The limit keeps sums from overflowing.
        let replication = self.origin.replication;
        bytes.min(1 << 44) * replication.write_quorum() as u64 / replication.ensemble() as u64
    }

    fn details(&self) -> Option<&Details> {
        match &self.contents {
            Contents::Uniform { .. } => None,
            Contents::Detailed(details) => Some(details),
        }
    }
}

#[cfg(test)]
mod tests {
    use inkfast::ledger::EntryId;
    use inkfast_protocol::WriterId;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_replica_has_its_share_of_the_fragments_that_name_its_bookie() {
        let [replaced, kept, other, spare] = [1, 2, 3, 4].map(|id| BookieId(Uuid::from_u128(id)));
        let (id, striped) = (LedgerId::new(1).unwrap(), Replication::new(3, 2, 2).unwrap());
        let mut metadata =
            LedgerMetadata::new(id, WriterId(Uuid::nil()), striped, vec![replaced, kept, other]);
        metadata.change_ensemble(EntryId::new(10), 300, vec![spare, kept, other]);
        let bytes = |ledgers: &Ledgers| {
            [replaced, kept, spare].map(|bookie| ledgers.get(id).unwrap().bytes_on(bookie))
        };

        let mut open = Ledgers::default();
        open.add(&metadata);
        assert_eq!(bytes(&open), [200, 200, 0]);
        open.details_mut(id).unwrap().earlier_bytes = 600;
        assert_eq!(bytes(&open), [200, 400, 200], "no bookie reports the size");
        open.details_mut(id).unwrap().size = Some(Size { entries: 30, bytes: 900, confirmed: 29 });
        assert_eq!(bytes(&open), [200, 600, 400]);

        metadata.state = LedgerState::Closed { last: Some(EntryId::new(29)), length: 900 };
        let mut closed = Ledgers::default();
        closed.add(&metadata);
        assert_eq!(bytes(&closed), [200, 600, 400]);
    }

    #[test]
    fn closed_segments_have_no_allocations_of_their_own() {
        let bookies = [1, 2, 3].map(|id| BookieId(Uuid::from_u128(id)));
        let striped = Replication::new(3, 2, 2).unwrap();
        let mut ledgers = Ledgers::default();
        for id in 0..10 {
            let id = LedgerId::new(id).unwrap();
            let mut metadata =
                LedgerMetadata::new(id, WriterId(Uuid::nil()), striped, bookies.to_vec());
            metadata.log = Some("orders".to_owned());
            metadata.state = LedgerState::Closed { last: Some(EntryId::new(29)), length: 900 };
            ledgers.add(&metadata);

            let ledger = ledgers.get(id).unwrap();
            assert!(ledger.details().is_none());
            assert!(Arc::ptr_eq(&ledger.origin, &ledgers.all[0].origin));
            assert_eq!(ledger.bytes_on(bookies[0]), 600);
        }
    }
}
