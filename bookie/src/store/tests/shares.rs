//! The shares of add streams in a store.

use super::*;

#[tokio::test]
async fn a_stream_that_has_used_its_share_waits_and_others_do_not() {
    let (world, writer) = (World::new().await, writer(1));
    let (outcomes, mut received) = mpsc::unbounded_channel();
    let add = async |share: &mut Share, ledger: u64| {
        let entry = entry(ledger, 0, &"x".repeat(FIRST_SHARE_BYTES / 3));
        world.store.add_within(share, &mut vec![AddRequest::first(&writer, entry)], &outcomes).await
    };
    let mut flood = Share::default();
    for ledger in 1..=2 {
        add(&mut flood, ledger).await.unwrap();
    }
    assert!(!flood.is_limiting());
    let mut third = Box::pin(add(&mut flood, 3));
    assert!((&mut third).now_or_never().is_none());
    assert_eq!(add(&mut Share::default(), 4).now_or_never(), Some(Ok(())));
    received.recv().await.unwrap().result.unwrap();
    timeout(TIMEOUT, third).await.unwrap().unwrap();
    assert!(flood.is_limiting());
}

#[tokio::test]
async fn an_entry_that_exceeds_the_share_takes_all_of_it() {
    let large = [AddRequest::first(&writer(1), entry(1, 0, &"x".repeat(2000)))];
    let small = [AddRequest::first(&writer(1), entry(1, 1, "x"))];
    let mut share = Share::default();
    let permit = share.take(&large, 1000).now_or_never().unwrap();
    assert!(share.take(&small, 1000).now_or_never().is_none());
    drop(permit);
    assert!(share.take(&small, 1000).now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn the_share_grows_on_a_fast_disk() {
    let world = World::new().await;
    let writer = writer(1);
    for id in 0..140 {
        let bytes = if id % 32 == 0 { 200_000 } else { 1 };
        world.add(&writer, &entry(1, id, &"x".repeat(bytes))).await.unwrap();
    }
    assert_eq!(world.store.share_bytes(), share_size::SHARE_BYTES_MAX);
}
