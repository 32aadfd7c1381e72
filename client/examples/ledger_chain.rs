//! A write-ahead log that keeps its own chain of ledgers, as the users of BookKeeper do.
//!
//! The list of the ledgers is in a store with compare-and-set. Here that is a file, and in a real service it is etcd,
//! ZooKeeper or a database. A writer adds its ledger to the list before it appends, and only the last ledger of the list
//! can be open. So a successor recovers that ledger, adds its own, and replays them all.
//!
//! `Client::log` does all this for you. Run the example with `cargo run -p inkfast --example ledger_chain`.
#![expect(clippy::print_stdout, reason = "an example")]

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;

use inkfast::ledger::{CreateOptions, LedgerId, LedgerWriter};
use inkfast::{Bytes, Client, Replication};
use inkfast_testing::Cluster;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// A ledger is closed at this size, so that old entries can be deleted ledger by ledger. A real service takes about a
/// gigabyte.
const LEDGER_BYTES: u64 = 100;

#[tokio::main]
async fn main() -> Result<()> {
    let cluster = Cluster::start(4).await?;
    let list = LedgerList { dir: cluster.dir().to_owned() };

    let mut first = Wal::take_over(cluster.client().await?, list.clone()).await?;
    for number in 0..25 {
        first.append(format!("command {number}")).await?;
    }
    // The writer crashes, and leaves its last ledger open.
    drop(first);

    let mut second = Wal::take_over(cluster.client().await?, list).await?;
    let commands = second.replay().await?;
    println!("replayed {} commands from the ledgers {:?}", commands.len(), second.ledger_ids());
    assert_eq!(commands, Vec::from_iter((0..25).map(|number| format!("command {number}"))));

    second.append("command 25").await?;
    second.writer.close().await?;
    cluster.stop().await;
    Ok(())
}

/// The only writer of the chain. After any error, drop it and take over again.
struct Wal {
    client: Client,
    list: LedgerList,
    /// The list as this writer has stored it. The last ledger is that of `writer`.
    ledgers: Vec<LedgerId>,
    writer: LedgerWriter,
}

impl Wal {
    /// Fences the previous writer, and continues the chain. Of two concurrent calls, at most one adds its ledger.
    async fn take_over(client: Client, list: LedgerList) -> Result<Self> {
        let mut ledgers = list.read()?;
        // A plain `open_ledger` would neither stop the previous writer nor find its last confirmed entries.
        if let Some(&last) = ledgers.last() {
            client.recover_ledger(last).await?;
        }
        let writer = add_ledger(&client, &list, &mut ledgers).await?;
        Ok(Self { client, list, ledgers, writer })
    }

    /// Returns once the command is durable. After an error, it may or may not be in the chain: the next replay tells.
    async fn append(&mut self, command: impl Into<Bytes>) -> Result<()> {
        if self.writer.length() >= LEDGER_BYTES {
            self.writer.close().await?;
            self.writer = add_ledger(&self.client, &self.list, &mut self.ledgers).await?;
        }
        self.writer.append(command).await?.await?;
        Ok(())
    }

    /// Returns all commands, from the oldest on.
    async fn replay(&self) -> Result<Vec<Bytes>> {
        let mut commands = Vec::new();
        for &ledger in &self.ledgers {
            let mut entries = if ledger == self.writer.id() {
                self.writer.read(..)
            } else {
                self.client.open_ledger(ledger).await?.read(..)
            };
            while let Some(entry) = entries.next().await {
                commands.push(entry?.payload());
            }
        }
        Ok(commands)
    }

    fn ledger_ids(&self) -> Vec<u64> {
        self.ledgers.iter().map(|ledger| ledger.get()).collect()
    }
}

/// Creates a ledger, and adds it to the list unless another writer has changed that. All `ledgers` must be closed.
///
/// A crash between the two steps leaves an empty ledger in the namespace, which is in no list and can be deleted.
async fn add_ledger(
    client: &Client,
    list: &LedgerList,
    ledgers: &mut Vec<LedgerId>,
) -> Result<LedgerWriter> {
    let options =
        CreateOptions::default().with_replication(Replication::new(4, 3, 2)?).with_namespace("wal");
    let writer = client.create_ledger(options).await?;

    let mut extended = ledgers.clone();
    extended.push(writer.id());
    if !list.compare_and_set(ledgers, &extended)? {
        client.delete_ledger(writer.id()).await?;
        return Err("another writer has taken over".into());
    }
    *ledgers = extended;
    Ok(writer)
}

/// The ids of the chain's ledgers, one per line in a file.
#[derive(Clone)]
struct LedgerList {
    dir: PathBuf,
}

impl LedgerList {
    fn read(&self) -> Result<Vec<LedgerId>> {
        let path = self.dir.join("ledgers.txt");
        if !path.try_exists()? {
            return Ok(Vec::new());
        }
        let mut ledgers = Vec::new();
        for line in fs::read_to_string(path)?.lines() {
            ledgers.push(line.parse()?);
        }
        Ok(ledgers)
    }

    /// Durably replaces the list if it is still `expected`, and returns whether it was.
    fn compare_and_set(&self, expected: &[LedgerId], new: &[LedgerId]) -> Result<bool> {
        let lock = File::create(self.dir.join("ledgers.lock"))?;
        lock.lock()?;
        if self.read()? != expected {
            return Ok(false);
        }

        let temporary = self.dir.join("ledgers.new");
        let mut file = File::create(&temporary)?;
        for ledger in new {
            writeln!(file, "{ledger}")?;
        }
        file.sync_all()?;
        fs::rename(temporary, self.dir.join("ledgers.txt"))?;
        File::open(&self.dir)?.sync_all()?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn example_runs() {
        main().unwrap();
    }

    #[tokio::test]
    async fn a_writer_that_is_still_alive_neither_appends_nor_adds_a_ledger() {
        let cluster = Cluster::start(4).await.unwrap();
        let client = cluster.client().await.unwrap();
        let list = LedgerList { dir: cluster.dir().to_owned() };
        let take_over = async || Wal::take_over(client.clone(), list.clone()).await.unwrap();

        let mut with_room = take_over().await;
        with_room.append("short").await.unwrap();
        // This writer's ledger is full, so its next append begins with a new ledger.
        let mut full = take_over().await;
        let long = "x".repeat(usize::try_from(LEDGER_BYTES).unwrap());
        full.append(long.clone()).await.unwrap();
        let mut last = take_over().await;

        with_room.append("late").await.unwrap_err();
        let refused = full.append("late").await.unwrap_err();
        assert_eq!(refused.to_string(), "another writer has taken over");
        last.append("last").await.unwrap();
        assert_eq!(last.replay().await.unwrap(), ["short", &long, "last"]);
        cluster.stop().await;
    }
}
