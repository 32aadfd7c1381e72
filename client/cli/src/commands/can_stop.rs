//! `inkfast can-stop`: whether daemons, which are bookies and metastore members, may be stopped now.
//!
//! The *objections* to a stop are the reasons against it, and the warnings about it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use inkfast::{Client, Error};
use inkfast_catalog::rack_label;
use inkfast_control::bookies::Bookie;
use inkfast_control::health::{Daemons, Member, Objections, StopCheck};
use inkfast_metastore::RemoteMetastore;
use serde::Serialize;

use super::checkup::{Checkup, Wait, fail_with};
use super::hosts::Address;
use crate::error::CommandError;
use crate::output::{Output, note};

#[derive(clap::Args)]
pub(crate) struct CanStopArgs {
    /// A daemon's advertised address or id, or a host
    ///
    /// A host without a port, or the name in a bookie's certificate, stands for all daemons on that host.
    #[arg(value_name = "ADDR", required_unless_present = "rack", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    daemons: Vec<String>,
    /// Stands for all daemons with this rack label. Repeat it for several racks
    ///
    /// A daemon without a label is in the rack of the others on its host, or else counts as part of every rack.
    #[arg(long, value_name = "NAME")]
    rack: Vec<String>,
    /// Repeats the check until the answer is yes, for at most this long, such as 10m
    #[arg(long, value_name = "DURATION", value_parser = inkfast::config::parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    output: Output,
}

/// The printed answer. The field names are part of the JSON output.
#[derive(Default, Serialize)]
struct Verdict {
    can_stop: bool,
    /// The addresses of the daemons that the answer is about.
    bookies: Vec<String>,
    members: Vec<String>,
    /// Why they must not be stopped.
    reasons: Vec<String>,
    /// What the stop would impair, although the answer may be yes.
    warnings: Vec<String>,
    /// Always empty, because every supported release verifies its replicas.
    unverified_bookies: Vec<String>,
}

/// Each address that a daemon advertises, with what it resolves to.
type Hosts<'a> = BTreeMap<&'a str, Address<'a>>;

/// Where a daemon runs, as far as that is known.
struct Location<'a> {
    host: Option<&'a Address<'a>>,
    rack: Option<String>,
}

impl CanStopArgs {
    /// Prints the verdict, and fails if it is no. With `--wait`, a no is checked again until the time is up.
    pub(crate) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        let mut checkup = Checkup::new(config)?;
        let mut wait = Wait::new(self.wait);
        loop {
            let read = async |client: &Client, store: &RemoteMetastore| {
                let check = StopCheck::read(client, store).await?;
                // An argument that matches no daemon fails the command, and not only this check.
                match self.select_daemons(&check).await {
                    Ok(to_stop) => Ok(Ok(Verdict::read(client, &check, &to_stop).await?)),
                    Err(error) => Ok(Err(error)),
                }
            };
            let verdict = match checkup.read(read).await {
                Ok(verdict) => verdict?,
                // If the cluster cannot be examined, the answer is no.
                Err(reasons) => Verdict { reasons, ..Verdict::default() },
            };
            let checks_again = !verdict.can_stop && wait.pause(&verdict.reasons).await;
            if !checks_again {
                for warning in &verdict.warnings {
                    note(format_args!("warning: {warning}"));
                }
                // Report a refusal before a print error, so that a closed pipe cannot turn the refusal into exit code
                // 0.
                let printed = self.output.print(&verdict);
                fail_with(verdict.reasons)?;
                return Ok(printed?);
            }
        }
    }

    /// Returns the daemons that the arguments name. Daemons of one machine may advertise different names for it.
    async fn select_daemons(&self, check: &StopCheck) -> Result<Daemons, CommandError> {
        let mut advertised = BTreeSet::new();
        for bookie in check.bookies.iter() {
            advertised.extend(bookie.entry.registration.addresses.iter().map(String::as_str));
        }
        for member in &check.members.all {
            advertised.insert(member.address.as_str());
        }

        // Resolve the arguments and the advertised addresses at the same time, because each lookup may time out.
        let (resolved_arguments, resolved_advertised) = tokio::join!(
            join_all(self.daemons.iter().map(|text| Address::resolve(text))),
            join_all(advertised.iter().map(|text| Address::resolve(text))),
        );
        let hosts: Hosts<'_> = advertised.iter().copied().zip(resolved_advertised).collect();

        let mut selected = self.in_racks(check, &hosts)?;
        for (text, wanted) in self.daemons.iter().zip(&resolved_arguments) {
            let named = daemons_named(check, &hosts, text, wanted);
            if named.bookies.is_empty() && named.members.is_empty() {
                return Err(CommandError::Failed(format!(
                    "{text} is not a bookie, a metastore member or their host; the cluster has {}",
                    Vec::from_iter(advertised).join(", ")
                )));
            }
            selected.bookies.extend(named.bookies);
            selected.members.extend(named.members);
        }
        Ok(selected)
    }

    /// Returns the daemons that may be in the racks of `--rack`. Fails if no daemon has such a label.
    fn in_racks(&self, check: &StopCheck, hosts: &Hosts<'_>) -> Result<Daemons, CommandError> {
        let mut locations = Vec::new();
        for bookie in check.bookies.iter() {
            locations.push(Location::of_bookie(bookie, hosts));
        }
        for member in &check.members.all {
            locations.push(Location::of_member(member, hosts));
        }
        // Only daemons with a known address show which racks exist, and which hosts are in them.
        locations.retain(|location| location.host.is_some());
        let existing_racks: BTreeSet<_> =
            locations.iter().filter_map(|location| location.rack.as_deref()).collect();

        let mut selected = Daemons::default();
        for rack in &self.rack {
            // The argument is normalized as the labels of the daemons are.
            let rack = rack_label(rack).unwrap_or_default();
            if existing_racks.is_empty() {
                let why = "no daemon has a rack label: start the daemons with --rack";
                return Err(CommandError::Failed(why.to_owned()));
            }
            if !existing_racks.contains(rack.as_str()) {
                return Err(CommandError::Failed(format!(
                    "no daemon is in rack '{rack}'; the cluster has {}",
                    Vec::from_iter(existing_racks).join(", ")
                )));
            }

            for bookie in check.bookies.in_use() {
                if Location::of_bookie(bookie, hosts).may_be_in(&rack, &locations) {
                    selected.bookies.insert(bookie.id);
                }
            }
            for member in &check.members.all {
                if Location::of_member(member, hosts).may_be_in(&rack, &locations) {
                    selected.members.insert(member.id);
                }
            }
        }
        Ok(selected)
    }
}

