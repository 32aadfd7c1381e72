//! Subscriptions: a read of the catalog that a watch keeps up to date.
//!
//! After any error of a watch, the subscription reads again and watches from the revision of that read. So it survives
//! restarts and restores of the metastore, which forget the changes since older revisions.
//!
//! A busy metastore also forgets them during a long read, or while the caller works through the result. That would
//! repeat for ever. So after the first time, the subscription opens its watches before it reads, and queues their
//! changes. It does not begin that way, because that costs a request and tasks, and most subscriptions read one key.

use futures::future::{select_all, try_join_all};
use futures::stream::{self, BoxStream, StreamExt};
use inkfast_metastore::{Change, Error as StoreError, Version, Watch};
use inkfast_wire::Backoff;

use crate::{Catalog, CatalogError, Key, METASTORE_BACKOFF};
use read_ahead::ReadAhead;

mod read_ahead;

/// The backoff after a failed watch. A subscription that cannot get its watches, for example because the
/// process has too many, polls at the maximum delay.
const WATCH_BACKOFF: Backoff = Backoff::from_millis(200, 5000);

/// The result of a read, and then an item whenever it may have changed. It has no end.
pub struct Subscription<T>(BoxStream<'static, Result<T, CatalogError>>);

/// An item of a subscription to many keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update<S, C> {
    /// The result of a read. It replaces all earlier items: changes before it may have been missed.
    Snapshot(S),
    /// The changes since the previous item, in their order.
    Changes(Vec<C>),
}

/// The state behind a [`Subscription`].
struct Subscriber<T, R> {
    catalog: Catalog,
    prefixes: Vec<String>,
    read: R,
    item_of: fn(Vec<Change>) -> Option<T>,
    step: Step,
    backoff: Backoff,
    /// Whether it has backed off since its watches last started. Only the first refusal is a warning.
    is_retrying: bool,
    /// Whether the watches open before each read, because they have once opened too late.
    watches_first: bool,
}

/// What a subscriber does next.
enum Step {
    Read,
    BackOff,
    /// Starts watches from the revision of the last read.
    Watch(Version),
    Wait(Watches),
}

/// One watch for each prefix.
enum Watches {
    /// They have opened at the revision of the read.
    Direct(Vec<Watch>),
    /// They have opened before the read, so they also have changes that the read includes.
    Queued { watches: Vec<ReadAhead>, read_at: Version },
}

impl Catalog {
    /// Subscribes to the result of `read`, which also returns a revision that is not newer than anything it
    /// has read. `prefixes` must cover every key that the result depends on. Each takes one watch.
    ///
    /// `item_of` makes an item of changes. If it returns none, the watches are dropped and `read` makes the
    /// item.
    pub fn subscribe<T, F>(
        &self,
        prefixes: Vec<String>,
        read: impl Fn(Self) -> F + Send + 'static,
        item_of: fn(Vec<Change>) -> Option<T>,
    ) -> Subscription<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<(T, Version), CatalogError>> + Send + 'static,
    {
        let known_revision = None;
        self.subscribe_after(known_revision, prefixes, read, item_of)
    }

    /// Like [`subscribe`](Self::subscribe), but omits the first read if the caller already has the result at
    /// `known_revision`, which should be recent. The watches then start from there.
    pub(crate) fn subscribe_after<T, F>(
        &self,
        known_revision: Option<Version>,
        prefixes: Vec<String>,
        read: impl Fn(Self) -> F + Send + 'static,
        item_of: fn(Vec<Change>) -> Option<T>,
    ) -> Subscription<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<(T, Version), CatalogError>> + Send + 'static,
    {
        let step = match known_revision {
            Some(revision) => Step::Watch(revision),
            None => Step::Read,
        };
        let subscriber = Subscriber {
            catalog: self.clone(),
            prefixes,
            read,
            item_of,
            step,
            backoff: WATCH_BACKOFF,
            is_retrying: false,
            watches_first: false,
        };

        let items = stream::unfold(subscriber, |mut subscriber| async move {
            Some((subscriber.next().await, subscriber))
        });
        Subscription(items.boxed())
    }
}

