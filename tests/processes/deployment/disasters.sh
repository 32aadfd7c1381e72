# Loses a log, two machines, and the whole cluster. procedures.sh has the smaller disasters, under load.
source "$lib/machines.bash"

# Reads the first 1000 records, and expects a gap after them. A writer must continue after the gap.
expect_records_and_gap() {
    local gap_end
    inkfast log read orders --to 999 | cmp - <(seq 1000) || fail "records are missing"
    follow disaster-recovery.md "Return to service"
    gap_end=$(inkfast log gap orders)
    echo next | inkfast log write orders
    [ "$(inkfast log read orders --from "$gap_end")" = next ] || fail "the log does not continue at $gap_end"
    if inkfast log read orders --from 999 --to 1000; then fail "position 1000 was used again"; fi
}

is_archived() {
    [ "$(inkfast archive read /mnt/archive "$1" --from "$2")" = "$3" ]
}

has_new_backup() {
    [ -n "$(find /mnt/backups -name '*.backup' -mmin -60 ! -name manual.backup)" ]
}

deploy_with_archive
if ssh n1 chown -R inkfast /mnt/archive; then fail "root is not squashed"; fi
follow disaster-recovery.md Rehearse
inkfast log delete orders --yes
follow disaster-recovery.md "A deleted log"
expect_records_and_gap
follow disaster-recovery.md "Return to service" 2
seq 10 | inkfast log write refunds
inkfast status --wait 1m

for machine in n2 n3; do destroy_host $machine; done
follow disaster-recovery.md "Two of three machines" 1
follow_with "'n1 n2 n3'" n1 disaster-recovery.md "The metastore" 2
for machine in n2 n3; do
    boot_machine $machine
    follow_with n=n3 n=$machine disaster-recovery.md "A machine" 2
done
inkfast status --wait 10m --ignore-warnings
expect_records_and_gap
inkfast log read refunds --to 9 | cmp - <(seq 10) || fail "records are missing"

step "the archiver writes to the operator's directories, and the operator reads its objects"
ssh n1 systemctl restart inkfast-archiver
await "orders is archived" is_archived orders "$(inkfast log read orders --last 1 --headers | cut -f 1)" next
await "refunds is archived" is_archived refunds 9 10

step "the operator writes to the archiver's directories"
ssh n1 systemctl stop inkfast-archiver
echo 11 | inkfast log write refunds
archive_now
is_archived refunds "$(inkfast log read refunds --last 1 --headers | cut -f 1)" 11 || fail "the record is not archived"
[ -z "$(find /mnt/archive -type d ! -perm 2770)" ] || fail "the group cannot write to all directories of the archive"

step "only a scheduled backup has the last grant"
install_shop
inkfast access grant shop orders --write
as_root find /mnt/backups -name '*.backup' -exec touch -d '2 hours ago' {} +
ssh n1 systemctl restart inkfast-metastore
await "a member has written a backup" has_new_backup

for machine in n1 n2 n3; do destroy_host $machine; done
scheduled=(/mnt/backups/*-*.backup)
start_cluster
follow deploy.md "Create the cluster" 5

step "a restore stops if it may not read the newest backup"
as_root chmod g-r "${scheduled[-1]}"
# The block runs in the background, because its `set -e` would have no effect before a `||`.
follow disaster-recovery.md "The whole cluster" &>printed &
status=0
wait $! || status=$?
[[ $status = 1 && $(<printed) == *error:*"${scheduled[-1]}"* ]] || fail "the block has exited with $status: $(<printed)"
as_root chmod g+r "${scheduled[-1]}"

follow disaster-recovery.md "The whole cluster"
expect_output "inkfast access check shop orders" "client shop may read, write log 'orders'"
inkfast log retain --matching '*'
inkfast metastore resume-retention
inkfast log read refunds --to 9 | cmp - <(seq 10) || fail "records are missing"
INKFAST_ARCHIVE=/mnt/archive expect_records_and_gap
