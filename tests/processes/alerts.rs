//! The shipped alerting rules, evaluated by Prometheus' own tool.

use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;

const RULES: &str = include_str!("../../scripts/monitoring/alerts.yml");
const CASES: &str = include_str!("../../scripts/monitoring/alerts.test.yml");

#[test]
fn every_alert_has_a_remedy_and_cases_that_fire_and_stay_quiet() {
    let rules: Vec<_> = RULES.split("- alert: ").skip(1).collect();
    assert!(!rules.is_empty());
    for rule in rules {
        let name = rule.lines().next().unwrap();
        assert!(rule.contains("description: "), "{name} has no remedy");
        assert!(rule.contains("severity: "), "{name} has no severity");
        let cases = CASES.split("alertname: ").filter(|case| case.lines().next() == Some(name));
        let (quiet, firing): (Vec<_>, Vec<_>) =
            cases.partition(|case| case.contains("exp_alerts: []"));
        assert!(!quiet.is_empty(), "{name} has no case in which it is quiet");
        assert!(firing.iter().any(|case| case.contains("exp_annotations")), "{name} never fires");
    }
}

#[test]
fn the_alerts_pass_their_cases() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/monitoring");
    let mut promtool = Command::new("promtool");
    let output = match promtool.args(["test", "rules", "alerts.test.yml"]).current_dir(dir).output()
    {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            eprintln!("skipped: promtool is not installed");
            return;
        }
        output => output.unwrap(),
    };
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&printed));
}
