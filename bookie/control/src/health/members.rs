//! The health of the metastore's members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use inkfast::Error;
use inkfast::internal::unix_time_ms;
use inkfast_metastore::{MemberInfo, MemberReport, Metastore, RemoteMetastore, Version};
use inkfast_wire::Backoff;
use tokio::time::Instant;
use uuid::Uuid;

use super::code::Code;
use super::finding::Finding;
use crate::absence::IF_LOST;

/// How long members may take to catch up, for example after an election.
const LAG_MAX: Duration = Duration::from_millis(1500);

/// The members, according to the leader or else the most recent member that has responded.
#[derive(Debug)]
pub struct Members {
    /// The id of the cluster.
    pub cluster: Uuid,
    /// None if no reachable member leads.
    pub leader: Option<Uuid>,
    /// The highest Raft term.
    pub term: u64,
    /// The leader's revision, or the highest of the reachable members.
    pub revision: Option<Version>,
    /// All members, sorted by address.
    pub all: Vec<Member>,
    /// The configured addresses that belong to no member, each with what has happened there.
    pub not_joined: BTreeMap<String, String>,
    /// The problems that members report, such as a nearly full disk.
    pub problems: BTreeSet<String>,
}

/// A member, and its response.
#[derive(Debug)]
pub struct Member {
    /// The member's id.
    pub id: Uuid,
    /// The advertised address.
    pub address: String,
    /// Whether the member counts towards a majority.
    pub is_voter: bool,
    /// The response, or why there is none.
    pub report: Result<MemberReport, String>,
}

impl Members {
    /// The finding if there is no [`leader`](Self::leader).
    pub const NO_LEADER: &str = "no metastore leader is reachable: a majority of the voters must be running and \
                                 able to reach each other";

    /// Returns the age of the newest scheduled backup that a member knows.
    pub fn backup_age(&self) -> Option<Duration> {
        let newest_ms =
            self.all.iter().filter_map(|it| it.report.as_ref().ok()?.backup_at_ms).max()?;
        Some(Duration::from_millis(unix_time_ms().saturating_sub(newest_ms)))
    }

    /// Asks all members, and asks again for a moment while one responds that it is not ready. Fails if none responds.
    pub async fn read(store: &RemoteMetastore) -> Result<Self, Error> {
        let began = Instant::now();
        let mut backoff = Backoff::from_millis(50, 400);
        loop {
            let mut responses = Vec::new();
            let mut errors = Vec::new();
            for (address, response) in store.reports().await {
                if let Err(error) = &response {
                    errors.push(format!("{address}: {error}"));
                }
                responses.push((address, response.map_err(|error| error.to_string())));
            }
            if errors.len() == responses.len() {
                return Err(inkfast_metastore::Error::unavailable(errors.join("; ")).into());
            }

            let mut members = Self::new(store.cluster().await?, &responses);
            members.not_joined = members.strangers(&store.configured_addresses(), &responses);
            let is_lagging =
                members.all.iter().any(|member| member.report.is_ok() && !member.is_ready());
            if !is_lagging || began.elapsed() >= LAG_MAX {
                return Ok(members);
            }
            backoff.wait().await;
        }
    }

    /// Merges the responses from some addresses.
    fn new(cluster: Uuid, responses: &[(String, Result<MemberReport, String>)]) -> Self {
        let reports = || responses.iter().filter_map(|(_, response)| response.as_ref().ok());
        let statuses = || reports().map(|report| &report.status);

        // After an election, the old leader may still claim to lead, in an older term.
        let term = statuses().map(|status| status.term).max().unwrap_or_default();
        let leader =
            statuses().find(|status| status.term == term && status.leader == Some(status.id));
        // Without a leader, the list of members comes from the most up-to-date member.
        let latest =
            statuses().max_by_key(|status| (status.term, status.leader.is_some(), status.applied));
        let listed = leader.or(latest).into_iter().flat_map(|status| &status.members);

        let mut all: Vec<_> = listed.map(|info| Member::from_responses(info, responses)).collect();
        all.sort_by(|left, right| left.address.cmp(&right.address));

        let leader_revision = leader.map(|status| status.revision);
        Self {
            cluster,
            leader: leader.map(|leader| leader.id),
            term,
            revision: leader_revision.or_else(|| statuses().map(|status| status.revision).max()),
            all,
            not_joined: BTreeMap::new(),
            problems: statuses().flat_map(|status| status.warnings.clone()).collect(),
        }
    }

    /// Returns the configured addresses that belong to none of these members, each with what has happened there.
    fn strangers(
        &self,
        configured: &[String],
        responses: &[(String, Result<MemberReport, String>)],
    ) -> BTreeMap<String, String> {
        // A member that is down may be configured by another name than it advertises.
        let may_have_alias =
            self.all.iter().any(|it| it.report.is_err() && !configured.contains(&it.address));
        let mut strangers = BTreeMap::new();
        for (address, response) in responses {
            if !configured.contains(address) || self.all.iter().any(|it| it.address == *address) {
                continue;
            }
            let why = match response {
                Ok(report) if self.all.iter().any(|it| it.id == report.status.id) => continue,
                Ok(_) => "the process there is joining, or was removed".to_owned(),
                Err(_) if may_have_alias => continue,
                Err(why) => why.clone(),
            };
            strangers.insert(address.clone(), why);
        }
        strangers
    }

