//! Registration: the bookie's addresses, rack, group and disk space in the metastore, under a lease.
//!
//! The *room* of a bookie is the part of its free space that moves may use.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use inkfast::internal::unix_time_ms;
use inkfast::placement::Site;
use inkfast_catalog::history::ROLLED_BACK;
use inkfast_catalog::processes::Registered as Outcome;
use inkfast_catalog::{Catalog, Cookie, Registration};
use inkfast_disk::Space;
use inkfast_metastore::{LeaseId, Metastore};
use inkfast_protocol::BookieId;
use inkfast_wire::Identity;
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;
use uuid::Uuid;

use super::stale_directories::replaced;
use crate::Error;
use crate::directories::LedgerDirectories;
use crate::directories::open_directory::OpenDirectory;

/// How long the registration outlives the bookie, unless it is configured.
pub(crate) const DEFAULT_LEASE: Duration = Duration::from_secs(10);
/// A change of the free space is registered when it is more than this part of the capacity.
const NOTABLE_PART: u64 = 16;
/// Free space below this part of the capacity is nearly full. That is registered whatever the
/// change is.
const NEARLY_FULL_PART: u64 = 64;
/// A change of the room for moves is registered when it is more than an eighth, and more than this part of the capacity.
const ROOM_PART: u64 = 1024;

/// Keeps a bookie registered.
pub(crate) struct Registrar {
    pub(crate) metastore: Arc<dyn Metastore>,
    pub(crate) bookie: BookieId,
    pub(crate) addresses: Vec<String>,
    pub(crate) site: Site,
    /// The bookie's certificate; none in tests without a network.
    pub(crate) certificate: Option<Identity>,
    pub(crate) directories: LedgerDirectories,
    pub(crate) space: watch::Receiver<Space>,
    /// Whether the bookie is read-only.
    pub(crate) read_only: watch::Receiver<bool>,
    /// Whether the bookie refuses the metastore as rolled back.
    pub(crate) is_refusing: watch::Receiver<bool>,
    /// How long the registration outlives the bookie.
    pub(crate) lease: Duration,
    pub(crate) process: Uuid,
    /// The journal of each directory, and the incarnation that this process has given the directory.
    pub(crate) started: Vec<(Uuid, u64)>,
}

/// A registration in the metastore.
struct Registered {
    lease: LeaseId,
    registration: Registration,
}

impl Registrar {
    /// Registers the bookie, and reports that once. Then keeps the registration up to date, and
    /// makes a new one if it is lost, until it is stopped. Ends the lease when it stops.
    ///
    /// Ends early, with an error, if a newer process has started with a copy of the directories. The registration then
    /// belongs to that process.
    pub(crate) async fn run(
        mut self,
        on_registered: oneshot::Sender<()>,
        mut stop: oneshot::Receiver<()>,
    ) -> Result<(), Error> {
        let interval = renewal_interval(self.lease);
        let mut on_registered = Some(on_registered);
        let mut registered = None;
        loop {
            let delay = match self.refresh(&mut registered).await {
                Ok(()) if registered.is_some() => {
                    if let Some(sender) = on_registered.take() {
                        // The send fails only if nobody waits for the start any more.
                        let _ = sender.send(());
                    }
                    interval
                }
                // The registration was lost, so we make a new one at once.
                Ok(()) => Duration::ZERO,
                // This error means that a newer process has replaced us.
                Err(error @ Error::Directory { .. }) => return Err(error),
                Err(error) => {
                    tracing::warn!(%error, "registration failed, retrying");
                    interval
                }
            };
            // Both flags are part of the registration, so a change ends the delay.
            tokio::select! {
                () = sleep(delay) => {}
                Ok(()) = self.read_only.changed() => {}
                Ok(()) = self.is_refusing.changed() => {}
                _ = &mut stop => break,
            }
        }

        if let Some(Registered { lease, .. }) = registered
            && let Err(error) = self.metastore.end_lease(lease).await
        {
            tracing::debug!(%error, "cannot revoke the lease, leaving it to expire");
        }
        Ok(())
    }

