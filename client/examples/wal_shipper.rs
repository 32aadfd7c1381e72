//! Copies the write-ahead log of another database into a log, exactly once, through restarts and failovers.
//!
//! Each record begins with the offset at which its bytes are in the database's WAL. The last record tells a successor
//! where to resume, and a binary search finds any offset. Run it with `cargo run -p inkfast --example wal_shipper`.
#![expect(clippy::print_stdout, reason = "an example")]

use std::time::Duration;

use inkfast::{Error, Log, LogReader, LogWriter, Record};
use inkfast_testing::Cluster;

const CHUNK_BYTES: usize = 10;
const LEASE: Duration = Duration::from_secs(1);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = Cluster::start(3).await?;
    let wal = b"The database appends to its WAL, and the shipper follows it.";

    let log = cluster.client().await?.log("wal");
    let crashed = lead(&log, "db1:5432").await?;
    ship(&crashed, &wal[..25]).await?;

    // The process restarts while its announcement is still there, and the WAL has grown.
    let log = cluster.client().await?.log("wal");
    let restarted = lead(&log, "db1:5432").await?;
    println!("resuming at offset {}", resume_offset(&log).await?);
    ship(&restarted, wal).await?;

    let record = find(&log, 40).await?.ok_or("the offset was not shipped")?;
    println!("offset 40 is in the record at position {}", record.position);
    assert!(offset_of(&record) <= 40 && chunk_of(&record).contains(&wal[40]));

    // The database has failed over. No shipper of the old primary can append any more, and none can take over.
    log.seal().await?;
    assert!(matches!(lead(&log, "db1-standby:5432").await, Err(Error::Sealed(_))));
    cluster.stop().await;
    Ok(())
}

/// Becomes the log's writer. If the leader has this process's address, it is a predecessor that has died, so there is no
/// need to wait for its lease.
async fn lead(log: &Log, address: &'static str) -> Result<LogWriter, Error> {
    if let Some(leader) = log.leaders().next().await.transpose()?
        && leader.announcement.is_some_and(|announced| announced == address)
    {
        match log.take_over().after(leader.epoch).announce(address).with_lease(LEASE).await {
            // A standby was faster.
            Err(Error::Fenced(_)) => {}
            reclaimed => return reclaimed,
        }
    }
    log.campaign(address).with_lease(LEASE).await
}

/// Appends the part of the WAL that the log does not have yet.
async fn ship(writer: &LogWriter, wal: &[u8]) -> Result<(), Error> {
    let mut offset = resume_offset(writer.log()).await?;
    let rest = usize::try_from(offset).ok().and_then(|offset| wal.get(offset..));
    for chunk in rest.unwrap_or_default().chunks(CHUNK_BYTES) {
        // The flush waits for the confirmations.
        drop(writer.append([&offset.to_be_bytes(), chunk].concat()).await?);
        offset += chunk.len() as u64;
    }
    writer.flush().await.map(drop)
}

/// Returns the offset after the last record. Only the log's writer gets an answer that stays true.
async fn resume_offset(log: &Log) -> Result<u64, Error> {
    match (log.last().await?, log.first().await?) {
        (Some(record), _) => Ok(end_of(&record)),
        (None, 0) => Ok(0),
        // Starting again at offset 0 would duplicate what was trimmed.
        (None, first) => Err(Error::Trimmed { log: log.name().to_owned(), first }),
    }
}

/// Returns the first retained record that ends after an offset.
async fn find(log: &Log, offset: u64) -> Result<Option<Record>, Error> {
    let reader = log.reader();
    let (mut low, mut high) = (log.first().await?, log.end().await?);
    let mut found = None;
    while low < high {
        let middle = low + (high - low) / 2;
        match record_from(&reader, middle).await? {
            Some(record) if end_of(&record) <= offset => low = record.position + 1,
            record => (high, found) = (middle, record.or(found)),
        }
    }
    Ok(found)
}

/// Returns the record at a position, or the next one if the position is in a gap or was trimmed.
async fn record_from(reader: &LogReader, mut position: u64) -> Result<Option<Record>, Error> {
    loop {
        match reader.read(position..=position).next().await.transpose() {
            Err(Error::Lost { to: next, .. } | Error::Trimmed { first: next, .. }) => {
                position = next
            }
            read => return read,
        }
    }
}

fn offset_of(record: &Record) -> u64 {
    record.bytes.first_chunk().map_or(0, |offset| u64::from_be_bytes(*offset))
}

fn chunk_of(record: &Record) -> &[u8] {
    record.bytes.get(size_of::<u64>()..).unwrap_or_default()
}

fn end_of(record: &Record) -> u64 {
    offset_of(record) + chunk_of(record).len() as u64
}

#[cfg(test)]
#[path = "support/gaps.rs"]
mod gaps;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn example_runs() {
        main().unwrap();
    }

    #[tokio::test]
    async fn each_offset_is_found_around_a_gap() {
        let cluster = Cluster::start(3).await.unwrap();
        let log = cluster.client().await.unwrap().log("wal");
        for length in [30, 60, 90, 120] {
            ship(&lead(&log, "db1:5432").await.unwrap(), &[0; 120][..length]).await.unwrap();
        }
        log.trim(3).await.unwrap();
        gaps::lose(&cluster, log.segments().await.unwrap()[1].ledger).await;

        let starts = [30, 40, 50, 90, 100, 110];
        for offset in (0..=120).step_by(5) {
            let expected = starts.into_iter().find(|start| start + 10 > offset);
            assert_eq!(find(&log, offset).await.unwrap().as_ref().map(offset_of), expected);
        }

        log.trim(log.roll().await.unwrap()).await.unwrap();
        assert!(matches!(resume_offset(&log).await, Err(Error::Trimmed { .. })));
        cluster.stop().await;
    }
}
