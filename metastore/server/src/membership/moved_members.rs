//! Finds members that moved while this one was down.
//!
//! A member announces its new address to the leader. If a majority has moved, there is no leader,
//! and no member knows another's new address. Each one therefore probes the addresses that it was
//! started with (`--join`).

use std::sync::Arc;

use futures::future::join_all;
use inkfast_wire::Backoff;

use crate::consensus::Consensus;
use crate::consensus::transport::{PeerTransport, WireTransport};

/// The backoff between two rounds of probes.
const BACKOFF: Backoff = Backoff::from_millis(500, 1000);

/// Looks for the other members at these addresses, until each has answered, or a leader reaches this member.
pub(crate) async fn find(
    addresses: Vec<String>,
    transport: Arc<WireTransport>,
    consensus: Consensus,
) {
    let log_end_at_start = consensus.status().log;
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
                tracing::info!(member = %id, from = member.address, to = address, "member has moved");
                transport.note_move(*id, &member.address, address);
            }
        }

        if ids_at_addresses.iter().all(Result::is_ok) {
            return;
        }
        // If the log has grown, a leader reaches this member, and replicates the members' addresses to it.
        if consensus.status().log > log_end_at_start {
            return;
        }
        backoff.wait().await;
    }
}
