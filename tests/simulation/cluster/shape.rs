//! The size of a simulated cluster, and the kind of run.

use std::ops::Range;

use fastrand::Rng;

/// How many machines of each kind there are. They are numbered in this order. The last machine is an
/// operator's, where nothing goes wrong.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) metastores: usize,
    pub(crate) bookies: usize,
    pub(crate) clients: usize,
    /// How many data directories each bookie has, every one on a disk of its own.
    pub(crate) bookie_dirs: usize,
    /// Whether clients mostly use the metastore, and write few ledgers.
    pub(crate) is_about_metastore: bool,
    /// Whether a bookie may lose what it has on disk, so that each entry needs two copies.
    pub(crate) may_lose_data: bool,
    /// Whether the operator maintains the cluster while it is in use. Otherwise it only watches the status.
    pub(crate) is_maintained: bool,
}

impl Shape {
    pub(crate) fn random(random: &mut Rng) -> Self {
        let is_about_metastore = random.u8(..4) == 0;
        Self {
            metastores: [1, 3, 3, 3, 5][random.usize(..5)],
            // Few in these runs, so that most faults hit the metastore.
            bookies: if is_about_metastore { 3 } else { random.usize(3..=6) },
            clients: random.usize(1..=4),
            bookie_dirs: random.usize(1..=3),
            is_about_metastore,
            may_lose_data: false,
            is_maintained: false,
        }
    }

    pub(crate) fn bookies(&self) -> Range<usize> {
        self.metastores..self.metastores + self.bookies
    }

    pub(crate) fn servers(&self) -> Range<usize> {
        0..self.metastores + self.bookies
    }

    pub(crate) fn clients(&self) -> Range<usize> {
        self.servers().end..self.servers().end + self.clients
    }

    pub(crate) fn all(&self) -> Range<usize> {
        0..self.clients().end
    }

    pub(crate) fn operator(&self) -> usize {
        self.all().end
    }

    /// Returns the largest ensemble that clients use. A bookie can be drained only if there is a spare.
    pub(crate) fn ensemble_max(&self) -> usize {
        if self.is_maintained { (self.bookies - 1).max(3) } else { self.bookies }
    }

    /// Returns the machine to which a bookie may be moved, after the operator's.
    pub(crate) fn spare(&self) -> usize {
        self.all().end + 1
    }

    /// Returns the numbers of a server's data directories.
    pub(crate) fn dirs(&self, server: usize) -> Range<usize> {
        0..if server < self.metastores { 1 } else { self.bookie_dirs }
    }

    /// Returns the only bookie whose disks may lose what was synced: of two copies, one is left.
    pub(crate) fn unlucky_bookie(&self) -> usize {
        self.bookies().start
    }
}
