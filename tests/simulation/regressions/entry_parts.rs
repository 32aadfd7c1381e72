//! A client announces large entries to a bookie, and then sends their parts slowly or not at all.

use std::time::Duration;

use futures::future::select_all;
use inkfast::{PAYLOAD_BYTES_MAX, Replication};
use inkfast_protocol::Refusal;
use inkfast_protocol::messages::{
    FragmentDescriptor, OpenSession, encode_number, encode_session, kind,
};
use inkfast_wire::{Connection, Endpoint, Frame, Remote, Role, Stream, Target};
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use crate::process::simulate;
use crate::scenario::Scenario;

/// Begins one of the largest entries on each of several streams, and sends a part of each per second. Returns the
/// first refusal, if there is one within a minute.
fn first_refusal(streams: usize, part_bytes: usize) -> Option<String> {
    let (mut scenario, [machine]) = Scenario::start(1);
    let ledger = scenario.create_ledger(machine, Replication::new(1, 1, 1).unwrap());
    let client = scenario.client(machine);
    let config = scenario.cluster.client_config(machine);
    let addresses = vec![scenario.cluster.address(1)];
    scenario.finish(scenario.begin(machine, async move {
        let metadata = client.ledger_metadata(ledger).await.unwrap();
        let open = OpenSession {
            ledger: ledger.get(),
            writer: Some(metadata.writer.0.as_bytes().to_vec()),
            fragment: Some(FragmentDescriptor::new(metadata.replication, metadata.last_fragment())),
            resumes_at: Some(0),
            ..OpenSession::default()
        };
        let endpoint = Endpoint::client(&config.net, &config.identity, Uuid::new_v4(), None);
        let target = Target { role: Role::Bookie, instance: None, addresses };
        let remote = Remote::new(&endpoint.unwrap(), target);
        let connection = remote.connection().await.unwrap();

        let send = |_| Box::pin(send_until_refused(&connection, &open, part_bytes));
        let refused = timeout(Duration::from_secs(60), select_all((0..streams).map(send))).await;
        refused.ok().map(|(refusal, _index, _others)| refusal.to_string())
    }))
}

async fn send_until_refused(
    connection: &Connection,
    open: &OpenSession,
    part_bytes: usize,
) -> Refusal {
    let Stream { mut sender, mut receiver } = connection.open_stream().await.unwrap();
    let length = encode_number(PAYLOAD_BYTES_MAX as u64);
    for frame in [
        Frame::message(kind::OPEN_SESSION, open),
        Frame { kind: kind::SESSION, body: encode_session(0).to_vec().into() },
        Frame { kind: kind::LARGE_ENTRY, body: length.to_vec().into() },
    ] {
        sender.send(&frame).await.unwrap();
    }

    let part = Frame { kind: kind::ENTRY_PART, body: vec![7; part_bytes].into() };
    // A bookie that refuses the stream stops reading it, so sending fails.
    while sender.send(&part).await.is_ok() {
        sleep(Duration::from_secs(1)).await;
    }
    let response = receiver.next().await.unwrap().unwrap();
    assert_eq!(response.kind, kind::REFUSED);
    Refusal::from_message(response.decode().unwrap())
}

#[test]
fn an_entry_whose_parts_trickle_is_refused() {
    simulate("regressions::entry_parts::an_entry_whose_parts_trickle_is_refused", || {
        let refusal = first_refusal(1, 100).expect("the bookie keeps the entry");
        assert!(refusal.contains("timed out"), "{refusal}");
    });
}

/// Sixteen of the entries take all memory that the client's certificate has for them.
#[test]
fn incomplete_entries_have_a_budget() {
    simulate("regressions::entry_parts::incomplete_entries_have_a_budget", || {
        let refusal = first_refusal(17, 16 << 10).expect("the bookie keeps all entries");
        assert!(refusal.contains("waiting for memory"), "{refusal}");
    });
}
