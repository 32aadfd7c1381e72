//! The calls on a log and its cursors.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use inkfast::internal::ReplicationChange;
use inkfast::{Bytes, Group, Log, LogOptions, Outcome, Properties, Retention};

use crate::call::{CallResult, Started, Work};
use crate::failure::Failure;
use crate::fields::{Options, unix_time_ms};
use crate::session::on_client;

/// Starts a call on a log.
pub(crate) fn on_log<F: Work>(client: u64, log: &str, work: impl FnOnce(Log) -> F) -> Started {
    on_client(client, |session| work(session.client.log(log)))
}

pub(crate) async fn info(log: Log) -> CallResult {
    let info = log.info().await?;
    Ok(vec![
        ("first", info.first.into()),
        ("end", info.end.into()),
        ("epoch", info.epoch.into()),
        ("writer", info.writer.into()),
        ("announcement", info.announcement.into()),
        ("segment_created_at", unix_time_ms(info.segment_created_at).into()),
        ("segments", info.segments.into()),
        ("deleted_segments", info.deleted_segments.into()),
        ("bytes", info.bytes.into()),
        ("is_open", info.is_open.into()),
        ("is_sealed", info.is_sealed.into()),
        ("may_be_incomplete", info.may_be_incomplete.into()),
    ])
}

/// Returns the fields of the last record, or none.
pub(crate) async fn last(log: Log) -> CallResult {
    let Some(record) = log.last().await? else { return Ok(Vec::new()) };
    Ok(vec![
        ("position", record.position.into()),
        ("epoch", record.epoch.into()),
        ("time", unix_time_ms(record.time).into()),
        ("record", record.bytes.into()),
    ])
}

pub(crate) async fn first(log: Log) -> CallResult {
    Ok(vec![("first", log.first().await?.into())])
}

pub(crate) async fn end(log: Log) -> CallResult {
    Ok(vec![("end", log.end().await?.into())])
}

pub(crate) async fn created(log: Log) -> CallResult {
    log.created().await?;
    Ok(Vec::new())
}

pub(crate) async fn position_at(log: Log, time: Duration) -> CallResult {
    Ok(vec![("position", log.position_at(system_time(time)?).await?.into())])
}

fn system_time(unix_time: Duration) -> Result<SystemTime, Failure> {
    let time = UNIX_EPOCH.checked_add(unix_time);
    time.ok_or_else(|| Failure::invalid(format!("the time {unix_time:?} is out of range")))
}

/// Returns whether the log has the record that the writer with `epoch` has appended at `position`.
pub(crate) async fn outcome(log: Log, epoch: u64, position: u64) -> CallResult {
    // These are the numbers in `inkfast.h`.
    let outcome: u64 = match log.outcome(epoch, position).await? {
        Outcome::InLog => 1,
        Outcome::NotInLog => 2,
        Outcome::Trimmed => 4,
        // This is `INKFAST_OUTCOME_UNDECIDED`.
        _ => 3,
    };
    Ok(vec![("outcome", outcome.into())])
}

pub(crate) async fn trim_forced(log: Log, before: u64) -> CallResult {
    Ok(vec![("first", log.trim_forced(before).await?.into())])
}

pub(crate) async fn trim(log: Log, before: u64) -> CallResult {
    Ok(vec![("first", log.trim(before).await?.into())])
}

pub(crate) async fn trim_older(log: Log, time: Duration) -> CallResult {
    Ok(vec![("first", log.trim_older(system_time(time)?).await?.into())])
}

pub(crate) async fn roll(log: Log) -> CallResult {
    Ok(vec![("position", log.roll().await?.into())])
}

/// Returns the properties as two lists in the same order, with the `log_id` and `version` that `set_properties` needs.
pub(crate) async fn properties(log: Log) -> CallResult {
    let properties = log.properties().await?;
    let (log_id, version) = properties.revision();
    Ok(vec![
        ("log_id", log_id.into()),
        ("version", version.into()),
        ("values", properties.values.values().cloned().collect()),
        ("names", properties.values.into_keys().collect()),
    ])
}

/// Replaces the properties, and returns their new version. `log_id` and `version` come from an earlier read.
pub(crate) async fn set_properties(
    log: Log,
    values: BTreeMap<String, Bytes>,
    log_id: u64,
    version: u64,
) -> CallResult {
    let mut properties = Properties::at_revision(values, log_id, version)
        .ok_or_else(|| Failure::invalid("read the log's properties before you replace them"))?;
    log.set_properties(&mut properties).await?;
    let (_, new_version) = properties.revision();
    Ok(vec![("version", new_version.into())])
}

