//! The wire format of requests and responses.
//!
//! A client opens a stream and sends requests on it. Each request is one frame and gets one frame
//! back, in order. The bodies are protobuf messages.
//!
//! | frame kind | direction | message |
//! |---|---|---|
//! | 1 | to the metastore | `Request` |
//! | 2 | to the client | `Answer` |
//! | 3 | to the metastore | `Gets` |
//!
//! The client requests each batch of changes with `more`, so an unread watch causes no traffic. The
//! response is sent with the next change, or empty after [5
//! seconds](crate::state::PROGRESS_INTERVAL).
//!
//! ```protobuf
#![doc = include_str!("messages.proto")]
//! ```

use std::time::Duration;

use bytes::Bytes;
use inkfast_wire::CertificateState;
use inkfast_wire::Frame;
use prost::Message;
use uuid::Uuid;

use crate::command::{Answer, Command, Operation};
use crate::error::Error;
use crate::keys::{LeaseId, Page, Scan, Version};
use crate::proto::{self, answer::Body as AnswerBody, request::Body as RequestBody};
use crate::status::MemberReport;

mod conversion;

use conversion::{id_bytes, id_of};

/// The maximum size of a backup chunk.
pub const PIECE_BYTES_MAX: usize = 1 << 20;

/// The most keys that one request reads.
pub const GETS_MAX: usize = 256;

const KIND_REQUEST: u8 = 1;
const KIND_ANSWER: u8 = 2;
const KIND_GETS: u8 = 3;

/// A request to the metastore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Reads a key.
    Get {
        /// The key.
        key: String,
        /// Whether any member may respond, possibly with stale data.
        stale: bool,
    },
    /// Reads a page.
    Scan {
        /// The prefix, and where the page begins.
        scan: Scan,
        /// Whether any member may respond, possibly with stale data.
        stale: bool,
    },
    /// Renews a lease for its full TTL.
    KeepAlive(LeaseId),
    /// Opens a watch. Only [`Request::More`] may follow on the stream.
    Watch {
        /// The prefix of the keys.
        prefix: String,
        /// The watch returns the changes after this revision.
        after: Version,
        /// How the watch saves traffic.
        options: WatchOptions,
    },
    /// Waits for the next changes of the stream's watch.
    More,
    /// Changes the state.
    Change {
        /// The id of the request, by which a retry is recognised.
        request: Uuid,
        /// The operation.
        operation: Operation,
    },
    /// Reads the status of the member.
    Status,
    /// Adds a member as a voter.
    AddMember {
        /// Its address, as `host:port`.
        address: String,
        /// The id that it must have, if the caller knows it.
        id: Option<Uuid>,
    },
    /// Changes the address of a member.
    MoveMember {
        /// The new address, at which the member must be reachable.
        address: String,
        /// The id that it must have, if the caller knows it.
        id: Option<Uuid>,
    },
    /// Removes a member.
    RemoveMember(Uuid),
    /// Transfers leadership to a voter.
    TransferLeader(Uuid),
    /// Begins a backup. No other request may follow on the stream.
    Backup,
}

/// How a watch of many changes saves traffic. A member may ignore these options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchOptions {
    /// The prefix of keys whose changes the client does not need.
    pub except: Option<String>,
    /// How long changes may accumulate between two responses, unless the watch is behind.
    pub interval_ms: u32,
}

impl WatchOptions {
    /// Returns whether the client does not need the changes of a key, or of any key with this prefix.
    pub fn omits(&self, key: &str) -> bool {
        self.except.as_ref().is_some_and(|except| key.starts_with(except))
    }
}

impl Request {
    /// Returns whether the request writes. Without an answer, the outcome of a write is unknown.
    pub(crate) const fn changes(&self) -> bool {
        match self {
            Self::KeepAlive(_)
            | Self::Change { .. }
            | Self::AddMember { .. }
            | Self::MoveMember { .. }
            | Self::RemoveMember(_)
            | Self::TransferLeader(_) => true,
            // Watches and backups count as reads, because they leave nothing behind once their stream ends.
            Self::Get { .. }
            | Self::Scan { .. }
            | Self::Watch { .. }
            | Self::More
            | Self::Status
            | Self::Backup => false,
        }
    }
}

/// Encodes a request.
pub fn encode_request(request: Request) -> Frame {
    Frame::message(KIND_REQUEST, &request_message(request))
}

/// Encodes a request that reads several keys. They must be sorted.
pub fn encode_gets(keys: Vec<String>) -> Frame {
    Frame::message(KIND_GETS, &proto::Gets { keys })
}

/// Decodes a request that reads several keys. Returns none for another kind of frame.
pub fn decode_gets(frame: &Frame) -> Option<Result<Vec<String>, Error>> {
    if frame.kind != KIND_GETS {
        return None;
    }
    Some(decode_keys(frame))
}

