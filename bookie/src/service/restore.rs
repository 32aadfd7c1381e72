//! The requests of a restore of the metastore. Only admins may make them.

use std::time::Duration;

use bytes::Bytes;
use inkfast_protocol::messages::{Inspect, Inspection, Survey, SurveyResult, kind};
use inkfast_protocol::{Entry, EntryId, LedgerId, Refusal};
use inkfast_wire::{FRAME_HEADER_BYTES, Frame, FrameBatch, Stream};
use tokio::time::timeout;

use super::{BookieService, Served, bad_request, refuse, send};
use crate::directories::LedgerStore;
use crate::directories::mirror_file::MirrorReader;
use crate::directories::open_directory::OpenDirectory;

/// How long the metastore may take to show that it is running.
const METASTORE_TIMEOUT: Duration = Duration::from_secs(2);
/// The most entries that one response lists.
const LISTED_MAX: usize = 1 << 16;

impl BookieService {
    pub(super) async fn serve_restore(&self, request: &Frame, mut stream: Stream) -> Served {
        let response = match request.kind {
            kind::SURVEY => self.survey(request).await,
            kind::INSPECT => self.inspect(request).await,
            _ => return self.send_mirror(stream).await,
        };
        match response {
            Ok(response) => {
                stream.sender.send(&response).await?;
                stream.sender.finish();
                Ok(())
            }
            Err(refusal) => refuse(&mut stream.sender, refusal).await,
        }
    }

    async fn survey(&self, request: &Frame) -> Result<Frame, Refusal> {
        let Survey { fence_below } =
            request.decode().map_err(|error| bad_request(error.to_string()))?;
        let mut has_metastore = false;
        if let Some(first) = fence_below.and_then(LedgerId::new) {
            tracing::warn!(%first, "fencing all writers for a restore of the metastore");
            // The restored metastore has this generation. No older one may confirm what the restore lacks.
            self.metastore.iter().for_each(|endpoint| endpoint.learn_generation(first.get()));
            for directory in self.directories.open_directories() {
                directory.remember_generation(first.get()).await;
            }
            self.directories.fence_writers_below(first).await;
        } else if let Some(catalog) = self.access.catalog() {
            let read = timeout(METASTORE_TIMEOUT, catalog.first_ledger_since_restore());
            has_metastore = matches!(read.await, Ok(Ok(_)));
        }
        let mirror_revision = self.newest_mirror().await.map_or(0, |(revision, ..)| revision);
        let is_complete = self.directories.has_all_entries().await;
        Ok(Frame::message(
            kind::SURVEY_RESULT,
            &SurveyResult { has_metastore, is_complete, mirror_revision },
        ))
    }

    async fn inspect(&self, request: &Frame) -> Result<Frame, Refusal> {
        let Inspect { ledger, from, measure } =
            request.decode().map_err(|error| bad_request(error.to_string()))?;
        let ledger =
            LedgerId::new(ledger).ok_or_else(|| bad_request("the ledger id is too large"))?;
        let store = self.directories.find(ledger).await?;
        let mut inspection = Inspection::default();
        if let Some(from) = from {
            inspection.entries =
                store.indexed_entries(ledger, EntryId::new(from), LISTED_MAX).await?;
        }
        if let Some(entry) = measure {
            inspection.length =
                length_through(&store, ledger, EntryId::new(entry).min(EntryId::MAX)).await?;
        }
        Ok(Frame::message(kind::INSPECTION, &inspection))
    }

    async fn send_mirror(&self, mut stream: Stream) -> Served {
        let mut mirror = self.newest_mirror().await;
        while let Some((_, mut reader, directory)) = mirror {
            let (batch, reader) = directory.on_disk(move |_| (reader.next(), reader)).await;
            let Some((revision, batch)) = batch else { break };
            let mut frames = FrameBatch::default();
            frames.push(kind::MIRROR_BATCH, &batch);
            send(&mut stream.sender, &mut frames).await?;
            mirror = Some((revision, reader, directory));
        }
        stream.sender.finish();
        Ok(())
    }

    async fn newest_mirror(&self) -> Option<(u64, MirrorReader, &OpenDirectory)> {
        let mut mirrors = Vec::new();
        for directory in self.directories.open_directories() {
            let opened = directory.on_disk(|disk| MirrorReader::open(&*disk)).await;
            mirrors.extend(opened.map(|(revision, reader)| (revision, reader, directory)));
        }
        mirrors.into_iter().max_by_key(|(revision, ..)| *revision)
    }
}

/// Returns the total payload size of a ledger up to and including an entry; none if that is unreadable.
async fn length_through(
    store: &LedgerStore,
    ledger: LedgerId,
    entry: EntryId,
) -> Result<Option<u64>, Refusal> {
    let located = store.locate(ledger, vec![entry]).await?;
    let frame = store.read(ledger, located).await.pop().and_then(Result::ok);
    let entry =
        frame.and_then(|it| Entry::decode(Bytes::from(it).slice(FRAME_HEADER_BYTES..)).ok());
    Ok(entry.map(|entry| entry.header().length))
}
