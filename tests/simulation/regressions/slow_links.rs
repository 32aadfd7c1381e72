//! A client with the default settings appends more than its link carries.

use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::try_join_all;
use inkfast::{Budgets, Client, Config, Deadlines, Error, LogOptions, LogWriter, Replication};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::process::simulate;
use crate::scenario::Scenario;
use crate::world::{LinkFaults, elapsed};

const MIB: usize = 1 << 20;
/// The bytes per second of one Mbit/s.
const MBIT: u64 = 125_000;

/// Three bookies, and a client that has taken over two logs.
struct Setup {
    scenario: Scenario,
    client: usize,
    connected: Client,
    bulk: Arc<LogWriter>,
    quiet: Arc<LogWriter>,
}

impl Setup {
    fn new(options: LogOptions) -> Self {
        let (mut scenario, [client]) = Scenario::start_after(1, 3, |cluster| {
            for disk in cluster.disks() {
                disk.set_capacity_bytes(Some(1024 * MIB));
            }
        });
        let config = scenario.cluster.client_config(client);
        let config =
            Config { deadlines: Deadlines::default(), budgets: Budgets::default(), ..config };
        let writers = scenario.begin(client, async move {
            let client = Client::connect(config).await.unwrap();
            let bulk = client.log("bulk").with_options(options).take_over().await.unwrap();
            let quiet = client.log("quiet").take_over().await.unwrap();
            (client, Arc::new(bulk), Arc::new(quiet))
        });
        let (connected, bulk, quiet) = scenario.finish(writers);
        Self { scenario, client, connected, bulk, quiet }
    }

    fn first_bookie(&self) -> usize {
        self.scenario.cluster.shape.bookies().start
    }

    fn begin_import(&self, count: usize, record_bytes: usize) -> JoinHandle<Result<u64, Error>> {
        let bulk = Arc::clone(&self.bulk);
        self.scenario.begin(self.client, async move {
            drop(bulk.append_all((0..count).map(|number| record(number, record_bytes))).await?);
            bulk.close().await
        })
    }

    /// Appends to the quiet log until the other one has ended, and checks that no append waits for long.
    fn append_quietly(&mut self) {
        let (bulk, quiet) = (Arc::clone(&self.bulk), Arc::clone(&self.quiet));
        let appends = self.scenario.begin(self.client, async move {
            let mut longest = Duration::ZERO;
            while !bulk.is_closed() {
                let since = elapsed();
                quiet.append("quiet").await.unwrap().await.unwrap();
                longest = longest.max(elapsed() - since);
                sleep(Duration::from_millis(100)).await;
            }
            longest
        });
        let longest = self.scenario.finish(appends);
        assert!(longest < Duration::from_secs(3), "the quiet log has waited {longest:?}");
        assert_eq!(self.quiet.status().bookie_failures, 0);
    }

    /// Checks that an import runs at the link's rate, sends its records once, and loses no bookie.
    fn import_at(mut self, mbit: u64, count: usize, record_bytes: usize) {
        self.scenario.cluster.limit_link(self.client, Some(mbit * MBIT));
        let since = elapsed();
        let import = self.begin_import(count, record_bytes);
        self.append_quietly();
        assert_eq!(self.scenario.finish(import).unwrap(), count as u64);
        let seconds = (elapsed() - since).as_secs_f64();
        self.scenario.run_for(3);

        let necessary = (3 * count * record_bytes) as f64;
        let sent = self.scenario.cluster.sent_bytes(self.client) as f64 / necessary;
        let took = seconds / (necessary / (mbit * MBIT) as f64);
        assert_eq!(self.bulk.status().bookie_failures, 0);
        assert!(
            (1.0..1.2).contains(&sent) && took < 1.25,
            "{sent} of the bytes, {took} of the time"
        );

        self.scenario.cluster.limit_link(self.client, None);
        let log = self.bulk.log().clone();
        let read = async move { log.read(..).try_collect::<Vec<_>>().await };
        let records = self.scenario.finish(self.scenario.begin(self.client, read)).unwrap();
        let expected = (0..count).map(|number| record(number, record_bytes));
        assert!(records.iter().map(|record| record.bytes.to_vec()).eq(expected));
    }

    /// Returns how long the writer keeps a bookie whose link has this rate, while the others keep up with 1 MB/s.
    fn time_to_leave(mut self, bytes_per_second: u64) -> Duration {
        let slow_down = |link: &mut LinkFaults| link.bytes_per_second = Some(bytes_per_second);
        self.scenario.cluster.change_link(self.client, self.first_bookie(), slow_down);
        let bulk = Arc::clone(&self.bulk);
        let appends = self.scenario.begin(self.client, async move {
            let since = elapsed();
            while bulk.status().bookie_failures == 0 {
                drop(bulk.append(record(0, 10_000)).await.unwrap());
                sleep(Duration::from_millis(10)).await;
            }
            elapsed() - since
        });
        self.scenario.finish(appends)
    }
}

