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

deploy_with_archive
start_writers

follow operate.md "Restart the machines" 2
expect_progress

declare -A expiries
for daemon in n{1,2,3}:{7100,7101}; do expiries[$daemon]=$(certificate_expiry $daemon); done
follow security.md "Renew the certificates"
for daemon in "${!expiries[@]}"; do await "$daemon uses its new certificate" has_new_certificate "$daemon"; done
follow security.md "Rotate the CA" 1
follow security.md "Renew the certificates"
follow security.md "Rotate the CA" 2

# With KILL, the failure comes before the procedure.
if [ "$stop_signal" = TERM ]; then inkfast can-stop n2:7001 --wait 10m; else ssh n2 systemctl kill inkfast-bookie; fi
follow disaster-recovery.md "A disk"
expect_progress

[ "$stop_signal" = KILL ] || { inkfast can-stop n3 --wait 10m && ssh n3 systemctl stop inkfast-metastore inkfast-bookie; }
destroy_host n3
boot_machine n3
for number in 1 2; do follow disaster-recovery.md "A machine" $number; done
inkfast status --wait 10m --ignore-warnings
expect_progress

step "the block for a disk, as its page changes it for a snapshot"
eval "$(block disaster-recovery.md "A disk" | sed '/ mv /d; s/--empty/--rolled-back/')" </dev/null
expect_progress

boot_machine n4
follow operate.md "Add a bookie"
follow operate.md "Restart the machines" 2
follow operate.md "Remove a bookie"

step "start the decommissioned bookie"
if ssh n3 systemctl start inkfast-bookie; then fail "the decommissioned bookie has started"; fi
ssh n3 'grep -qx "RestartPreventExitStatus=$(</run/inkfast-bookie.exit)" /usr/lib/systemd/system/inkfast-bookie.service' ||
    fail "systemd would restart the decommissioned bookie forever"

verify_writers

step "lose the metastore"
for machine in n1 n2 n3; do
    ssh $machine systemctl stop inkfast-metastore
    ssh $machine rm -r /var/lib/inkfast/metastore
done
for number in 1 2; do follow disaster-recovery.md "The metastore" $number; done
inkfast status --wait 10m --ignore-warnings
INKFAST_CONFIG=shop/client.toml expect_records busy "$(confirmed busy)"
expect_output "inkfast access check shop orders" "client shop may do nothing with log 'orders'"
seq 1001 1010 | inkfast log write orders
expect_records orders 1010
