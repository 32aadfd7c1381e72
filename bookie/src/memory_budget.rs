//! Divides the memory of a bookie between its uses.

/// The budget of a bookie, unless it is configured.
pub(crate) const DEFAULT_BYTES: u64 = 256 << 20;
/// The least that a bookie can work with.
pub(crate) const MIN_BYTES: u64 = 32 << 20;

/// Returns the memory for the reads of all connections, in a bookie with this budget.
///
/// It does not shrink below the default, because replays and recoveries must each fit several of the largest entries.
pub(crate) fn read_bytes(bytes: u64) -> usize {
    usize::try_from(bytes.max(DEFAULT_BYTES) / 2).unwrap_or(usize::MAX)
}

/// The memory budget of one store.
///
/// Beside it, the store takes about 25 bytes for each entry that no checkpoint has taken yet. There
/// are at most two million of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryBudget {
    /// For entries that wait for the disk.
    pub(crate) in_flight_bytes: usize,
    /// For the entries that were written last, so that tailing readers need not wait for the disk.
    pub(crate) recent_bytes: usize,
    /// For pages of the index.
    pub(crate) index_bytes: usize,
    /// For the outlines of runs that short reads have used.
    pub(crate) outline_bytes: usize,
}

impl MemoryBudget {
    /// More bytes in flight would only wait longer.
    pub(crate) const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;

    /// Divides the budget of a bookie between its stores. About a third is left for connections.
    pub(crate) fn share(bytes: u64, stores: usize) -> Self {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX) / stores.max(1);
        Self {
            in_flight_bytes: (bytes / 4).min(Self::IN_FLIGHT_BYTES_MAX),
            recent_bytes: bytes / 8,
            index_bytes: bytes / 4,
            outline_bytes: bytes / 32,
        }
    }
}

#[cfg(test)]
impl MemoryBudget {
    /// So little that tests also read the disk.
    pub(crate) const LITTLE: Self = Self {
        in_flight_bytes: Self::IN_FLIGHT_BYTES_MAX,
        recent_bytes: 64 << 10,
        index_bytes: 16 << 10,
        outline_bytes: 1 << 10,
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stores_take_at_most_three_quarters_together() {
        for (bytes, stores) in [(MIN_BYTES, 1), (DEFAULT_BYTES, 3), (1 << 40, 2)] {
            let MemoryBudget { in_flight_bytes, recent_bytes, index_bytes, outline_bytes } =
                MemoryBudget::share(bytes, stores);
            let all = (in_flight_bytes + recent_bytes + index_bytes + outline_bytes) * stores;
            assert!(all as u64 <= bytes * 3 / 4, "{stores} stores share {bytes} bytes");
            assert!(in_flight_bytes <= MemoryBudget::IN_FLIGHT_BYTES_MAX);
        }
    }
}
