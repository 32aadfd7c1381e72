//! The promises that must hold after every step, checked against the bookies' disks, the metadata,
//! and the writer's confirmations.

use inkfast_protocol::recovery::RecoveryAction;
use inkfast_protocol::writer::WriterAction;
use inkfast_protocol::{BookieId, EntryId, LedgerMetadata, LedgerState, Places};

use crate::messages::{MachineAction, Message};
use crate::world::{World, index, number};

/// The bookies that have an entry on disk, or had it until their disk was rolled back.
type Holders = Places;

impl World {
    /// Checks all promises.
    pub(crate) fn check(&self) {
        let mut holders = vec![Holders::default(); self.appended.len()];
        for (number, bookie) in self.bookies.iter().enumerate() {
            bookie.check(self.metastore.metadata.ledger);
            for entry in bookie.entries() {
                assert_eq!(entry, &self.appended[index(entry.id())], "a copy has other bytes");
                holders[index(entry.id())].insert(number);
            }
            for entry in bookie.lost() {
                holders[index(*entry)].insert(number);
            }
            let confirmed = bookie.last_add_confirmed();
            assert!(confirmed <= self.confirmed, "bookie {number} knows of {confirmed:?}");
        }
        assert_eq!(self.writer.last_add_confirmed(), self.confirmed, "a confirmation is missing");
        let metastore = &self.metastore;
        match metastore.metadata.state {
            LedgerState::Closed { .. } => {
                assert_eq!(metastore.end, Some(metastore.metadata.state), "the end has changed");
            }
            _ => assert_eq!(metastore.end, None, "the ledger was opened again"),
        }
        self.check_metadata(&metastore.metadata, &holders);
        // A compare-and-set in transit may take effect at any moment, so its metadata must be
        // valid, too.
        for message in &self.in_transit {
            if let Message::Request(request) = message
                && let MachineAction::Writer(WriterAction::Cas { version, metadata })
                | MachineAction::Recovery(_, RecoveryAction::Cas { version, metadata }) =
                    &self.requests[*request].action
                && *version == metastore.version
            {
                self.check_metadata(metadata, &holders);
            }
        }
    }

    /// Checks that a recovery that begins to read has left the writer no ack quorum in any write set.
    pub(crate) fn check_fence(&self, ensemble: &[BookieId]) {
        let is_unfenced =
            |place: &usize| !self.bookies[number(&ensemble[*place])].has_reported_fence;
        for entry in 0..ensemble.len() as u64 {
            let unfenced = self.replication.write_set(entry).filter(is_unfenced).count();
            assert!(
                unfenced < self.replication.ack_quorum(),
                "entry {entry} can still be confirmed"
            );
        }
    }

    /// Checks the confirmed entries and the end of the ledger against current or future metadata.
    fn check_metadata(&self, metadata: &LedgerMetadata, holders: &[Holders]) {
        self.check_fragments(metadata);
        check_written(metadata, self.confirmed, holders);
        if let LedgerState::Closed { last, length } = metadata.state {
            assert!(self.confirmed <= last, "{:?} was confirmed, beyond {last:?}", self.confirmed);
            check_written(metadata, last, holders);
            assert_eq!(length, self.length_before(EntryId::after(last)), "the length is wrong");
            let begins = metadata.last_fragment().first;
            assert!(begins <= EntryId::after(last), "the end {last:?} is before a fragment");
        }
    }

    fn check_fragments(&self, metadata: &LedgerMetadata) {
        let fragments = &metadata.fragments;
        assert_eq!(fragments[0].first, EntryId::FIRST);
        assert!(fragments.is_sorted_by(|a, b| a.first < b.first), "{fragments:?}");
        for fragment in fragments {
            let bookies: Places = fragment.ensemble.iter().map(number).collect();
            assert_eq!(bookies.iter().count(), self.replication.ensemble(), "a bookie is in twice");
            let length = self.length_before(fragment.first);
            assert_eq!(fragment.length_before, length, "{fragment:?} has another length before");
        }
    }

    /// Returns the payload bytes of all entries before this one.
    fn length_before(&self, entry: EntryId) -> u64 {
        entry.previous().map_or(0, |last| self.appended[index(last)].header().length)
    }
}

/// Checks that every entry up to the last one is on disk on an ack quorum of its write set.
fn check_written(metadata: &LedgerMetadata, last: Option<EntryId>, holders: &[Holders]) {
    for entry in last.into_iter().flat_map(|last| 0..=last.get()) {
        let entry_id = EntryId::new(entry);
        let ensemble = &metadata.fragment_of(entry_id).ensemble;
        let holders = holders[index(entry_id)];
        let has = |place: &usize| holders.contains(number(&ensemble[*place]));
        let copies: Places = metadata.replication.write_set(entry).filter(has).collect();
        // The quorum rules are under test, so the invariants count for themselves.
        assert!(
            copies.iter().count() >= metadata.replication.ack_quorum(),
            "entry {entry} of 0 to {last:?} is only on the places {copies:?} of {ensemble:?}"
        );
    }
}
