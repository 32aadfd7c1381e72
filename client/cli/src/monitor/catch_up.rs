//! Keeps the ordinary catch-up of a bookie from being shown as a problem.
//!
//! A writer may exit once an ack quorum has its entries. The remaining bookie waits up to 3 s for the writer to return,
//! and fetches the entries within 3 s more. Commands report the missing entries meanwhile, because it is not safe to stop
//! another bookie.

use std::time::Duration;

use inkfast_control::health::{Code, Finding, Severity};

const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(7);

/// Returns whether the console keeps a healthy sample of some age, instead of one with these findings.
pub(super) fn keeps_healthy_sample(age: Duration, findings: &[Finding]) -> bool {
    let mut problems = findings.iter().filter(|it| it.severity == Severity::Unhealthy).peekable();
    age < CATCH_UP_TIME_MAX
        && problems.peek().is_some()
        && problems.all(|problem| problem.code == Code::ReplicasIncomplete)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_entries_are_held_back_and_only_briefly() {
        let keeps = |seconds, codes: &[Code]| {
            let finding = |code: &Code| Finding {
                code: *code,
                severity: Severity::Unhealthy,
                text: String::new(),
                logs: Vec::new(),
            };
            let findings = Vec::from_iter(codes.iter().map(finding));
            keeps_healthy_sample(Duration::from_secs(seconds), &findings)
        };
        assert!(keeps(6, &[Code::ReplicasIncomplete]));
        assert!(!keeps(7, &[Code::ReplicasIncomplete]));
        assert!(!keeps(1, &[Code::ReplicasIncomplete, Code::BookieDown]));
        assert!(!keeps(1, &[]));
    }
}