/// Decodes and validates the keys in a frame of the kind [`KIND_GETS`].
fn decode_keys(frame: &Frame) -> Result<Vec<String>, Error> {
    let proto::Gets { keys } =
        frame.decode().map_err(|error| Error::bad_request(error.to_string()))?;
    if keys.len() > GETS_MAX || !keys.is_sorted_by(|key, next_key| key < next_key) {
        return Err(Error::bad_request(format!(
            "request at most {GETS_MAX} keys, in ascending order"
        )));
    }
    for key in &keys {
        crate::validation::check_key(key)?;
    }
    Ok(keys)
}

/// Encodes a command for the replicated log: the message of its request, with the command's time in
/// field 14 (`time_ms`, uint64).
pub fn encode_command(command: Command) -> Bytes {
    let Command { request, time_ms, operation } = command;
    let message = request_message(Request::Change { request, operation });
    proto::Request { time_ms, ..message }.encode_to_vec().into()
}

/// Decodes a command of the replicated log.
pub fn decode_command(bytes: Bytes) -> Result<Command, Error> {
    let message =
        proto::Request::decode(bytes).map_err(|error| Error::bad_request(error.to_string()))?;
    let time_ms = message.time_ms;
    match request_from(message)? {
        Request::Change { request, operation } => Ok(Command { request, time_ms, operation }),
        other => Err(Error::bad_request(format!("not a command: {other:?}"))),
    }
}

/// Converts a request to its protobuf message. The `stale` flag of a read and the id of a change are fields beside the
/// message's body.
fn request_message(request: Request) -> proto::Request {
    let mut message = proto::Request::default();
    message.body = Some(match request {
        Request::Get { key, stale } => {
            message.stale = stale;
            RequestBody::Get(key)
        }
        Request::Scan { scan: Scan { prefix, after, limit }, stale } => {
            message.stale = stale;
            RequestBody::Scan(proto::Scan { prefix, after, limit: limit as u64 })
        }
        Request::KeepAlive(lease) => RequestBody::KeepAlive(lease.get()),
        Request::Watch { prefix, after, options: WatchOptions { except, interval_ms } } => {
            RequestBody::Watch(proto::Watch { prefix, after: after.get(), except, interval_ms })
        }
        Request::More => RequestBody::More(()),
        Request::Status => RequestBody::Status(()),
        Request::AddMember { address, id } => RequestBody::AddMember(member_address(address, id)),
        Request::MoveMember { address, id } => RequestBody::MoveMember(member_address(address, id)),
        Request::RemoveMember(id) => RequestBody::RemoveMember(id_bytes(id)),
        Request::TransferLeader(id) => RequestBody::TransferLeader(id_bytes(id)),
        Request::Backup => RequestBody::Backup(()),
        Request::Change { request, operation } => {
            message.request = id_bytes(request);
            match operation {
                Operation::Commit(transaction) => RequestBody::Commit(transaction.into()),
                Operation::NextSequence { name, count } => {
                    RequestBody::Sequence(proto::Sequence { name, count })
                }
                Operation::GrantLease { ttl } => {
                    RequestBody::Grant(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX))
                }
                Operation::GrantOwnedLease { ttl, owner } => {
                    let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
                    RequestBody::GrantOwned(proto::OwnedGrant { ttl_ms, owner })
                }
                Operation::EndLease(lease) => RequestBody::End(lease.get()),
            }
        }
    });
    message
}

/// Decodes a request. If it is invalid, returns the error to respond with.
pub fn decode_request(frame: &Frame) -> Result<Request, Error> {
    if frame.kind != KIND_REQUEST {
        return Err(Error::bad_request(format!("unknown frame kind {}", frame.kind)));
    }
    let message = frame.decode().map_err(|error| Error::bad_request(error.to_string()))?;
    request_from(message)
}

