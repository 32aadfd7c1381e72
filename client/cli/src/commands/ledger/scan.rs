//! The scan of all ledgers with their writers, for the commands that list or recover many.

use std::pin::Pin;

use futures::future::ready;
use futures::stream::{Stream, StreamExt, TryStreamExt};
use inkfast::internal::Permissions;
use inkfast::ledger::LedgerMetadata;
use inkfast::{Client, Error};
use inkfast_catalog::CatalogError;
use inkfast_catalog::access::{Right, Subject};
use inkfast_control::writers::{Writer, WriterQuery};

use crate::advice::{LOOKUP_TIMEOUT, for_advice};
use crate::output::note;

/// How many ledgers the bookies are asked about at once.
const PAGE_LEDGERS: usize = 4096;

pub(super) struct Scan<'a> {
    client: &'a Client,
    pages: Pin<Box<dyn Stream<Item = Result<Vec<LedgerMetadata>, Error>> + Send + 'a>>,
    writers: WriterQuery<'a>,
}

impl<'a> Scan<'a> {
    /// Begins a scan of the ledgers that `is_wanted`. It warns about those whose metadata cannot be decoded, and continues.
    pub(super) fn new(
        client: &'a Client,
        namespace: Option<&str>,
        is_wanted: impl Fn(&LedgerMetadata) -> bool + Send + 'a,
    ) -> Self {
        let ledgers = client.catalog().ledgers(namespace).filter_map(move |listed| {
            ready(match listed {
                Ok(metadata) => is_wanted(&metadata).then_some(Ok(metadata)),
                Err(error @ CatalogError::Corrupt { .. }) => {
                    note(format_args!("warning: skipping a ledger: {error}"));
                    None
                }
                Err(error) => Some(Err(Error::from(error))),
            })
        });
        let pages = ledgers.try_chunks(PAGE_LEDGERS).map_err(|failed| failed.1).boxed();
        Self { client, pages, writers: WriterQuery::new(client, LOOKUP_TIMEOUT) }
    }

    /// Returns the next ledgers in the order of their ids, each with its writer unless it is closed.
    pub(super) async fn next_page(
        &mut self,
    ) -> Result<Option<Vec<(LedgerMetadata, Option<Writer>)>>, Error> {
        let Some(page) = self.pages.try_next().await? else {
            self.client.catalog().check_not_rolled_back().await?;
            return Ok(None);
        };
        let roster = self.client.catalog().roster().await?;
        let mut writers = self.writers.writers(&roster, &page).await;
        let with_writer = |metadata: LedgerMetadata| {
            let writer = writers.remove(&metadata.ledger);
            (metadata, writer)
        };
        Ok(Some(page.into_iter().map(with_writer).collect()))
    }
}

/// Returns why the client has none of some rights on a namespace, if that is known. A scan omits what it may not read.
pub(super) async fn denial(
    client: &Client,
    namespace: Option<&str>,
    rights: &[Right],
) -> Option<Error> {
    let subject = Subject::Namespace(namespace?.to_owned());
    for_advice(Permissions::read(client)).await?.check_any(rights, &subject).err()
}

/// Warns if a namespace has no ledger at all, because its name may be mistyped.
pub(super) async fn warn_of_empty_namespace(client: &Client, namespace: Option<&str>) {
    let Some(namespace) = namespace else { return };
    if for_advice(client.catalog().has_ledgers(namespace)).await == Some(false) {
        note(format_args!(
            "warning: the namespace {namespace:?} has no ledgers: `inkfast ledger list` shows the namespace of each ledger"
        ));
    }
}
