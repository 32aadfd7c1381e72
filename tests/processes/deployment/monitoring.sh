# Watches the runbook's cluster with Chromium and Prometheus: while it is healthy, during faults, and afterwards.
source "$lib/machines.bash"
source "$lib/console.bash"
source "$lib/prometheus.bash"

deploy_with_archive
step "the network gets the console only if the operator asks for it"
for url in n1:7100/ n1:7100/status n1:7101/status; do
    [ "$(curl -sSo /dev/null -w '%{http_code}' "http://$url")" = 403 ] || fail "$url is served to another machine"
done
for machine in n1 n2 n3; do
    on $machine sed -i '1i http_console = true' /etc/inkfast/metastore.toml /etc/inkfast/bookie.toml
    ssh $machine systemctl restart inkfast-metastore inkfast-bookie
    inkfast status --wait 1m
done

start_writers
echo "$secret" | inkfast log write payroll
start_prometheus
expect_no_alerts
for daemon in n{1,2,3}:{7100,7101}; do
    expect_healthy_console $daemon
    expect_no_local_records $daemon
done
expect_log_without_records n1:7100

step "kill a bookie"
ssh n2 systemctl kill inkfast-bookie
expect_alerts InkfastServerDown InkfastProblems InkfastTooFewBookies
# A visit during the fault must not freeze this bookie's gauges.
expect_problem_in_console n1:7101 n2:7001

step "kill both followers"
leader=$(inkfast metastore status | sed -n '/leader/s/.*\(n[123]\):7000.*/\1/p' | head -1)
[ -n "$leader" ] || fail "the metastore has no leader"
for machine in n1 n2 n3; do [ $machine = "$leader" ] || ssh $machine systemctl kill inkfast-metastore; done
expect_alerts InkfastNoLeader

step "start all daemons again"
for machine in n1 n2 n3; do ssh $machine systemctl start --no-block inkfast-metastore inkfast-bookie; done
expect_no_alerts
expect_healthy_console "$leader:7100"
verify_writers
