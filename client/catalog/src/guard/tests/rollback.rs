//! What a metastore accepts after a bookie has found that it was rolled back.

use super::operations::Step;
use super::*;

#[tokio::test]
async fn no_log_changes_after_a_detected_rollback() {
    for step in [Step::TakeOver, Step::Trim, Step::MarkDeleting] {
        let Request { mut keys, transaction } = step.last_after(&[]).await;
        for is_rolled_back in [false, true] {
            if is_rolled_back {
                keys.set(Key::RolledBack, Vec::new());
            }
            let read = |key: &str| Ok(keys.0.get(key).cloned());
            let why = CatalogGuard.defer(&peer(Role::Admin), &transaction, &read).unwrap();
            assert_eq!(why.is_some(), is_rolled_back, "{step:?}");
        }
    }
}
