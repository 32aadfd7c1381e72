//! The demo's ledger: striping, an ensemble change, and a recovery.
//!
//! A *place* is an index in an ensemble.

use std::path::Path;
use std::time::Instant;

use futures::TryStreamExt;
use inkfast::ledger::{BookieId, CreateOptions, EntryId, LedgerId, LedgerReader, LedgerWriter};
use inkfast::{Client, Deadlines, Error, Replication};
use inkfast_testing::Cluster;
use tokio::time::timeout;

use super::file::DemoFile;
use super::fragments::Picture;
use super::print_step;
use crate::error::CommandError;
use crate::output::print_line;

const ENSEMBLE: usize = 5;
const WRITE_QUORUM: usize = 3;
const ACK_QUORUM: usize = 2;
/// The cluster has an ensemble, and one spare bookie.
pub(super) const BOOKIES: usize = ENSEMBLE + 1;
/// The demo stops the bookie at this place of the ensemble.
const STOPPED_PLACE: usize = 1;

/// Writes the file to a ledger while a bookie stops, drops the writer, recovers the ledger, and checks that no confirmed
/// entry is lost.
pub(super) async fn show(cluster: &mut Cluster, path: &Path) -> Result<(), CommandError> {
    let entries = DemoFile::open(path).await?.count().await?;
    let mut file = DemoFile::open(path).await?;
    let client = cluster.client().await?;

    let since = Instant::now();
    let replication =
        Replication::new(ENSEMBLE, WRITE_QUORUM, ACK_QUORUM).map_err(Error::Invalid)?;
    let writer =
        client.create_ledger(CreateOptions::default().with_replication(replication)).await?;
    let ledger = writer.id();
    let quorums =
        format!("ensemble {ENSEMBLE}, write quorum {WRITE_QUORUM}, ack quorum {ACK_QUORUM}");
    print_step(since, format_args!("created ledger {ledger}: {quorums}"))?;

    let since = Instant::now();
    let first_half = entries / 2;
    append(&writer, &mut file, first_half).await?;
    writer.flush().await?;
    print_step(since, format_args!("appended the first {first_half} lines of {}", path.display()))?;

    let since = Instant::now();
    let mut picture = Picture::of_ensemble(&writer.status().bookies);
    let stopped = writer.status().bookies[STOPPED_PLACE];
    stop_bookie(cluster, stopped).await?;
    let replacement = wait_for_replacement(&client, ledger, stopped).await?;
    let stopped_name = picture.name(stopped);
    let replacement_name = picture.name(replacement);
    let change = format!("the writer has replaced it with bookie {replacement_name}");
    print_step(since, format_args!("stopped bookie {stopped_name}: {change}"))?;

    // The writer is dropped once the new ensemble has confirmed an entry. The latest entries are then still in flight.
    let since = Instant::now();
    let second_half = entries - first_half;
    append(&writer, &mut file, second_half).await?;
    if second_half > 0 {
        writer.confirmed_beyond(EntryId::new(first_half).previous()).await?;
    }
    let confirmed = EntryId::after(writer.last_add_confirmed()).get();
    drop(writer);
    let outcome = format!("{confirmed} entries confirmed, {} in flight", entries - confirmed);
    print_step(since, format_args!("appended the rest, and dropped the writer: {outcome}"))?;

    let since = Instant::now();
    let reader = cluster.client().await?.recover_ledger(ledger).await?;
    let metadata = reader.metadata();
    // A recovery may keep unconfirmed entries too, so the ledger may be longer than what was confirmed.
    let Some(recovered) = metadata.entry_count().filter(|recovered| *recovered >= confirmed) else {
        let message =
            format!("{confirmed} entries were confirmed, but the ledger is {:?}", metadata.state);
        return Err(CommandError::Failed(message));
    };
    let outcome = format!("closed with {recovered} entries");
    print_step(since, format_args!("recovered the ledger with another client: {outcome}"))?;

    let since = Instant::now();
    let entries_read = compare(&reader, DemoFile::open(path).await?).await?;
    if entries_read != recovered {
        let message = format!("the ledger has {recovered} entries, but {entries_read} were read");
        return Err(CommandError::Failed(message));
    }
    let outcome = format!("{entries_read} entries, identical to the file's lines");
    print_step(since, format_args!("read it without bookie {stopped_name}: {outcome}"))?;
    Ok(print_line(format_args!("\n{}\n", picture.draw(&metadata, recovered)))?)
}

/// Appends the next lines of the file, and does not wait for their confirmation.
async fn append(
    writer: &LedgerWriter,
    file: &mut DemoFile<'_>,
    lines: u64,
) -> Result<(), CommandError> {
    for _ in 0..lines {
        // The writer's later calls report a failure of the append.
        drop(writer.append(file.expect_line().await?).await?);
    }
    Ok(())
}

async fn stop_bookie(cluster: &mut Cluster, bookie: BookieId) -> Result<(), CommandError> {
    let Some(index) = cluster.bookies().position(|(id, _)| id == bookie) else {
        return Err(CommandError::Failed(format!("bookie {bookie} is not in the demo's cluster")));
    };
    cluster.stop_bookie(index).await;
    Ok(())
}

/// Waits until the metastore has an ensemble without the stopped bookie. Returns the bookie that has its place.
async fn wait_for_replacement(
    client: &Client,
    ledger: LedgerId,
    stopped: BookieId,
) -> Result<BookieId, CommandError> {
    let mut versions = client.catalog().subscribe_to_ledger(ledger);
    let replacement = async {
        loop {
            let metadata = versions.next().await?.value;
            let ensemble = &metadata.last_fragment().ensemble;
            if !ensemble.contains(&stopped) {
                return Ok::<_, Error>(ensemble[STOPPED_PLACE]);
            }
        }
    };
    match timeout(Deadlines::default().quorum, replacement).await {
        Ok(replacement) => Ok(replacement?),
        Err(_) => {
            Err(CommandError::Failed(format!("the writer has not replaced bookie {stopped}")))
        }
    }
}

/// Compares the entries of a ledger with the first lines of the file. Returns their number.
async fn compare(reader: &LedgerReader, mut file: DemoFile<'_>) -> Result<u64, CommandError> {
    let mut entries = reader.read(..);
    let mut count = 0;
    while let Some(entry) = entries.try_next().await? {
        if entry.payload() != file.expect_line().await? {
            let message = format!("entry {} of the ledger differs from the file", entry.id());
            return Err(CommandError::Failed(message));
        }
        count += 1;
    }
    Ok(count)
}
