//! The restore of a lost metastore from the bookies, with or without a backup.
//!
//! 1. The newest mirror of the catalog that a bookie has replaces the backup, unless that continues its history.
//! 2. The bookies fence all writers, so that nothing is confirmed that the next step does not see.
//! 3. The bookies list their ledgers, by which the [`Plan`] rolls the catalog forward.
//! 4. Replicas that may have moved since the mirror are located by the entries that each bookie stores.
//! 5. Each open ledger is closed at the last entry that may have been confirmed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use futures::future::{BoxFuture, FutureExt, join_all};
use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast::Error;
use inkfast_catalog::Kind;
use inkfast_catalog::mirror::Snapshot;
use inkfast_metastore::state::LEAP;
use inkfast_protocol::rebuild::{Closing, set_length};
use inkfast_protocol::{BookieId, EntryId, LedgerId, LedgerMetadata};
use inkfast_wire::Endpoint;
use tokio::sync::Semaphore;

use outline::Addresses;
use plan::{Holdings, Inventory, Witness};
use relocation::{Relocation, Stored};
use source::Source;

pub use outline::Outline;
pub use plan::{LOST_AND_FOUND, Plan};
pub use report::{InForce, Report};

pub(crate) mod doubt;
pub(crate) mod fate;
mod outline;
mod plan;
mod relocation;
mod report;
mod source;
mod undo;

/// How many ledgers are relocated or closed at once.
const LEDGERS_MAX: usize = 128;
/// How many entries the relocations list at once, unless a single ledger has more. Each takes 8 bytes.
const LISTED_MAX: u32 = 16 << 20;

/// What to restore from.
#[derive(Debug, Default)]
pub struct Request {
    /// The keys of a backup, if there is one.
    pub backup: Snapshot,
    /// The other sources, if there are several.
    pub outlines: Vec<Outline>,
    /// The addresses of bookies. Further ones are taken from the catalog.
    pub bookies: Vec<String>,
    /// The first number of the new metastore, unless the bookies have seen a higher one. A restore without the bookies
    /// takes this number from the clock.
    pub first_number: u64,
    /// Whether to fence no writer. The plan must not be written then.
    pub is_dry_run: bool,
    /// Whether to go on if the plan [risks a loss](Report::risks_loss). Otherwise such
    /// a plan must not be written.
    pub accepts_loss: bool,
}

/// A restore that is ready to be written.
pub struct Prepared {
    /// The catalog of the new metastore.
    pub plan: Plan,
    /// Its generation, and the lowest id and revision that it may issue.
    pub first_number: u64,
    /// The bookie whose mirror the plan starts from, instead of the backup.
    pub mirror: Option<String>,
    /// Whether a source has changes that are not part of the restored history.
    pub has_foreign_source: bool,
    /// Why each bookie that was asked and has not responded has failed, by its address.
    pub failures: BTreeMap<String, String>,
    /// Whether all bookies can fence writers and list entries for this certificate: it is an admin's.
    pub is_exact: bool,
}

/// The bookies that take part.
struct Sources<'a> {
    endpoint: &'a Endpoint,
    responding: BTreeMap<BookieId, Source>,
    failures: BTreeMap<String, String>,
    /// The given addresses that have not responded.
    silent_addresses: BTreeSet<String>,
    /// The bookies that have responded, and failed later.
    failed: BTreeSet<BookieId>,
    /// The silent bookies of another history.
    strangers: BTreeSet<BookieId>,
    /// The decommissioned bookies that have responded.
    retired: BTreeSet<BookieId>,
}

/// Asks the bookies for everything that they know. Fails if none responds, or if one still reaches a metastore.
pub fn prepare(endpoint: &Endpoint, request: Request) -> BoxFuture<'_, Result<Prepared, Error>> {
    run(endpoint, request).boxed()
}

