//! The calls on ledgers. `writer` has those on a ledger's writer.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use futures::TryStreamExt;
use inkfast::internal::check_custom_key;
use inkfast::ledger::{
    CreateOptions, Entry, EntryId, LedgerId, LedgerMetadata, LedgerReader, LedgerState,
};
use inkfast::{Bytes, Error, Items};

use crate::call::{Call, CallResult, Started};
use crate::failure::Failure;
use crate::fields::{Fields, Options, Value};
use crate::object::Object;
use crate::session::{Session, Threads, on_client};
use crate::target::Target;
use crate::writer::Writer;
use crate::{handles, log, reader, writer};

/// The most bytes that one [`fetch`] holds in memory. They must also fit into one array of Java.
const FETCHED_BYTES_MAX: usize = 1 << 30;

/// A ledger that is open for reading.
struct Ledger {
    reader: LedgerReader,
    /// Last, so that the runtime outlives the reader.
    threads: Arc<Threads>,
}

impl Object for Ledger {}

/// Starts a call that creates a ledger. Its result has the new writer.
pub(crate) fn create(client: u64, options: u64, custom_metadata: u64) -> Started {
    let custom_metadata = Options::read(custom_metadata, read_custom_metadata)?;
    let options = Options::read(options, read_options)?.with_custom_metadata(custom_metadata);
    on_client(client, |session| async move {
        let writer = session.client.create_ledger(options).await?;
        let id = writer.id().get();
        let mut fields = writer::fields(Target::Ledger(Arc::new(writer)), session);
        fields.push(("id", id.into()));
        Ok(fields)
    })
}

fn read_options(options: &mut Options) -> Result<CreateOptions, Failure> {
    let mut create_options = CreateOptions::default()
        .with_replication(log::read_replication(options)?.apply(inkfast::Replication::DEFAULT))
        .with_strict_racks(options.flag("strict_racks")?)
        .with_survive_rack_loss(options.flag("survive_rack_loss")?)
        .with_group(log::read_group(options)?);
    if let Some(namespace) = options.text("namespace")? {
        create_options = create_options.with_namespace(namespace);
    }
    Ok(create_options)
}

fn read_custom_metadata(options: &mut Options) -> Result<BTreeMap<String, Bytes>, Failure> {
    let custom_metadata = options.all_bytes()?;
    for key in custom_metadata.keys() {
        check_custom_key(key).map_err(Failure::invalid)?;
    }
    Ok(custom_metadata)
}

pub(crate) fn open(client: u64, id: u64) -> Started {
    let id = ledger_id(id)?;
    on_client(client, |session| async move {
        Ok(opened(session.client.open_ledger(id).await?, session))
    })
}

pub(crate) fn recover(client: u64, id: u64) -> Started {
    let id = ledger_id(id)?;
    on_client(client, |session| async move {
        Ok(opened(session.client.recover_ledger(id).await?, session))
    })
}

fn opened(reader: LedgerReader, session: Session) -> Fields {
    vec![("ledger", Value::Object(Arc::new(Ledger { reader, threads: session.threads })))]
}

pub(crate) fn delete(client: u64, id: u64) -> Started {
    let id = ledger_id(id)?;
    on_client(client, |session| async move {
        session.client.delete_ledger(id).await?;
        Ok(Vec::new())
    })
}

pub(crate) fn list(client: u64, options: u64) -> Started {
    let namespace = Options::read(options, |options| options.text("namespace"))?;
    if let Some(namespace) = &namespace {
        LedgerMetadata::check_namespace(namespace).map_err(Failure::invalid)?;
    }
    on_client(client, |session| async move {
        let ledgers = session.client.list_ledgers(namespace.as_deref());
        let ids = ledgers.map_ok(|metadata| Value::from(metadata.ledger.get()));
        Ok(vec![("ids", Value::List(ids.try_collect().await?))])
    })
}

/// Returns a finished call whose fields are the metadata that the ledger's reader has last read.
pub(crate) fn metadata(ledger: u64) -> Started {
    Ok(Call::finished(Ok(metadata_fields(handles::get::<Ledger>(ledger)?.reader.metadata()))))
}

/// Returns a finished call whose fields are the metadata that a ledger's writer has.
pub(crate) fn metadata_of_writer(writer: u64) -> Started {
    let writer = handles::get::<Writer>(writer)?;
    Ok(Call::finished(Ok(metadata_fields(writer.target.ledger("writer_metadata")?.metadata()))))
}