    /// Renews the lease, or gets one, and updates the registration. Sets `registered` to none if
    /// the lease was lost.
    async fn refresh(&mut self, registered: &mut Option<Registered>) -> Result<(), Error> {
        let live_lease = match registered {
            Some(Registered { lease, .. }) => {
                self.metastore.keep_alive(*lease).await.map(|()| *lease)
            }
            None => self.metastore.grant_lease(self.lease).await,
        };

        let updated = match live_lease {
            // The update may be slow, so we keep renewing the lease while it runs.
            Ok(lease) => {
                let renewals =
                    renew(Arc::clone(&self.metastore), lease, renewal_interval(self.lease));
                tokio::select! {
                    biased;
                    updated = self.update(registered, lease) => updated,
                    never = renewals => match never {},
                }
            }
            Err(error) => Err(inkfast::Error::from(error).into()),
        };

        // A lost lease has taken the registration with it. That is no error: the caller registers again.
        match updated {
            Err(Error::Catalog(inkfast::Error::Metastore(inkfast::MetastoreError(error))))
                if error.is_lease_lost() =>
            {
                *registered = None;
                Ok(())
            }
            updated => updated,
        }
    }

    /// Writes the registration if it differs notably from the one in the metastore.
    ///
    /// `registered` is what this process has last written, or `None` if `lease` is new.
    async fn update(
        &mut self,
        registered: &mut Option<Registered>,
        lease: LeaseId,
    ) -> Result<(), Error> {
        let Space { capacity_bytes, free_bytes, .. } = *self.space.borrow();
        // We also read the operator's setting directly, because the monitor copies it to `read_only` only a moment
        // later.
        let is_read_only = *self.read_only.borrow_and_update()
            || *self.directories.read_only_by_operator().borrow();
        let is_refusing = *self.is_refusing.borrow_and_update();
        let why_read_only = if is_refusing {
            Some(ROLLED_BACK)
        } else if is_read_only {
            // There is no reason if the bookie has just become writable again. The next update then follows at once.
            Some(self.directories.why_read_only().unwrap_or("temporarily"))
        } else {
            None
        };

        let certificate = self.certificate.as_ref().map(Identity::certificate_state);
        let registration = Registration {
            addresses: self.addresses.clone(),
            rack: self.site.rack.clone(),
            group: self.site.group.clone(),
            capacity_bytes,
            free_bytes,
            room_bytes: Some(self.directories.room_bytes()),
            knows_archivers: true,
            corrects_all_ledgers: true,
            ranks_by_replicas: true,
            read_only: why_read_only.map(str::to_owned),
            process: self.process.to_string(),
            certificate: self.certificate.as_ref().map(|it| it.name().name.clone()),
            certificate_ends_at_ms: certificate.as_ref().map(|it| it.ends_at_ms),
            certificate_renew_at_ms: certificate.as_ref().and_then(|it| it.renew_at_ms),
            certificate_rejected: certificate.and_then(|it| it.rejected),
            warnings: self.directories.warnings(),
            release: Some(env!("CARGO_PKG_VERSION").to_owned()),
            ..Registration::default()
        };

        let catalog = Catalog::new(Arc::clone(&self.metastore));
        if let Some(registered) = registered
            && !differs_notably(&registered.registration, &registration)
            && self.is_own(catalog.registration(self.bookie).await?)
        {
            return Ok(());
        }

        if registered.is_none() {
            // We check for a restore only after the lease was granted, so that we cannot miss one: a metastore that is
            // restored after the check does not know the lease, and refuses the registration.
            let was_restored = fence_writers(&catalog, &self.directories).await?;
            let previous = catalog.last_registration(self.bookie).await?;
            if registration.rack.is_none()
                && let Some(rack) = previous.and_then(|previous| previous.rack)
            {
                tracing::warn!("the bookie was in rack {rack}, and has started without --rack");
            }
            // The backup may be older than this bookie, and then lacks its cookie.
            if was_restored && let Some(name) = &registration.certificate {
                add_cookie(&catalog, self.bookie, name).await?;
            }
        }

        // An update keeps the lease, so that the bookie is registered all the time.
        let outcome =
            catalog.register_process(self.bookie, &registration, lease, &self.started).await?;
        // A newer process has started with a copy of the directory that has this journal.
        if let Outcome::Replaced(journal) = outcome {
            let mut directories = self.directories.open_directories();
            let copied = directories.find(|directory| directory.journal() == journal);
            return Err(replaced(copied.map_or_else(|| Path::new(""), OpenDirectory::path)));
        }
        tracing::info!(
            bookie = %self.bookie,
            addresses = %registration.addresses.join(","),
            rack = registration.rack,
            group = registration.group,
            read_only = registration.read_only,
            "registered"
        );
        *registered = Some(Registered { lease, registration });
        Ok(())
    }