async fn run(endpoint: &Endpoint, request: Request) -> Result<Prepared, Error> {
    let Request {
        backup: mut snapshot,
        mut outlines,
        bookies,
        first_number,
        is_dry_run,
        accepts_loss,
    } = request;
    let mut sources = Sources {
        endpoint,
        responding: BTreeMap::new(),
        failures: BTreeMap::new(),
        silent_addresses: BTreeSet::new(),
        failed: BTreeSet::new(),
        strangers: BTreeSet::new(),
        retired: BTreeSet::new(),
    };
    sources.add(bookies.into_iter().map(|address| (None, vec![address])).collect()).await;
    sources.silent_addresses = sources.failures.keys().cloned().collect();
    outlines.push(Outline::of(&snapshot));
    let given = outlines.len();
    let mirror = sources.find_catalog(&mut snapshot, &mut outlines).await?;
    let set_aside = sources.find_set_aside(&mut snapshot).await?;
    let history = snapshot.history();
    let is_foreign = |outline: &&Outline| !history.includes(outline.mark);
    let has_foreign_source = outlines[..given].iter().any(|it| is_foreign(&it));
    // They may have confirmed records in another history, even if they were idle when it was last seen.
    let strangers = outlines.iter().filter(is_foreign).flat_map(|it| &it.bookies).map(|it| it.0);
    sources.strangers.extend(strangers.filter(|id| !sources.responding.contains_key(id)));
    let has_mirror = sources.responding.values().any(|it| it.mirror_revision() > 0);
    sources.check(is_dry_run)?;
    let seen = sources.responding.values().map(Source::highest_number);
    let mut first_number = above(first_number, seen.fold(snapshot.revision, u64::max))?;
    sources.responding.retain(|id, _| !snapshot.is_decommissioned(*id));
    sources.responding.values_mut().for_each(|source| source.compare(&snapshot));
    // An undo also misses decommissioned bookies, which have no address to fail at.
    let is_anyone_unsure = !sources.failures.is_empty()
        || !sources.responding.values().all(Source::is_complete)
        || !set_aside.is_empty();
    // A restore that is refused should fence no writer.
    let mut is_trial = is_dry_run || is_anyone_unsure && !accepts_loss;
    let (mut plan, is_exact) = loop {
        let inventory = sources.inventory((!is_trial).then_some(first_number), has_mirror).await?;
        let is_exact = inventory.can_close;
        let plan = Plan::new(snapshot.clone(), &set_aside, inventory)?;
        let fenced_below = first_number;
        first_number = above(first_number, plan.highest_ledger())?;
        let is_refused = !accepts_loss && plan.report().risks_loss();
        if is_dry_run || is_refused || !is_trial && first_number == fenced_below {
            break (plan, is_exact);
        }
        is_trial = false;
    };
    let memory = Semaphore::new(LISTED_MAX as usize);
    let relocations =
        plan.relocations().iter().map(|it| sources.relocate(it, &plan, &memory).boxed());
    run_all(relocations.collect()).await?.into_iter().for_each(|it| plan.set_relocated(it));
    let closings = plan.closings().map(|(id, it)| sources.close(id, it, plan.holdings(id)).boxed());
    run_all(closings.collect()).await?.into_iter().for_each(|it| plan.set_closed(it));
    plan.check_segments()?;
    if !is_dry_run && (accepts_loss || !plan.report().risks_loss()) {
        plan.permit_writing(first_number);
    }
    Ok(Prepared {
        plan,
        first_number,
        mirror,
        has_foreign_source,
        failures: sources.failures,
        is_exact,
    })
}

/// Runs work on each of many ledgers, and returns their new metadata.
fn run_all(
    work: Vec<BoxFuture<'_, Result<LedgerMetadata, Error>>>,
) -> BoxFuture<'_, Result<Vec<LedgerMetadata>, Error>> {
    stream::iter(work).buffer_unordered(LEDGERS_MAX).try_collect().boxed()
}

/// Returns a first number that is above one which the old metastore has issued.
fn above(first_number: u64, issued: u64) -> Result<u64, Error> {
    let first = if issued < first_number { first_number } else { issued.saturating_add(LEAP) };
    let exhausted =
        || Error::Invalid(format!("a bookie has seen the id {issued}, and no higher one is left"));
    LedgerId::new(first).map(LedgerId::get).ok_or_else(exhausted)
}

