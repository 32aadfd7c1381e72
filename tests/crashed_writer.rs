//! Writers that crash just after a confirmation, before they have told the bookies of it.

use inkfast::ledger::LedgerId;
use inkfast::{Client, Config};

/// Appends `count` entries to a new ledger, and crashes. Readers do not see the last entry, although it is confirmed.
pub(crate) fn of_ledger(
    config: Config,
    options: inkfast::ledger::CreateOptions,
    count: u64,
) -> LedgerId {
    crash_after(config, async move |client| {
        let writer = client.create_ledger(options).await.unwrap();
        for entry in 0..count {
            writer.append(format!("line {entry}\n")).await.unwrap().await.unwrap();
        }
        (writer.id(), writer)
    })
}

/// Does the same with a log.
pub(crate) fn of_log(config: Config, log: &str, count: u64) {
    crash_after(config, async move |client| {
        let writer = client.log(log).take_over().await.unwrap();
        for record in 0..count {
            writer.append(format!("line {record}\n")).await.unwrap().await.unwrap();
        }
        ((), writer)
    });
}

/// Runs `write` on a runtime whose tasks stop at the moment when it returns its result and its writer.
fn crash_after<T: Send, W>(config: Config, write: impl AsyncFnOnce(&Client) -> (T, W) + Send) -> T {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let client = runtime.block_on(Client::connect(config)).unwrap();
        let (result, _writer) = runtime.block_on(write(&client));
        drop(runtime);
        result
    };
    std::thread::scope(|scope| scope.spawn(run).join().unwrap())
}
