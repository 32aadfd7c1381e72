//! A writer looks whether its log is its own while the log continues in another ledger.

use futures::future::join3;
use inkfast::LogOptions;

use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};

#[test]
fn a_log_is_current_while_it_is_rolled() {
    simulate("regressions::roll::a_log_is_current_while_it_is_rolled", || {
        let (mut scenario, [client]) = Scenario::start(3);
        // So that a roll can overtake a read.
        scenario.cluster.change_link(client, METASTORE, |link| {
            (link.late_ms_max, link.lost_per_mille) = (50, 100);
        });
        let options = LogOptions::default().with_segment_bytes(1000);
        let log = scenario.client(client).log("orders").with_options(options);
        let written = scenario.begin(client, async move {
            let writer = log.take_over().await.unwrap();
            let write = async {
                for _ in 0..500 {
                    writer.append(vec![7; 500]).await.unwrap().await.unwrap();
                }
            };
            let look = async { while writer.ensure_linearizable().await.unwrap() < 500 {} };
            #[expect(
                deprecated,
                reason = "it does not wait for the appends, so it meets more rolls"
            )]
            let look_at_once = async { while writer.current().await.unwrap() < 500 {} };
            join3(write, look, look_at_once).await;
            log.info().await.unwrap().segments
        });
        let segments = scenario.finish(written);
        assert!(segments > 10, "only {segments} segments");
    });
}
