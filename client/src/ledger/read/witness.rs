//! The second opinion of a tail that reads from a single bookie, or from its own rack.
//!
//! Nothing would tell such a tail that its source lags. So another bookie reports its last add confirmed, on a push
//! stream without credit.

use inkfast_protocol::messages::OpenPush;
use inkfast_protocol::tail::StreamId;
use inkfast_protocol::{BookieId, LedgerIdentity};
use inkfast_wire::Backoff;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::bookies::Connections;
use crate::bookies::push_stream::{self, PushEvents, PushStream};

/// The id of the witness's stream. The protocol's streams have higher ones.
pub(super) const STREAM: StreamId = 0;
/// The backoff before the next bookie is asked, after a stream has failed.
const BACKOFF: Backoff = Backoff::from_millis(100, 2000);

/// Follows the last add confirmed of one bookie out of a list, until it is dropped.
#[derive(Default)]
pub(super) struct Witness {
    bookies: Vec<BookieId>,
    task: JoinSet<()>,
}

impl Witness {
    /// Sets the bookies that may serve as the witness. The first bookie is used for as long as it responds.
    pub(super) fn choose_from(
        &mut self,
        bookies: Vec<BookieId>,
        connections: &Connections,
        ledger: LedgerIdentity,
        events: &mpsc::Sender<PushEvents>,
    ) {
        if self.bookies == bookies {
            return;
        }
        self.bookies = bookies.clone();
        // Dropping the old set aborts the task of the previous witness.
        self.task = JoinSet::new();

        let connections = connections.clone();
        let events = events.clone();
        self.task.spawn(async move {
            // Without credit, the bookie pushes no entries, but still reports its last add confirmed.
            let no_credit = watch::Sender::new(0);
            let mut backoff = BACKOFF;
            for bookie in bookies.into_iter().cycle() {
                let request = OpenPush {
                    ledger: ledger.id.get(),
                    creation: ledger.creation_bytes(),
                    stripes: 1,
                    ..OpenPush::default()
                };
                let stream = PushStream { id: STREAM, bookie, request };
                let credit = no_credit.subscribe();
                // This returns when the stream fails. Then the next bookie becomes the witness.
                push_stream::run(connections.clone(), stream, credit, events.clone()).await;
                backoff.wait().await;
            }
        });
    }
}
