//! The restore of a lost metastore from the bookies, with or without a backup.
//!
//! 1. The newest mirror of the catalog that a bookie has replaces the backup, if it is newer.
//! 2. The bookies fence all writers, so that nothing is confirmed that the next step does not see.
//! 3. The bookies list their ledgers, by which the [`Plan`] rolls the catalog forward.
//! 4. Each open ledger is closed at the last entry that may have been confirmed.

use std::collections::BTreeMap;

use futures::future::{BoxFuture, FutureExt, join_all, try_join_all};
use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast::Error;
use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::rebuild::{Closing, set_length};
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata};
use inkfast_wire::Endpoint;

use plan::{Holdings, Inventory, Witness};
use source::Source;

pub use plan::{LOST_AND_FOUND, Plan};
pub use report::{InForce, Report};

pub(crate) mod fate;
mod plan;
mod report;
mod source;

/// How many ledgers are closed at once.
const CLOSINGS_MAX: usize = 128;

/// What to restore from.
#[derive(Debug, Default)]
pub struct Request {
    /// The keys of a backup, if there is one.
    pub backup: Snapshot,
    /// The addresses of bookies. Further ones are taken from the catalog.
    pub bookies: Vec<String>,
    /// The lowest ledger id of the new metastore, which must be above every id and revision of the old one.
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
    /// The bookie whose mirror the plan starts from, instead of the backup.
    pub mirror: Option<String>,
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
    /// How many of the given addresses have not responded.
    silent_addresses: usize,
}

/// Asks the bookies for everything that they know. Fails if none responds, or if one still reaches a metastore.
pub fn prepare(endpoint: &Endpoint, request: Request) -> BoxFuture<'_, Result<Prepared, Error>> {
    run(endpoint, request).boxed()
}

async fn run(endpoint: &Endpoint, request: Request) -> Result<Prepared, Error> {
    let Request { backup: mut snapshot, bookies, first_number, is_dry_run, accepts_loss } = request;
    let mut sources = Sources {
        endpoint,
        responding: BTreeMap::new(),
        failures: BTreeMap::new(),
        silent_addresses: 0,
    };
    sources.add(bookies.into_iter().map(|address| (None, vec![address])).collect()).await;
    sources.silent_addresses = sources.failures.len();
    let mut mirror = None;
    let mut asked = Vec::new();
    // A mirror may name a bookie that has a newer one.
    loop {
        let addresses = snapshot.addresses().filter(|(id, _)| !sources.responding.contains_key(id));
        let addresses: Vec<_> =
            addresses.map(|(id, at)| (Some(id), at)).filter(|it| !asked.contains(it)).collect();
        asked.extend(addresses.clone());
        sources.add(addresses).await;
        let Some(newest) =
            sources.newest_mirror().filter(|it| it.mirror_revision() > snapshot.revision)
        else {
            break;
        };
        snapshot.update(newest.read_mirror().await?);
        mirror = Some(newest.address.clone());
    }
    let has_mirror = sources.newest_mirror().is_some_and(|it| it.mirror_revision() > 0);
    sources.check(&snapshot, first_number, is_dry_run)?;
    sources.responding.retain(|id, _| !snapshot.is_decommissioned(*id));
    let is_anyone_unsure =
        !sources.failures.is_empty() || !sources.responding.values().all(Source::is_complete);
    if is_anyone_unsure && !is_dry_run && !accepts_loss {
        // A restore that is refused should fence no writer.
        let inventory = sources.inventory(None, has_mirror).await?;
        let is_exact = inventory.can_close;
        let plan = Plan::new(snapshot.clone(), inventory)?;
        if plan.report().risks_loss() {
            return Ok(Prepared { plan, mirror, failures: sources.failures, is_exact });
        }
    }
    let fence_below = (!is_dry_run).then_some(first_number);
    let inventory = sources.inventory(fence_below, has_mirror).await?;
    if inventory.ledgers.keys().any(|ledger| ledger.get() >= first_number) {
        return Err(clock_is_behind());
    }
    let is_exact = inventory.can_close;
    let mut plan = Plan::new(snapshot, inventory)?;
    if plan.highest_ledger().is_some_and(|ledger| ledger.get() >= first_number) {
        return Err(clock_is_behind());
    }
    let closings =
        plan.closings().map(|(id, closing)| sources.close(id, closing, plan.holdings(id)));
    let closings =
        stream::iter(closings.map(FutureExt::boxed)).buffer_unordered(CLOSINGS_MAX).boxed();
    let closed: Vec<_> = closings.try_collect().await?;
    closed.into_iter().for_each(|metadata| plan.set_closed(metadata));
    if !is_dry_run && (accepts_loss || !plan.report().risks_loss()) {
        plan.permit_writing();
    }
    Ok(Prepared { plan, mirror, failures: sources.failures, is_exact })
}