impl<T> Subscription<T> {
    /// Waits for the next item, also while the metastore is unavailable. An item may equal the previous one.
    /// Dropping the future loses nothing: the next call continues its work.
    ///
    /// An error is that of a read, and would probably happen again. The next call reads after a backoff.
    pub async fn next(&mut self) -> Result<T, CatalogError> {
        self.0.next().await.expect("a subscription has no end")
    }
}

impl<T, R, F> Subscriber<T, R>
where
    R: Fn(Catalog) -> F,
    F: Future<Output = Result<(T, Version), CatalogError>>,
{
    /// Runs the steps until a read or a watch yields an item, or a read fails for a reason other than an outage.
    async fn next(&mut self) -> Result<T, CatalogError> {
        let mut read_backoff = METASTORE_BACKOFF;
        loop {
            match &mut self.step {
                // Boxed, so that a subscription is small while it waits.
                Step::Read => match Box::pin(self.read_item()).await {
                    Ok(item) => return Ok(item),
                    Err(error) if error.is_metastore_unavailable() => {
                        tracing::debug!(prefixes = ?self.prefixes, %error, "read failed, retrying");
                        read_backoff.wait().await;
                    }
                    Err(error) => {
                        self.step = Step::BackOff;
                        return Err(error);
                    }
                },
                Step::BackOff => {
                    self.backoff.wait().await;
                    self.is_retrying = true;
                    self.step = Step::Read;
                }
                Step::Watch(revision) => {
                    match open_watches(&self.catalog, &self.prefixes, *revision).await {
                        Ok(watches) => self.wait_for(Watches::Direct(watches)),
                        Err(error) => {
                            if error == StoreError::Compacted {
                                self.watches_first = true;
                            }
                            self.restart(&error);
                        }
                    }
                }
                Step::Wait(watches) => match watches.next().await.map(self.item_of) {
                    Ok(Some(item)) => return Ok(item),
                    // `item_of` cannot make an item of these changes alone, so a new read makes it.
                    Ok(None) => self.step = Step::Read,
                    Err(error) => self.restart(&error),
                },
            }
        }
    }

    /// Makes the read, and chooses the next step if it succeeds.
    async fn read_item(&mut self) -> Result<T, CatalogError> {
        let mut early_watches = None;
        if self.watches_first {
            // Only the current revision is needed, so any key would do.
            let (_, now) = self.catalog.get_at(Key::FirstLedger).await?;
            // A failure does not prevent the read. The watches are then tried again after it.
            if let Ok(watches) = open_watches(&self.catalog, &self.prefixes, now).await {
                early_watches = Some((now, watches.into_iter().map(ReadAhead::start).collect()));
            }
        }

        let (item, read_at) = (self.read)(self.catalog.clone()).await?;
        match early_watches {
            // Watches that have opened after the revision of the read would miss changes.
            Some((opened_at, watches)) if opened_at <= read_at => {
                self.wait_for(Watches::Queued { watches, read_at });
            }
            _ => self.step = Step::Watch(read_at),
        }
        Ok(item)
    }

    fn wait_for(&mut self, watches: Watches) {
        self.step = Step::Wait(watches);
        self.backoff.reset();
        self.is_retrying = false;
    }

    /// Logs the failure of a watch, and schedules a new read after a backoff.
    fn restart(&mut self, error: &StoreError) {
        let prefixes = &self.prefixes;
        // A denied permission needs no warning, because the next read returns it as an error.
        let is_refused = matches!(error, StoreError::BadRequest { .. }) && error.denial().is_none();
        // A refusal, as for too many watches, may repeat on every retry, so only the first one is a warning.
        if is_refused && !self.is_retrying {
            tracing::warn!(?prefixes, %error, "watch refused, polling until it is accepted");
        } else {
            tracing::debug!(?prefixes, %error, "watch failed, reading again");
        }
        self.step = Step::BackOff;
    }
}

async fn open_watches(
    catalog: &Catalog,
    prefixes: &[String],
    after: Version,
) -> Result<Vec<Watch>, StoreError> {
    try_join_all(prefixes.iter().map(|prefix| catalog.store.watch(prefix, after))).await
}

