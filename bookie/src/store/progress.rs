//! Notifies tailing readers of the progress of their ledgers.

use std::collections::BTreeMap;
use std::mem;

use inkfast_protocol::{EntryId, LedgerId, WriterId};
use tokio::sync::watch;

use super::ledgers::{Ledger, Ledgers};

/// How far a ledger has come on this bookie.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The highest last add confirmed that the writer has reported.
    pub(crate) confirmed: Option<EntryId>,
    /// The highest entry on disk. Entries below it may be missing here.
    pub(crate) durable: Option<EntryId>,
    /// The writer of the entries.
    pub(crate) writer: Option<WriterId>,
}

/// Channels to the followers of ledgers.
#[derive(Default)]
pub(super) struct Followers {
    channels: BTreeMap<LedgerId, watch::Sender<Progress>>,
    /// Once there are this many channels, the next insertion first removes the unused ones.
    prune_at: usize,
}

impl Followers {
    /// Adds a follower of a ledger, which need not exist yet.
    pub(super) fn follow(&mut self, id: LedgerId, ledgers: &Ledgers) -> watch::Receiver<Progress> {
        // Followers leave without notice, and `notify` removes a channel only when its ledger makes progress. So we
        // also prune here. The limit doubles, so that pruning costs little per follower.
        if self.channels.len() >= self.prune_at {
            self.channels.retain(|_, channel| channel.receiver_count() > 0);
            self.prune_at = self.channels.len() * 2 + 1;
        }

        let current = ledgers.get(id).map(progress).unwrap_or_default();
        let channel = self.channels.entry(id).or_insert_with(|| watch::Sender::new(current));
        // The channel may be behind: it got no updates while the ledger was not in memory.
        channel.send_if_modified(|sent| mem::replace(sent, current) != current);
        channel.subscribe()
    }

    /// Returns whether a ledger has a follower.
    pub(super) fn contains(&self, id: LedgerId) -> bool {
        self.channels.get(&id).is_some_and(|channel| channel.receiver_count() > 0)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.channels.is_empty()
    }

    /// Notifies the followers of a ledger if it has made progress.
    pub(super) fn notify(&mut self, id: LedgerId, ledgers: &Ledgers) {
        let Some(channel) = self.channels.get(&id) else { return };
        if channel.receiver_count() == 0 {
            self.channels.remove(&id);
            return;
        }
        // A ledger that is not in memory has made no progress.
        let Some(ledger) = ledgers.get(id) else { return };
        let current = progress(ledger);
        // The closure stores the progress, and wakes the followers only if it differs from the previous one.
        channel.send_if_modified(|sent| mem::replace(sent, current) != current);
    }
}

fn progress(ledger: &Ledger) -> Progress {
    Progress {
        confirmed: ledger.gate.last_add_confirmed(),
        durable: ledger.last(),
        writer: ledger.gate.writer(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> LedgerId {
        LedgerId::new(number).unwrap()
    }

    #[test]
    fn channels_without_followers_are_removed() {
        let mut followers = Followers::default();
        let ledgers = Ledgers::default();
        let follower = followers.follow(id(1), &ledgers);
        followers.notify(id(1), &ledgers);
        assert!(!followers.is_empty());
        drop(follower);
        followers.notify(id(1), &ledgers);
        assert!(followers.is_empty());

        // The channels of ledgers that make no progress are pruned too.
        let kept: Vec<_> = (0..10).map(|number| followers.follow(id(number), &ledgers)).collect();
        (10..10_000).for_each(|number| drop(followers.follow(id(number), &ledgers)));
        let channels = &followers.channels;
        assert!(channels.len() < 4 * kept.len(), "{}", channels.len());
        assert!((0..10).all(|number| channels.contains_key(&id(number))));
    }
}
