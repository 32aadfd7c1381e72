//! Advice on ensembles that no repair of the cluster would make possible, or that leave no spare bookie.

use std::collections::BTreeSet;

use inkfast_protocol::Replication;

use super::{Rule, Site};

/// Begins the advice for a shortage that no retry resolves.
pub(crate) const IMPOSSIBLE: &str = "no cluster with these racks can meet this rule";

/// Says what to change if no number of bookies in the racks of these sites would satisfy a rule.
pub(crate) fn for_impossible_rule<'a>(
    rule: Rule,
    sites: impl Iterator<Item = &'a Site>,
) -> Option<String> {
    let racks: Option<BTreeSet<_>> =
        sites.filter(|site| rule.admits(site)).map(|site| site.rack.as_ref()).collect();
    // A bookie without a label may be in any rack.
    let rack_count = racks?.len();
    let Rule { replication, placement } = rule;
    let (write_quorum, ack_quorum) = (replication.write_quorum(), replication.ack_quorum());
    let replicas_per_rack_max = match (placement.survive_rack_loss, placement.strict_racks) {
        (true, _) => ack_quorum - 1,
        (false, true) if write_quorum > 1 => write_quorum - 1,
        (false, _) => return None,
    };

    // Each place is in Qw of the E write sets, which bounds the places of one rack. At 5/3/2, a rack can have only one.
    let may_be_possible =
        |size: usize| rack_count * (size * replicas_per_rack_max / write_quorum) >= size;
    if rack_count == 0 || may_be_possible(replication.ensemble()) {
        return None;
    }

    // For a multiple of the write quorum, the bound is exact: the racks repeat with each write set.
    let below = replication.ensemble() / write_quorum * write_quorum;
    let multiples =
        [below, below + write_quorum].map(|size| Replication::new(size, write_quorum, ack_quorum));
    let possible =
        multiples.into_iter().flatten().filter(|multiple| may_be_possible(multiple.ensemble()));
    let sizes = Vec::from_iter(possible.map(|replication| replication.ensemble().to_string()));
    Some(if sizes.is_empty() {
        format!("{IMPOSSIBLE}: add bookies in another rack")
    } else {
        format!("{IMPOSSIBLE}: choose an ensemble of {}", sizes.join(" or "))
    })
}

/// Returns a warning if a striped ledger would use all of the bookies that it may use.
pub fn lack_of_spare(replication: Replication, bookie_count: usize) -> Option<String> {
    (replication.is_striped() && replication.ensemble() == bookie_count).then(|| {
        format!("the ensemble has all {bookie_count} bookies, so none can be replaced or drained until you add another")
    })
}

#[cfg(test)]
mod tests {
    use inkfast_protocol::Placement;

    use super::*;

    #[test]
    fn an_impossible_rule_gets_an_ensemble_that_is_possible() {
        let advice = |size, racks: &str| {
            let placement = Placement { survive_rack_loss: true, ..Placement::default() };
            let rule = Rule { replication: Replication::new(size, 3, 2).unwrap(), placement };
            let sites = Vec::from_iter(racks.chars().map(|rack| Site {
                rack: Some(rack.into()),
                group: None,
                host: None,
            }));
            for_impossible_rule(rule, sites.iter())
                .map(|advice| advice[IMPOSSIBLE.len()..].to_owned())
        };
        assert_eq!(advice(5, "aabbcc").unwrap(), ": choose an ensemble of 3 or 6");
        assert_eq!(advice(3, "aabb").unwrap(), ": add bookies in another rack");
        for (size, racks) in [(6, "abc"), (5, "abcde"), (3, "")] {
            assert_eq!(advice(size, racks), None, "{size} in {racks}");
        }
    }
}
