//! Requests between members: their frames, and how they reach a member.
//!
//! Every request and every response is one frame. Only the role `metastore` may send these
//! requests.
//!
//! | frame kind | request | response |
//! |---|---|---|
//! | 16 | vote for a candidate | 24, the vote |
//! | 17 | pre-vote: as 16, but the member's vote stays as it is | 24, the vote |
//! | 18 | entries of the leader; without any, a heartbeat | 24, how many were appended |
//! | 19 | the leader transfers its leadership | 24, empty |
//! | 20 | a chunk of a snapshot | 24, empty |
//! | 21 | the end of a snapshot, which is to be installed | 24, the vote |
//! | 22 | how far the member is from others, and whether its disk is nearly full | 24, a report |
//!
//! A member may instead respond to any of them with 25 and an error text.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use inkfast_text::shell;
use inkfast_wire::{Connection, Endpoint, Error, Frame, Remote, Role, Target};
use parking_lot::Mutex;
use tokio::time::Instant;
use uuid::Uuid;

/// The shortest interval between two looks for a restored metastore.
const RESTORE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) const KIND_VOTE: u8 = 16;
pub(crate) const KIND_PRE_VOTE: u8 = 17;
pub(crate) const KIND_APPEND: u8 = 18;
pub(crate) const KIND_TRANSFER: u8 = 19;
pub(crate) const KIND_SNAPSHOT_CHUNK: u8 = 20;
pub(crate) const KIND_SNAPSHOT_END: u8 = 21;
pub(crate) const KIND_REPORT: u8 = 22;
pub(crate) const KIND_DONE: u8 = 24;
pub(crate) const KIND_REFUSED: u8 = 25;

/// Returns whether a frame is a request of another member.
pub(crate) fn is_peer_request(kind: u8) -> bool {
    (KIND_VOTE..=KIND_REPORT).contains(&kind)
}

/// Sends requests to other members. Errors are texts for logs.
#[async_trait]
pub(crate) trait PeerTransport: Send + Sync + 'static {
    /// Sends a request to the member with this id. Any other member at the address rejects it.
    async fn request(
        &self,
        id: Uuid,
        address: &str,
        frame: Frame,
        deadline: Duration,
    ) -> Result<Frame, String>;

    /// Returns the id of the member at an address. Only a metastore of this cluster answers.
    async fn identify(&self, address: &str) -> Result<Uuid, String>;
}

/// Sends requests over the network, with one connection to each member.
pub(crate) struct WireTransport {
    endpoint: Endpoint,
    remotes: Mutex<BTreeMap<Uuid, Remote>>,
    /// Members that were found at another address than the one in the membership.
    moved: Mutex<BTreeMap<Uuid, Move>>,
    /// When this member last looked for a restored metastore.
    checked_at: Mutex<Option<Instant>>,
}

/// A move that the membership does not know yet.
struct Move {
    from: String,
    to: String,
}

impl WireTransport {
    pub(crate) fn new(endpoint: Endpoint) -> Self {
        Self {
            endpoint,
            remotes: Mutex::default(),
            moved: Mutex::default(),
            checked_at: Mutex::default(),
        }
    }

    /// Sends requests for a member to the address `to` as well, as long as its address in the membership is
    /// `from`.
    pub(crate) fn note_move(&self, id: Uuid, from: &str, to: &str) {
        let moved = Move { from: from.to_owned(), to: to.to_owned() };
        self.moved.lock().insert(id, moved);
    }

    /// Returns where to look for a member with this address in the membership, the best address first.
    fn addresses(&self, id: Uuid, address: &str) -> Vec<String> {
        let moved = self.moved.lock();
        match moved.get(&id) {
            Some(Move { from, to }) if from == address => vec![to.clone(), address.to_owned()],
            Some(_) | None => vec![address.to_owned()],
        }
    }

    /// Determines whether the metastore was restored without this member. Called when another process than the
    /// expected member has refused a request.
    ///
    /// Each restore increases the metastore's generation. By connecting, this process learns the newest generation.
    /// It passes that on to its clients, which then leave this member.
    fn look_for_restore(&self, address: &str) {
        let mut checked_at = self.checked_at.lock();
        if checked_at.is_some_and(|at| at.elapsed() < RESTORE_CHECK_INTERVAL) {
            return;
        }
        *checked_at = Some(Instant::now());

        let endpoint = self.endpoint.clone();
        let address = address.to_owned();
        tokio::spawn(async move {
            // Without both generations there is nothing to compare. A later refusal repeats the check.
            let Ok(connection) = connect(&endpoint, &address).await else { return };
            let Some(own) = endpoint.own_generation() else { return };
            let Some(newer) = connection.generation() else { return };
            if newer > own {
                tracing::error!(
                    own,
                    newer,
                    "this member has data from before a restore of the metastore, which runs at {address}: \
                     stop this member, empty its directory, and start it with {join}",
                    join = shell::option("--join", &address)
                );
            }
        });
    }

    /// Returns the connection to a member, a new one if its address has changed.
    fn remote(&self, id: Uuid, address: &str) -> Remote {
        // If the member was found to have moved, these are both its new address and `address`.
        let addresses = self.addresses(id, address);
        let mut remotes = self.remotes.lock();
        if let Some(cached) = remotes.get(&id)
            && cached.target().addresses == addresses
        {
            return cached.clone();
        }

        let target = Target { role: Role::Metastore, instance: Some(id), addresses };
        let remote = Remote::new(&self.endpoint, target);
        remotes.insert(id, remote.clone());
        remote
    }
}

#[async_trait]
impl PeerTransport for WireTransport {
    async fn request(
        &self,
        id: Uuid,
        address: &str,
        frame: Frame,
        deadline: Duration,
    ) -> Result<Frame, String> {
        let answer = self.remote(id, address).request(frame, deadline).await;
        // A permanent refusal may come from a restored member, which has a new id at the old address.
        if let Err(Error::Refused { temporary: false, .. }) = &answer {
            self.look_for_restore(address);
        }
        answer.map_err(|error| error.to_string())
    }

    async fn identify(&self, address: &str) -> Result<Uuid, String> {
        let connection =
            connect(&self.endpoint, address).await.map_err(|error| error.to_string())?;
        Ok(connection.peer().instance)
    }
}

/// Connects to any member of this cluster at an address.
async fn connect(endpoint: &Endpoint, address: &str) -> Result<Connection, Error> {
    let addresses = vec![address.to_owned()];
    let target = Target { role: Role::Metastore, instance: None, addresses };
    Remote::new(endpoint, target).connection().await
}
