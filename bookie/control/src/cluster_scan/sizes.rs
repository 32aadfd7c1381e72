//! Reads the sizes of open ledgers. A bookie reads an entry for each, so it is asked only about those that have
//! changed since the previous scan.

use std::time::Duration;

use inkfast::Client;
use inkfast::ledger::EntryId;
use tokio::time::Instant;

use super::ledgers::{Ledger, Ledgers};
use crate::ends::{EndQuery, OpenLedger, Size};
use crate::health::Health;

/// How long the bookies are asked in one scan. The next scan continues with the ledgers that are left.
const ASKING_MAX: Duration = Duration::from_secs(8);
/// How many ledgers are asked about together.
const BATCH_LEDGERS: usize = 16_384;

/// Sets the sizes of the `open` ledgers in `ledgers`, as far as they can be found within `ASKING_MAX`.
pub(super) async fn read(
    client: &Client,
    health: &Health,
    mut open: Vec<OpenLedger>,
    ledgers: &mut Ledgers,
    previous: Option<&Ledgers>,
) {
    let is_up = |bookie: &_| health.bookies.get(*bookie).is_some_and(|it| !it.is_down());
    // Set the sizes that are known without a request, and keep the other ledgers in `open`.
    open.retain(|open_ledger| {
        let Some(ledger) = ledgers.details_mut(open_ledger.id) else { return false };
        let Some(audited_end) = health.open_ends.get(&open_ledger.id) else { return false };
        let earlier = previous.and_then(|it| it.get(open_ledger.id));
        ledger.earlier_bytes = earlier.map_or(0, Ledger::bytes_min);

        // The previous scan's size still holds if it was all confirmed, and the ledger still ends there.
        let is_unchanged =
            |size: &Size| size.entries == audited_end.get() && size.confirmed == audited_end.get();

        // An end of 0 shows that the ledger is empty only if a bookie was up to report it.
        let is_empty =
            *audited_end == EntryId::FIRST && open_ledger.fragment.ensemble.iter().any(is_up);
        ledger.size = match earlier.and_then(Ledger::size) {
            Some(size) if is_unchanged(&size) => Some(size),
            _ if is_empty => Some(Size::default()),
            _ => None,
        };
        ledger.size.is_none()
    });

    let down = health.bookies.iter().filter(|it| it.is_down()).map(|it| it.id);
    let query = EndQuery::new(client, down.collect());
    let began = Instant::now();
    for batch in open.chunks(BATCH_LEDGERS) {
        if began.elapsed() >= ASKING_MAX {
            break;
        }
        for (id, end) in query.ends(batch).await {
            if let Some(ledger) = ledgers.details_mut(id) {
                ledger.size = Some(end.size);
            }
        }
    }
}
