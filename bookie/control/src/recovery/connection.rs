//! The requests of a recovery to one bookie.

use std::time::Duration;

use inkfast::Error;
use inkfast::internal::refusal;
use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::messages::{
    FragmentDescriptor, Holding, Holdings, Inspect, Inspection, ListHoldings, ReadMirror, Survey,
    SurveyResult, kind,
};
use inkfast_protocol::{BookieId, EntryId, LedgerId, Refusal};
use inkfast_wire::{Endpoint, Frame, Remote, Role, Target};
use prost::Message;
use tokio::time::{Instant, timeout};

use super::facts::{self, Peer};

/// How long a bookie may take to respond: it reads its mirror, or up to 256 ledgers from its index.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a bookie that has just started, and finds no metastore, may take to accept connections.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The connection to a bookie that has responded.
pub(super) struct Connection {
    pub(super) peer: Peer,
    remote: Remote,
}

impl Connection {
    pub(super) async fn open(endpoint: &Endpoint, target: facts::Target) -> Result<Self, Error> {
        let (instance, addresses) = (target.0.map(|it| it.0), target.1);
        let (address, began) = (addresses.join(", "), Instant::now());
        let remote = Remote::new(endpoint, Target { role: Role::Bookie, instance, addresses });
        let connection = loop {
            match remote.connection().await {
                Err(inkfast_wire::Error::TimedOut { .. }) if began.elapsed() < CONNECT_TIMEOUT => {}
                connected => break connected?,
            }
        };
        let (id, name) = (connection.peer().instance, connection.peer().name.name.clone());
        Ok(Self { peer: Peer { id: BookieId(id), name, address }, remote })
    }

    /// Asks the bookie for its state. If `below` is set, the bookie also fences the writers of all ledgers with a lower
    /// id. Returns `None` if this process is not an admin.
    pub(super) async fn survey(&self, below: Option<u64>) -> Result<Option<SurveyResult>, Error> {
        let request = Frame::message(kind::SURVEY, &Survey { fence_below: below });
        let response = self.remote.request(request, RESPONSE_TIMEOUT).await?;
        let is_denied =
            response.kind == kind::REFUSED && matches!(refusal(&response), Refusal::BadRequest(_));
        (!is_denied).then(|| self.decode(&response, kind::SURVEY_RESULT)).transpose()
    }

    /// Reads the bookie's current mirror, or the one that it has set aside with the revision `set_aside`. Fails if the
    /// mirror ends before `revision`.
    pub(super) async fn read_mirror(
        &self,
        set_aside: Option<u64>,
        revision: u64,
    ) -> Result<Snapshot, Error> {
        let mut stream = self.remote.connection().await?.open_stream().await?;
        stream.sender.send(&Frame::message(kind::READ_MIRROR, &ReadMirror { set_aside })).await?;
        let mut snapshot = Snapshot::default();
        let late = |_| self.error("its mirror did not arrive in time");
        while let Some(frame) =
            timeout(RESPONSE_TIMEOUT, stream.receiver.next()).await.map_err(late)??
        {
            snapshot.apply(self.decode(&frame, kind::MIRROR_BATCH)?);
        }
        let is_whole = snapshot.revision >= revision;
        is_whole.then_some(snapshot).ok_or_else(|| self.error("its mirror is incomplete"))
    }

    /// Lists the bookie's ledgers. The samples of their entries take much memory, so a full sample is kept only if
    /// `needs_samples` is set, or if the replica may have been moved to this bookie.
    pub(super) async fn holdings(
        &self,
        needs_samples: bool,
    ) -> Result<Vec<(LedgerId, Holding)>, Error> {
        let (mut holdings, mut after) = (Vec::new(), None);
        loop {
            let request = Frame::message(kind::LIST_HOLDINGS, &ListHoldings { after });
            let Holdings { ledgers } = self.request(request, kind::HOLDINGS).await?;
            let Some(last) = ledgers.last() else { return Ok(holdings) };
            after = Some(last.ledger);
            for mut holding in ledgers {
                let described = holding.fragment.as_ref().and_then(FragmentDescriptor::parse);
                if !needs_samples
                    && described.is_some_and(|(_, it)| it.ensemble.contains(&self.peer.id))
                {
                    holding.sample = holding.sample.first().copied().into_iter().collect();
                }
                holdings.extend(LedgerId::new(holding.ledger).map(|id| (id, holding)));
            }
        }
    }

    /// Returns the entries of a ledger that the bookie stores, starting at `from`.
    pub(super) async fn entries(
        &self,
        ledger: LedgerId,
        mut from: EntryId,
    ) -> Result<Vec<EntryId>, Error> {
        let mut entries = Vec::new();
        loop {
            let request = Inspect { ledger: ledger.get(), from: Some(from.get()), measure: None };
            let page = self.inspect(request).await?;
            let Some(last) = page.entries.last() else { return Ok(entries) };
            from = EntryId::new(*last).next();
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
        self.decode(&self.remote.request(frame, RESPONSE_TIMEOUT).await?, expected)
    }

    fn decode<M: Message + Default>(&self, response: &Frame, expected: u8) -> Result<M, Error> {
        match response.kind == expected {
            true => Ok(response.decode()?),
            false => Err(self.error(&refusal(response).to_string())),
        }
    }

    fn error(&self, why: &str) -> Error {
        let Peer { id, address, .. } = &self.peer;
        Error::NotEnoughBookies(format!("bookie {id} at {address}: {why}; try again"))
    }
}
