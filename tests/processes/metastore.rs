//! A metastore of several members, which are killed, paused, cut off, added, removed and restored.

mod backup;
mod backup_permissions;
mod full_disk;
mod init;
mod invalid_calls;
mod leader_failures;
mod ledger_ids;
mod majorities;
mod membership;
mod nightly_backup;
mod rejected_changes;
mod restore;
mod serving;
mod wiped_members;
