//! The requests of a restore to one bookie.

use std::time::Duration;

use inkfast::Error;
use inkfast::internal::refusal;
use inkfast_catalog::Key;
use inkfast_catalog::directories::DirectoryState;
use inkfast_catalog::history::Mark;
use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::messages::{
    FragmentDescriptor, Holding, Holdings, Inspect, Inspection, ListHoldings, ReadMirror, Survey,
    SurveyResult, kind,
};
use inkfast_protocol::{BookieId, EntryId, LedgerId, Refusal};
use inkfast_wire::{Endpoint, Frame, Remote, Role, Target};
use prost::Message;
use tokio::time::{Instant, timeout};

/// How long a bookie may take to respond: it reads its mirror, or up to 256 ledgers from its index.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a bookie that has just started, and finds no metastore, may take to accept connections.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A bookie that has responded.
pub(super) struct Source {
    pub(super) id: BookieId,
    pub(super) address: String,
    /// The name in its certificate.
    pub(super) name: String,
    remote: Remote,
    /// This is `None` if this process is no admin.
    state: Option<SurveyResult>,
    /// Whether its journals end before their durable marks.
    is_behind: bool,
    /// Whether it has followed another history than the one that is restored.
    pub(super) is_foreign: bool,
}

impl Source {
    pub(super) async fn connect(
        endpoint: &Endpoint,
        id: Option<BookieId>,
        addresses: Vec<String>,
    ) -> Result<Self, Error> {
        let (address, began) = (addresses.join(", "), Instant::now());
        let remote = Remote::new(
            endpoint,
            Target { role: Role::Bookie, instance: id.map(|it| it.0), addresses },
        );
        let connection = loop {
            match remote.connection().await {
                Err(inkfast_wire::Error::TimedOut { .. }) if began.elapsed() < CONNECT_TIMEOUT => {}
                connected => break connected?,
            }
        };
        let (id, name) =
            (BookieId(connection.peer().instance), connection.peer().name.name.clone());
        let mut source =
            Self { id, address, name, remote, state: None, is_behind: false, is_foreign: false };
        source.query(None).await?;
        Ok(source)
    }

    pub(super) const fn can_close(&self) -> bool {
        self.state.is_some()
    }

    pub(super) fn has_metastore(&self) -> bool {
        self.state.as_ref().is_some_and(|it| it.has_metastore)
    }

    pub(super) fn is_complete(&self) -> bool {
        !self.is_behind && self.state.as_ref().is_none_or(|it| it.is_complete)
    }

    /// Compares the bookie with the catalog that is restored, as its start does with a metastore.
    pub(super) fn compare(&mut self, snapshot: &Snapshot) {
        let Some(state) = &self.state else { return };
        let marked = |journal: &str| {
            let key = Key::Directory(self.id, journal.parse().ok()?).to_string();
            Some(DirectoryState::decode(&snapshot.keys.get(&key)?[..]).ok()?.durable_batch)
        };
        // A bookie with a metastore has compared them itself, and its marks may have advanced since the survey.
        self.is_behind = !state.has_metastore
            && state.durable_batches.iter().any(|(id, last)| marked(id) > Some(*last));
        self.is_foreign = self.mirror_mark().is_some_and(|it| !snapshot.history().includes(it));
    }

    /// Returns the state of the bookie's mirror, if that has an era.
    pub(super) fn mirror_mark(&self) -> Option<Mark> {
        let state = self.state.as_ref().filter(|it| it.mirror_era.is_some())?;
        let (first_ledger, era) = (state.mirror_first_ledger, state.mirror_era);
        Some(Mark { first_ledger, revision: state.mirror_revision, era })
    }

    pub(super) fn mirror_revision(&self) -> u64 {
        self.state.as_ref().map_or(0, |it| it.mirror_revision)
    }

    /// Returns the highest generation or revision that the bookie has seen.
    pub(super) fn highest_number(&self) -> u64 {
        self.state.as_ref().map_or(0, |it| it.generation.max(it.mirror_revision))
    }

    pub(super) fn has_refused_rollback(&self) -> bool {
        self.state.as_ref().is_some_and(|it| it.has_refused_rollback)
    }