    /// Returns whether this process wrote the registration.
    fn is_own(&self, found: Option<Registration>) -> bool {
        found.is_some_and(|found| found.process == self.process.to_string())
    }
}

/// Renews a lease until the future is dropped.
async fn renew(metastore: Arc<dyn Metastore>, lease: LeaseId, interval: Duration) -> Infallible {
    loop {
        sleep(interval).await;
        if let Err(error) = metastore.keep_alive(lease).await {
            tracing::debug!(%error, "lease not renewed, retrying");
        }
    }
}

/// Returns the interval between lease renewals, whether they succeed or fail: three attempts fit
/// into one lease.
fn renewal_interval(lease: Duration) -> Duration {
    lease * 3 / 10
}

/// Refuses the writers of all ledgers from before the metastore was last restored from a backup: it
/// may have forgotten that they were fenced. Returns whether it was ever restored.
///
/// Also remembers the generation of the metastore, so that a restart does not lead back to old members.
///
/// The fence is not kept on disk. The bookie asks the metastore before it serves, and each time before
/// it registers: no lease outlives a restore, so it has to register again.
pub(crate) async fn fence_writers(
    catalog: &Catalog,
    directories: &LedgerDirectories,
) -> Result<bool, inkfast::Error> {
    let first_since_restore = catalog.first_ledger_since_restore().await?;
    for directory in directories.open_directories() {
        directory.remember_generation(catalog.newest_generation()).await;
    }

    if let Some(first_since_restore) = first_since_restore {
        // We only warn, because a hanging disk must not keep the other disks from being used. It may still acknowledge
        // old adds, but a restore that could not fence this bookie has counted it as missing, and so allows for them.
        if let Err(refusal) = directories.fence_writers_below(first_since_restore).await {
            tracing::warn!(%refusal, "writers from before a restore may get late acknowledgements");
        }
    }
    Ok(first_since_restore.is_some())
}

/// Writes the cookie of a bookie that has none in the metastore. This fails if the bookie was decommissioned.
pub(crate) async fn add_cookie(
    catalog: &Catalog,
    id: BookieId,
    name: &str,
) -> Result<(), inkfast::Error> {
    // A restore writes a nameless cookie for a bookie that it finds only in ensembles. That counts as none.
    if catalog.cookie(id).await?.is_some_and(|cookie| cookie.has_name()) {
        return Ok(());
    }

    let formatted_at_ms = unix_time_ms();
    Ok(catalog.add_cookie(id, &Cookie { name: name.to_owned(), formatted_at_ms }).await?)
}

