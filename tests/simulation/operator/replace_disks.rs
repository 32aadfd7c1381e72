//! Replaces the disks of every bookie in turn, with `--rejoin-empty`.

use super::Operator;

pub(super) async fn run(operator: &mut Operator) {
    let mut machines: Vec<_> = operator.session.shape.bookies().collect();
    operator.plan.random.shuffle(&mut machines);
    for machine in machines {
        // The command fails for a machine on which no bookie has ever run.
        operator.bookie_on(machine).await;
        operator.wait_until_stoppable(machine).await;
        // A bookie whose disk dies does not stop cleanly.
        if operator.plan.random.u8(..4) == 0 {
            operator.shell.run(move |cluster| cluster.kill(machine, None)).await;
        }
        operator.stop(machine).await;
        operator.shell.run(move |cluster| cluster.empty_disks(machine)).await;
        operator.start(machine).await;
        operator.session.oracle.count("disks replaced");
    }
    operator.wait_until_healthy().await;
}
