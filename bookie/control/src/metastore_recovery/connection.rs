//! The requests of a recovery to one bookie.
//!
//! # Terms
//! - A *survey* asks a bookie for its state, and can also make it fence writers.
//! - A *holding* is what one bookie stores of one ledger: entries, or a tombstone. Its *sample* has the ids of some of
//!   these entries.
//! - A mirror is *set aside* if its bookie has kept it when an older backup was restored.
//! - A *refusal* is any error of a request to a bookie, including a timeout.

use std::time::Duration;

use inkfast::Error;
use inkfast::internal::refusal;
use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::messages::{
    Holding, Holdings, Inspect, Inspection, ListHoldings, ReadMirror, Survey, SurveyResult, kind,
};
use inkfast_protocol::{BookieId, EntryId, LedgerId};
use inkfast_wire::{Endpoint, Frame, Remote, Role, Target};
use prost::Message;
use tokio::time::{Instant, timeout};

use super::facts::{self, Peer, WhichMirror};

/// How long a bookie may take to respond: it reads its mirror, or up to 256 ledgers from its index.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a bookie that has just started, and finds no metastore, may take to accept connections.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a request is sent if its connection is lost. All requests of a recovery can be repeated.
const ATTEMPTS_MAX: u32 = 5;

/// Which samples an inventory keeps in full. They take much memory, so the others are cut to their first id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Samples {
    KeepAll,
    /// Only the samples of replicas that may have been moved to their bookie are kept.
    KeepIfMoved,
}

/// The connection to a bookie that has responded.
pub(super) struct Connection {
    pub(super) peer: Peer,
    remote: Remote,
}

impl Connection {
    /// Connects to a bookie.
    pub(super) async fn open(endpoint: &Endpoint, target: facts::Target) -> Result<Self, Error> {
        let facts::Target { id, addresses } = target;
        let address_text = addresses.join(", ");
        // The id is `None` if the operator has given the address. We then learn it from the connection.
        let instance = id.map(|BookieId(uuid)| uuid);
        let remote = Remote::new(endpoint, Target { role: Role::Bookie, instance, addresses });

        let connection = connect(&remote).await?;
        let identity = connection.peer();
        let peer = Peer {
            id: BookieId(identity.instance),
            name: identity.name.name.clone(),
            address: address_text,
        };
        Ok(Self { peer, remote })
    }

    /// Asks the bookie for its state. If `fence_below` is set, the bookie also fences the writers of all ledgers with a
    /// lower id.
    pub(super) async fn survey(&self, fence_below: Option<u64>) -> Result<SurveyResult, Error> {
        let request = Frame::message(kind::SURVEY, &Survey { fence_below });
        self.request(request, kind::SURVEY_RESULT).await
    }

    /// Reads the bookie's current mirror, or one that it has set aside when an older backup was restored. Fails if the
    /// mirror ends before `reported_revision`, which the bookie has reported for it earlier.
    pub(super) async fn read_mirror(
        &self,
        which: WhichMirror,
        reported_revision: u64,
    ) -> Result<Snapshot, Error> {
        let set_aside = match which {
            WhichMirror::Current => None,
            WhichMirror::SetAside { revision } => Some(revision),
        };
        let request = Frame::message(kind::READ_MIRROR, &ReadMirror { set_aside });
        let mirror =
            self.repeat_if_lost(|connection| self.receive_mirror(connection, &request)).await?;
        if mirror.revision < reported_revision {
            return Err(self.error("its mirror is incomplete"));
        }
        Ok(mirror)
    }

    async fn receive_mirror(
        &self,
        connection: inkfast_wire::Connection,
        request: &Frame,
    ) -> Result<Snapshot, Error> {
        let mut stream = connection.open_stream().await?;
        stream.sender.send(request).await?;

        let mut mirror = Snapshot::default();
        loop {
            // Each part of a batch restarts the timeout.
            let Ok(is_open) = timeout(RESPONSE_TIMEOUT, stream.receiver.receive()).await else {
                return Err(self.error("its mirror did not arrive in time"));
            };
            if !is_open? {
                return Ok(mirror);
            }
            while let Some(frame) = stream.receiver.next_buffered()? {
                mirror.apply(self.decode(&frame, kind::MIRROR_BATCH)?);
            }
        }
    }

