//! What is known about a bookie that does not serve, and therefore what a message may claim and advise.
//!
//! Suppose that the machine n3 reboots, which takes five minutes. For the 10 s of its lease, its bookie is registered
//! but does not respond, just like an overloaded one. Then it is down, just like one whose machine is destroyed. No
//! duration tells a reboot from a loss, and only the operator can look. So a message about such a daemon says what is
//! awaited, and refers to the manual for a loss. It names a command that gives a bookie up only once another bookie
//! has taken its address.

use inkfast_catalog::roster::RosterEntry;

/// Ends the advice about a daemon that may or may not return.
pub(crate) const IF_LOST: &str =
    "if a disk or a machine is lost, see \"Disaster recovery\" in the manual";

/// Why a bookie does not serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    /// The bookie still has its lease, and only our request has failed.
    Unresponsive,
    /// The bookie responds, but has no lease, for example just after a recovery of the metastore.
    Unregistered,
    /// The bookie has no lease, and has not responded.
    Down,
    /// Another bookie has registered at its addresses.
    Replaced,
}

impl Absence {
    /// Judges a bookie by its registration, and by whether it responds. Returns `None` if the bookie serves.
    pub(crate) fn of(entry: &RosterEntry, responds: bool) -> Option<Self> {
        if entry.is_replaced {
            assert!(!entry.is_running, "only one bookie runs at an address");
            return Some(Self::Replaced);
        }
        match (entry.is_running, responds) {
            (true, true) => None,
            (true, false) => Some(Self::Unresponsive),
            (false, true) => Some(Self::Unregistered),
            (false, false) => Some(Self::Down),
        }
    }
}