pub(crate) async fn seal(log: Log) -> CallResult {
    Ok(vec![("end", log.seal().await?.into())])
}

pub(crate) async fn delete(log: Log) -> CallResult {
    log.delete().await?;
    Ok(Vec::new())
}

pub(crate) async fn get_options(log: Log) -> CallResult {
    let options = log.options().await?;
    Ok(vec![
        ("ensemble", options.replication.ensemble().into()),
        ("write_quorum", options.replication.write_quorum().into()),
        ("ack_quorum", options.replication.ack_quorum().into()),
        ("strict_racks", options.strict_racks.into()),
        ("survive_rack_loss", options.survive_rack_loss.into()),
        ("group", options.group.map(|group| group.to_string()).into()),
        ("segment_bytes", options.segment_bytes.into()),
        ("segment_age", options.segment_age.into()),
    ])
}

/// Removes the options of a log from `options`. Only those that are set count as given in the result.
pub(crate) fn read_options(options: &mut Options) -> Result<LogOptions, Failure> {
    let mut given = LogOptions::default().with_replication_change(read_replication(options)?);
    if let Some(flag) = options.optional_flag("strict_racks")? {
        given = given.with_strict_racks(flag);
    }
    if let Some(flag) = options.optional_flag("survive_rack_loss")? {
        given = given.with_survive_rack_loss(flag);
    }
    if options.flag("no_group")? {
        given = given.with_group(None);
    }
    if let Some(group) = read_group(options)? {
        given = given.with_group(group);
    }
    if let Some(bytes) = options.number("segment_bytes")? {
        given = given.with_segment_bytes(bytes);
    }
    if let Some(age) = options.duration("segment_age")? {
        given = given.with_segment_age(age);
    }
    Ok(given)
}

/// Removes the ensemble size and the quorums from `options`.
pub(crate) fn read_replication(options: &mut Options) -> Result<ReplicationChange, Failure> {
    let change = ReplicationChange::new(
        options.size("ensemble")?,
        options.size("write_quorum")?,
        options.size("ack_quorum")?,
    );
    change.map_err(Failure::invalid)
}

pub(crate) fn read_group(options: &mut Options) -> Result<Option<Group>, Failure> {
    options.text("group")?.as_deref().map(str::parse).transpose().map_err(Failure::invalid)
}

pub(crate) async fn set_options(log: Log, options: LogOptions) -> CallResult {
    log.set_options(options).await?;
    Ok(Vec::new())
}

pub(crate) async fn retention(log: Log) -> CallResult {
    let Retention { age, bytes, ignores_cursors, archived_by, .. } = log.retention().await?;
    Ok(vec![
        ("age", age.into()),
        ("bytes", bytes.into()),
        ("ignores_cursors", ignores_cursors.into()),
        ("archived_by", archived_by.map(|name| name.to_string()).into()),
    ])
}

pub(crate) fn read_retention(options: &mut Options) -> Result<Retention, Failure> {
    let mut retention = Retention::default();
    if let Some(flag) = options.optional_flag("ignores_cursors")? {
        retention = retention.with_ignored_cursors(flag);
    }
    if options.flag("no_age")? {
        retention = retention.without_age();
    }
    if options.flag("no_bytes")? {
        retention = retention.without_bytes();
    }
    if options.flag("no_archived_by")? {
        retention = retention.without_archiver();
    }
    retention.age = options.duration("age")?;
    retention.bytes = options.number("bytes")?;
    retention.archived_by = options.text("archived_by")?.as_deref().map(str::parse).transpose()?;
    Ok(retention)
}

pub(crate) async fn set_retention(log: Log, retention: Retention) -> CallResult {
    log.set_retention(retention).await?;
    Ok(Vec::new())
}

pub(crate) async fn cursors(log: Log) -> CallResult {
    let cursors = log.cursors().await?;
    Ok(vec![
        ("positions", cursors.values().copied().collect()),
        ("names", cursors.into_keys().collect()),
    ])
}

pub(crate) async fn cursor_get(log: Log, name: String) -> CallResult {
    let (position, version) = log.cursor(&name).get().await?;
    Ok(vec![("position", position.into()), ("version", u64::from(version).into())])
}

pub(crate) async fn cursor_set(log: Log, name: String, position: u64, version: u64) -> CallResult {
    Ok(vec![("version", u64::from(log.cursor(&name).set(position, version.into()).await?).into())])
}

pub(crate) async fn cursor_delete(log: Log, name: String) -> CallResult {
    log.cursor(&name).delete().await?;
    Ok(Vec::new())
}