    /// Lists what the bookie stores of each ledger. Each result has a sample of the stored entry ids, which helps to
    /// locate moved replicas. To save memory, `KeepIfMoved` cuts the samples of all other replicas to one id.
    pub(super) async fn holdings(
        &self,
        samples: Samples,
    ) -> Result<Vec<(LedgerId, Holding)>, Error> {
        let mut holdings = Vec::new();
        let mut after = None;
        loop {
            let request = Frame::message(kind::LIST_HOLDINGS, &ListHoldings { after });
            let Holdings { ledgers } = self.request(request, kind::HOLDINGS).await?;
            // The bookie responds in pages, and an empty page ends the list.
            let Some(last_of_page) = ledgers.last() else { return Ok(holdings) };
            after = Some(last_of_page.ledger);

            for mut holding in ledgers {
                let Some(ledger) = LedgerId::new(holding.ledger) else { continue };
                if samples == Samples::KeepIfMoved && self.is_in_stored_ensemble(&holding) {
                    // The replica was not moved, so one id is enough. Unlike `truncate`, a new vector frees the memory.
                    holding.sample = holding.sample.iter().take(1).copied().collect();
                }
                holdings.push((ledger, holding));
            }
        }
    }

    /// Returns whether the ensemble that is stored with a replica names this bookie. If not, the replica may have been
    /// moved here.
    fn is_in_stored_ensemble(&self, holding: &Holding) -> bool {
        let Some(descriptor) = &holding.fragment else { return false };
        let Some((_, fragment)) = descriptor.parse() else { return false };
        fragment.ensemble.contains(&self.peer.id)
    }

    /// Returns the entries of a ledger that the bookie stores, starting at `from`.
    pub(super) async fn entries(
        &self,
        ledger: LedgerId,
        mut from: EntryId,
    ) -> Result<Vec<EntryId>, Error> {
        let mut entries = Vec::new();
        loop {
            // `measure` would ask for a length in bytes, which we do not need here.
            let request = Inspect { ledger: ledger.get(), from: Some(from.get()), measure: None };
            let page = self.inspect(request).await?;
            // An empty page ends the list.
            let Some(last_of_page) = page.entries.last() else { return Ok(entries) };
            from = EntryId::new(*last_of_page).next();
            entries.extend(page.entries.into_iter().map(EntryId::new));
        }
    }

    /// Returns the length of a ledger up to an entry, or `None` if the bookie cannot read that entry.
    pub(super) async fn length(&self, id: LedgerId, entry: EntryId) -> Result<Option<u64>, Error> {
        let request = Inspect { ledger: id.get(), from: None, measure: Some(entry.get()) };
        Ok(self.inspect(request).await?.length)
    }

    async fn inspect(&self, request: Inspect) -> Result<Inspection, Error> {
        self.request(Frame::message(kind::INSPECT, &request), kind::INSPECTION).await
    }

    async fn request<M: Message + Default>(&self, frame: Frame, expected: u8) -> Result<M, Error> {
        let response = self.response_to(&frame).await?;
        self.decode(&response, expected)
    }

    async fn response_to(&self, request: &Frame) -> Result<Frame, Error> {
        self.repeat_if_lost(|connection| async move {
            Ok(connection.request(request.clone(), RESPONSE_TIMEOUT).await?)
        })
        .await
    }

    /// Runs an exchange with the bookie, and starts it again on a new connection if its connection is lost or replaced.
    async fn repeat_if_lost<T, F: Future<Output = Result<T, Error>>>(
        &self,
        exchange: impl Fn(inkfast_wire::Connection) -> F,
    ) -> Result<T, Error> {
        let mut attempts = 0;
        loop {
            let connection = connect(&self.remote).await?;
            if BookieId(connection.peer().instance) != self.peer.id {
                return Err(self.error("another bookie has taken this address"));
            }

            let outcome = exchange(connection.clone()).await;
            attempts += 1;
            if outcome.is_ok() || !connection.is_closed() || attempts == ATTEMPTS_MAX {
                return outcome;
            }
        }
    }

    /// Decodes a response of the `expected` kind. A response of any other kind counts as a refusal.
    fn decode<M: Message + Default>(&self, response: &Frame, expected: u8) -> Result<M, Error> {
        if response.kind != expected {
            return Err(self.error(&refusal(response).to_string()));
        }
        Ok(response.decode()?)
    }

    fn error(&self, why: &str) -> Error {
        let Peer { id, address, .. } = &self.peer;
        Error::NotEnoughBookies(format!("bookie {id} at {address}: {why}; try again"))
    }
}

/// Returns the current connection, or a new one. An attempt that times out is repeated until [`CONNECT_TIMEOUT`].
async fn connect(remote: &Remote) -> Result<inkfast_wire::Connection, inkfast_wire::Error> {
    let began = Instant::now();
    loop {
        match remote.connection().await {
            Err(inkfast_wire::Error::TimedOut { .. }) if began.elapsed() < CONNECT_TIMEOUT => {}
            outcome => return outcome,
        }
    }
}