/// Converts a message to a request. The arms that do not return at once yield the operation of a `Request::Change`.
fn request_from(message: proto::Request) -> Result<Request, Error> {
    let proto::Request { body, stale, request, .. } = message;
    let unknown = "unknown operation: the client may be newer than this metastore";
    let operation = match body.ok_or_else(|| Error::bad_request(unknown))? {
        RequestBody::Get(key) => return Ok(Request::Get { key, stale }),
        RequestBody::Scan(proto::Scan { prefix, after, limit }) => {
            let limit = usize::try_from(limit).unwrap_or(usize::MAX);
            return Ok(Request::Scan { scan: Scan { prefix, after, limit }, stale });
        }
        RequestBody::KeepAlive(lease) => return Ok(Request::KeepAlive(LeaseId::new(lease))),
        RequestBody::Watch(proto::Watch { prefix, after, except, interval_ms }) => {
            let options = WatchOptions { except, interval_ms };
            return Ok(Request::Watch { prefix, after: Version::new(after), options });
        }
        RequestBody::More(()) => return Ok(Request::More),
        RequestBody::Status(()) => return Ok(Request::Status),
        RequestBody::AddMember(proto::MemberAddress { address, id }) => {
            return Ok(Request::AddMember { address, id: optional_id(id)? });
        }
        RequestBody::MoveMember(proto::MemberAddress { address, id }) => {
            return Ok(Request::MoveMember { address, id: optional_id(id)? });
        }
        RequestBody::RemoveMember(id) => {
            return Ok(Request::RemoveMember(id_of(&id).map_err(Error::bad_request)?));
        }
        RequestBody::TransferLeader(id) => {
            return Ok(Request::TransferLeader(id_of(&id).map_err(Error::bad_request)?));
        }
        RequestBody::Backup(()) => return Ok(Request::Backup),
        RequestBody::Commit(transaction) => {
            Operation::Commit(transaction.try_into().map_err(Error::bad_request)?)
        }
        RequestBody::Sequence(proto::Sequence { name, count }) => {
            Operation::NextSequence { name, count }
        }
        RequestBody::Grant(ttl_ms) => Operation::GrantLease { ttl: Duration::from_millis(ttl_ms) },
        RequestBody::GrantOwned(proto::OwnedGrant { ttl_ms, owner }) => {
            Operation::GrantOwnedLease { ttl: Duration::from_millis(ttl_ms), owner }
        }
        RequestBody::End(lease) => Operation::EndLease(LeaseId::new(lease)),
    };

    // Only a change has a request id, by which the metastore recognises its retries.
    let request = id_of(&request).map_err(Error::bad_request)?;
    Ok(Request::Change { request, operation })
}

fn member_address(address: String, id: Option<Uuid>) -> proto::MemberAddress {
    proto::MemberAddress { address, id: id.map(id_bytes) }
}

fn optional_id(id: Option<Bytes>) -> Result<Option<Uuid>, Error> {
    id.as_deref().map(id_of).transpose().map_err(Error::bad_request)
}

/// Encodes a response.
pub fn answer_frame(answer: &Result<Answer, Error>) -> Frame {
    into_answer_frame(answer.clone())
}

/// Encodes a response without copying it first.
pub fn into_answer_frame(answer: Result<Answer, Error>) -> Frame {
    Frame { kind: KIND_ANSWER, body: encode_answer(answer).into() }
}

/// Decodes a response, or returns why it is invalid.
pub fn answer_from_frame(frame: Frame) -> Result<Result<Answer, Error>, String> {
    if frame.kind != KIND_ANSWER {
        return Err(format!("unknown frame kind {} in a response", frame.kind));
    }
    decode_answer(frame.body)
}

/// Encodes the response to a transaction that was committed in an era.
#[doc(hidden)]
pub fn committed_frame(version: Version, era: u64) -> Frame {
    let body = Some(AnswerBody::Committed(version.get()));
    Frame::message(KIND_ANSWER, &proto::Answer { body, era })
}

/// Returns the era in the response to a committed transaction.
pub(crate) fn era_in(frame: &Frame) -> u64 {
    proto::Answer::decode(frame.body.clone()).map_or(0, |answer| answer.era)
}

/// Encodes the response to [`Request::Status`]. The release is part of the handshake instead.
#[doc(hidden)]
pub fn status_frame(report: MemberReport) -> Frame {
    let MemberReport { status, not_ready, certificate, rack, capacity_bytes, free_bytes, .. } =
        report;
    let body = AnswerBody::Status(proto::Status {
        not_ready,
        rack,
        capacity_bytes,
        free_bytes,
        backup_failure: report.backup_failure,
        backup_at_ms: report.backup_at_ms,
        process: report.process.map(|process| Bytes::copy_from_slice(process.as_bytes())),
        certificate_renew_at_ms: certificate.as_ref().and_then(|state| state.renew_at_ms),
        certificate_rejected: certificate.and_then(|state| state.rejected),
        ..status.into()
    });

    // The era 0 means unknown. Only the response to a commit names an era.
    Frame::message(KIND_ANSWER, &proto::Answer { body: Some(body), era: 0 })
}

