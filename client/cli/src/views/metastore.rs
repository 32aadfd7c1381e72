//! The status of a metastore, as JSON and as text.

use std::collections::BTreeSet;
use std::fmt;

use inkfast_control::health::{Member, Members};
use serde::Serialize;
use uuid::Uuid;

use crate::output::or_dash;

/// The printed status. The field names are part of the JSON output.
#[derive(Debug, Serialize)]
pub(crate) struct StatusView {
    cluster: String,
    /// Null if no reachable member leads.
    leader: Option<String>,
    term: u64,
    /// The leader's revision, or the highest of the reachable members.
    revision: Option<u64>,
    members: Vec<MemberView>,
    /// Problems that the members report.
    warnings: BTreeSet<String>,
}

/// A member. The values that only the member itself knows are null if it is unreachable.
#[derive(Debug, Serialize)]
struct MemberView {
    id: String,
    address: String,
    role: &'static str,
    reachable: bool,
    term: Option<u64>,
    log: Option<u64>,
    applied: Option<u64>,
    certificate_ends_at_ms: Option<u64>,
    version: Option<String>,
    /// Also null without a label.
    rack: Option<String>,
    /// The size of the member's file system, and the free space on it.
    capacity_bytes: Option<u64>,
    free_bytes: Option<u64>,
}

impl StatusView {
    pub(crate) fn new(members: &Members) -> Self {
        let member_view = |Member { id, address, is_voter, report }: &Member| {
            // An unreachable member has no report, so all values that come from it are `None`.
            let report = report.as_ref().ok();
            let status = report.map(|report| &report.status);
            let role = if !is_voter {
                "learner"
            } else if members.leader == Some(*id) {
                "leader"
            } else {
                "follower"
            };
            MemberView {
                id: id.to_string(),
                address: address.clone(),
                role,
                reachable: status.is_some(),
                term: status.map(|status| status.term),
                log: status.and_then(|status| status.log),
                applied: status.and_then(|status| status.applied),
                certificate_ends_at_ms: status.and_then(|status| status.certificate_ends_at_ms),
                version: report.and_then(|report| report.release.clone()),
                rack: report.and_then(|report| report.rack.clone()),
                capacity_bytes: report.and_then(|report| report.capacity_bytes),
                free_bytes: report.and_then(|report| report.free_bytes),
            }
        };
        Self {
            cluster: members.cluster.to_string(),
            leader: members.leader.map(|id| id.to_string()),
            term: members.term,
            revision: members.revision.map(|revision| revision.get()),
            members: members.all.iter().map(member_view).collect(),
            warnings: members.problems.clone(),
        }
    }

    /// Returns the address and the release of each reachable member.
    pub(crate) fn versions(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        let reachable = self.members.iter().filter(|it| it.reachable);
        reachable.map(|it| (it.address.as_str(), it.version.as_deref()))
    }
}

impl fmt::Display for StatusView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "cluster   {}", self.cluster)?;
        writeln!(f, "leader    {}", self.leader.as_deref().unwrap_or("none"))?;
        writeln!(f, "term      {}", self.term)?;
        writeln!(f, "revision  {}\n", or_dash(self.revision))?;

        write!(f, "ROLE      REACHABLE    TERM           LOG       APPLIED  ADDRESS, ID")?;
        for member in &self.members {
            let MemberView { id, address, role, reachable, .. } = member;
            let reachable = if *reachable { "yes" } else { "no" };
            let term = or_dash(member.term);
            let log = or_dash(member.log);
            let applied = or_dash(member.applied);
            write!(f, "\n{role:<8}  {reachable:<9}  {term:>6}  {log:>12}  {applied:>12}")?;
            write!(f, "  {address}  {id}")?;
        }
        for warning in &self.warnings {
            write!(f, "\n\nWARNING: {warning}")?;
        }
        Ok(())
    }
}

/// Returns the id of the only member at an address, or an error text.
pub(crate) fn member_at(members: &Members, address: &str) -> Result<Uuid, String> {
    let at_address = members.all.iter().filter(|member| member.address == address);
    match at_address.collect::<Vec<_>>().as_slice() {
        [] => Err(format!(
            "no member has the address {address}; `inkfast metastore status` shows the members"
        )),
        [member] => Ok(member.id),
        several => {
            let describe = |member: &&Member| {
                let state = if member.report.is_ok() { "reachable" } else { "unreachable" };
                format!("{} ({state})", member.id)
            };
            let members = several.iter().map(describe).collect::<Vec<_>>().join(", ");
            Err(format!("several members have the address {address}: {members}; use an id"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns unreachable voters at these addresses.
    fn members(addresses: &[&str]) -> Members {
        let member = |(id, address): (u128, &&str)| Member {
            id: Uuid::from_u128(id),
            address: (*address).to_owned(),
            is_voter: true,
            report: Err("timed out".to_owned()),
        };
        Members {
            not_joined: std::collections::BTreeMap::new(),
            cluster: Uuid::nil(),
            leader: None,
            term: 5,
            revision: None,
            all: (1..).zip(addresses).map(member).collect(),
            problems: BTreeSet::from(["the disk is nearly full".to_owned()]),
        }
    }

    #[test]
    fn an_address_of_two_members_is_ambiguous() {
        let members = members(&["m:1", "m:2", "m:2"]);
        assert_eq!(member_at(&members, "m:1"), Ok(Uuid::from_u128(1)));
        assert!(member_at(&members, "m:4").is_err());
        let error = member_at(&members, "m:2").unwrap_err();
        assert!(error.contains(&format!("{} (unreachable)", Uuid::from_u128(3))), "{error}");
    }

    #[test]
    fn unknown_values_are_null_in_json_and_named_in_text() {
        let view = StatusView::new(&members(&["m:1"]));
        let json = serde_json::to_value(&view).unwrap();
        assert!(json["leader"].is_null() && json["members"][0]["log"].is_null(), "{json}");
        assert_eq!(json["cluster"], Uuid::nil().to_string());
        assert_eq!(json["members"][0]["role"], "follower");
        assert!(view.to_string().contains("leader    none"), "{view}");
        assert!(view.to_string().ends_with("\n\nWARNING: the disk is nearly full"), "{view}");
    }
}
