//! Serves the streams of callers: requests one after the other, or one watch, or one backup.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use inkfast_metastore::messages::{
    Request, WatchOptions, committed_frame, decode_gets, decode_request, into_answer_frame,
    status_frame,
};
use inkfast_metastore::state::{self, Answer, ChangeBatch, PROGRESS_INTERVAL, Watcher};
use inkfast_metastore::{Error, Version};
use inkfast_wire::{Error as WireError, Frame, Peer, Role, Service, Stream, denied};
use tokio::time::{Instant, sleep_until, timeout};

use super::MetastoreService;
use super::authorization::Caller;
use crate::backup::Backup;
use crate::consensus::transport::{KIND_REFUSED, is_peer_request};
use crate::raft::types::Outcome;

/// How long a caller may take to read a part of a backup. An unread backup keeps old pages of the
/// state on disk.
const BACKUP_DEADLINE: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 30 });

/// A response up to this size never waits for a turn. A lease could expire during that wait.
const SMALL_RESPONSE_BYTES_MAX: usize = 4 << 10;

/// The longest interval that a watch can ask for. Its client must still get a progress notification in time.
const WATCH_INTERVAL_MAX: Duration = Duration::from_millis(200);

impl Service for MetastoreService {
    fn for_connection(&self) -> Self {
        Self {
            reads: self.reads.for_connection(),
            changes: self.changes.for_connection(),
            send_turns: Arc::default(),
            ..self.clone()
        }
    }

    async fn serve(&self, peer: Arc<Peer>, mut stream: Stream) {
        match self.serve_requests(&peer, &mut stream).await {
            Ok(()) => stream.sender.finish(),
            Err(error) => tracing::debug!(peer = %peer.name, %error, "request stream failed"),
        }
    }

    async fn admit(&self, peer: &Peer) -> Result<(), String> {
        self.check_unblocked(&peer.name).await.map_err(|why| denied(&why))
    }

    async fn accompany(&self, peer: Arc<Peer>) -> String {
        denied(&self.blocked(&peer.name).await)
    }
}

impl MetastoreService {
    /// Answers the requests of a stream until it ends. A frame is a Raft request of a member, a read of several keys,
    /// or a single request. A watch or a backup takes over the rest of the stream.
    pub(super) async fn serve_requests(
        &self,
        peer: &Peer,
        stream: &mut Stream,
    ) -> Result<(), WireError> {
        let caller = Caller::new(peer, stream);
        while let Some(frame) = stream.receiver.next().await? {
            let answer = if is_peer_request(frame.kind) && peer.name.role == Role::Metastore {
                match self.objection_to(peer, &frame).await {
                    Some(why) => Frame { kind: KIND_REFUSED, body: why.into() },
                    None => self.consensus.answer(frame).await,
                }
            } else if let Some(keys) = decode_gets(&frame) {
                // The stream is abandoned once the caller no longer waits, which makes the read useless.
                tokio::select! {
                    biased;
                    () = stream.sender.abandoned() => return Ok(()),
                    outcome = async { self.get_each_for(&caller, keys?).await } => self.encode(outcome),
                }
            } else {
                match decode_request(&frame) {
                    Ok(Request::Watch { prefix, after, options }) => {
                        return self.serve_watch(&prefix, after, &options, stream).await;
                    }
                    Ok(request @ Request::Backup) => match caller.check(&request) {
                        Ok(audit_note) => {
                            caller.audit(audit_note).finish(&Ok(()));
                            return self.serve_backup(stream).await;
                        }
                        Err(error) => into_answer_frame(Err(error)),
                    },
                    request => {
                        if matches!(request, Ok(Request::KeepAlive(_))) {
                            // The next renewal waits for this response, so it overtakes large ones on a full link.
                            stream.sender.set_priority(1);
                        }
                        // `request` may also be a decoding error, which becomes the response.
                        let may_drop = request.as_ref().is_ok_and(is_droppable);
                        tokio::select! {
                            biased;
                            () = stream.sender.abandoned(), if may_drop => return Ok(()),
                            outcome = self.answer(&caller, request) => self.encode(outcome),
                        }
                    }
                }
            };
            self.respond(stream, &answer).await?;
        }
        Ok(())
    }

    /// Sends a response. While the link is full, the large responses of a connection take turns.
    async fn respond(&self, stream: &mut Stream, response: &Frame) -> Result<(), WireError> {
        if response.body.len() <= SMALL_RESPONSE_BYTES_MAX {
            return stream.sender.send(response).await;
        }
        self.send_turns.run(pin!(stream.sender.send(response))).await
    }

