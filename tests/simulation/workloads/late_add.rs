//! An add of a fenced writer that has never heard of its fence. The library's writers mostly learn of it from the
//! metastore when a bookie restarts, so they would rarely show that the bookies have forgotten it.

use std::time::Duration;

use inkfast::ledger::{BookieId, EntryId, LedgerMetadata};
use inkfast_protocol::messages::{FragmentDescriptor, OpenSession, encode_session, kind};
use inkfast_protocol::{Entry, EntryHeader, Places};
use inkfast_wire::{Endpoint, Frame, Remote, Role, Target};
use tokio::time::timeout;
use uuid::Uuid;

use super::Session;

/// How long a bookie may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends an entry as the writer that knows this metadata. Returns whether an ack quorum acknowledges it.
pub(super) async fn is_confirmed(
    session: &Session,
    known: &LedgerMetadata,
    entry: EntryId,
) -> bool {
    let mut acknowledged = Places::default();
    for place in known.replication.write_set(entry.get()) {
        let bookie = known.last_fragment().ensemble[place];
        let response = timeout(RESPONSE_TIMEOUT, add(session, known, bookie, entry)).await;
        if matches!(response, Ok(Some(Frame { kind: kind::ADDED, .. }))) {
            acknowledged.insert(place);
        }
    }
    known.replication.is_written(entry.get(), acknowledged)
}

async fn add(
    session: &Session,
    known: &LedgerMetadata,
    bookie: BookieId,
    entry: EntryId,
) -> Option<Frame> {
    let addresses = session.client.catalog().registration(bookie).await.ok()??.addresses;
    let config = &session.configs.client;
    let endpoint = Endpoint::client(&config.net, &config.identity, Uuid::new_v4(), None).unwrap();
    let remote =
        Remote::new(&endpoint, Target { role: Role::Bookie, instance: Some(bookie.0), addresses });
    let mut stream = remote.connection().await.ok()?.open_stream().await.ok()?;
    let open = OpenSession {
        ledger: known.ledger.get(),
        writer: Some(known.writer.0.as_bytes().to_vec()),
        fragment: Some(FragmentDescriptor::new(known.replication, known.last_fragment())),
        resumes_at: Some(entry.get()),
        ..OpenSession::default()
    };
    let (ledger, last_add_confirmed) = (known.ledger, entry.previous());
    let header = EntryHeader { ledger, entry, last_add_confirmed, length: 0, written_at_ms: 0 };
    for frame in [
        Frame::message(kind::OPEN_SESSION, &open),
        Frame { kind: kind::SESSION, body: encode_session(0).to_vec().into() },
        Frame { kind: kind::ENTRY, body: Entry::encode(header, b"").encoded() },
    ] {
        stream.sender.send(&frame).await.ok()?;
    }
    stream.receiver.next().await.ok()?
}
