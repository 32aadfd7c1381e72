//! Finds members that moved while this one was down.
//!
//! A member announces its new address to the leader. If a majority has moved, there is no leader,
//! and no member knows another's new address. Each one therefore probes the addresses that it was
//! started with (`--join`).

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use inkfast_wire::Backoff;

use crate::consensus::Consensus;
use crate::consensus::transport::{PeerTransport, WireTransport};

/// The backoff between two rounds of probes.
const BACKOFF: Backoff = Backoff::from_millis(500, 1000);

/// Looks for the other members at these addresses, until there is a leader.
pub(crate) async fn find(
    addresses: Vec<String>,
    transport: Arc<WireTransport>,
    consensus: Consensus,
) {
    let log_end_at_start = consensus.status().log;
    let mut logged_moves = BTreeSet::new();
    let mut backoff = BACKOFF;
    loop {
        let members = consensus.status().members;
        let ids_at_addresses =
            join_all(addresses.iter().map(|address| transport.identify(address))).await;
        for (id, address) in ids_at_addresses.iter().zip(&addresses) {
            // An address at which no member has responded is probed again in the next round.
            let Ok(id) = id else { continue };
            let member = members.iter().find(|member| member.id == *id);
            if let Some(member) = member.filter(|member| member.address != *address) {
                if logged_moves.insert((*id, address)) {
                    tracing::info!(member = %id, from = member.address, to = address, "member has moved");
                }
                // The listed address is still tried too, so a move that only stale DNS suggests does no harm.
                transport.note_move(*id, &member.address, address);
            }
        }

        // Responses alone do not end the search: while DNS is stale, they may come from the wrong members.
        if ids_at_addresses.iter().all(Result::is_ok) && consensus.status().leader.is_some() {
            return;
        }
        // If the log has grown, a leader reaches this member, and replicates the members' addresses to it.
        if consensus.status().log > log_end_at_start {
            return;
        }
        backoff.wait().await;
    }
}
