//! The status of a metastore, as JSON and as text.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use inkfast_metastore::{MemberInfo, MemberStatus};
use inkfast_wire::certificate_warning;
use serde::{Serialize, Serializer};
use uuid::Uuid;

/// The printed status. The field names are part of the JSON output.
#[derive(Debug, Serialize)]
pub(in crate::commands) struct StatusView {
    cluster: UuidText,
    /// Null if no reachable member leads.
    leader: Option<UuidText>,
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
    id: UuidText,
    address: String,
    role: &'static str,
    reachable: bool,
    term: Option<u64>,
    log: Option<u64>,
    applied: Option<u64>,
    /// Also null for members of earlier releases.
    certificate_ends_at_ms: Option<u64>,
    /// Also null for releases before 0.1.3.
    version: Option<String>,
    /// Why the member is unreachable.
    #[serde(skip)]
    error: Option<String>,
}

/// A UUID that is serialized as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct UuidText(Uuid);

impl StatusView {
    /// Merges the responses of the reachable members. `errors` has the errors of the others, by address.
    pub(super) fn new(
        cluster: Uuid,
        answers: Vec<MemberStatus>,
        errors: &BTreeMap<String, String>,
        releases: &BTreeMap<Uuid, String>,
    ) -> Self {
        // After an election, the old leader may still claim to lead, in an older term.
        let term = answers.iter().map(|status| status.term).max().unwrap_or_default();
        let leads = |it: &&MemberStatus| it.term == term && it.leader == Some(it.id);
        let leader = answers.iter().find(leads);
        let latest = answers.iter().max_by_key(|it| (it.term, it.leader.is_some(), it.applied));
        let members = leader.or(latest).map_or(&[][..], |status| &status.members);
        let view = |MemberInfo { id, address, voter }: &MemberInfo| {
            let status = answers.iter().find(|status| status.id == *id);
            MemberView {
                id: UuidText(*id),
                // A member that has moved knows its new address before the others do.
                address: status.map_or(address, |status| &status.address).clone(),
                role: match voter {
                    true if leader.is_some_and(|leader| leader.id == *id) => "leader",
                    true => "follower",
                    false => "learner",
                },
                reachable: status.is_some(),
                term: status.map(|status| status.term),
                log: status.and_then(|status| status.log),
                applied: status.and_then(|status| status.applied),
                certificate_ends_at_ms: status.and_then(|status| status.certificate_ends_at_ms),
                version: releases.get(id).cloned(),
                error: errors.get(address).filter(|_| status.is_none()).cloned(),
            }
        };
        let mut members = members.iter().map(view).collect::<Vec<_>>();
        members.sort_by(|one, other| one.address.cmp(&other.address));
        let revision = match leader {
            Some(leader) => Some(leader.revision),
            None => answers.iter().map(|status| status.revision).max(),
        };
        Self {
            cluster: UuidText(cluster),
            leader: leader.map(|leader| UuidText(leader.id)),
            term,
            revision: revision.map(|revision| revision.get()),
            members,
            warnings: answers.into_iter().flat_map(|status| status.warnings).collect(),
        }
    }

    /// Returns one message per problem.
    pub(in crate::commands) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for MemberView { address, reachable, error, certificate_ends_at_ms, .. } in &self.members {
            if !reachable {
                let why = error.as_deref().unwrap_or("no response");
                problems.push(format!("metastore member {address} is unreachable: {why}"));
            }
            if let Some(warning) = certificate_ends_at_ms.and_then(certificate_warning) {
                problems.push(format!("the certificate of metastore member {address} {warning}"));
            }
        }
        problems.extend(self.warnings.iter().cloned());
        problems
    }

    /// Returns the address and the release of each reachable member.
    pub(in crate::commands) fn versions(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        let reachable = self.members.iter().filter(|it| it.reachable);
        reachable.map(|it| (it.address.as_str(), it.version.as_deref()))
    }

    pub(super) const fn has_leader(&self) -> bool {
        self.leader.is_some()
    }

    /// Returns the id of the only member at an address, or an error text.
    pub(super) fn member_at(&self, address: &str) -> Result<Uuid, String> {
        let found = self.members.iter().filter(|member| member.address == address);
        match found.collect::<Vec<_>>().as_slice() {
            [] => Err(format!(
                "no member has the address {address}; `inkfast metastore status` shows the members"
            )),
            [member] => Ok(member.id.0),
            several => {
                let describe = |member: &&MemberView| {
                    let state = if member.reachable { "reachable" } else { "unreachable" };
                    format!("{} ({state})", member.id.0)
                };
                let members = several.iter().map(describe).collect::<Vec<_>>().join(", ");
                Err(format!("several members have the address {address}: {members}; use an id"))
            }
        }
    }
}

