//! The conformance suite: one function for each guarantee of a metastore.
//!
//! Each function panics if the store violates the guarantee. It uses new keys, so the store need
//! not be empty, and the suite can run repeatedly.

mod leases;
mod limits;
mod scans;
mod transactions;
mod watches;

use inkfast_metastore::{Metastore, Transaction, Version};

pub use leases::{
    ended_leases_are_rejected, keep_alive_extends_a_lease, lease_deletes_its_keys, lease_expires,
    rewritten_key_leaves_its_lease,
};
pub use limits::{
    invalid_keys_and_values_are_rejected, invalid_leases_and_sequences_are_rejected,
    invalid_scans_are_rejected, invalid_transactions_are_rejected, largest_requests_are_accepted,
};
pub use scans::{
    pages_are_bounded_in_bytes, pages_have_no_gap, scan_begins_after_a_key,
    scan_returns_its_prefix_only, stale_reads_catch_up,
};
pub use transactions::{
    cluster_id_never_changes, create_succeeds_once, delete_needs_no_condition,
    increments_are_not_lost, put_needs_no_condition, remove_and_replace_need_the_version,
    sequences_never_repeat, transactions_are_atomic, versions_are_never_reused,
};
pub use watches::{
    cancelled_waits_lose_no_change, invalid_watches_are_rejected,
    many_watches_return_their_own_changes, watch_begins_after_any_recent_revision,
    watch_fails_if_changes_were_compacted, watch_returns_every_change_of_its_prefix,
    watch_returns_keys_deleted_with_a_lease, watch_splits_no_transaction,
};

/// Checks all guarantees.
pub async fn run(store: &dyn Metastore) {
    put_needs_no_condition(store).await;
    create_succeeds_once(store).await;
    remove_and_replace_need_the_version(store).await;
    delete_needs_no_condition(store).await;
    versions_are_never_reused(store).await;
    transactions_are_atomic(store).await;
    increments_are_not_lost(store).await;
    sequences_never_repeat(store).await;
    cluster_id_never_changes(store).await;

    scan_returns_its_prefix_only(store).await;
    scan_begins_after_a_key(store).await;
    pages_have_no_gap(store).await;
    pages_are_bounded_in_bytes(store).await;
    stale_reads_catch_up(store).await;

    lease_deletes_its_keys(store).await;
    rewritten_key_leaves_its_lease(store).await;
    ended_leases_are_rejected(store).await;
    tokio::join!(lease_expires(store), keep_alive_extends_a_lease(store));

    watch_returns_every_change_of_its_prefix(store).await;
    watch_splits_no_transaction(store).await;
    watch_returns_keys_deleted_with_a_lease(store).await;
    watch_begins_after_any_recent_revision(store).await;
    cancelled_waits_lose_no_change(store).await;
    many_watches_return_their_own_changes(store).await;
    invalid_watches_are_rejected(store).await;
    watch_fails_if_changes_were_compacted(store).await;

    invalid_keys_and_values_are_rejected(store).await;
    invalid_transactions_are_rejected(store).await;
    invalid_scans_are_rejected(store).await;
    invalid_leases_and_sequences_are_rejected(store).await;
    largest_requests_are_accepted(store).await;
}

/// Returns a prefix that no key has.
fn fresh_prefix() -> String {
    format!("conformance/{}/", uuid::Uuid::new_v4())
}

async fn commit(store: &dyn Metastore, transaction: Transaction) -> Version {
    store.commit(transaction).await.expect("the transaction is committed")
}

async fn value(store: &dyn Metastore, key: &str) -> Option<Vec<u8>> {
    let entry = store.get(key).await.expect("the key can be read");
    entry.map(|entry| entry.value.to_vec())
}
