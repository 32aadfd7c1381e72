//! A client that performs random operations.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use inkfast_metastore::{Error, Metastore, Transaction, Version};
use tokio::time::sleep;

use super::History;

/// How many keys there are: few, so that the clients conflict.
const KEYS: usize = 5;
const SEQUENCES: usize = 2;
const SEQUENCE_BLOCK_MAX: u64 = 10;
/// The delay after a request that found no leader.
const UNAVAILABLE_DELAY: Duration = Duration::from_millis(20);

impl History {
    /// Performs random operations, one after the other, until `stop` returns true. It is called
    /// before each operation.
    ///
    /// The operations depend on the seed and on the store's responses: most conditions expect a
    /// version that this client has seen. Any number of clients may run concurrently.
    pub async fn run_client(
        &self,
        store: &dyn Metastore,
        seed: u64,
        mut stop: impl FnMut() -> bool,
    ) {
        let random = Rng::with_seed(seed);
        let mut client = Client { history: self, store, random, versions: BTreeMap::new() };
        while !stop() {
            if let Err(Error::Unavailable { .. }) = client.act().await {
                sleep(UNAVAILABLE_DELAY).await;
            }
        }
    }
}

struct Client<'a> {
    history: &'a History,
    store: &'a dyn Metastore,
    random: Rng,
    /// The version that each key had when it was last seen; none if it was absent.
    versions: BTreeMap<String, Option<Version>>,
}

impl Client<'_> {
    async fn act(&mut self) -> Result<(), Error> {
        let key = self.key();
        match self.random.u8(..100) {
            0..30 => {
                let entry = self.history.get(self.store, &key).await?;
                self.versions.insert(key, entry.map(|entry| entry.version));
            }
            30..36 => {
                let page = self.history.scan(self.store).await?;
                let found = page.entries.into_iter().map(|entry| (entry.key, Some(entry.version)));
                self.versions = found.collect();
            }
            36..42 => {
                let name = format!("{}{}", self.history.prefix, self.random.usize(..SEQUENCES));
                let count = self.random.u64(1..=SEQUENCE_BLOCK_MAX);
                self.history.next_sequence(self.store, &name, count).await?;
            }
            42..88 => self.commit(&[key]).await?,
            _ => {
                let other = self.key();
                let keys = if other == key { vec![key] } else { vec![key, other] };
                self.commit(&keys).await?;
            }
        }
        Ok(())
    }

    /// Writes or deletes each of the keys, in one transaction.
    async fn commit(&mut self, keys: &[String]) -> Result<(), Error> {
        let mut transaction = Transaction::new();
        for key in keys {
            let value = self.random.u32(..).to_string();
            transaction = match (self.random.u8(..100), self.versions.get(key).copied().flatten()) {
                (0..20, _) => transaction.put(key, value),
                (20..30, _) => transaction.delete(key),
                (30..80, Some(version)) => transaction.replace(key, version, value),
                (80..90, Some(version)) => transaction.remove(key, version),
                _ => transaction.create(key, value),
            };
        }
        match self.history.commit(self.store, transaction).await {
            Err(Error::Conflict { key, found }) => drop(self.versions.insert(key, found)),
            Err(error) => return Err(error),
            // Otherwise the next condition on these keys wants an old version, or one at which the
            // key was deleted. Both must be refused.
            Ok(version) if self.random.bool() => {
                self.versions.extend(keys.iter().map(|key| (key.clone(), Some(version))));
            }
            Ok(_) => {}
        }
        Ok(())
    }

    fn key(&mut self) -> String {
        self.history.key(&self.random.usize(..KEYS).to_string())
    }
}