impl Sources<'_> {
    async fn add(&mut self, bookies: Vec<(Option<BookieId>, Vec<String>)>) {
        let connecting =
            bookies.iter().map(|(id, at)| Source::connect(self.endpoint, *id, at.clone()));
        for ((_, addresses), connected) in bookies.iter().zip(join_all(connecting).await) {
            match connected {
                Ok(source) => drop(self.responding.insert(source.id, source)),
                Err(error) => drop(self.failures.insert(addresses.join(", "), error.to_string())),
            }
        }
    }

    /// Finds all bookies that a source or a mirror names, and replaces the backup by the best mirror. Returns the
    /// address of the bookie that has it.
    async fn find_catalog(
        &mut self,
        snapshot: &mut Snapshot,
        outlines: &mut Vec<Outline>,
    ) -> Result<Option<String>, Error> {
        let (backup, mut asked) = (snapshot.clone(), BTreeSet::new());
        self.add_named(outlines, &mut asked).await;
        loop {
            let mirror = self.choose_mirror(snapshot, outlines).await?;
            // A mirror may name a bookie that has a better one.
            if self.add_named(outlines, &mut asked).await {
                snapshot.clone_from(&backup);
                continue;
            }
            let history = backup.history();
            if history.is_rolled_back || !history.includes(snapshot.history().mark()) {
                return Ok(mirror);
            }
            *snapshot = backup;
            return Ok(None);
        }
    }

    /// Connects to the bookies that were not asked yet. Returns whether one has responded.
    async fn add_named(&mut self, outlines: &[Outline], asked: &mut Addresses) -> bool {
        let named: Addresses = outlines.iter().flat_map(|it| it.bookies.clone()).collect();
        let count = self.responding.len();
        let new = named.difference(asked).filter(|(id, _)| !self.responding.contains_key(id));
        self.add(new.map(|(id, at)| (Some(*id), at.clone())).collect()).await;
        *asked = named;
        self.responding.len() > count
    }

    /// Replaces the snapshot by the best mirror of the responding bookies, and returns the address of its bookie. Adds
    /// the outline of each mirror that it reads.
    async fn choose_mirror(
        &self,
        snapshot: &mut Snapshot,
        outlines: &mut Vec<Outline>,
    ) -> Result<Option<String>, Error> {
        let sources = self.responding.values().filter(|it| it.mirror_revision() > 0);
        let mut sources = Vec::from_iter(sources);
        sources.sort_by_key(|source| Reverse(source.mirror_revision()));
        // A bookie that has followed a rolled-back metastore may have the highest revision.
        let refuser = sources.iter().find(|it| it.has_refused_rollback());
        let preferred = sources.first().into_iter().chain(refuser).map(|it| (it, true));
        let mut mirror = None;
        for (source, is_preferred) in preferred.chain(sources.iter().map(|it| (it, false))) {
            let known = snapshot.history();
            if !is_preferred && source.mirror_mark().is_none_or(|it| known.includes(it)) {
                continue;
            }
            let found = source.read_mirror(None).await?;
            outlines.push(Outline::of(&found));
            let other = found.history();
            let is_better = match is_preferred {
                true => known.is_rolled_back || !known.includes(other.mark()),
                false => known.was_rolled_back_from(other.mark()) || other.includes(known.mark()),
            };
            if is_better {
                snapshot.update(found);
                mirror = Some(source.address.clone());
            }
        }
        Ok(mirror)
    }

    /// Returns the mirrors that were [set aside](Self::set_aside), and adds their bookies to the snapshot.
    async fn find_set_aside(&mut self, snapshot: &mut Snapshot) -> Result<Vec<Snapshot>, Error> {
        let decommissioned: BTreeSet<_> =
            snapshot.of_kind(Kind::Decommissioned).filter_map(|it| it.0.bookie()).collect();
        loop {
            let mirrors = self.set_aside(snapshot).await?;
            let returned = mirrors.iter().filter(|it| undo::readmit(snapshot, it)).count();
            // A bookie that returns may have a newer mirror.
            if returned == 0
                || !self.add_named(&[Outline::of(snapshot)], &mut Addresses::new()).await
            {
                self.retired = &decommissioned & &self.responding.keys().copied().collect();
                undo::readmit_responding(snapshot, &mirrors, &self.retired);
                return Ok(mirrors);
            }
        }
    }

    /// Reads the newest mirror from before each restore that has not asked the bookies. Returns the last one first.
    /// A bookie that has not seen such a restore has not set its mirror aside.
    async fn set_aside(&self, snapshot: &Snapshot) -> Result<Vec<Snapshot>, Error> {
        let sources = self.responding.values();
        let offered = sources.flat_map(|it| it.mirrors().map(move |(at, which)| (at, (it, which))));
        let mut mirrors = Vec::<Snapshot>::new();
        for (revision, (source, which)) in BTreeMap::from_iter(offered).into_iter().rev() {
            let later = mirrors.last().unwrap_or(snapshot).history();
            if later.backup_revision.is_some_and(|backup| backup < revision)
                && revision < later.mark().first_ledger
            {
                mirrors.push(source.read_mirror(which).await?);
            }
        }
        Ok(mirrors)
    }

    fn check(&self, is_dry_run: bool) -> Result<(), Error> {
        if self.responding.is_empty() && self.failures.is_empty() {
            let why = "no source has the address of a bookie: pass --bookies";
            return Err(Error::NotEnoughBookies(why.to_owned()));
        }
        if self.responding.is_empty() {
            let failures: Vec<_> =
                self.failures.iter().map(|(at, why)| format!("{at}: {why}")).collect();
            return Err(Error::NotEnoughBookies(format!(
                "no bookie responds ({}); if all bookies are lost, only `inkfast archive restore --all` can bring logs back, \
                 into a new cluster; otherwise start them",
                failures.join("; ")
            )));
        }
        if let Some(source) = self.responding.values().find(|it| it.has_metastore() && !is_dry_run)
        {
            return Err(Error::Invalid(format!(
                "bookie {} still reaches a metastore: stop all its members first, or pass --dry-run",
                source.address
            )));
        }
        Ok(())
    }

    /// Fences the writers, and lists all ledgers. A bookie that cannot do both no longer takes part.
    async fn inventory(
        &mut self,
        fence_below: Option<u64>,
        has_mirror: bool,
    ) -> Result<Inventory, Error> {
        // All fences come first: an entry that is confirmed later could be on bookies that have listed theirs.
        let fenced = join_all(self.responding.values_mut().map(|it| it.query(fence_below))).await;
        let mut inventory = Inventory { has_mirror, ..Inventory::default() };
        for (source, fenced) in self.responding.values().zip(fenced) {
            let listed = match fenced {
                Ok(()) => source.holdings(!has_mirror).await,
                Err(error) => Err(error),
            };
            match listed {
                Ok(holdings) => {
                    for (ledger, holding) in holdings {
                        inventory.ledgers.entry(ledger).or_default().insert(source.id, holding);
                    }
                    let witness = Witness {
                        name: source.name.clone(),
                        address: source.address.clone(),
                        is_complete: source.is_complete(),
                        can_list: source.can_close(),
                        is_foreign: source.is_foreign,
                        oldest_mirror: source
                            .mirrors()
                            .map(|(revision, _)| revision)
                            .filter(|it| *it > 0)
                            .min(),
                    };
                    inventory.bookies.insert(source.id, witness);
                }
                Err(error) => {
                    self.failures.insert(source.address.clone(), error.to_string());
                    self.failed.insert(source.id);
                }
            }
        }
        self.responding.retain(|id, _| inventory.bookies.contains_key(id));
        self.check(true)?;
        // A refusal may be left from an earlier rollback, so those of two histories decide nothing.
        let refusers = || self.responding.values().filter(|it| it.has_refused_rollback());
        inventory.is_original = refusers().count() > 0 && refusers().all(|it| !it.is_foreign);
        inventory.silent_addresses = self.silent_addresses.clone();
        inventory.failed = self.failed.clone();
        inventory.strangers = self.strangers.clone();
        inventory.retired = self.retired.clone();
        inventory.can_close = self.responding.values().all(Source::can_close);
        Ok(inventory)
    }

    async fn relocate(
        &self,
        ledger: &Relocation,
        plan: &Plan,
        memory: &Semaphore,
    ) -> Result<LedgerMetadata, Error> {
        let holdings = plan.holdings(ledger.ledger());
        let listed = holdings.values().filter_map(|it| it.last).fold(0, u64::saturating_add);
        let listed = u32::try_from(listed).map_or(LISTED_MAX, |it| it.min(LISTED_MAX));
        let _reserved = memory.acquire_many(listed).await;
        Ok(ledger.relocate(&self.stored(ledger.ledger(), EntryId::FIRST, holdings).await?))
    }

    async fn close(
        &self,
        ledger: LedgerId,
        closing: Closing,
        holdings: &Holdings,
    ) -> Result<LedgerMetadata, Error> {
        let stored = self.stored(ledger, closing.from(), holdings).await?;
        let (mut closed, unmeasured) = closing.close(&stored);
        for entry in unmeasured {
            for source in self.holders(entry, holdings) {
                if let Some(length) = source.length(ledger, entry).await? {
                    set_length(&mut closed, entry, length);
                    break;
                }
            }
        }
        Ok(closed)
    }

    /// Lists the entries of a ledger from one on.
    async fn stored(
        &self,
        ledger: LedgerId,
        from: EntryId,
        holdings: &Holdings,
    ) -> Result<Stored, Error> {
        let mut stored = Stored::new();
        for source in self.holders(from, holdings) {
            stored.insert(source.id, source.entries(ledger, from).await?);
        }
        Ok(stored)
    }

    /// Returns the bookies that can list their entries, and have this one or a later one.
    fn holders(&self, entry: EntryId, holdings: &Holdings) -> Vec<&Source> {
        let holders = holdings.iter().filter(|(_, holding)| holding.last >= Some(entry.get()));
        holders.filter_map(|(id, _)| self.responding.get(id)).filter(|it| it.can_close()).collect()
    }
}
