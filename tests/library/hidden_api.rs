//! The items that a release has documented, and that the API reference now hides. Programs may still use them, so this
//! file stops compiling if one is removed or changes its type. `scripts/check docs` accepts a released name that is
//! missing from the reference only if it is here, as `Type::name`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use inkfast::Replication;
use inkfast::ledger::{
    BookieId, Entry, EntryHeader, EntryId, Fragment, LedgerId, LedgerMetadata, Refusal,
};
use inkfast_protocol::messages::Refused;
use inkfast_protocol::repair::LostCopies;
use inkfast_protocol::replica::{Progress, Replica};
use inkfast_protocol::{EntryError, MetadataError, Places, WriterId};

const _: fn(&Replication, u64, Places) -> usize = Replication::absences_needed;
const _: fn(&Replication, u64, Places) -> usize = Replication::acknowledgements_needed;
const _: fn(&Replication, Places) -> usize = Replication::fences_needed;
const _: fn(&Replication, Places) -> bool = Replication::is_fenced_by;
const _: fn(&Replication, Places) -> bool = Replication::is_readable_on;
const _: fn(&Replication, u64, Places) -> bool = Replication::is_unwritten;
const _: fn(&Replication, Places) -> bool = Replication::is_writable_on;
const _: fn(&Replication, u64, Places) -> bool = Replication::is_written;
const _: fn(&Replication, Places, Places) -> bool = Replication::may_begin_on;
const _: fn(&Replication, Places) -> usize = Replication::replicas_on;

const _: fn(Bytes) -> Result<Entry, EntryError> = Entry::decode;
const _: fn(LedgerId, EntryId, Bytes) -> Result<Entry, EntryError> = Entry::decode_as;
const _: fn(EntryHeader, &[u8]) -> Entry = Entry::encode;

const _: fn(Refused) -> Refusal = Refusal::from_message;
const _: fn(&Refusal) -> Refused = Refusal::to_message;

const _: fn(&mut LedgerMetadata, EntryId, u64, Vec<BookieId>) = LedgerMetadata::change_ensemble;
const _: fn(&str) -> Result<(), String> = LedgerMetadata::check_namespace;
const _: fn(&LedgerMetadata, &BTreeMap<BookieId, Progress>) -> EntryId =
    LedgerMetadata::confirmed_end_max;
const _: fn(&[u8]) -> Result<LedgerMetadata, MetadataError> = LedgerMetadata::decode;
const _: fn(&LedgerMetadata) -> Result<Bytes, MetadataError> = LedgerMetadata::encode;
#[expect(clippy::type_complexity, reason = "this is the released signature")]
const _: fn(&LedgerMetadata) -> Vec<(&Fragment, Option<EntryId>)> =
    |metadata| LedgerMetadata::fixed_fragments(metadata).collect();
#[expect(deprecated, reason = "it was deprecated before it was hidden")]
const _: fn(&LedgerMetadata, &BTreeSet<BookieId>) -> Vec<LostCopies> = LedgerMetadata::lost_copies;
const _: fn(&LedgerMetadata, &BTreeSet<BookieId>) -> bool = LedgerMetadata::must_be_recovered;
const _: fn(LedgerId, WriterId, Replication, Vec<BookieId>) -> LedgerMetadata = LedgerMetadata::new;
const _: fn(&LedgerMetadata, EntryId) -> Option<EntryId> = LedgerMetadata::next_fragment_after;
const _: fn(&LedgerMetadata, &Fragment) -> u64 = LedgerMetadata::payload_bytes;
const _: fn(&LedgerMetadata, BookieId, Option<EntryId>) -> Option<EntryId> =
    LedgerMetadata::refill_end;
#[expect(deprecated, reason = "it was deprecated before it was hidden")]
const _: fn(&mut LedgerMetadata, &Fragment, &BTreeMap<usize, BookieId>) -> bool =
    LedgerMetadata::replace_bookies;
const _: fn(&LedgerMetadata, BookieId) -> Replica = LedgerMetadata::replica;
// These are the fields LedgerMetadata::modifiable_from and LedgerMetadata::writer.
const _: fn(LedgerMetadata) -> u32 = |metadata| metadata.modifiable_from;
const _: fn(LedgerMetadata) -> WriterId = |metadata| metadata.writer;
