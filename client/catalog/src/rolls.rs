//! What is asked of the writers of logs from outside: roll requests, and the segment limits that follow from
//! retention policies.

use inkfast_metastore::{Change, Version};
use inkfast_protocol::LedgerId;
use inkfast_protocol::log::VersionedLog;
use prost::Message;

pub use crate::proto::RollRequest;
use crate::retention::{LogRetention, SegmentLimits};
use crate::store::{at, provided, unchanged};
use crate::subscription::{Subscription, Update};
use crate::value::Value;
use crate::{Catalog, CatalogError, Key, Kind};

/// What is asked of the writer of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Directive {
    /// Keep the segments within these limits.
    Limits(SegmentLimits),
    /// End the segment with this ledger; none if no request is pending.
    Roll(Option<LedgerId>),
}

/// All directives or their changes, each with the id of its log.
pub type DirectiveUpdate = Update<Vec<(LedgerId, Directive)>, (LedgerId, Directive)>;

impl Catalog {
    /// Requests the end of a log's last segment, and returns the request's version. Fails with a conflict if the log has changed.
    pub async fn request_roll(
        &self,
        name: &str,
        log: &VersionedLog,
    ) -> Result<Version, CatalogError> {
        let request = RollRequest { log: name.to_owned(), ledger: log.value.last().ledger.get() };
        let transaction = provided([unchanged(name, log)]);
        self.commit(transaction.put(Key::Roll(log.value.id), request.encode_to_vec())).await
    }

    /// Returns the version of a log's pending roll request, and the request.
    pub async fn roll_request(
        &self,
        log: LedgerId,
    ) -> Result<Option<(Version, RollRequest)>, CatalogError> {
        self.get_versioned(Key::Roll(log)).await
    }

    /// Removes the roll request with this version.
    pub async fn remove_roll_request(
        &self,
        log: LedgerId,
        version: Version,
    ) -> Result<(), CatalogError> {
        self.commit(provided([at(Key::Roll(log), Some(version))]).delete(Key::Roll(log))).await?;
        Ok(())
    }

    /// Subscribes to whether the end of a segment is still pending: its ledger is the last of the log, and the
    /// request has not been removed.
    pub fn subscribe_to_roll(&self, name: &str, log: &VersionedLog) -> Subscription<bool> {
        let name = name.to_owned();
        let log_id = log.value.id;
        let ledger_to_end = log.value.last().ledger;
        let keys = vec![Key::Log(name.clone()).into(), Key::Roll(log_id).into()];

        let read = move |catalog: Self| {
            let name = name.clone();
            async move {
                let (current_log, revision) = catalog.log_at(&name).await?;
                let is_last =
                    current_log.is_some_and(|log| log.value.last().ledger == ledger_to_end);
                let is_pending = is_last && catalog.roll_request(log_id).await?.is_some();
                Ok((is_pending, revision))
            }
        };
        // `None` makes the subscription read again after every change of either key.
        self.subscribe(keys, read, |_| None)
    }

    /// Subscribes to the directives for the writers of all logs.
    pub fn subscribe_to_directives(&self) -> Subscription<DirectiveUpdate> {
        let read = |catalog: Self| async move {
            // The watches start at the revision of the earlier scan, so that they miss no change.
            let (policies, revision) = catalog.all_under(Kind::Retention.prefix()).await?;
            let (rolls, _) = catalog.all_under(Kind::Roll.prefix()).await?;
            let keys = policies.iter().chain(&rolls);
            let directives = keys.filter_map(|stored| directive(&stored.key, Some(&stored.value)));
            Ok((Update::Snapshot(directives.collect()), revision))
        };

        let prefixes = [Kind::Retention, Kind::Roll].map(|kind| kind.prefix().to_owned());
        self.subscribe(prefixes.into(), read, |changes| {
            let parse = |Change { key, now, .. }: &Change| {
                directive(key, now.as_ref().map(|now| &now.value[..]))
            };
            Some(Update::Changes(changes.iter().filter_map(parse).collect()))
        })
    }
}

/// Returns the id of a key's log and its directive, or `None` if the key is neither a policy nor a roll request.
///
/// `value` is `None` for a deleted key. That, or a corrupt value, yields a directive without limits or without a roll.
fn directive(key: &str, value: Option<&[u8]>) -> Option<(LedgerId, Directive)> {
    match Key::parse(key)? {
        Key::Retention(log_id) => {
            let policy = value.and_then(|value| LogRetention::decode_value(value).ok());
            Some((log_id, Directive::Limits(policy.unwrap_or_default().segment_limits())))
        }
        Key::Roll(log_id) => {
            let request = value.and_then(|value| RollRequest::decode_value(value).ok());
            Some((
                log_id,
                Directive::Roll(request.and_then(|request| LedgerId::new(request.ledger))),
            ))
        }
        _ => None,
    }
}
