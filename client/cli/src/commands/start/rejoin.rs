//! `inkfast start bookie --rejoin-empty`: which bookie the empty directories belong to.

use std::net::SocketAddr;
use std::sync::Arc;

use inkfast::BookieId;
use inkfast_bookie::{Config, Options};
use inkfast_catalog::Catalog;
use inkfast_metastore::validation::check_address;
use inkfast_metastore::{DEFAULT_TIMEOUT, RemoteMetastore};
use uuid::Uuid;

use crate::commands::bookie::resolve;
use crate::config::endpoint_of;
use crate::error::CommandError;

/// The bookie that has lost its directories.
#[derive(Clone)]
pub(super) enum LostBookie {
    Id(BookieId),
    Address(String),
}

impl LostBookie {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if let Ok(id) = Uuid::parse_str(text) {
            return Ok(Self::Id(BookieId(id)));
        }
        let expected = |_| "expected a bookie's id, or its address as host:port".to_owned();
        check_address(text).map(|()| Self::Address(text.to_owned())).map_err(expected)
    }

    /// Sets which bookie is replaced. Waits for the metastore to look up the address of another machine.
    pub(super) async fn apply(
        self,
        config: Config,
        options: Options,
    ) -> Result<(Config, Options), CommandError> {
        let id = match self {
            Self::Id(id) => id,
            Self::Address(address) if is_own(&config, &address) => {
                return Ok((config, options.with_rejoins_in_place(true)));
            }
            Self::Address(address) => look_up(&config, &address).await?,
        };
        Ok((Config { rejoin_empty: Some(id), ..config }, options))
    }
}

/// Returns whether the bookie will register this address.
fn is_own(config: &Config, address: &str) -> bool {
    let listen = config.listen.parse::<SocketAddr>().ok().filter(|it| it.port() != 0);
    match &config.advertise[..] {
        [] => listen.is_some_and(|listen| listen.to_string() == address),
        advertised => advertised.iter().any(|own| own == address),
    }
}

async fn look_up(config: &Config, address: &str) -> Result<BookieId, CommandError> {
    let endpoint = endpoint_of(&config.net, &config.identity)?;
    let store =
        Arc::new(RemoteMetastore::new(&endpoint, config.metastore.clone(), DEFAULT_TIMEOUT));
    loop {
        store.wait_until_available().await.map_err(inkfast::Error::from)?;
        match resolve(&Catalog::new(Arc::clone(&store) as _), address).await {
            Err(CommandError::Client(error)) if error.is_metastore_unavailable() => {}
            found => return found,
        }
    }
}
