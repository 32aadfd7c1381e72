//! Sends the records of many blocked threads in groups.
//!
//! Suppose that 200 threads each append a record and wait. They wake up one by one, so their records would reach the
//! bookies a few at a time, each time with packets and a disk write of their own. Instead, if the records 0 to 99 are
//! unconfirmed, record 100 begins a group, and later records join it. The confirmation of record 99 sends the group.
//!
//! A group's records have their positions, and are in the send queue like any others. Only the wake-up of the add
//! sessions is put off, so whatever else wakes a session, such as a resend or a close, sends them early. The records
//! before a group never wait for it: they are confirmed, or the writer fails at its deadline.

use inkfast_protocol::{Places, Run};

use super::WriterDriver;

/// A larger group would save little more, and would leave the link idle.
const GROUP_BYTES_MAX: usize = 256 << 10;

/// When an appended record is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sending {
    /// The record waits for no confirmation.
    Prompt,
    /// The record may wait until the records before its group are confirmed.
    Grouped,
}

/// The newest records of a writer, which wait for the confirmation of all earlier ones.
pub(super) struct Group {
    first_position: u64,
    bytes: usize,
}

impl WriterDriver {
    /// Adds the record that was just staged to the group. If the record must not wait, sends it with the group.
    pub(super) fn join_or_send_group(&mut self, position: u64, bytes: usize, sending: Sending) {
        let is_alone = position == self.confirmed();
        if sending == Sending::Prompt || is_alone {
            return self.send_group();
        }
        let group = self.group.get_or_insert(Group { first_position: position, bytes: 0 });
        group.bytes += bytes;
        if group.bytes >= GROUP_BYTES_MAX {
            self.send_group();
        }
    }

    /// Sends the group if all records before it are confirmed.
    pub(super) fn send_group_if_due(&mut self) {
        if self.group.as_ref().is_some_and(|group| self.confirmed() >= group.first_position) {
            self.send_group();
        }
    }

    /// Puts a run into the send queue, and wakes the add sessions unless the whole run belongs to the group.
    pub(super) fn queue_run(&self, run: &Run, places: Places) {
        if let Some(group) = &self.group
            && self.appends.position(run.first()) >= group.first_position
        {
            self.sessions.queue().push_without_waking(run, places);
        } else {
            self.sessions.queue().push(run, places);
        }
    }

    /// Sends the group, if there is one. The caller must run the writer's actions afterwards.
    pub(super) fn send_group(&mut self) {
        if self.group.take().is_some() {
            self.writer.flush();
            self.sessions.queue().wake();
        }
    }
}