/// Returns the daemons that the argument `text` names. `wanted` is what the argument resolves to as an address.
fn daemons_named(
    check: &StopCheck,
    hosts: &Hosts<'_>,
    text: &str,
    wanted: &Address<'_>,
) -> Daemons {
    // The name in a bookie's certificate stands for all daemons on that bookie's host.
    let mut named_hosts = Vec::new();
    for bookie in check.bookies.iter() {
        let registration = &bookie.entry.registration;
        if registration.certificate.as_deref() == Some(text) {
            for address in &registration.addresses {
                named_hosts.push(&hosts[address.as_str()]);
            }
        }
    }
    let is_named = |address: &String| {
        let resolved = &hosts[address.as_str()];
        wanted.includes(resolved) || named_hosts.iter().any(|host| host.has_host_of(resolved))
    };

    let mut named = Daemons::default();
    for bookie in check.bookies.iter() {
        let addresses = &bookie.entry.registration.addresses;
        if bookie.id.to_string() == text || addresses.iter().any(is_named) {
            named.bookies.insert(bookie.id);
        }
    }
    for member in &check.members.all {
        if member.id.to_string() == text || is_named(&member.address) {
            named.members.insert(member.id);
        }
    }
    named
}

impl<'a> Location<'a> {
    fn of_bookie(bookie: &Bookie, hosts: &'a Hosts<'a>) -> Self {
        let registration = &bookie.entry.registration;
        let host = registration.addresses.first().map(|address| &hosts[address.as_str()]);
        Self { host, rack: registration.rack.clone() }
    }

    fn of_member(member: &Member, hosts: &'a Hosts<'a>) -> Self {
        let rack = match &member.report {
            Ok(report) => report.rack.as_deref().and_then(rack_label),
            Err(_) => None,
        };
        Self { host: Some(&hosts[member.address.as_str()]), rack }
    }

    /// Returns whether the daemon may be in a rack. A daemon without a label is in the racks of the other daemons on
    /// its host. If those have no label either, it may be in any rack.
    fn may_be_in(&self, rack: &str, all_daemons: &[Self]) -> bool {
        if let Some(own_rack) = &self.rack {
            return own_rack == rack;
        }
        let Some(own_host) = self.host else { return true };

        let racks_on_host: Vec<_> = all_daemons
            .iter()
            .filter(|daemon| daemon.host.is_some_and(|host| own_host.has_host_of(host)))
            .filter_map(|daemon| daemon.rack.as_deref())
            .collect();
        racks_on_host.is_empty() || racks_on_host.contains(&rack)
    }
}

impl Verdict {
    /// Decides whether some daemons may be stopped.
    async fn read(client: &Client, check: &StopCheck, to_stop: &Daemons) -> Result<Self, Error> {
        let Objections { reasons, warnings } = check.objections(client, to_stop).await?;
        let bookies = check.bookies.iter().filter(|it| to_stop.bookies.contains(&it.id));
        let members = check.members.all.iter().filter(|it| to_stop.members.contains(&it.id));
        Ok(Self {
            unverified_bookies: Vec::new(),
            can_stop: reasons.is_empty(),
            bookies: bookies.map(Bookie::name).collect(),
            members: members.map(|member| member.address.clone()).collect(),
            reasons,
            warnings,
        })
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bookies = self.bookies.iter().map(|address| format!("bookie {address}"));
        let members = self.members.iter().map(|address| format!("metastore member {address}"));
        let daemons = bookies.chain(members).collect::<Vec<_>>().join(", ");
        if self.can_stop {
            write!(f, "yes: you can stop {daemons}")
        } else if daemons.is_empty() {
            // A verdict names no daemons if the cluster could not be examined.
            f.write_str("no: the cluster is unavailable")
        } else {
            write!(f, "no: do not stop {daemons}")
        }
    }
}
