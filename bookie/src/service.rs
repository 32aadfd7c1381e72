//! The service, which handles the streams that clients open.
//!
//! [`inkfast_protocol::messages`] describes the frames on a stream.

use std::sync::Arc;

use inkfast_catalog::access::Right;
use inkfast_protocol::messages::{Fence, FenceStatus, UnenforcedPolicy, kind};
use inkfast_protocol::{EntryId, LedgerIdentity, Refusal};
use inkfast_wire::{Endpoint, Frame, FrameBatch, FrameSender, Peer, Role, Service, Stream};
use prost::Message;
use tokio::sync::watch;

use crate::cluster::history::HistoryCheck;
use crate::cluster::inventory::Inventory;
use crate::directories::{LedgerDirectories, LedgerStore};
use crate::memory_budget::{DEFAULT_BYTES, read_bytes};

use access::LedgerAccess;
use connected::Connected;
use outbox::ConnectionReads;
use read_memory::ReadMemory;
use writers::Writers;

pub(crate) mod access;
mod append;
mod connected;
mod ends;
mod holdings;
mod load;
mod outbox;
mod outcomes;
mod probe;
mod push;
mod read;
mod read_memory;
mod replicas;
mod restore;
mod short_reads;
pub(crate) mod writers;

/// Serves the streams of one connection.
#[derive(Clone)]
pub(crate) struct BookieService {
    /// The retention policies that this bookie cannot enforce.
    unenforced: Option<watch::Receiver<Vec<UnenforcedPolicy>>>,
    directories: LedgerDirectories,
    writers: Writers,
    inventory: Inventory,
    /// The names of the connected clients.
    clients: Connected<String>,
    access: LedgerAccess,
    reads: Arc<ConnectionReads>,
    /// Whether the bookie still waits for the metastore, and serves only a restore.
    is_standby: bool,
    /// Whether the operator has declared the directories rolled back, which they do not record yet.
    is_rolled_back: bool,
    /// The endpoint of the bookie's connections to the metastore.
    metastore: Option<Endpoint>,
    history: Option<HistoryCheck>,
}

impl Service for BookieService {
    fn for_connection(&self) -> Self {
        Self { reads: ConnectionReads::new(self.reads.memory.for_connection()), ..self.clone() }
    }

    /// Serves one stream with the permissions of its peer. The kind of the first frame selects the handler.
    async fn serve(&self, peer: Arc<Peer>, mut stream: Stream) {
        let bookie = Self { access: self.access.of(&peer.name), ..self.clone() };
        let is_admin = peer.name.role == Role::Admin;
        let served = match stream.receiver.next().await {
            Ok(Some(frame)) => match frame.kind {
                kind::SURVEY if is_admin => {
                    respond(stream, kind::SURVEY_RESULT, bookie.survey(&frame).await).await
                }
                kind::INSPECT if is_admin => {
                    respond(stream, kind::INSPECTION, bookie.inspect(&frame).await).await
                }
                kind::READ_MIRROR if is_admin => bookie.send_mirror(&frame, stream).await,
                kind::LIST_HOLDINGS if is_admin => {
                    respond(stream, kind::HOLDINGS, bookie.holdings(&frame).await).await
                }
                // A bookie on standby still waits for the metastore, and knows no ACLs. It serves only the admin
                // requests above.
                _ if self.is_standby => {
                    let why = self.history.as_ref().map(HistoryCheck::describe).unwrap_or_default();
                    let why =
                        format!("the bookie is starting, and waits for the metastore ({why})");
                    finish(&mut stream.sender, Err(Refusal::Unknown(why))).await
                }
                kind::OPEN_SESSION => bookie.serve_adds(frame, stream).await,
                kind::READ => bookie.serve_reads(frame, stream).await,
                kind::SHORT_READ => bookie.serve_short_reads(frame, stream).await,
                kind::FENCE => {
                    respond(stream, kind::FENCE_STATUS, bookie.fence(&frame).await).await
                }
                kind::OPEN_PUSH => bookie.serve_push(&frame, stream).await,
                kind::CHECK_REPLICAS => {
                    respond(stream, kind::REPLICAS_PROGRESS, bookie.check_replicas(&frame).await)
                        .await
                }
                kind::GET_ENDS => respond(stream, kind::ENDS, bookie.ends(&frame).await).await,
                kind::GET_LOAD => respond(stream, kind::LOAD, Ok(bookie.load())).await,
                kind::PROBE => {
                    respond(stream, kind::PROBE_RESULT, bookie.probe(&frame).await).await
                }
                unexpected_kind => {
                    let why =
                        format!("a stream cannot begin with a frame of kind {unexpected_kind}");
                    finish(&mut stream.sender, Err(bad_request(why))).await
                }
            },
            // The peer has ended the stream without a request.
            Ok(None) => Ok(()),
            Err(error) => Err(error),
        };
        if let Err(error) = served {
            // This is not a warning, because clients may disconnect at any time.
            tracing::debug!(peer = %peer.name.name, %error, "stream failed");
        }
    }

    async fn accompany(&self, peer: Arc<Peer>) -> String {
        let is_client = peer.name.role == Role::Client;
        let _connected = is_client.then(|| self.clients.insert(peer.name.name.clone()));
        self.access.of(&peer.name).blocked().await
    }
}

/// The result of serving a stream. Errors are connection errors: a refusal is a response.
type Served = Result<(), inkfast_wire::Error>;

