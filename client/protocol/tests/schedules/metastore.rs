//! The metastore: stores one ledger's metadata, and checks every change of it.

use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{BookieId, LedgerMetadata, LedgerState, MetadataVersion};

#[derive(Clone, Hash)]
pub(crate) struct Metastore {
    pub(crate) version: MetadataVersion,
    pub(crate) metadata: LedgerMetadata,
    /// The state with which the ledger was closed first.
    pub(crate) end: Option<LedgerState>,
}

impl Metastore {
    pub(crate) const fn new(metadata: LedgerMetadata) -> Self {
        Self { version: MetadataVersion(1), metadata, end: None }
    }

    pub(crate) fn compare_and_set(
        &mut self,
        version: MetadataVersion,
        metadata: &LedgerMetadata,
        is_by_writer: bool,
    ) -> CasOutcome {
        if version != self.version {
            return CasOutcome::Lost;
        }
        self.check_change(metadata, is_by_writer);
        self.put(metadata.clone());
        CasOutcome::Won(self.version)
    }

    /// Changes the custom metadata.
    pub(crate) fn note(&mut self) {
        let mut metadata = self.metadata.clone();
        metadata.custom.insert("note".to_owned(), self.version.0.to_string().into());
        self.put(metadata);
    }

    /// Replaces a bookie of a fragment.
    pub(crate) fn swap(&mut self, fragment: usize, place: usize, bookie: BookieId) {
        let mut metadata = self.metadata.clone();
        metadata.fragments[fragment].ensemble[place] = bookie;
        self.put(metadata);
    }

    fn put(&mut self, metadata: LedgerMetadata) {
        // Encoding checks the rules for metadata as well.
        let bytes = metadata.encode().expect("valid metadata");
        assert_eq!(LedgerMetadata::decode(&bytes), Ok(metadata.clone()));
        self.version.0 += 1;
        self.metadata = metadata;
        if self.end.is_none() && matches!(self.metadata.state, LedgerState::Closed { .. }) {
            self.end = Some(self.metadata.state);
        }
    }

    /// Checks that the change is allowed.
    ///
    /// Only the writer changes the ensemble of an open ledger or closes it. Only a recovery takes
    /// the ledger over, and closes it afterwards, possibly with other ensembles. Earlier fragments
    /// never change, and the last one keeps its first entry.
    fn check_change(&self, to: &LedgerMetadata, is_by_writer: bool) {
        let is_right = match (self.metadata.state, to.state) {
            (LedgerState::Open, LedgerState::Open) => is_by_writer,
            (LedgerState::Open, LedgerState::InRecovery) => {
                !is_by_writer && to.fragments == self.metadata.fragments
            }
            (LedgerState::Open, LedgerState::Closed { .. }) => {
                is_by_writer && to.fragments == self.metadata.fragments
            }
            (LedgerState::InRecovery, LedgerState::Closed { .. }) => !is_by_writer,
            (LedgerState::InRecovery | LedgerState::Closed { .. }, _) => false,
        };
        assert!(is_right, "{:?} became {to:?}, by the writer: {is_by_writer}", self.metadata);
        let LedgerMetadata { state, fragments, .. } = to.clone();
        assert_eq!(LedgerMetadata { state, fragments, ..self.metadata.clone() }, *to);
        let (last, before) = self.metadata.fragments.split_last().expect("a fragment");
        assert!(to.fragments.starts_with(before), "earlier fragments were changed");
        let same = to.fragments.get(before.len());
        assert_eq!(
            same.map(|fragment| (fragment.first, fragment.length_before)),
            Some((last.first, last.length_before)),
            "the last fragment was lost"
        );
    }
}
