//! Sends requests, and retries them at other members.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use inkfast_wire::{Connection, Error as WireError, Frame, Stream, denied};
use tokio::time::{Instant, timeout};

use super::leader::{Leader, Refusals, is_refusal};
use super::members::Member;
use super::{BACKOFF, REFUSALS_MAX};
use crate::command::Answer;
use crate::error::Error;
use crate::messages::{Request, answer_from_frame, encode_request, era_in};

/// The number of attempts before the backoff starts.
const IMMEDIATE_ATTEMPTS_MAX: u32 = 3;
/// The first deadline of a request that any member can answer. It doubles after each round through
/// all members.
const ANY_MEMBER_DEADLINE: Duration = Duration::from_secs(1);

/// A stream after its first answer, on which more answers follow.
pub(super) struct OpenedStream {
    pub(super) answer: Answer,
    pub(super) stream: Stream,
    pub(super) connection: Connection,
    pub(super) member: Arc<Member>,
}

/// A request until its answer.
struct PendingRequest {
    frame: Frame,
    /// Whether more answers follow on the same stream.
    keeps_stream: bool,
    timeout: Duration,
    /// Whether it is a write.
    changes: bool,
    /// Whether a member may have applied the write, without an answer.
    may_be_applied: bool,
    /// The connection of the last attempt.
    connection: Option<Connection>,
}

type Reply = (Result<Answer, Error>, Option<Stream>);

impl Leader {
    /// Sends a request to the leader, and retries until there is an answer or the time is up.
    pub(super) async fn ask(
        self: &Arc<Self>,
        request: Request,
        limit: Duration,
    ) -> Result<Answer, Error> {
        let mut pending = PendingRequest::new(request, false, limit);
        let (_, (answer, _)) = pending.complete(self).await?;
        answer
    }

    /// Sends a request like [`ask`](Self::ask), and returns the stream of the further answers.
    pub(super) async fn open(
        self: &Arc<Self>,
        request: Request,
        limit: Duration,
    ) -> Result<OpenedStream, Error> {
        let mut pending = PendingRequest::new(request, true, limit);
        let (member, (answer, stream)) = pending.complete(self).await?;
        let answer = answer?;
        match (stream, pending.connection) {
            (Some(stream), Some(connection)) => {
                Ok(OpenedStream { answer, stream, connection, member })
            }
            _ => Err(Error::unavailable("the stream closed after the first response")),
        }
    }

    /// Sends a request that any member can answer: first to the one that answered the last such
    /// request, or to the leader, then to the others. Fails with [`Error::Refused`] if all refuse our
    /// connections.
    pub(super) async fn ask_any(
        self: &Arc<Self>,
        request: Request,
        limit: Duration,
    ) -> Result<Answer, Error> {
        let frame = encode_request(request);
        match timeout(limit, self.try_all(&frame)).await {
            Ok(Some(answer)) => answer,
            Ok(None) => Err(Error::Refused { why: self.members().describe() }),
            Err(_) => Err(Error::unavailable(self.members().describe())),
        }
    }

    /// Sends a request to one member after the other. Returns none if all refuse our connections.
    async fn try_all(self: &Arc<Self>, frame: &Frame) -> Option<Result<Answer, Error>> {
        if !self.find_cluster().await {
            return self.denial().map(Err);
        }
        let started = Instant::now();
        let mut deadline = ANY_MEMBER_DEADLINE;
        let mut backoff = BACKOFF;
        loop {
            let mut only_refused = true;
            let mut refusals = Refusals::default();
            for member in self.preferred_first() {
                match member.request(frame.clone(), deadline).await {
                    Ok(Err(Error::Unavailable { why })) => member.note(why),
                    Ok(Err(refused @ Error::NotLeader { .. })) => member.note(refused.to_string()),
                    Ok(answer) => {
                        self.members().set_preferred(&member);
                        return Some(answer);
                    }
                    Err(error) => {
                        member.note(error.to_string());
                        refusals.note(&member, Some(&error));
                        if is_refusal(&error) {
                            continue;
                        }
                    }
                }
                only_refused = false;
            }
            if let Some(why) = refusals.denial(&self.members().all()) {
                return Some(Err(Error::denied(why)));
            }
            if only_refused
                && (started.elapsed() >= REFUSALS_MAX || self.members().all().is_empty())
            {
                return None;
            }
            deadline *= 2;
            backoff.wait().await;
        }
    }