/// Returns whether the difference matters for the placement of ledgers, or for operators.
fn differs_notably(before: &Registration, now: &Registration) -> bool {
    let is_nearly_full = |registration: &Registration| {
        registration.free_bytes < registration.capacity_bytes / NEARLY_FULL_PART
    };

    // The room is the free space that moves may use. On a disk of 1024 GiB with 80 GiB of room, the room must change by
    // more than 10 GiB (an eighth, but at least 1 GiB), or the free space by more than 64 GiB.
    let room_before = before.room_bytes.unwrap_or(0);
    let room_change = room_before.abs_diff(now.room_bytes.unwrap_or(0));
    let has_room_changed = room_change > (room_before / 8).max(now.capacity_bytes / ROOM_PART);
    let free_change = before.free_bytes.abs_diff(now.free_bytes);
    let has_free_changed = free_change > now.capacity_bytes / NOTABLE_PART;

    before.read_only != now.read_only
        || before.warnings != now.warnings
        || before.certificate_ends_at_ms != now.certificate_ends_at_ms
        || before.certificate_rejected != now.certificate_rejected
        || before.capacity_bytes != now.capacity_bytes
        || has_free_changed
        || has_room_changed
        || is_nearly_full(before) != is_nearly_full(now)
}

#[cfg(test)]
mod tests {
    use inkfast_disk::{Disk, Executor, MemoryDisk};
    use inkfast_metastore::{KeyValue, MemoryMetastore, Transaction};
    use inkfast_protocol::gate::AddSource;
    use inkfast_protocol::{Entry, EntryHeader, EntryId, LedgerId, Refusal, WriterId};
    use tokio::sync::mpsc;
    use tokio::time::{Instant, timeout};

    use super::*;
    use crate::directories::ownership::Directory;
    use crate::journal;
    use crate::memory_budget::DEFAULT_BYTES;
    use crate::store::{AddRequest, no_ledger_ids};

    async fn directories() -> LedgerDirectories {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let journal = Uuid::from_u128(9);
        journal::create(&*disk, journal).unwrap();
        let usable = vec![(Directory { path: "d".into(), disk }, journal)];
        let executor = Executor::Inline;
        LedgerDirectories::open(usable, vec![], None, DEFAULT_BYTES, executor, no_ledger_ids())
            .await
            .unwrap()
            .directories
    }

    /// Adds an entry as the ledger's writer.
    async fn add(directories: &LedgerDirectories, ledger: u64, entry: u64) -> Result<(), Refusal> {
        let header = EntryHeader {
            ledger: LedgerId::new(ledger).unwrap(),
            entry: EntryId::new(entry),
            last_add_confirmed: None,
            length: 0,
            written_at_ms: 0,
        };
        let writer =
            AddSource::Writer { id: WriterId(Uuid::from_u128(1)), fragment: "brief".into() };
        let request = AddRequest::first(&Arc::new(writer), Entry::encode(header, b""));
        let (outcomes, mut received) = mpsc::unbounded_channel();
        directories.store(0).add(&mut vec![request], &outcomes).await?;
        received.recv().await.unwrap().result.map(drop)
    }

