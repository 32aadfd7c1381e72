//! `inkfast start bookie --rejoin-empty`: which bookie the empty directories belong to.

use std::sync::Arc;

use inkfast::ledger::BookieId;
use inkfast_bookie::{Config, Options};
use inkfast_catalog::Catalog;
use inkfast_metastore::validation::check_address;
use inkfast_metastore::{DEFAULT_TIMEOUT, RemoteMetastore};
use uuid::Uuid;

use crate::commands::bookie_names::resolve;
use crate::config::endpoint_of;
use crate::error::CommandError;
use crate::output::note;

/// The bookie that has lost its directories.
#[derive(Clone)]
pub(crate) enum LostBookie {
    Id(BookieId),
    Address(String),
}

impl LostBookie {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if let Ok(id) = Uuid::parse_str(text) {
            return Ok(Self::Id(BookieId(id)));
        }
        let expected = |_| "expected a bookie's id, or its address as host:port".to_owned();
        check_address(text).map(|()| Self::Address(text.to_owned())).map_err(expected)
    }

    /// Sets which bookie is replaced: by default the one at the same address. Waits for the metastore to look up the
    /// address of another machine.
    /// `lost` is the value of `--rejoin-empty`, and `None` if the flag was passed without one.
    pub(super) async fn apply(
        lost: Option<Self>,
        config: Config,
        options: Options,
    ) -> Result<(Config, Options), CommandError> {
        let own_addresses = config.own_addresses();
        let lost_id = match lost {
            Some(Self::Id(lost_id)) => lost_id,
            Some(Self::Address(address)) if !own_addresses.contains(&address) => {
                note(format_args!(
                    "warning: {address} is not this bookie's address, so it takes the identity of the bookie that ran \
                     there; if that is another machine with intact disks, stop now and omit the address"
                ));
                look_up(&config, &address).await?
            }
            None if own_addresses.is_empty() => {
                let why = "--rejoin-empty needs the bookie's id or last address, unless there is --advertise or \
                           --listen has an IP address and a port";
                return Err(CommandError::Usage(why.to_owned()));
            }
            // The lost bookie had this bookie's own address.
            Some(Self::Address(_)) | None => {
                return Ok((config, Options { rejoins_in_place: true, ..options }));
            }
        };
        Ok((Config { rejoin_empty: Some(lost_id), ..config }, options))
    }
}

/// Returns the bookie that ran at an address. Retries for as long as the metastore is unavailable.
async fn look_up(config: &Config, address: &str) -> Result<BookieId, CommandError> {
    let endpoint = endpoint_of(&config.net, &config.identity)?;
    let store =
        Arc::new(RemoteMetastore::new(&endpoint, config.metastore.clone(), DEFAULT_TIMEOUT));
    loop {
        store.wait_until_available().await.map_err(inkfast::Error::from)?;
        match resolve(&Catalog::new(Arc::clone(&store) as _), address).await {
            // The metastore has become unavailable again since the wait.
            Err(CommandError::Client(error)) if error.is_metastore_unavailable() => {}
            outcome => return outcome,
        }
    }
}
