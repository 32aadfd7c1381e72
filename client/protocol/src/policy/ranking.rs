//! The order in which a read asks the replicas.

use crate::BookieId;

/// Which bookies a read prefers, and which it avoids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Ranking {
    /// The bookies that are down or slow. They are asked in this order, and only after all others.
    pub unresponsive: Vec<BookieId>,
    /// The bookies in the client's rack. They are asked first, unless they are unresponsive.
    pub near: Vec<BookieId>,
}

impl Ranking {
    /// Returns a key by which the best bookie sorts first.
    pub fn rank(&self, bookie: BookieId) -> impl Ord + Copy + use<> {
        // A responsive bookie has no position, and `None` sorts first.
        (self.unresponsive.iter().position(|other| *other == bookie), !self.near.contains(&bookie))
    }

    /// Makes a bookie the last choice, even after those that have failed earlier and may be back.
    pub fn note_unresponsive(&mut self, bookie: BookieId) {
        self.note_responsive(bookie);
        self.unresponsive.push(bookie);
    }

    /// Forgets that a bookie has failed.
    pub fn note_responsive(&mut self, bookie: BookieId) {
        self.unresponsive.retain(|other| *other != bookie);
    }
}
