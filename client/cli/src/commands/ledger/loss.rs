//! `inkfast ledger recover --accept-loss`: shows what a ledger has lost, and stores that.
//!
//! A ledger's *remains* say which of its entries the bookies still have, and which are lost.

use std::fmt::Write as _;

use inkfast::Client;
use inkfast::admin::LostRange;
use inkfast::admin::Remains;
use inkfast::ledger::{
    BookieId, EntryId, LedgerId, LedgerReader, LedgerState, RecoveryError, Refusal,
};

use crate::confirmation::confirm;
use crate::error::CommandError;
use crate::output::note;

/// How many lost ranges are shown.
const RANGES_MAX: usize = 20;

/// Explains the wait for the ordinary recovery, which asks missing bookies until its deadline.
pub(super) async fn announce_recovery(client: &Client, id: LedgerId) -> Result<(), CommandError> {
    if !matches!(client.ledger_metadata(id).await?.state, LedgerState::Closed { .. }) {
        note(format_args!(
            "trying an ordinary recovery of ledger {id} first, which waits for missing bookies (60 s by default)"
        ));
    }
    Ok(())
}

/// Closes a ledger whose recovery has failed, after its last readable entry. Shows the loss and prompts first.
pub(super) async fn force_close(
    client: &Client,
    id: LedgerId,
    why: &RecoveryError,
    skip_prompt: bool,
) -> Result<LedgerReader, CommandError> {
    note(format_args!("the recovery has failed: reading what is left of ledger {id}"));
    let remains = client.examine_remains(id).await?;
    let report = describe_remains(client, id, why, &remains).await?;
    confirm(&report, skip_prompt)?;
    let reader = client.force_end(&remains, report).await?;
    warn_of_awaited(id, &remains);
    Ok(reader)
}

/// Says why a ledger cannot be recovered, and what closing it by force loses.
pub(super) async fn describe_remains(
    client: &Client,
    id: LedgerId,
    why: &RecoveryError,
    remains: &Remains,
) -> Result<String, CommandError> {
    let id_or_none =
        |entry: Option<EntryId>| entry.map_or_else(|| "none".to_owned(), |entry| entry.to_string());
    let last_readable = id_or_none(remains.last);
    let last_confirmed = id_or_none(remains.confirmed);
    Ok(format!(
        "ledger {id} cannot be recovered: {why}\n\
         last entry known to be confirmed: {last_confirmed}\n\
         last readable entry: {last_readable}; the ledger will end there\n\
         Later entries will be permanently lost, even if they were confirmed.\n\
         earlier entries that will be permanently lost:{}\n\
         unresponsive bookies, which may have more entries:{}",
        describe_lost(client, id, remains).await?,
        describe_bookies(&remains.missing),
    ))
}

/// Shows the entries of a closed ledger that no bookie has. Returns its remains, unless there is nothing to accept
/// because the metadata records exactly these losses already.
pub(super) async fn examine(
    client: &Client,
    reader: &LedgerReader,
) -> Result<Option<Remains>, CommandError> {
    let id = reader.id();
    note(format_args!("reading all of ledger {id} to find lost entries"));
    let remains = client.examine_losses(id).await?;
    let has_changed = remains.lost != reader.metadata().lost_entries();
    if has_changed {
        let lost = describe_lost(client, id, &remains).await?;
        note(format_args!("the entries of ledger {id} that will count as lost:{lost}"));
    }
    warn_of_awaited(id, &remains);
    Ok(has_changed.then_some(remains))
}

/// Lists the lost entries, also as positions of their log.
async fn describe_lost(
    client: &Client,
    id: LedgerId,
    remains: &Remains,
) -> Result<String, CommandError> {
    let ranges = remains.lost.ranges();
    if ranges.is_empty() {
        return Ok(" none".to_owned());
    }

    // If the ledger is a segment, this is the name of its log and the position of its first entry.
    let mut start_in_log = None;
    if let Some(name) = client.ledger_metadata(id).await?.log {
        let link = client.catalog().log(&name).await?.and_then(|log| log.value.link_of(id));
        start_in_log = link.map(|link| (name, link.segment.first));
    }

    // `display` adds its argument to the entry ids: if the segment begins at position 100, entry 3 is position 103.
    // Writing to a string cannot fail.
    let mut text = String::new();
    for range in ranges.iter().take(RANGES_MAX) {
        let _ = write!(text, "\n  entries {}", range.display(0));
        if let Some((log, first_position)) = &start_in_log {
            let _ = write!(text, ": positions {} of log {log}", range.display(*first_position));
        }
    }
    if ranges.len() > RANGES_MAX {
        let unlisted: u64 = ranges[RANGES_MAX..].iter().map(LostRange::count).sum();
        let _ = write!(text, "\n  and {unlisted} more");
    }
    Ok(text)
}

/// Warns of the *awaited* bookies: those that may still have unreadable entries, which are therefore not given up.
fn warn_of_awaited(id: LedgerId, remains: &Remains) {
    if !remains.awaited.is_empty() {
        note(format_args!(
            "warning: entries of ledger {id} cannot be read, but are not given up, because these bookies may have \
             them; start them, or run `inkfast bookie decommission ID --accept-loss` if they are lost, and repeat the \
             command:{}",
            describe_bookies(&remains.awaited)
        ));
    }
}

fn describe_bookies(bookies: &[(BookieId, Refusal)]) -> String {
    let lines: String = bookies.iter().map(|(id, why)| format!("\n  bookie {id}: {why}")).collect();
    if lines.is_empty() { " none".to_owned() } else { lines }
}