impl BookieService {
    /// Creates the service of a running bookie. The `with_` methods set the optional parts.
    pub(crate) fn new(directories: LedgerDirectories, access: LedgerAccess) -> Self {
        Self {
            directories,
            writers: Writers::default(),
            inventory: Inventory::default(),
            clients: Connected::default(),
            access,
            reads: ConnectionReads::new(ReadMemory::new(read_bytes(DEFAULT_BYTES))),
            is_standby: false,
            is_rolled_back: false,
            metastore: None,
            history: None,
            unenforced: None,
        }
    }

    /// Returns the service of a bookie that waits for the metastore. It knows no ACLs, so it serves only admins.
    pub(crate) fn standby(directories: LedgerDirectories, is_rolled_back: bool) -> Self {
        Self { is_standby: true, is_rolled_back, ..Self::new(directories, LedgerAccess::default()) }
    }

    /// Sizes the memory for reads by the memory budget of the bookie.
    pub(crate) fn with_memory(self, memory_bytes: u64) -> Self {
        Self { reads: ConnectionReads::new(ReadMemory::new(read_bytes(memory_bytes))), ..self }
    }

    /// Connects the service to the background work: the writers that the repairs also look at, and the ledgers and
    /// unenforced retention policies that the bookie reports.
    pub(crate) fn with_background_work(
        self,
        writers: Writers,
        inventory: Inventory,
        unenforced: watch::Receiver<Vec<UnenforcedPolicy>>,
    ) -> Self {
        Self { writers, inventory, unenforced: Some(unenforced), ..self }
    }

    /// Sets the endpoint that is to refuse the old members of the metastore once a restore has begun, and the check
    /// of its history.
    pub(crate) fn with_metastore(self, endpoint: Endpoint, history: HistoryCheck) -> Self {
        Self { metastore: Some(endpoint), history: Some(history), ..self }
    }

    /// Returns the status of a ledger, after fencing it if the request asks for that.
    async fn fence(&self, request: &Frame) -> Result<FenceStatus, Refusal> {
        let request: Fence = decode(request)?;
        let identity = request.parse()?;
        // A client that deletes a ledger needs its status and must fence it, so the delete permission is enough here.
        let store = if request.fence {
            self.fenced_store(identity, &[Right::Write, Right::Delete]).await?
        } else {
            self.store_for(identity, &[Right::Read, Right::Delete]).await?
        };

        let ledger = identity.id;
        // We check this before we read the status. A refill may end in between, and we would then take a status from
        // before its end for complete.
        let may_miss_entries = self.directories.may_miss_entries(ledger);
        // Even a bookie that may have lost entries can give a safe last add confirmed if the writer has reconnected:
        // all entries before `resumed_at` are confirmed, and the later ones were sent to the current disk.
        let resumed_at =
            if may_miss_entries && !request.fence { self.writers.resumes_at(ledger) } else { None };

        let status = store.status(ledger).await?;
        tracing::debug!(%ledger, fenced = status.fenced, "ledger status read");
        // We report the higher of the two values. `None` means that none is known, and is lower than any entry.
        let confirmed_by_writer = resumed_at.and_then(EntryId::previous);
        let last_add_confirmed =
            status.last_add_confirmed.max(confirmed_by_writer).map(EntryId::get);
        let has_writer = self.writers.is_connected(ledger);
        Ok(FenceStatus {
            last_add_confirmed,
            fenced: status.fenced,
            has_writer,
            last_entry: status.last.map(EntryId::get),
            has_no_writer: !has_writer,
            is_in_limbo: may_miss_entries && resumed_at.is_none(),
        })
    }

    /// Returns the store of a ledger if the client has one of these permissions.
    async fn store_for(
        &self,
        ledger: LedgerIdentity,
        rights: &[Right],
    ) -> Result<LedgerStore, Refusal> {
        self.access.check(ledger.id, rights).await?;
        self.directories.find(ledger).await
    }

    /// Fences a ledger if the client has one of these permissions, and returns its store.
    ///
    /// A ledger that is new to this bookie is assigned a store, because its fence must be recorded too.
    async fn fenced_store(
        &self,
        ledger: LedgerIdentity,
        rights: &[Right],
    ) -> Result<LedgerStore, Refusal> {
        self.access.check_change(ledger.id, rights, self.directories.knows(ledger.id)).await?;
        let store = self.directories.assign(ledger).await?;
        store.fence(ledger.id).await?;
        Ok(store)
    }
}

/// Ends a stream with its only response, a frame of this kind, or with a refusal.
async fn respond(mut stream: Stream, kind: u8, response: Result<impl Message, Refusal>) -> Served {
    if let Ok(message) = &response {
        stream.sender.send(&Frame::message(kind, message)).await?;
    }
    finish(&mut stream.sender, response.map(drop)).await
}

/// Ends a stream. A refusal becomes its last frame.
async fn finish(sender: &mut FrameSender, result: Result<(), Refusal>) -> Served {
    if let Err(refusal) = result {
        let mut frames = FrameBatch::default();
        frames.push(kind::REFUSED, &refusal.to_message().encode_to_vec().into());
        sender.send_response(frames.take()).await?;
    }
    sender.finish();
    Ok(())
}

fn decode<M: Message + Default>(request: &Frame) -> Result<M, Refusal> {
    request.decode().map_err(|error| bad_request(error.to_string()))
}

fn bad_request(why: impl Into<String>) -> Refusal {
    Refusal::BadRequest(why.into())
}

#[cfg(test)]
mod tests;