fn record(number: usize, bytes: usize) -> Vec<u8> {
    let mut record = vec![0; bytes];
    fastrand::Rng::with_seed(number as u64).fill(&mut record);
    record
}

fn waiting_for_all() -> LogOptions {
    LogOptions::default().with_replication(Replication::new(3, 3, 3).unwrap())
}

/// The records take longer than the `close` deadline, and the log rolls meanwhile.
#[test]
fn an_import_fills_the_link() {
    simulate("regressions::slow_links::an_import_fills_the_link", || {
        let options = LogOptions::default().with_segment_bytes(6 << 20);
        Setup::new(options).import_at(5, 14_000, 1024);
    });
}

#[test]
fn many_logs_share_the_link() {
    simulate("regressions::slow_links::many_logs_share_the_link", || {
        let mut setup = Setup::new(LogOptions::default());
        let client = setup.connected.clone();
        let takeovers = setup.scenario.begin(setup.client, async move {
            let logs: Vec<_> =
                (0..100).map(|number| client.log(&format!("log-{number}"))).collect();
            try_join_all(logs.iter().map(|log| log.take_over())).await.unwrap()
        });
        let writers = setup.scenario.finish(takeovers);

        setup.scenario.cluster.limit_link(setup.client, Some(5 * MBIT));
        let bulk = Arc::clone(&setup.bulk);
        let import = setup.scenario.begin(setup.client, async move {
            for writer in &writers {
                drop(writer.append_all((0..10).map(|number| record(number, 8192))).await.unwrap());
            }
            try_join_all(writers.iter().map(LogWriter::flush)).await.unwrap();
            bulk.close().await.unwrap();
            writers.iter().map(|writer| writer.status().bookie_failures).sum::<u64>()
        });
        setup.append_quietly();
        assert_eq!(setup.scenario.finish(import), 0);
    });
}

/// Congestion control gives the distant bookie less of the link.
#[test]
fn a_distant_bookie_keeps_up_on_a_shared_link() {
    simulate("regressions::slow_links::a_distant_bookie_keeps_up_on_a_shared_link", || {
        let setup = Setup::new(waiting_for_all());
        setup
            .scenario
            .cluster
            .change_link(setup.first_bookie(), setup.client, |link| link.distance_ms = 40);
        setup.import_at(10, 256, 64 << 10);
    });
}

/// The record takes longer than a ledger may go without a confirmation.
#[test]
fn the_largest_record_is_sent_once() {
    simulate("regressions::slow_links::the_largest_record_is_sent_once", || {
        Setup::new(LogOptions::default()).import_at(20, 1, 16 * MIB);
    });
}

#[test]
fn a_record_that_takes_too_long_names_the_setting() {
    simulate("regressions::slow_links::a_record_that_takes_too_long_names_the_setting", || {
        let mut setup = Setup::new(LogOptions::default());
        setup.scenario.cluster.limit_link(setup.client, Some(5 * MBIT));
        let since = elapsed();
        let import = setup.begin_import(1, 16 * MIB);
        setup.append_quietly();
        let error = setup.scenario.finish(import).unwrap_err().to_string();
        assert!(error.contains("too slow") && error.contains("`deadlines.quorum`"), "{error}");
        assert!((30..36).contains(&(elapsed() - since).as_secs()));
    });
}

/// At a fifth of the rate, the bookie is 3 s behind after 3.75 s.
#[test]
fn a_bookie_that_falls_behind_is_left() {
    simulate("regressions::slow_links::a_bookie_that_falls_behind_is_left", || {
        let kept = Setup::new(LogOptions::default()).time_to_leave(200_000);
        assert!((3000..4400).contains(&kept.as_millis()), "{kept:?}");
    });
}

#[test]
fn a_bookie_that_holds_up_all_confirmations_is_left() {
    simulate("regressions::slow_links::a_bookie_that_holds_up_all_confirmations_is_left", || {
        let kept = Setup::new(waiting_for_all()).time_to_leave(200_000);
        assert!((3000..4400).contains(&kept.as_millis()), "{kept:?}");
    });
}

#[test]
fn a_silent_bookie_is_left_on_a_full_link() {
    simulate("regressions::slow_links::a_silent_bookie_is_left_on_a_full_link", || {
        let mut setup = Setup::new(LogOptions::default());
        setup.scenario.cluster.limit_link(setup.client, Some(10 * MBIT));
        let import = setup.begin_import(1, 4 * MIB);
        setup.scenario.run_for(2);
        setup.scenario.cut(setup.client, setup.first_bookie(), true);
        setup.scenario.cluster.run_for(Duration::from_millis(3100));
        let bulk = Arc::clone(&setup.bulk);
        let status = setup.scenario.begin(setup.client, async move { bulk.status() });
        assert_eq!(setup.scenario.finish(status).missing_bookies, 1);
        assert_eq!(setup.scenario.finish(import).unwrap(), 1);
    });
}
