//! Assembles an entry that arrives in parts, between the frames of other sessions.

use bytes::{Bytes, BytesMut};
use inkfast_protocol::messages::decode_number;
use inkfast_protocol::{ENTRY_BYTES_MAX, Refusal};
use inkfast_wire::{FrameReceiver, MinimumRate};
use tokio::sync::OwnedSemaphorePermit;

use crate::service::bad_request;

/// The part of a large entry that has arrived. A stream has at most one.
pub(super) struct LargeEntry {
    pub(super) session: u32,
    /// A client that has stalled must not hold the entry's memory, so its stream is refused.
    pub(super) rate: MinimumRate,
    received: BytesMut,
    length: usize,
    _memory: Option<OwnedSemaphorePermit>,
}

impl LargeEntry {
    /// Begins an entry whose length is in `body`, once there is memory for it.
    pub(super) async fn begin(
        session: u32,
        body: &[u8],
        receiver: &FrameReceiver,
    ) -> Result<Self, Refusal> {
        let length = decode_number(body).and_then(|length| u32::try_from(length).ok());
        let Some(length) = length.filter(|length| *length as usize <= ENTRY_BYTES_MAX) else {
            return Err(bad_request(format!("an entry is limited to {ENTRY_BYTES_MAX} bytes")));
        };
        let memory = receiver.reserve_message(length).await;
        let memory = memory.map_err(|error| Refusal::Unknown(error.to_string()))?;
        Ok(Self {
            session,
            rate: MinimumRate::MESSAGE,
            received: BytesMut::with_capacity(length as usize),
            length: length as usize,
            _memory: memory,
        })
    }

    /// Appends a part. Returns the entry if it is complete now.
    pub(super) fn push(&mut self, session: u32, part: &[u8]) -> Result<Option<Bytes>, Refusal> {
        if session != self.session {
            return Err(bad_request("the parts of an entry must belong to one add session"));
        }
        if part.is_empty() || self.received.len() + part.len() > self.length {
            return Err(bad_request("a part is empty, or exceeds the length of its entry"));
        }
        self.received.extend_from_slice(part);
        self.rate.on_bytes(part.len());
        if self.received.len() < self.length {
            return Ok(None);
        }
        Ok(Some(self.received.split().freeze()))
    }
}