    fn encode(&self, outcome: Outcome) -> Frame {
        match outcome {
            Ok(Answer::Status(status)) => status_frame(self.report(status)),
            Ok(Answer::Committed(at)) => committed_frame(at, self.eras.latest_id()),
            outcome => into_answer_frame(outcome),
        }
    }

    /// Answers each request for more changes with the next changes, until the stream ends or the
    /// watch fails.
    async fn serve_watch(
        &self,
        prefix: &str,
        after: Version,
        options: &WatchOptions,
        stream: &mut Stream,
    ) -> Result<(), WireError> {
        let mut watcher = match self.start_watch(prefix, after).await {
            Ok(watcher) => watcher,
            Err(error) => return stream.sender.send(&into_answer_frame(Err(error))).await,
        };

        let interval = Duration::from_millis(options.interval_ms.into()).min(WATCH_INTERVAL_MAX);
        // The end of the interval after a response with which the watch has caught up.
        let mut paused_until = None;

        // The first response confirms that the watch is registered.
        let mut answer = Ok(Answer::Done);
        loop {
            let has_failed = answer.is_err();
            self.respond(stream, &into_answer_frame(answer)).await?;
            if has_failed {
                return Ok(());
            }

            let Some(frame) = stream.receiver.next().await? else { return Ok(()) };
            let next_changes = async {
                if let Some(end) = paused_until.take() {
                    sleep_until(end).await;
                }
                let mut batch = self.next_changes(&mut watcher).await?;
                batch.changes.retain(|change| !options.omits(&change.key));
                if !interval.is_zero() && !watcher.is_behind() {
                    paused_until = Some(Instant::now() + interval);
                }
                Ok(Answer::Changes(batch))
            };
            answer = match decode_request(&frame) {
                Ok(Request::More) => tokio::select! {
                    changes = next_changes => changes,
                    // The caller has closed the stream, or sent a request before the answer.
                    _ = stream.receiver.next() => return Ok(()),
                },
                _ => Err(Error::bad_request(
                    "a watch's stream accepts no other requests: open another",
                )),
            };
        }
    }

    /// Starts a watch of a prefix from the first change after a revision on.
    pub(crate) async fn start_watch(&self, prefix: &str, after: Version) -> Result<Watcher, Error> {
        self.consensus.confirm().await?;
        let slot = self.reads.enter().await?;
        let revision = self.store.read(state::revision).await?;
        drop(slot);
        self.feed.watch(prefix, after, revision)
    }

    /// Waits for the next changes of a watch. After [`PROGRESS_INTERVAL`] without any, returns the
    /// revision up to which there were none, which only a leader knows.
    pub(crate) async fn next_changes(&self, watcher: &mut Watcher) -> Result<ChangeBatch, Error> {
        if let Ok(changes) = timeout(PROGRESS_INTERVAL, watcher.next()).await {
            return changes;
        }
        let seen = watcher.seen();
        self.consensus.confirm().await?;
        Ok(ChangeBatch { changes: Vec::new(), seen })
    }

    /// Sends a backup in parts, and an empty part after the last.
    async fn serve_backup(&self, stream: &mut Stream) -> Result<(), WireError> {
        let cluster = self.local.identity.cluster;
        // Confirming the leadership ensures that the backup has all that was committed before the request.
        let started = match self.consensus.confirm().await {
            Ok(()) => Backup::start(&self.store, cluster).await.map_err(Error::from),
            Err(error) => Err(error),
        };
        let mut backup = match started {
            Ok(backup) => backup,
            Err(error) => return stream.sender.send(&into_answer_frame(Err(error))).await,
        };

        loop {
            let part = backup.next().await.map_err(Error::from);
            let has_ended = matches!(&part, Ok(None) | Err(_));
            // `None` follows the last part, and is sent as the empty part.
            let answer = part.map(|part| Answer::Piece(part.unwrap_or_default()));
            let sent =
                timeout(BACKUP_DEADLINE, stream.sender.send(&into_answer_frame(answer))).await;
            match sent {
                Ok(outcome) => outcome?,
                Err(_) => {
                    let what = format!("a backup chunk was not read within {BACKUP_DEADLINE:?}");
                    return Err(WireError::TimedOut { what });
                }
            }
            if has_ended {
                return Ok(());
            }
        }
    }
}

/// Returns whether a request is dropped once its caller no longer waits. A change that was proposed takes effect
/// nevertheless.
const fn is_droppable(request: &Request) -> bool {
    matches!(request, Request::Get { .. } | Request::Scan { .. } | Request::Change { .. })
}