impl Watches {
    /// Waits for the next changes of any of the watches.
    async fn next(&mut self) -> Result<Vec<Change>, StoreError> {
        match self {
            Self::Direct(watches) => {
                select_all(watches.iter_mut().map(|watch| Box::pin(watch.next()))).await.0
            }
            Self::Queued { watches, read_at } => {
                let waits = watches.iter_mut().map(|watch| Box::pin(watch.next_after(*read_at)));
                let (changes, index, _) = select_all(waits).await;
                // This watch goes last, so that a queue that is never empty does not starve the others.
                watches.rotate_left(index + 1);
                changes
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use inkfast_metastore::state::RECENT_BYTES_MAX;
    use inkfast_metastore::{MemoryMetastore, Transaction, VALUE_BYTES_MAX};
    use tokio::time::{Duration, Instant, sleep, timeout};

    use super::*;

    /// Subscribes to the number of keys with the prefixes `a/` and `b/`.
    fn count_keys(catalog: &Catalog) -> Subscription<usize> {
        let read = |catalog: Catalog| async move {
            let (first, revision) = catalog.all_under("a/").await?;
            Ok((first.len() + catalog.all_under("b/").await?.0.len(), revision))
        };
        catalog.subscribe(vec!["a/".into(), "b/".into()], read, |_| None)
    }

    async fn put(catalog: &Catalog, key: &str, bytes: usize) {
        catalog.store.commit(Transaction::new().put(key, vec![0; bytes])).await.unwrap();
    }

    async fn next<T>(subscription: &mut Subscription<T>) -> Result<T, CatalogError> {
        timeout(Duration::from_secs(60), subscription.next()).await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_under_any_prefix_is_reported_also_after_a_compaction() {
        let catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
        let mut keys = count_keys(&catalog);
        assert_eq!(next(&mut keys).await.unwrap(), 0);
        put(&catalog, "a/1", 1).await;
        for _ in 0..=RECENT_BYTES_MAX / VALUE_BYTES_MAX {
            put(&catalog, "other", VALUE_BYTES_MAX).await;
        }
        assert_eq!(next(&mut keys).await.unwrap(), 1);
        for (key, count) in [("b/1", 2), ("a/2", 3)] {
            assert!(timeout(Duration::from_secs(50), keys.next()).await.is_err(), "it polls");
            put(&catalog, key, 1).await;
            let changed_at = Instant::now();
            assert_eq!(next(&mut keys).await.unwrap(), count);
            assert_eq!(changed_at.elapsed(), Duration::ZERO, "it waits for a timer");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_that_outlasts_the_recent_changes_is_repeated_only_once() {
        let catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
        let slow_read = |catalog: Catalog| async move {
            put(&catalog, "a/before", 1).await;
            let (_, revision) = catalog.all_under("a/").await?;
            put(&catalog, "a/during", 1).await;
            for _ in 0..=RECENT_BYTES_MAX / VALUE_BYTES_MAX {
                sleep(Duration::from_millis(100)).await;
                put(&catalog, "other", VALUE_BYTES_MAX).await;
            }
            Ok((Update::Snapshot(()), revision))
        };
        let mut keys = catalog.subscribe(vec!["a/".into()], slow_read, |changes| {
            Some(Update::Changes(changes.into_iter().map(|change| change.key).collect()))
        });
        assert_eq!(next(&mut keys).await.unwrap(), Update::Snapshot(()));
        assert_eq!(next(&mut keys).await.unwrap(), Update::Snapshot(()));
        assert_eq!(next(&mut keys).await.unwrap(), Update::Changes(vec!["a/during".to_owned()]));
    }

    #[tokio::test(start_paused = true)]
    async fn refused_watches_and_failed_reads_are_repeated_with_a_backoff() {
        let catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
        let reads = AtomicU64::new(0);
        let read = move |_| {
            let number = reads.fetch_add(1, Ordering::Relaxed);
            // The metastore refuses to watch from a revision in the future.
            let read = Ok((number, Version::new(1000)));
            async move { if number == 2 { Err(CatalogError::Invalid("corrupt".into())) } else { read } }
        };
        let mut numbers = catalog.subscribe(vec!["a/".into()], read, |_| None);
        for (number, backoff_ms) in (0..).zip([0, 200, 400, 800, 1600, 3200, 5000, 5000]) {
            let since = Instant::now();
            assert_eq!(next(&mut numbers).await.ok(), (number != 2).then_some(number));
            let (bound, waited) = (Duration::from_millis(backoff_ms), since.elapsed());
            assert!((bound / 2..=bound).contains(&waited), "{waited:?} of {bound:?}");
        }
    }
}
