# Replaces a log by a restore, while its archive lacks objects. The procedures must not delete the only copy of a record.
# shellcheck shell=bash source=/dev/null
source "${lib:?}/machines.bash"

# append FIRST LAST: appends these numbers, and archives them in an object of their own.
append() {
    seq "$1" "$2" | inkfast log write orders
    archive_now
}

# remove_object COMMAND...: removes the object of the newest archived log that the command selects from their list.
remove_object() {
    local folders=(/mnt/archive/logs/orders/*)
    local objects=("${folders[-1]}"/*)
    rm "$(printf '%s\n' "${objects[@]}" | "$@")"
}

second_last() {
    tail -n 2 | head -n 1
}

deploy_with_archive
append 1001 1010
append 1011 1020
inkfast log trim orders --before 1000 --force
remove_object tail -n 1
follow_with --replace "--replace --yes" disaster-recovery.md "A wrong trim"
inkfast log read orders | cmp - <(seq 1020) || fail "records are missing"

step "a point-in-time restore of a log that was restored before"
follow disaster-recovery.md "Return to service" 2
append 1021 1030
time=$(date --utc '+%F %T.%3N')
append 0 0
remove_object second_last
follow_with "'2026-12-30 21:55'" "'$time' --yes" disaster-recovery.md "Point-in-time restore"
inkfast log read orders --to 1029 | cmp - <(seq 1030) || fail "records are missing"
[ "$(inkfast log read orders --last 1)" = 1030 ] || fail "the wrong record is back"
follow disaster-recovery.md "Return to service"
[ -z "$(find /mnt/archive -type d ! -perm 2770)" ] || fail "the group cannot write to all directories of the archive"
