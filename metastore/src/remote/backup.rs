//! Backups of a running metastore.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use inkfast_wire::Stream;
use tokio::time::timeout;

use super::leader::Leader;
use crate::command::Answer;
use crate::error::Error;
use crate::messages::{Request, answer_from_frame};

/// The timeout of the first piece.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the member may send nothing after that. A whole piece may take longer on a slow link.
const PIECE_TIMEOUT: Duration = Duration::from_secs(30);

/// A backup of a metastore at one revision, received in chunks.
///
/// Write the chunks to a file in order. `inkfast metastore restore` reads that file.
#[derive(Debug)]
pub struct Backup {
    stream: Stream,
    first: Option<Bytes>,
    ended: bool,
}

impl Backup {
    pub(super) async fn begin(
        leader: &Arc<Leader>,
        window: &Arc<inkfast_wire::Window>,
    ) -> Result<Self, Error> {
        let opened = leader.open(window, Request::Backup, BEGIN_TIMEOUT).await?;
        let first = opened.answer.piece()?;
        Ok(Self { stream: opened.stream, ended: first.is_empty(), first: Some(first) })
    }

    /// Waits for the next chunk. Returns `None` when the backup is complete.
    ///
    /// Fails with [`Error::Unavailable`] if the stream breaks or stalls for 30 s. The backup is
    /// then incomplete and unusable: start another one.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        // The first chunk has already arrived, as the response to the request that began the backup.
        let piece = match self.first.take() {
            Some(first) => first,
            None if self.ended => return Ok(None),
            None => self.receive().await?.piece()?,
        };

        // An empty chunk marks the end.
        self.ended = piece.is_empty();
        if self.ended {
            return Ok(None);
        }
        Ok(Some(piece))
    }

    async fn receive(&mut self) -> Result<Answer, Error> {
        let incomplete = |why| Error::unavailable(format!("the backup is incomplete: {why}"));
        let receiver = &mut self.stream.receiver;
        loop {
            let buffered =
                receiver.next_buffered().map_err(|error| incomplete(error.to_string()))?;
            if let Some(frame) = buffered {
                return answer_from_frame(frame).map_err(incomplete)?;
            }
            let is_open = timeout(PIECE_TIMEOUT, receiver.receive())
                .await
                .map_err(|_| incomplete(format!("no data for {PIECE_TIMEOUT:?}")))?
                .map_err(|error| incomplete(error.to_string()))?;
            if !is_open {
                return Err(incomplete("the member closed the stream".into()));
            }
        }
    }
}
