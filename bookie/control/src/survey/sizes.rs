//! Reads the sizes of open ledgers. A bookie reads an entry for each, so it is asked only about those that have
//! changed since the previous survey.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use inkfast::{BookieId, Client, EntryId, LedgerId};
use inkfast_protocol::messages::{ENDS_MAX, GetEnds, LedgerEnd};
use tokio::time::Instant;

use super::ledgers::{Ledger, Ledgers, Size};
use crate::health::Health;

/// How long a bookie is asked in one survey. The next survey continues with the ledgers that are left.
const ASKING_MAX: Duration = Duration::from_secs(8);

pub(super) async fn read(
    client: &Client,
    health: &Health,
    ledgers: &mut Ledgers,
    previous: Option<&Ledgers>,
) {
    let able = health.bookies.0.iter().filter(|it| !it.is_down());
    let mut asked: BTreeMap<_, _> = able.map(|bookie| (bookie.id, Vec::new())).collect();
    for (id, end) in &health.open_ends {
        let Some(ledger) = ledgers.get_mut(id) else { continue };
        let before = previous.and_then(|it| it.get(id));
        ledger.earlier_bytes = before.map_or(0, Ledger::bytes_min);
        let is_current = |size: &Size| (size.entries, size.confirmed) == (end.get(), end.get());
        if let Some(size) = before.and_then(|it| it.size).filter(is_current) {
            ledger.size = Some(size);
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
        ledger.size = Some(size);
    }
}

/// Returns what a bookie reports until its first failure.
async fn ends_on(client: &Client, bookie: BookieId, ledgers: &[u64]) -> Vec<LedgerEnd> {
    let (mut ends, began) = (Vec::new(), Instant::now());
    for ledgers in ledgers.chunks(ENDS_MAX).take_while(|_| began.elapsed() < ASKING_MAX) {
        match client.bookie_ends(bookie, &GetEnds { ledgers: ledgers.to_vec() }).await {
            Ok(found) => ends.extend(found.ends),
            Err(_) => break,
        }
    }
    ends
}
