//! Reads the sizes of open ledgers. A bookie reads an entry for each, so it is asked only about those that have
//! changed since the previous survey.

use std::collections::BTreeMap;

use futures::future::join_all;
use inkfast::health::Health;
use inkfast::{BookieId, Client, EntryId, LedgerId};
use inkfast_protocol::messages::{ENDS_MAX, GetEnds, LedgerEnd};

use super::ledgers::{Ledgers, Size};

pub(super) async fn read(
    client: &Client,
    health: &Health,
    ledgers: &mut Ledgers,
    previous: Option<&Ledgers>,
) {
    // Releases without a number do not report sizes.
    let able = health.bookies.0.iter().filter(|it| !it.is_down() && it.place.release.is_some());
    let mut asked: BTreeMap<_, _> = able.map(|bookie| (bookie.id, Vec::new())).collect();
    for (id, end) in &health.open_ends {
        let Some(ledger) = ledgers.get_mut(id) else { continue };
        let before = previous.and_then(|it| it.get(id)).filter(|it| it.is_settled);
        if let Some(size) = before.and_then(|it| it.size).filter(|it| it.entries == end.get()) {
            (ledger.size, ledger.is_settled) = (Some(size), true);
            continue;
        }
        let bookies: Vec<_> =
            ledger.current_bookies().filter(|it| asked.contains_key(it)).collect();
        if *end == EntryId::FIRST && !bookies.is_empty() {
            ledger.size = Some(Size::default());
            continue;
        }
        for bookie in bookies {
            asked.entry(bookie).or_default().push(id.get());
        }
    }
    let responses = asked.iter().map(|(bookie, ledgers)| ends_on(client, *bookie, ledgers));
    for LedgerEnd { ledger, confirmed, stored, length } in join_all(responses).await.concat() {
        let Some((id, bytes)) = LedgerId::new(ledger).zip(length) else { continue };
        let Some(ledger) = ledgers.get_mut(&id) else { continue };
        let known = ledger.size.unwrap_or_default();
        let size = Size {
            entries: known.entries.max(stored),
            bytes: known.bytes.max(bytes),
            confirmed: known.confirmed.max(confirmed),
        };
        // A writer that has died never confirms its last entries.
        let is_unchanged = previous.and_then(|it| it.get(&id)?.size) == Some(size);
        (ledger.size, ledger.is_settled) =
            (Some(size), is_unchanged || size.confirmed == size.entries);
    }
}

/// Returns what a bookie reports until its first failure.
async fn ends_on(client: &Client, bookie: BookieId, ledgers: &[u64]) -> Vec<LedgerEnd> {
    let mut ends = Vec::new();
    for ledgers in ledgers.chunks(ENDS_MAX) {
        match client.bookie_ends(bookie, &GetEnds { ledgers: ledgers.to_vec() }).await {
            Ok(found) => ends.extend(found.ends),
            Err(_) => break,
        }
    }
    ends
}
