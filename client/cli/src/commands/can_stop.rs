//! `inkfast can-stop`: whether daemons may be stopped now.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use inkfast_catalog::rack_label;
use inkfast_control::bookies::Bookie;
use inkfast_control::health::{Daemons, Health, Member, Objections, StopCheck};
use serde::Serialize;

use super::checkup::{Checkup, Wait, fail_with};
use super::hosts::Address;
use crate::error::CommandError;
use crate::output::{Output, note};

#[derive(clap::Args)]
pub(crate) struct CanStopArgs {
    /// A daemon's advertised address or id. A host without a port, or the name in a bookie's certificate, stands
    /// for all daemons on that host
    #[arg(value_name = "ADDR", required_unless_present = "rack", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    daemons: Vec<String>,
    /// Stands for all daemons with this rack label. A daemon without a label is in the rack of the others on its
    /// host, or else counts as part of every rack. Repeat it for several racks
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

impl CanStopArgs {
    pub(crate) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        let (mut checkup, mut wait) = (Checkup::new(config)?, Wait::new(self.wait));
        loop {
            let verdict = match checkup.read(StopCheck::read).await {
                Ok(check) => self.verdict(&check).await?,
                Err(reasons) => Verdict { reasons, ..Verdict::default() },
            };
            if verdict.can_stop || !wait.pause(&verdict.reasons).await {
                verdict.warnings.iter().for_each(|it| note(format_args!("warning: {it}")));
                // Report a refusal before a print error, so that a closed pipe cannot turn the refusal into exit code
                // 0.
                let printed = self.output.print(&verdict);
                fail_with(verdict.reasons)?;
                return Ok(printed?);
            }
        }
    }

    /// Fails if an argument matches no daemon.
    async fn verdict(&self, check: &StopCheck) -> Result<Verdict, CommandError> {
        let health = &check.health;
        let stopped = self.find(health).await?;
        let Objections { reasons, warnings } = check.objections(&stopped);
        let bookies = health.bookies.iter().filter(|it| stopped.bookies.contains(&it.id));
        let members = health.members.all.iter().filter(|it| stopped.members.contains(&it.id));
        Ok(Verdict {
            unverified_bookies: Vec::new(),
            can_stop: reasons.is_empty(),
            bookies: bookies.map(Bookie::name).collect(),
            members: members.map(|member| member.address.clone()).collect(),
            reasons,
            warnings,
        })
    }

    /// Returns the daemons that the arguments name. Daemons of one machine may advertise different names for it.
    async fn find(&self, health: &Health) -> Result<Daemons, CommandError> {
        let (bookies, members) = (&health.bookies, &health.members.all);
        let known = bookies.iter().flat_map(|bookie| &bookie.entry.registration.addresses);
        let known: BTreeSet<_> = known.chain(members.iter().map(|it| &it.address)).collect();
        let texts = self.daemons.iter().chain(known.iter().copied());
        let resolved = join_all(texts.map(|text| Address::resolve(text))).await;
        let (wanted, resolved) = resolved.split_at(self.daemons.len());
        let mut found =
            self.in_racks(health, &known.iter().map(|it| it.as_str()).zip(resolved).collect())?;
        for (text, wanted) in self.daemons.iter().zip(wanted) {
            let addresses = || known.iter().zip(resolved);
            let named = bookies
                .iter()
                .filter(|it| it.entry.registration.certificate.as_ref() == Some(text));
            let named: BTreeSet<_> =
                named.flat_map(|it| &it.entry.registration.addresses).collect();
            let hosts = addresses().filter(|(text, _)| named.contains(**text));
            let is_on_named_host = |it| hosts.clone().any(|(_, host)| host.has_host_of(it));
            let matching =
                addresses().filter(|(_, it)| wanted.includes(it) || is_on_named_host(it));
            let matching: BTreeSet<_> = matching.map(|(address, _)| *address).collect();
            let bookies = bookies.iter().filter(|it| {
                let own = &it.entry.registration.addresses;
                it.id.to_string() == *text || own.iter().any(|address| matching.contains(address))
            });
            let members = members.iter();
            let members =
                members.filter(|it| it.id.to_string() == *text || matching.contains(&it.address));
            if bookies.clone().count() + members.clone().count() == 0 {
                let known: Vec<_> = known.iter().map(|address| address.as_str()).collect();
                return Err(CommandError::Failed(format!(
                    "{text} is not a bookie, a metastore member or their host; the cluster has {}",
                    known.join(", ")
                )));
            }
            found.bookies.extend(bookies.map(|bookie| bookie.id));
            found.members.extend(members.map(|member| member.id));
        }
        Ok(found)
    }

    /// Returns the daemons that may be in the given racks.
    fn in_racks(
        &self,
        health: &Health,
        hosts: &BTreeMap<&str, &Address<'_>>,
    ) -> Result<Daemons, CommandError> {
        let of_bookie = |it: &'_ Bookie| {
            (it.entry.registration.addresses.first().cloned(), it.entry.registration.rack.clone())
        };
        let of_member = |it: &Member| {
            let rack = it.report.as_ref().ok().and_then(|it| rack_label(it.rack.as_ref()?));
            (Some(it.address.clone()), rack)
        };
        let all =
            health.bookies.iter().map(of_bookie).chain(health.members.all.iter().map(of_member));
        let labelled: Vec<_> = all.filter_map(|(address, rack)| address.zip(rack)).collect();
        let racks: BTreeSet<_> = labelled.iter().map(|(_, rack)| rack.as_str()).collect();
        let wanted = Vec::from_iter(self.rack.iter().map(|it| rack_label(it).unwrap_or_default()));
        if let Some(unknown) = wanted.iter().find(|rack| !racks.contains(rack.as_str())) {
            return Err(CommandError::Failed(match racks.is_empty() {
                true => "no daemon has a rack label: start the daemons with --rack".to_owned(),
                false => format!(
                    "no daemon is in rack '{unknown}'; the cluster has {}",
                    Vec::from_iter(racks).join(", ")
                ),
            }));
        }
        let is_included = |(address, rack): (Option<String>, Option<String>)| {
            let host = address.map(|address| hosts[address.as_str()]);
            let neighbours = labelled
                .iter()
                .filter(|(it, _)| host.is_some_and(|own| own.has_host_of(hosts[it.as_str()])));
            let racks: Vec<_> = rack
                .as_ref()
                .map_or_else(|| neighbours.map(|(_, it)| it).collect(), |own| vec![own]);
            wanted.iter().any(|wanted| racks.is_empty() || racks.contains(&wanted))
        };
        let bookies = health.bookies.in_use().filter(|it| is_included(of_bookie(it)));
        let members = health.members.all.iter().filter(|it| is_included(of_member(it)));
        Ok(Daemons {
            bookies: bookies.map(|it| it.id).collect(),
            members: members.map(|it| it.id).collect(),
        })
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bookies = self.bookies.iter().map(|address| format!("bookie {address}"));
        let members = self.members.iter().map(|address| format!("metastore member {address}"));
        match (self.can_stop, bookies.chain(members).collect::<Vec<_>>().join(", ")) {
            (true, daemons) => write!(f, "yes: you can stop {daemons}"),
            (false, daemons) if daemons.is_empty() => f.write_str("no: the cluster is unavailable"),
            (false, daemons) => write!(f, "no: do not stop {daemons}"),
        }
    }
}
