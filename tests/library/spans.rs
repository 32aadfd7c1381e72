//! What a program sees of an append that traces where its time goes.

use crate::events::Recorder;
use crate::start;

#[tokio::test(flavor = "multi_thread")]
async fn the_span_of_an_append_shows_when_each_bookie_had_it() {
    let recorder = Recorder::start();
    let (cluster, client) = start(3).await;
    let writer = client.log("orders").take_over().await.unwrap();
    let request = tracing::info_span!("request");
    let append = request.in_scope(|| writer.try_append("first")).unwrap();
    append.await.unwrap();
    writer.close().await.unwrap();
    let seen = recorder.seen();
    assert_eq!(seen[..2], ["begin bytes=5", "event message=sending"]);
    let on_disk = seen.iter().filter(|line| line.starts_with("event message=on disk bookie="));
    assert_eq!(on_disk.count(), 2, "{seen:?}");
    assert_eq!(seen.last().unwrap(), "end", "{seen:?}");
    cluster.stop().await;
}