impl fmt::Display for StatusView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "cluster   {}", self.cluster.0)?;
        match self.leader {
            Some(UuidText(leader)) => writeln!(f, "leader    {leader}")?,
            None => writeln!(f, "leader    none")?,
        }
        writeln!(f, "term      {}", self.term)?;
        writeln!(f, "revision  {}\n", number(self.revision))?;
        write!(f, "ROLE      REACHABLE    TERM           LOG       APPLIED  ADDRESS, ID")?;
        for member in &self.members {
            let MemberView { id, address, role, reachable, .. } = member;
            let reachable = if *reachable { "yes" } else { "no" };
            let term = number(member.term);
            let log = number(member.log);
            let applied = number(member.applied);
            write!(f, "\n{role:<8}  {reachable:<9}  {term:>6}  {log:>12}  {applied:>12}")?;
            write!(f, "  {address}  {}", id.0)?;
        }
        for warning in &self.warnings {
            write!(f, "\n\nWARNING: {warning}")?;
        }
        Ok(())
    }
}

impl Serialize for UuidText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

fn number(number: Option<u64>) -> String {
    number.map_or_else(|| "-".to_owned(), |number| number.to_string())
}

#[cfg(test)]
mod tests {
    use inkfast_metastore::Version;

    use super::*;

    fn id(number: u64) -> Uuid {
        Uuid::from_u128(number.into())
    }

    /// The answer of one member of three. The third member is a learner.
    fn answer(number: u64, term: u64, leader: Option<u64>) -> MemberStatus {
        let member = |number| MemberInfo {
            id: id(number),
            address: format!("m:{number}"),
            voter: number < 3,
        };
        MemberStatus {
            id: id(number),
            address: format!("m:{number}"),
            term,
            leader: leader.map(id),
            log: Some(9),
            applied: Some(8),
            revision: Version::new(number),
            version: 1,
            members: [1, 2, 3].map(member).into(),
            warnings: vec!["the disk is nearly full".to_owned()],
            certificate_ends_at_ms: None,
        }
    }

    fn view(cluster: Uuid, answers: Vec<MemberStatus>) -> StatusView {
        StatusView::new(cluster, answers, &BTreeMap::new(), &BTreeMap::new())
    }

    #[test]
    fn the_leader_of_the_latest_term_is_shown() {
        let view = view(id(9), vec![answer(1, 4, Some(1)), answer(2, 5, Some(2))]);
        assert_eq!((view.leader, view.term, view.revision), (Some(UuidText(id(2))), 5, Some(2)));
        let roles = view.members.iter().map(|it| (it.role, it.reachable)).collect::<Vec<_>>();
        assert_eq!(roles, [("follower", true), ("leader", true), ("learner", false)]);
        assert_eq!((view.members[2].term, view.members[0].log), (None, Some(9)));
        assert_eq!(view.member_at("m:3"), Ok(id(3)));
        assert!(view.member_at("m:4").is_err());
    }

    #[test]
    fn an_address_of_two_members_is_ambiguous() {
        let mut status = answer(2, 5, Some(2));
        status.members[0].address = "m:2".into();
        let error = view(id(9), vec![status]).member_at("m:2").unwrap_err();
        assert!(error.contains(&format!("{} (unreachable)", id(1))), "{error}");
        assert!(error.contains(&format!("{} (reachable)", id(2))), "{error}");
    }

    #[test]
    fn an_unreachable_leader_is_not_shown() {
        let view = view(id(9), vec![answer(2, 5, Some(1)), answer(3, 5, None)]);
        assert_eq!((view.leader, view.revision), (None, Some(3)));
        assert!(view.to_string().contains("leader    none"), "{view}");
    }

    #[test]
    fn warning_of_several_members_is_shown_once() {
        let view = view(id(9), vec![answer(1, 4, Some(1)), answer(2, 4, Some(1))]);
        assert!(view.to_string().ends_with("\n\nWARNING: the disk is nearly full"), "{view}");
        assert_eq!(serde_json::to_value(view).unwrap()["warnings"].as_array().unwrap().len(), 1);
    }

    #[test]
    fn unknown_values_are_null_in_json() {
        let json = serde_json::to_value(view(id(9), vec![answer(2, 5, None)])).unwrap();
        assert!(json["leader"].is_null() && json["members"][0]["log"].is_null(), "{json}");
        assert_eq!(json["cluster"], id(9).to_string());
        assert_eq!(json["members"][1]["role"], "follower");
    }
}
