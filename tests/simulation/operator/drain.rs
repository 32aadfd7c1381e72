//! Drains a bookie. Then either stops the drain, or decommissions the bookie and starts a new one on its machine.

use std::time::Duration;

use inkfast::ledger::BookieId;
use inkfast_catalog::Catalog;
use tokio::time::sleep;

use super::{Operator, retry};

/// How often the command reads the progress of a drain.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// How long a decommissioned bookie has to come back.
const REBOOT_TIME: Duration = Duration::from_secs(3);

pub(super) async fn run(operator: &mut Operator) {
    let machine = operator.plan.random.usize(operator.session.shape.bookies());
    let bookie = operator.bookie_on(machine).await;
    let catalog = Catalog::new(operator.store.clone());
    operator.wait_until_healthy().await;
    retry(|| catalog.set_drained(bookie, true)).await;
    wait_until_drained(&catalog, bookie).await;
    if operator.plan.random.u8(..3) == 0 {
        retry(|| catalog.set_drained(bookie, false)).await;
        return operator.session.oracle.count("drains stopped");
    }
    loop {
        operator.stop(machine).await;
        while retry(|| catalog.registration(bookie)).await.is_some() {
            sleep(PROGRESS_INTERVAL).await;
        }
        if retry(|| catalog.all_ledgers_of(bookie)).await.is_empty() {
            break;
        }
        // A client has placed a ledger there before it knew of the drain.
        operator.start(machine).await;
        wait_until_drained(&catalog, bookie).await;
    }
    retry(|| catalog.remove_bookie(bookie)).await;
    // The machine reboots before it is wiped.
    operator.start(machine).await;
    sleep(REBOOT_TIME).await;
    if retry(|| catalog.bookies()).await.contains(&bookie) {
        operator.session.oracle.violation(format!("the decommissioned bookie {bookie} is back"));
    }
    operator.stop(machine).await;
    operator.shell.run(move |cluster| cluster.empty_disks(machine)).await;
    operator.start(machine).await;
    operator.session.oracle.count("bookies decommissioned");
}

async fn wait_until_drained(catalog: &Catalog, bookie: BookieId) {
    loop {
        sleep(PROGRESS_INTERVAL).await;
        let ledgers = retry(|| catalog.all_ledgers_of(bookie)).await;
        tracing::info!(target: "fault", %bookie, ?ledgers, "the operator waits for a drain");
        if ledgers.is_empty() {
            return;
        }
    }
}
