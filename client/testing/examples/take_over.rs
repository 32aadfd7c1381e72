//! A second writer takes over a log from the first, which may still be alive.
#![expect(clippy::print_stdout, reason = "an example prints its steps")]

use std::error::Error;

use inkfast_testing::Cluster;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let cluster = Cluster::start(3).await?;

    // The first writer appends ten numbers and then appears to have crashed.
    let first = cluster.client().await?.log("numbers").take_over().await?;
    for number in 0..10 {
        first.append(number.to_string()).await?.await?;
    }

    // The second writer needs neither a lock nor a timeout: it fences the first writer before it determines the
    // last record.
    let log = cluster.client().await?.log("numbers");
    let second = log.take_over().await?;
    let next = second.ensure_linearizable().await?;
    println!("the second writer continues at position {next}, with epoch {}", second.epoch());
    second.append("10").await?.await?;

    // The first writer was only slow. None of its appends can be confirmed any more.
    let late = match first.append("ten").await {
        Ok(append) => append.await,
        Err(error) => Err(error),
    };
    match late {
        Err(error) if error.is_fenced() => println!("the first writer fails: {error}"),
        other => return Err(format!("the first writer was not fenced: {other:?}").into()),
    }

    let mut records = log.read(..);
    let mut expected = 0;
    while let Some(record) = records.next().await {
        assert_eq!(record?.bytes, expected.to_string());
        expected += 1;
    }
    assert_eq!(expected, 11);
    second.close().await?;
    cluster.stop().await;
    Ok(())
}

#[test]
fn example_runs() {
    main().unwrap();
}
