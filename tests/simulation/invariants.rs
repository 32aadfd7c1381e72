//! The promises, one a file. Each looks at what a client is told, and at what clients were told
//! before. [`healthy_means_replicated`] and [`permitted_stop_is_safe`] compare what the operator is told with the
//! machines.

use inkfast::ledger::LedgerId;

use crate::oracle::{Event, LedgerHistory};

pub(crate) mod advised_losses_are_real;
pub(crate) mod available_means_usable;
mod confirmations_are_in_order;
mod confirmed_entries_are_kept;
pub(crate) mod consumers_catch_up;
mod deleted_stays_deleted;
pub(crate) mod deletions_stay_proven;
pub(crate) mod denials_are_intended;
mod errors_are_true;
pub(crate) mod floods_add_bounded_delay;
pub(crate) mod healthy_means_failover;
pub(crate) mod healthy_means_replicated;
pub(crate) mod losses_are_accepted;
pub(crate) mod no_false_alarms;
mod one_end;
pub(crate) mod only_holders_vouch;
pub(crate) mod permitted_stop_is_safe;
pub(crate) mod permitted_withdrawal_stops_no_writer;
mod readers_agree;
mod reads_are_complete_or_say_so;
pub(crate) mod status_overlooks_no_ledger;
pub(crate) mod work_proceeds;

type Invariant = fn(&LedgerHistory, LedgerId, &Event<'_>) -> Result<(), String>;

const ALL: [Invariant; 7] = [
    confirmations_are_in_order::check,
    confirmed_entries_are_kept::check,
    deleted_stays_deleted::check,
    errors_are_true::check,
    one_end::check,
    readers_agree::check,
    reads_are_complete_or_say_so::check,
];

/// Returns the promises that an event breaks.
pub(crate) fn check(known: &LedgerHistory, ledger: LedgerId, event: &Event<'_>) -> Vec<String> {
    ALL.iter().filter_map(|check| check(known, ledger, event).err()).collect()
}
