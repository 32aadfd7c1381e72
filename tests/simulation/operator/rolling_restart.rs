//! Restarts every server in turn, as for an upgrade.

use super::Operator;

pub(super) async fn run(operator: &mut Operator) {
    for server in operator.session.shape.servers() {
        operator.wait_until_stoppable(server).await;
        operator.stop(server).await;
        operator.start(server).await;
        operator.session.oracle.count("servers restarted in turn");
    }
}
