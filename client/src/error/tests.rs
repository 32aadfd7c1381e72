use inkfast_protocol::{BookieId, Refusal};

use super::*;

#[test]
fn a_failed_recovery_advises_a_loss_only_if_no_bookie_can_help() {
    let message = |refusals: &[Refusal]| {
        let missing = refusals.iter().map(|it| (BookieId(Uuid::nil()), it.clone())).collect();
        let why = RecoveryError::NotFenced { needed: 2, missing };
        Error::NotRecovered { ledger: LedgerId::new(7).unwrap(), why }.to_string()
    };
    let deleted = message(&[Refusal::Deleted, Refusal::Deleted]);
    assert!(deleted.ends_with("`inkfast ledger recover 7 --accept-loss`"), "{deleted}");
    for refusals in [&[Refusal::Deleted, Refusal::Unknown("down".to_owned())][..], &[]] {
        assert!(message(refusals).ends_with("try again"), "{refusals:?}");
    }
}
