//! What clients of earlier releases may do to a log that is being restored. They do not know its mark.

use inkfast_protocol::log::{LogMetadata, Restoring};

use super::operations::Step;
use super::*;
use crate::proto::StoredOptions;
use crate::value::Value;

impl Request {
    fn with_mark(mut self, is_locked: bool) -> Self {
        let key = Key::Log("app".into());
        let log = LogMetadata::of(self.keys.get(&key).unwrap()).unwrap();
        let restoring = Some(Restoring { end: 10, records: 7, is_locked });
        self.keys.set(key, LogMetadata { restoring, ..log }.encode().unwrap());
        self
    }
}

#[tokio::test]
async fn only_a_deletion_changes_a_locked_log() {
    for step in [Step::TakeOver, Step::Trim, Step::MarkDeleting] {
        let request = step.last_after(&[Step::Restore]).await;
        for (is_locked, role) in [(false, Role::Client), (true, Role::Client), (true, Role::Admin)]
        {
            let Request { keys, transaction } = request.clone().with_mark(is_locked);
            let read = |key: &str| Ok(keys.0.get(key).cloned());
            let why = CatalogGuard.defer(&peer(role), &transaction, &read).unwrap();
            let is_deferred = is_locked && !matches!(step, Step::MarkDeleting);
            assert_eq!(why.is_some(), is_deferred, "{step:?} by {role}");
        }
        let verdict = request.with_mark(false).judge(Role::Client);
        assert!(!matches!(verdict, Verdict::Refused(_)), "{step:?}: {verdict:?}");
    }
}

#[tokio::test]
async fn a_takeover_of_a_locked_log_stops_at_its_options() {
    for is_locked in [false, true] {
        let mut keys = Step::TakeOver.last_after(&[Step::Restore]).await.with_mark(is_locked).keys;
        let (key, options) = (
            Key::Options(fixture::id(1)),
            StoredOptions { log: "app".into(), ..Default::default() },
        );
        keys.set(key.clone(), options.encode_to_vec());
        let read = |key: &str| Ok(keys.0.get(key).cloned());
        let why =
            CatalogGuard.defer_read(&peer(Role::Admin), keys.get(&key).unwrap(), &read).unwrap();
        assert_eq!(why.is_some_and(|why| why.contains("being restored")), is_locked);
    }
}
