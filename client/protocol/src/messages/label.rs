//! The label of a ledger: what bookies store about it besides its fragment.

use super::{LedgerLabel, SegmentLabel};
use crate::log::{Link, Segment, check_name};
use crate::{LedgerId, LedgerMetadata, Placement};

impl SegmentLabel {
    /// Creates the part of a ledger's label that says where it belongs in the log with this name.
    pub fn new(name: String, link: Link) -> Self {
        Self {
            name,
            log: link.log.get(),
            previous: link.previous.map(LedgerId::get),
            first: link.segment.first,
            epoch: link.segment.epoch.get(),
            gap: link.segment.gap,
            revision: link.revision,
        }
    }
}

impl LedgerLabel {
    /// Creates the label of a ledger. A segment of a log has a `link`.
    pub fn new(metadata: &LedgerMetadata, link: Option<Link>) -> Self {
        // The label describes a segment only if both the log's name and the link are known.
        let segment =
            metadata.log.clone().zip(link).map(|(name, link)| SegmentLabel::new(name, link));

        let Placement { strict_racks, survive_rack_loss, group } = metadata.placement();
        Self {
            namespace: metadata.namespace.clone(),
            owner: metadata.owner.clone(),
            created_at_ms: metadata.created_at_ms,
            segment,
            strict_racks,
            survive_rack_loss,
            group: group.map(|group| group.to_string()),
        }
    }

    /// Returns the ledger's placement rule.
    pub fn placement(&self) -> Placement {
        let Self { strict_racks, survive_rack_loss, .. } = *self;
        let group = self.group.as_ref().and_then(|name| name.parse().ok());
        Placement { strict_racks, survive_rack_loss, group }
    }

    /// Returns the name of the ledger's log and its place there, or `None` unless it is a valid segment.
    pub fn link(&self, ledger: LedgerId) -> Option<(&str, Link)> {
        let SegmentLabel { name, log, previous, first, epoch, gap, revision } =
            self.segment.as_ref()?;
        check_name(name).ok()?;
        let log = LedgerId::new(*log)?;
        let epoch = LedgerId::new(*epoch)?;
        // Ids only rise: from the log's first ledger, to the writer's first ledger, to this one.
        if log > epoch || epoch > ledger {
            return None;
        }

        let segment =
            Segment { ledger, first: *first, epoch, gap: *gap, created_at_ms: self.created_at_ms };
        let link =
            Link { log, previous: previous.and_then(LedgerId::new), segment, revision: *revision };
        Some((name, link))
    }
}
