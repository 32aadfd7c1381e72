//! What a transaction that ignores the mark may do to a log that is being restored.

use inkfast_protocol::log::{LogMetadata, Restoring};

use super::operations::Step;
use super::*;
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
