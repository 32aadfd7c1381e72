//! The shares of add streams in the memory budget.

use super::*;

#[tokio::test]
async fn a_stream_that_has_used_its_share_waits_and_others_do_not() {
    let (world, writer) = (World::new().await, writer(1));
    let (outcomes, mut received) = mpsc::unbounded_channel();
    let add = async |share: &Share, ledger: u64| {
        let entry = entry(ledger, 0, &"x".repeat(SHARE_BYTES / 3));
        world.store.add_within(share, &mut vec![AddRequest::first(&writer, entry)], &outcomes).await
    };
    let flood = Share::default();
    for ledger in 1..=2 {
        add(&flood, ledger).await.unwrap();
    }
    let mut third = Box::pin(add(&flood, 3));
    assert!((&mut third).now_or_never().is_none());
    assert_eq!(add(&Share::default(), 4).now_or_never(), Some(Ok(())));
    received.recv().await.unwrap().result.unwrap();
    timeout(TIMEOUT, third).await.unwrap().unwrap();
}