    /// Returns the revision of each of the bookie's mirrors, with the argument that [reads](Self::read_mirror) it.
    pub(super) fn mirrors(&self) -> impl Iterator<Item = (u64, Option<u64>)> {
        let set_aside = self.state.iter().flat_map(|it| &it.set_aside);
        set_aside.map(|it| (*it, Some(*it))).chain([(self.mirror_revision(), None)])
    }

    pub(super) async fn query(&mut self, fence_below: Option<u64>) -> Result<(), Error> {
        let request = Frame::message(kind::SURVEY, &Survey { fence_below });
        let response = self.remote.request(request, RESPONSE_TIMEOUT).await?;
        self.state = match response.kind == kind::REFUSED
            && matches!(refusal(&response), Refusal::BadRequest(_))
        {
            true => None,
            false => Some(self.decode(&response, kind::SURVEY_RESULT)?),
        };
        Ok(())
    }

    /// Reads the bookie's mirror, or one that it has set aside.
    pub(super) async fn read_mirror(&self, set_aside: Option<u64>) -> Result<Snapshot, Error> {
        let mut stream = self.remote.connection().await?.open_stream().await?;
        stream.sender.send(&Frame::message(kind::READ_MIRROR, &ReadMirror { set_aside })).await?;
        let mut snapshot = Snapshot::default();
        let late = |_| self.error("its mirror did not arrive in time");
        while let Some(frame) =
            timeout(RESPONSE_TIMEOUT, stream.receiver.next()).await.map_err(late)??
        {
            snapshot.apply(self.decode(&frame, kind::MIRROR_BATCH)?);
        }
        match snapshot.revision >= set_aside.unwrap_or_else(|| self.mirror_revision()) {
            true => Ok(snapshot),
            false => Err(self.error("its mirror is incomplete")),
        }
    }

    /// Lists the bookie's ledgers. The samples of their entries take much memory, so they are kept only if
    /// needed, or for replicas that may have been moved here.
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
                if !needs_samples && described.is_some_and(|(_, it)| it.ensemble.contains(&self.id))
                {
                    holding.sample = holding.sample.first().copied().into_iter().collect();
                }
                holdings.extend(LedgerId::new(holding.ledger).map(|id| (id, holding)));
            }
        }
    }

    /// Returns the entries of a ledger that the bookie stores, from one on.
    pub(super) async fn entries(
        &self,
        ledger: LedgerId,
        mut from: EntryId,
    ) -> Result<Vec<EntryId>, Error> {
        let mut entries = Vec::new();
        loop {
            let page = self
                .inspect(Inspect { ledger: ledger.get(), from: Some(from.get()), measure: None })
                .await?;
            let Some(last) = page.entries.last() else { return Ok(entries) };
            from = EntryId::new(*last).next();
            entries.extend(page.entries.into_iter().map(EntryId::new));
        }
    }

    /// Returns the length of a ledger up to an entry, or `None` if the bookie cannot read that entry.
    pub(super) async fn length(
        &self,
        ledger: LedgerId,
        entry: EntryId,
    ) -> Result<Option<u64>, Error> {
        Ok(self
            .inspect(Inspect { ledger: ledger.get(), from: None, measure: Some(entry.get()) })
            .await?
            .length)
    }

    async fn inspect(&self, request: Inspect) -> Result<Inspection, Error> {
        self.request(Frame::message(kind::INSPECT, &request), kind::INSPECTION).await
    }

    async fn request<M: Message + Default>(
        &self,
        request: Frame,
        expected: u8,
    ) -> Result<M, Error> {
        self.decode(&self.remote.request(request, RESPONSE_TIMEOUT).await?, expected)
    }

    fn decode<M: Message + Default>(&self, response: &Frame, expected: u8) -> Result<M, Error> {
        match response.kind == expected {
            true => Ok(response.decode()?),
            false => Err(self.error(&refusal(response).to_string())),
        }
    }

    fn error(&self, why: &str) -> Error {
        Error::NotEnoughBookies(format!("bookie {} at {}: {why}; try again", self.id, self.address))
    }
}