/// Decodes the response to [`Request::Status`], or returns why it is none.
pub(crate) fn status_from_frame(frame: Frame) -> Result<MemberReport, String> {
    // `Answer::Status` lacks some fields of the report, so they come from the raw message. If the frame holds no
    // status, the second decoding below returns the error.
    let raw_status = match proto::Answer::decode(frame.body.clone()).map(|answer| answer.body) {
        Ok(Some(AnswerBody::Status(status))) => status,
        _ => proto::Status::default(),
    };
    let answer = answer_from_frame(frame)?;
    let status = answer.and_then(Answer::status).map_err(|error| error.to_string())?;

    let certificate = status.certificate_ends_at_ms.map(|ends_at_ms| CertificateState {
        ends_at_ms,
        renew_at_ms: raw_status.certificate_renew_at_ms,
        rejected: raw_status.certificate_rejected,
    });
    Ok(MemberReport {
        status,
        // The caller takes the release from the connection's handshake.
        release: None,
        not_ready: raw_status.not_ready,
        certificate,
        rack: raw_status.rack,
        capacity_bytes: raw_status.capacity_bytes,
        free_bytes: raw_status.free_bytes,
        backup_failure: raw_status.backup_failure,
        backup_at_ms: raw_status.backup_at_ms,
        process: raw_status.process.and_then(|process| Uuid::from_slice(&process).ok()),
    })
}

/// Encodes the body of an answer. The state also stores it, for retries of the request.
pub(crate) fn encode_answer(answer: Result<Answer, Error>) -> Vec<u8> {
    let body = match answer {
        Ok(Answer::Value(entry)) => {
            AnswerBody::Value(proto::Value { entry: entry.map(Into::into) })
        }
        Ok(Answer::Page(page)) => AnswerBody::Page(proto::Page {
            entries: page.entries.into_iter().map(Into::into).collect(),
            more: page.more,
            revision: page.revision.get(),
        }),
        Ok(Answer::Committed(version)) => AnswerBody::Committed(version.get()),
        Ok(Answer::Sequence(range)) => {
            AnswerBody::Sequence(proto::Range { start: range.start, end: range.end })
        }
        Ok(Answer::Granted(lease)) => AnswerBody::Granted(lease.get()),
        Ok(Answer::Done) => AnswerBody::Done(()),
        Ok(Answer::Changes(batch)) => AnswerBody::Changes(batch.into()),
        Ok(Answer::Status(status)) => AnswerBody::Status(status.into()),
        Ok(Answer::Piece(bytes)) => AnswerBody::Piece(bytes),
        Err(Error::Conflict { key, found }) => {
            AnswerBody::Conflict(proto::Conflict { key, found: found.map(Version::get) })
        }
        Err(Error::LeaseNotFound) => AnswerBody::LeaseNotFound(()),
        Err(Error::Compacted) => AnswerBody::Compacted(()),
        Err(Error::NotLeader { leader }) => AnswerBody::NotLeader(proto::NotLeader { leader }),
        Err(Error::BadRequest { why }) => AnswerBody::BadRequest(why),
        // The wire format has no separate variants for `Refused` and `TimedOut`.
        Err(Error::Unavailable { why } | Error::Refused { why } | Error::TimedOut { why, .. }) => {
            AnswerBody::Unavailable(why)
        }
    };

    // The era 0 means unknown. Only `committed_frame` names an era.
    proto::Answer { body: Some(body), era: 0 }.encode_to_vec()
}

/// Decodes the body of an answer. The outer error says why the bytes are not valid. The inner result is the
/// metastore's response, which may itself be an error.
pub(crate) fn decode_answer(bytes: Bytes) -> Result<Result<Answer, Error>, String> {
    let message = proto::Answer::decode(bytes).map_err(|error| error.to_string())?;
    let body =
        message.body.ok_or("unknown response: the metastore may be newer than this program")?;
    let answer = match body {
        AnswerBody::Value(value) => Answer::Value(value.entry.map(Into::into)),
        AnswerBody::Page(page) => Answer::Page(Page {
            entries: page.entries.into_iter().map(Into::into).collect(),
            more: page.more,
            revision: Version::new(page.revision),
        }),
        AnswerBody::Committed(version) => Answer::Committed(Version::new(version)),
        AnswerBody::Sequence(range) => Answer::Sequence(range.start..range.end),
        AnswerBody::Granted(lease) => Answer::Granted(LeaseId::new(lease)),
        AnswerBody::Done(()) => Answer::Done,
        AnswerBody::Changes(batch) => Answer::Changes(batch.try_into()?),
        AnswerBody::Status(status) => Answer::Status(status.try_into()?),
        AnswerBody::Piece(bytes) => Answer::Piece(bytes),
        AnswerBody::Conflict(proto::Conflict { key, found }) => {
            return Ok(Err(Error::Conflict { key, found: found.map(Version::new) }));
        }
        AnswerBody::LeaseNotFound(()) => return Ok(Err(Error::LeaseNotFound)),
        AnswerBody::Compacted(()) => return Ok(Err(Error::Compacted)),
        AnswerBody::NotLeader(proto::NotLeader { leader }) => {
            return Ok(Err(Error::NotLeader { leader }));
        }
        AnswerBody::BadRequest(why) => return Ok(Err(Error::BadRequest { why })),
        AnswerBody::Unavailable(why) => return Ok(Err(Error::Unavailable { why })),
    };
    Ok(Ok(answer))
}

#[cfg(test)]
mod tests;
