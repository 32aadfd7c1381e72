# Replaces a log by a restore, while its archive lacks objects. The procedures must not delete the only copy of a record.
source "$lib/machines.bash"

# append FIRST LAST: appends these numbers, and archives them in an object of their own.
append() {
    seq "$1" "$2" | inkfast log write orders
    follow deploy.md "Set up the archive" 3
}

# remove_object COMMAND...: removes the object of the newest archived log that the command selects from their list.
remove_object() {
    local folders=(/mnt/archive/logs/orders/*)
    local objects=("${folders[-1]}"/*)
    rm "$(printf '%s\n' "${objects[@]}" | "$@")"
}

deploy_with_archive
append 1001 1010
append 1011 1020
inkfast log trim orders --before 1000
remove_object tail -n 1
step "a wrong trim"
commands=$(block disaster-recovery.md "A wrong trim")
eval "$commands" <<<yes
inkfast log read orders --to 1019 | cmp - <(seq 1020) || fail "records are missing"

step "a point-in-time restore of a log that was restored before"
inkfast metastore resume-retention
append 1021 1030
first=$(inkfast log read orders --last 10 --headers | awk 'NR == 1 { print $1 }')
time=$(date --utc '+%F %T.%3N')
append 0 0
remove_object awk '{ previous = last; last = $0 } END { print previous }'
commands=$(block disaster-recovery.md "Point-in-time restore")
eval "${commands/2026-12-30 21:55/$time}" <<<yes
inkfast log read orders --to 1019 | cmp - <(seq 1020) || fail "records are missing"
inkfast log read orders --from "$first" --to $((first + 9)) | cmp - <(seq 1021 1030) || fail "records are missing"
[ "$(inkfast log read orders --last 1)" = 1030 ] || fail "the wrong record is back"