fn metadata_fields(metadata: LedgerMetadata) -> Fields {
    // The states have the numbers in `inkfast.h`.
    let (state, last_entry, length) = match metadata.state {
        LedgerState::Open => (1_u64, None, None),
        LedgerState::InRecovery => (2, None, None),
        LedgerState::Closed { last, length } => (3, last, Some(length)),
    };
    let placement = metadata.placement();
    let bookies = metadata.fragments.iter().flat_map(|fragment| &fragment.ensemble);
    let custom = metadata.application_metadata();

    vec![
        ("id", metadata.ledger.get().into()),
        ("state", state.into()),
        ("last_entry", last_entry.map(EntryId::get).into()),
        ("length", length.into()),
        ("owner", metadata.owner.into()),
        ("log", metadata.log.into()),
        ("forced_end", metadata.forced_end.as_ref().map(|end| end.doubt.clone()).into()),
        ("created_at", metadata.created_at_ms.into()),
        ("namespace", metadata.namespace.into()),
        ("ensemble", metadata.replication.ensemble().into()),
        ("write_quorum", metadata.replication.write_quorum().into()),
        ("ack_quorum", metadata.replication.ack_quorum().into()),
        ("strict_racks", placement.strict_racks.into()),
        ("survive_rack_loss", placement.survive_rack_loss.into()),
        ("group", placement.group.map(|group| group.to_string()).into()),
        ("custom_values", custom.values().cloned().collect()),
        ("custom_names", custom.into_keys().collect()),
        ("fragments", metadata.fragments.iter().map(|fragment| fragment.first.get()).collect()),
        ("bookies", bookies.map(ToString::to_string).collect()),
    ]
}

pub(crate) fn length(ledger: u64) -> Started {
    let ledger = handles::get::<Ledger>(ledger)?;
    let reader = ledger.reader.clone();
    Ok(ledger.threads.call(async move { Ok(vec![("length", reader.length().await?.into())]) }))
}

pub(crate) fn last_add_confirmed(ledger: u64) -> Started {
    let ledger = handles::get::<Ledger>(ledger)?;
    let reader = ledger.reader.clone();
    Ok(ledger.threads.call(async move {
        let last_entry = reader.last_add_confirmed().await?;
        Ok(vec![("last_entry", last_entry.map(EntryId::get).into())])
    }))
}

/// Opens a tail with the option `follow`, and otherwise a reader of a range.
pub(crate) fn read(ledger: u64, options: u64) -> Started {
    let ledger = handles::get::<Ledger>(ledger)?;
    let entries = Options::read(options, |options| {
        if options.flag("follow")? {
            let from = options.number("from")?.map_or(EntryId::FIRST, EntryId::new);
            return Ok(ledger.reader.tail(from));
        }
        let entries = ledger.reader.read(read_range(options)?);
        reader::allow_incomplete_if_set(entries, options)
    })?;
    Ok(reader::open(reader::Source::Entries(entries), &ledger.threads))
}

/// Starts a call that reads the entries from `from` up to the exclusive end `to`, and returns them all at once.
pub(crate) fn fetch(ledger: u64, from: u64, to: u64) -> Started {
    let ledger = handles::get::<Ledger>(ledger)?;
    let entries = ledger.reader.read(EntryId::new(from)..EntryId::new(to));
    Ok(ledger.threads.call(collect(entries)))
}

/// Like [`fetch`], for the entries that are confirmed to a writer now.
pub(crate) fn fetch_of_writer(writer: u64, from: u64, to: u64) -> Started {
    let writer = handles::get::<Writer>(writer)?;
    let entries = writer.target.ledger("writer_fetch")?.read(EntryId::new(from)..EntryId::new(to));
    Ok(writer.threads.call(collect(entries)))
}

async fn collect(mut entries: Items<Entry>) -> CallResult {
    let mut items = Vec::new();
    while let Some(entry) = entries.try_next().await? {
        let item = reader::Item::from(entry);
        items.reserve(item.size());
        item.write(&mut |bytes| items.extend_from_slice(bytes));
        if items.len() > FETCHED_BYTES_MAX {
            let why =
                "the entries have over 1 GiB: read them in smaller ranges, or with an iterator";
            return Err(Failure::invalid(why));
        }
    }
    // Reads that have arrived together then finish without a pause between them, and so wake their caller only once.
    tokio::task::yield_now().await;
    Ok(vec![("items", Bytes::from(items).into())])
}

fn read_range(options: &mut Options) -> Result<(Bound<EntryId>, Bound<EntryId>), Failure> {
    let (start, end) = reader::read_range(options)?;
    Ok((start.map(EntryId::new), end.map(EntryId::new)))
}

fn ledger_id(id: u64) -> Result<LedgerId, Error> {
    LedgerId::new(id).ok_or_else(|| {
        Error::Invalid(format!("ledger id {id} exceeds the maximum of {}", LedgerId::MAX))
    })
}