    #[tokio::test(start_paused = true)]
    async fn writers_from_before_a_restore_are_fenced_before_the_bookie_registers_again() {
        let metastore: Arc<dyn Metastore> = Arc::new(MemoryMetastore::new());
        let bookie = BookieId(Uuid::new_v4());
        let directories = directories().await;
        let registrar = Registrar {
            metastore: Arc::clone(&metastore),
            bookie,
            addresses: vec!["127.0.0.1:1".to_owned()],
            site: Site::default(),
            certificate: None,
            space: directories.space(),
            read_only: directories.read_only(),
            directories: directories.clone(),
            lease: DEFAULT_LEASE,
            is_refusing: watch::channel(false).1,
            process: Uuid::from_u128(1),
            started: Vec::new(),
        };
        let (registered, is_registered) = oneshot::channel();
        let (_stop, stopped) = oneshot::channel();
        tokio::spawn(registrar.run(registered, stopped));
        is_registered.await.unwrap();
        assert_eq!(add(&directories, 7, 0).await, Ok(()));

        let restored =
            Transaction::new().put("restored/first-ledger", 8_u64.to_le_bytes().to_vec());
        metastore.commit(restored).await.unwrap();
        let key = format!("registrations/{bookie}");
        let before = metastore.get(&key).await.unwrap().unwrap();
        metastore.end_lease(before.lease.unwrap()).await.unwrap();
        while metastore.get(&key).await.unwrap().is_none() {
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(add(&directories, 7, 1).await, Err(Refusal::Fenced));
        assert_eq!(add(&directories, 8, 0).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn read_only_is_registered_at_once_under_the_same_lease() {
        const LEASE: Duration = Duration::from_secs(20);
        let metastore: Arc<dyn Metastore> = Arc::new(MemoryMetastore::new());
        let bookie = BookieId(Uuid::new_v4());
        let read_only = watch::Sender::new(false);
        let registrar = Registrar {
            metastore: Arc::clone(&metastore),
            bookie,
            addresses: vec!["127.0.0.1:1".to_owned()],
            site: Site { rack: Some("r1".to_owned()), group: None, host: None },
            certificate: None,
            directories: directories().await,
            space: watch::Sender::new(Space::default()).subscribe(),
            read_only: read_only.subscribe(),
            lease: LEASE,
            is_refusing: watch::channel(false).1,
            process: Uuid::from_u128(1),
            started: Vec::new(),
        };
        let key = format!("registrations/{bookie}");
        let (registered, is_registered) = oneshot::channel();
        let (stop, stopped) = oneshot::channel();
        let running = tokio::spawn(registrar.run(registered, stopped));
        is_registered.await.unwrap();
        let before = metastore.get(&key).await.unwrap().unwrap();

        let began = Instant::now();
        read_only.send_replace(true);
        let after = timeout(renewal_interval(LEASE), changed(&*metastore, &before)).await.unwrap();
        assert!(began.elapsed() < renewal_interval(LEASE) / 2, "it waited for the next keep-alive");
        assert_eq!(after.lease, before.lease);
        let registrations = Catalog::new(Arc::clone(&metastore)).registrations().await.unwrap();
        assert!(registrations[0].1.read_only.is_some());

        // The registrar continues when the channel ends.
        drop(read_only);
        sleep(3 * LEASE).await;
        assert_eq!(metastore.get(&key).await.unwrap().unwrap().lease, before.lease);
        metastore.end_lease(before.lease.unwrap()).await.unwrap();
        sleep(2 * renewal_interval(LEASE)).await;
        let again = metastore.get(&key).await.unwrap().expect("the bookie registers again");
        assert_ne!(again.lease, before.lease);

        stop.send(()).unwrap();
        running.await.unwrap().unwrap();
        assert_eq!(metastore.get(&key).await.unwrap(), None);
    }

    /// Waits until a key has a new version. It must exist all the time.
    async fn changed(metastore: &dyn Metastore, before: &KeyValue) -> KeyValue {
        loop {
            let found = metastore.get(&before.key).await.unwrap().expect("the key exists");
            if found.version != before.version {
                return found;
            }
            sleep(Duration::from_millis(1)).await;
        }
    }

    #[test]
    fn small_changes_of_the_free_space_are_not_registered() {
        let with = |capacity_bytes, free_bytes| Registration {
            capacity_bytes,
            free_bytes,
            ..Registration::default()
        };
        for (before, now, notable) in [
            (with(1600, 1000), with(1600, 900), false),
            (with(1600, 1000), with(1600, 899), true),
            (with(1600, 1000), with(1600, 1101), true),
            (with(1600, 30), with(1600, 25), false),
            (with(1600, 30), with(1600, 24), true),
            (with(1600, 0), with(1600, 24), false),
            (with(1600, 0), with(1600, 25), true),
            (with(1600, 1000), with(3200, 1000), true),
            (with(0, 0), with(0, 0), false),
        ] {
            assert_eq!(differs_notably(&before, &now), notable, "{before:?} {now:?}");
        }
    }
}
