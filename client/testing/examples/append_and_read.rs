//! Appends records to a log and reads them.
#![expect(clippy::print_stdout, reason = "an example prints its steps")]

use std::error::Error;

use inkfast_testing::Cluster;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // A real program connects with `inkfast::Client::from_env()`.
    let cluster = Cluster::start(3).await?;
    let client = cluster.client().await?;
    let log = client.log("greetings");
    let writer = log.take_over().await?;

    // One at a time: each append waits until the record is durable on two of three bookies.
    for greeting in ["hello", "bonjour"] {
        let position = writer.append(greeting).await?.await?;
        println!("{greeting} is at position {position}");
    }

    // Pipelined: all are sent before the first is confirmed, which is far faster.
    let appends = writer.append_all((0..1000).map(|number| format!("greeting {number}"))).await?;
    let mut next = 0;
    for append in appends {
        next = append.await? + 1;
    }

    // Read a range of confirmed records, then tail the log for new ones.
    let mut records = log.read(1..3);
    while let Some(record) = records.next().await {
        let record = record?;
        println!("position {}: {:?}", record.position, record.bytes);
    }
    let mut tail = log.tail(next);
    writer.append("news").await?.await?;
    if let Some(news) = tail.next().await {
        println!("then came {:?}", news?.bytes);
    }

    writer.close().await?;
    cluster.stop().await;
    Ok(())
}

#[test]
fn example_runs() {
    main().unwrap();
}
