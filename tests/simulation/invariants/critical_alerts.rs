//! The critical alerts that Inkfast ships, as conditions on a simulated cluster.
//!
//! The names and delays come from the file. Each expression needs a translation in [`CONDITIONS`], so a new or changed
//! critical alert fails the run until it has one.

use std::time::Duration;

use inkfast_control::health::Health;

const RULES: &str = include_str!("../../../scripts/monitoring/alerts.yml");
/// The expressions below omit this, because there is only one cluster.
const GROUPING: &str = " by (cluster, namespace, job) ";

type Condition = fn(&Scrape<'_>) -> bool;

const CONDITIONS: [(&str, Condition); 6] = [
    (
        r#"up{job="inkfast"} == 0 or up{app=~"inkfast-(metastore|bookie|archiver)"} == 0"#,
        |scrape| scrape.is_server_down,
    ),
    ("(max(inkfast_cluster_unhealthy) or max(inkfast_cluster_problems)) > 0", |scrape| {
        scrape.health.is_none_or(|health| !health.is_healthy())
    }),
    ("max(inkfast_cluster_blocked_logs) > 0", |scrape| {
        scrape.health.is_some_and(|health| !health.blocked_logs.is_empty())
    }),
    (
        "(count(max_over_time(inkfast_cluster_unhealthy[1d]) or max_over_time(inkfast_cluster_problems[1d])) \
         unless count(inkfast_cluster_unhealthy or inkfast_cluster_problems)) \
         or (absent_over_time(inkfast_cluster_unhealthy[1d]) and absent_over_time(inkfast_cluster_problems[1d]))",
        |scrape| scrape.is_expired,
    ),
    ("max(inkfast_cluster_writable_bookies) < 3", |scrape| {
        scrape.health.is_some_and(|it| it.bookies.iter().filter(|it| it.is_writable()).count() < 3)
    }),
    ("max(inkfast_metastore_leading) == 0", |scrape| {
        scrape.health.is_none_or(|health| health.members.leader.is_none())
    }),
];

/// What the metrics are made from.
pub(super) struct Scrape<'a> {
    pub(super) is_server_down: bool,
    /// Whether the latest check is too old to be exported.
    pub(super) is_expired: bool,
    /// `None` if the latest check has failed.
    pub(super) health: Option<&'a Health>,
}

pub(super) struct Alert {
    pub(super) name: &'static str,
    pub(super) condition: Condition,
    /// The rule's `for`.
    pub(super) delay: Duration,
}

/// Returns every alert that is not labelled as a warning.
pub(super) fn shipped() -> Vec<Alert> {
    let mut alerts = Vec::new();
    for rule in RULES.split(" alert: ").skip(1) {
        if field(rule, "labels:").is_some_and(|labels| labels.contains("severity: warning")) {
            continue;
        }
        let name = rule.lines().next().unwrap();
        let expression = field(rule, "expr:").unwrap().replace(GROUPING, "");
        let Some((_, condition)) = CONDITIONS.into_iter().find(|(it, _)| *it == expression) else {
            panic!("add the expression of {name} to CONDITIONS: {expression}");
        };
        let delay = field(rule, "for:").map_or(Duration::ZERO, |text| parse_duration(&text));
        alerts.push(Alert { name, condition, delay });
    }
    assert_eq!(alerts.len(), CONDITIONS.len(), "each condition belongs to one critical alert");
    alerts
}

/// Returns the value of a rule's key as one line. The lines that are indented further belong to it.
fn field(rule: &str, key: &str) -> Option<String> {
    let indentation = |line: &str| line.len() - line.trim_start().len();
    let mut lines = rule.lines();
    let first = lines.find(|line| line.trim_start().starts_with(key))?;
    let mut parts = vec![first.trim_start().strip_prefix(key)?.trim_start_matches([' ', '>'])];
    parts.extend(lines.take_while(|line| indentation(line) > indentation(first)).map(str::trim));
    Some(parts.join(" ").trim().to_owned())
}

fn parse_duration(text: &str) -> Duration {
    let (number, unit) = text.split_at(text.len() - 1);
    let unit_seconds = match unit {
        "s" => 1,
        "m" => 60,
        "h" => 3600,
        _ => panic!("{text} has an unknown unit"),
    };
    Duration::from_secs(number.parse::<u64>().unwrap() * unit_seconds)
}