    /// Returns what is wrong with the members.
    pub fn findings(&self) -> Vec<Finding> {
        self.findings_except(&[])
    }

    /// Like [`findings`](Self::findings), but omits some members that another finding names.
    pub(super) fn findings_except(&self, omitted: &[&Member]) -> Vec<Finding> {
        let mut findings = Vec::new();
        if self.leader.is_none() {
            findings.push(Finding::unhealthy(Code::NoLeader, Self::NO_LEADER.to_owned()));
        }

        for member in &self.all {
            if omitted.iter().any(|omitted_member| omitted_member.id == member.id) {
                continue;
            }

            let name = format!("metastore member {}", member.address);
            if let Err(why) = &member.report {
                let text = format!("{name} is unreachable: {why}; {}", self.advice_for(member));
                findings.push(Finding::unhealthy(Code::MemberUnreachable, text));
            }
            if let Ok(MemberReport { not_ready: Some(why), .. }) = &member.report {
                let text = format!("{name} is not ready: {why}; see `inkfast metastore status`");
                findings.push(Finding::unhealthy(Code::MemberNotReady, text));
            }
            if let Ok(MemberReport { backup_failure: Some(why), .. }) = &member.report {
                let text = format!("the backups of {name} fail: {why}; check its --backup-dir");
                findings.push(Finding::warning(Code::BackupFailing, text));
            }
            if let Ok(MemberReport { certificate: Some(state), .. }) = &member.report {
                findings.extend(Finding::of_certificate(&name, state, unix_time_ms()));
            }
        }

        for (address, why) in &self.not_joined {
            let text = format!(
                "the configured metastore member {address} has not joined ({why}): start it and open its UDP port, or \
                 remove it from the configuration"
            );
            findings.push(Finding::warning(Code::MemberNotJoined, text));
        }
        for problem in &self.problems {
            findings.push(Finding::unhealthy(Code::MemberFault, problem.clone()));
        }
        if self.all.iter().filter(|member| member.is_voter).count() == 2 {
            let text = "the metastore has two voters, and fails with either: start a third with \
                        `inkfast start metastore --join`";
            findings.push(Finding::warning(Code::TwoVoters, text.to_owned()));
        }
        findings
    }

    /// Says what to do about an unreachable member. This never advises its removal, because a member that restarts or
    /// lacks its disk looks like a lost one.
    fn advice_for(&self, unreachable: &Member) -> String {
        assert!(unreachable.report.is_err(), "member {} has responded", unreachable.id);
        if self.leader.is_none() {
            "start it, or see \"Disaster recovery\" in the manual if a majority will not return"
                .to_owned()
        } else {
            format!(
                "wait for it if it is starting or overloaded, or else start it with its disk; {IF_LOST}"
            )
        }
    }
}

impl Member {
    /// Finds a listed member's report among the responses from some addresses.
    fn from_responses(
        info: &MemberInfo,
        responses: &[(String, Result<MemberReport, String>)],
    ) -> Self {
        let reports = || responses.iter().filter_map(|(_, response)| response.as_ref().ok());
        let report = if let Some(report) = reports().find(|report| report.status.id == info.id) {
            // If two members advertise the same address, we blame the one that is listed at a different address.
            let advertised = &report.status.address;
            let is_address_taken = reports().any(|other_report| {
                other_report.status.id != info.id && other_report.status.address == *advertised
            });
            let has_moved = *advertised != info.address;
            if has_moved && is_address_taken {
                Err(format!("it advertises {advertised}, the address of another member"))
            } else {
                Ok(report.clone())
            }
        } else {
            // The member has not responded anywhere, so we report what happened at its listed address.
            match responses.iter().find(|(asked_address, _)| *asked_address == info.address) {
                Some((_, Ok(other_report))) => {
                    Err(format!("member {} has its address", other_report.status.id))
                }
                Some((_, Err(error))) => Err(error.clone()),
                None => Err("no response".to_owned()),
            }
        };

        // A member that has moved knows its new address before the others do.
        let address = match &report {
            Ok(report) => report.status.address.clone(),
            Err(_) => info.address.clone(),
        };
        Self { id: info.id, address, is_voter: info.voter, report }
    }

    /// Returns whether the member is a voter that is in contact with a leader, and has caught up.
    pub fn is_ready(&self) -> bool {
        self.is_voter && self.report.as_ref().is_ok_and(|report| report.not_ready.is_none())
    }
}

#[cfg(test)]
pub(crate) mod tests;
