# Loses a log, two machines, and the whole cluster. procedures.sh has the smaller disasters, under load.
source "$lib/machines.bash"

# Reads the first 1000 records, and expects a gap after them. A writer must continue after the gap.
expect_records_and_gap() {
    inkfast log read orders --to 999 | cmp - <(seq 1000) || fail "records are missing"
    echo next | inkfast log write orders
    if inkfast log read orders --from 999 --to 1000; then fail "position 1000 was used again"; fi
    [ "$(inkfast log read orders --last 1)" = next ] || fail "the log does not continue"
}

deploy_with_archive
follow disaster-recovery.md Rehearse
inkfast log delete orders --yes
follow disaster-recovery.md "A deleted log"
expect_records_and_gap
inkfast metastore resume-retention
seq 10 | inkfast log write refunds
inkfast status --wait 1m

for machine in n2 n3; do destroy_host $machine; done
follow disaster-recovery.md "Two of three machines" 1
for machine in n2 n3; do install_machine $machine; done
follow disaster-recovery.md "Two of three machines" 2
expect_records_and_gap
inkfast log read refunds --to 9 | cmp - <(seq 10) || fail "records are missing"
inkfast --config archiver.toml archive copy /mnt/archive '*'
inkfast metastore backup /mnt/backups/manual.backup

for machine in n1 n2 n3; do destroy_host $machine; done
deploy
follow disaster-recovery.md "The whole cluster"
follow deploy.md "Set up the archive" 2
inkfast metastore resume-retention
INKFAST_ARCHIVE=/mnt/archive expect_records_and_gap
