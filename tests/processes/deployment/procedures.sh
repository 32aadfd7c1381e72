# Deploys the runbook's cluster, and performs every procedure under load. The argument is the signal that stops the
# daemons: TERM or KILL.
stop_signal=$1
source "$lib/machines.bash"

certificate_expiry() {
    curl -fsS "http://$1/metrics" | grep ^inkfast_certificate_end_timestamp_seconds
}

has_new_certificate() {
    local now
    now=$(certificate_expiry "$1") && [ "$now" != "${expiries[$1]}" ]
}

deploy
start_writers
follow first-week.md "Back up"

follow first-week.md "Rolling restart"
expect_progress

declare -A expiries
for daemon in n{1,2,3}:{7100,7101}; do expiries[$daemon]=$(certificate_expiry $daemon); done
follow first-week.md "Renew the certificates"
for daemon in "${!expiries[@]}"; do await "$daemon uses its new certificate" has_new_certificate "$daemon"; done
for number in 1 2 3; do follow certificates.md "CA rotation" $number; done

# With KILL, the failure comes before the procedure.
[ "$stop_signal" = TERM ] || ssh n2 systemctl kill inkfast-bookie
follow first-week.md "Replace a disk"
expect_progress

[ "$stop_signal" = KILL ] || follow first-week.md "Replace a machine" 1
destroy_host n3
install_machine n3
follow first-week.md "Replace a machine" 2
expect_progress

step "add a bookie"
install_machine n4
mkdir n4
sed '/^metastore/!s/n3/n4/' n3/bookie.toml >n4/bookie.toml
configure_machine n4
ssh n4 systemctl enable --now inkfast-bookie
follow maintenance.md "Drain or decommission a bookie"

step "start the decommissioned bookie"
if ssh n3 systemctl start inkfast-bookie; then fail "the decommissioned bookie has started"; fi
ssh n3 'grep -qx "RestartPreventExitStatus=$(</run/inkfast-bookie.exit)" /etc/systemd/system/inkfast-bookie.service' ||
    fail "systemd would restart the decommissioned bookie forever"

cp meta.backup first.backup
follow first-week.md "Back up"
if cmp -s meta.backup first.backup; then fail "the second backup has not replaced the first"; fi
verify_writers

step "lose the metastore"
for machine in n1 n2 n3; do
    ssh $machine systemctl stop inkfast-metastore
    ssh $machine rm -r /var/lib/inkfast/metastore
done
follow first-week.md "Recover the metastore"
expect_records busy "$(confirmed busy)"
seq 1001 1010 | inkfast log write orders
expect_records orders 1010