fn clock_is_behind() -> Error {
    let why = "this machine's clock is behind an earlier restore: set it; if it is correct, wait 35 minutes for \
               each recent restore without --bookies";
    Error::Invalid(why.to_owned())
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

    fn newest_mirror(&self) -> Option<&Source> {
        self.responding.values().max_by_key(|source| source.mirror_revision())
    }

    fn check(&self, snapshot: &Snapshot, first_number: u64, is_dry_run: bool) -> Result<(), Error> {
        if self.responding.is_empty() {
            let failures: Vec<_> =
                self.failures.iter().map(|(at, why)| format!("{at}: {why}")).collect();
            return Err(Error::NotEnoughBookies(format!(
                "no bookie responds ({})",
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
        match snapshot.revision < first_number {
            true => Ok(()),
            false => Err(clock_is_behind()),
        }
    }

    /// Fences the writers, and lists all ledgers. A bookie that cannot list its own no longer takes part.
    async fn inventory(
        &mut self,
        fence_below: Option<u64>,
        has_mirror: bool,
    ) -> Result<Inventory, Error> {
        // All fences come first: an entry that is confirmed later could be on bookies that have listed theirs.
        try_join_all(self.responding.values_mut().map(|source| source.query(fence_below))).await?;
        let mut inventory = Inventory { has_mirror, ..Inventory::default() };
        for source in self.responding.values() {
            match source.holdings(!has_mirror).await {
                Ok(holdings) => {
                    for (ledger, holding) in holdings {
                        inventory.ledgers.entry(ledger).or_default().insert(source.id, holding);
                    }
                    let witness =
                        Witness { name: source.name.clone(), is_complete: source.is_complete() };
                    inventory.bookies.insert(source.id, witness);
                }
                Err(error) => drop(self.failures.insert(source.address.clone(), error.to_string())),
            }
        }
        self.responding.retain(|id, _| inventory.bookies.contains_key(id));
        inventory.silent_addresses = self.silent_addresses;
        inventory.can_close = self.responding.values().all(Source::can_close);
        Ok(inventory)
    }

    async fn close(
        &self,
        ledger: LedgerId,
        closing: Closing,
        holdings: &Holdings,
    ) -> Result<LedgerMetadata, Error> {
        let holders = |entry: u64| {
            let holders = holdings.iter().filter(move |(_, holding)| holding.last >= Some(entry));
            holders.filter_map(|(id, _)| self.responding.get(id)).filter(|it| it.can_close())
        };
        let mut stored = BTreeMap::new();
        for source in holders(closing.from().get()).collect::<Vec<_>>() {
            stored.insert(source.id, source.entries(ledger, closing.from()).await?);
        }
        let (mut closed, unmeasured) = closing.close(&stored);
        for entry in unmeasured {
            for source in holders(entry.get()).collect::<Vec<_>>() {
                if let Some(length) = source.length(ledger, entry).await? {
                    set_length(&mut closed, entry, length);
                    break;
                }
            }
        }
        Ok(closed)
    }
}