    fn preferred_first(&self) -> Vec<Arc<Member>> {
        let mut all = self.members().all();
        if let Some(preferred) = self.members().preferred().or_else(|| self.current())
            && let Some(index) = all.iter().position(|member| Arc::ptr_eq(member, &preferred))
        {
            all[..=index].rotate_right(1);
        }
        all
    }
}

impl PendingRequest {
    fn new(request: Request, keeps_stream: bool, timeout: Duration) -> Self {
        let changes = request.changes();
        let frame = encode_request(request);
        Self { frame, keeps_stream, timeout, changes, may_be_applied: false, connection: None }
    }

    /// Returns the answer, and the member that gave it.
    async fn complete(&mut self, leader: &Arc<Leader>) -> Result<(Arc<Member>, Reply), Error> {
        let limit = self.timeout;
        let denial = match timeout(limit, self.retry(leader)).await {
            Ok(Some(responded)) => return Ok(responded),
            Ok(None) => leader.denial(),
            Err(_) => None,
        };
        let why = leader.members().describe();
        Err(if self.may_be_applied {
            Error::TimedOut { timeout: limit, why }
        } else {
            denial.unwrap_or(Error::Unavailable { why })
        })
    }

    /// Sends the request to the known leader until there is an answer. Returns none if it is useless
    /// to wait for a leader.
    async fn retry(&mut self, leader: &Arc<Leader>) -> Option<(Arc<Member>, Reply)> {
        let mut backoff = BACKOFF;
        for attempt in 1_u32.. {
            let member = leader.find().await?;
            match leader.unless_leader_moves(&member, self.exchange(leader, &member)).await {
                Some(Ok((Err(Error::NotLeader { leader: named }), _))) => {
                    leader.redirect(&member, named.as_deref());
                }
                Some(Ok((Err(Error::Unavailable { why }), _))) => member.note(why),
                Some(Ok(reply)) => return Some((member, reply)),
                Some(Err(error)) => leader.fail(&member, self.connection.as_ref(), &error),
                None => {
                    tracing::debug!(old = member.address(), "leader changed, retrying the request")
                }
            }
            if attempt >= IMMEDIATE_ATTEMPTS_MAX {
                backoff.wait().await;
            }
        }
        None
    }

    async fn exchange(&mut self, leader: &Leader, member: &Member) -> Result<Reply, WireError> {
        self.connection = None;
        // A new connection would be closed after the handshake, and leave the outcome of a write unknown.
        member.check_not_denied()?;
        let connection = self.connection.insert(member.connection().await?);
        // From here on only an answer proves that the write was not applied.
        let before = mem::replace(&mut self.may_be_applied, self.changes);
        let (answer, stream) = if self.keeps_stream {
            let mut stream = connection.open_stream().await?;
            stream.sender.send(&self.frame).await?;
            let ended = || WireError::Lost { why: "the member closed the stream".into() };
            (stream.receiver.next().await?.ok_or_else(ended)?, Some(stream))
        } else {
            (connection.request(self.frame.clone(), self.timeout).await?, None)
        };
        let frame = answer;
        let answer =
            answer_from_frame(frame.clone()).map_err(|why| WireError::Malformed { why })?;
        if let Ok(Answer::Committed(_)) = answer {
            leader.era.store(era_in(&frame), Ordering::Relaxed);
        }
        if matches!(answer, Err(Error::NotLeader { .. })) {
            self.may_be_applied = before;
        }
        let answer = answer.map_err(|error| match error.denial() {
            // The earlier attempt may have been allowed.
            Some(why) if before => Error::TimedOut { timeout: self.timeout, why: denied(why) },
            _ => error,
        });
        Ok((answer, stream))
    }
}
