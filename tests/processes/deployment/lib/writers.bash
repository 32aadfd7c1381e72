# A busy and an idle writer, whose records count from 1, and the closed log `orders` with 1000 records. The writers
# belong to the application `shop`, which may not read `orders`, the log of ledger 0.
source "$lib/access.bash"

declare -A writers
pause=0.2
[ -z "$INKFAST_LONG" ] || pause=0.01

# start_writer LOG INPUT...: appends the output of a command.
start_writer() {
    touch "$1.confirmed"
    "${@:2}" | as_shop log write "$1" --confirmations >"$1.confirmed" 2> >(log_as "$1 writer") &
    writers[$1]=$!
    await "the $1 writer has a confirmed record" has_confirmed_more_than "$1" 0
}

# input_until_end IS_BUSY: prints 1, more numbers if the argument is true, and a last one when the file `end` exists.
input_until_end() {
    local count=1
    echo 1
    until [ -e end ]; do
        # Sleeps without starting a process: nothing is ever written to this pipe.
        read -rt $pause <>silence || true
        if $1; then echo $((++count)); fi
    done
    echo $((++count))
}

confirmed() {
    grep -c ^confirmed "$1.confirmed" || true
}

has_confirmed_more_than() {
    kill -0 "${writers[$1]}" || fail "the $1 writer has exited"
    (($(confirmed "$1") > $2))
}

start_writers() {
    expect_output "inkfast access check shop orders" "client shop may do nothing with log 'orders'"
    [ "$(inkfast log read orders --to 0 --headers | cut -f 2)" = 0 ] || fail "ledger 0 does not belong to orders"
    install_shop
    inkfast access grant shop busy --write
    inkfast access grant shop idle --write
    mkfifo silence
    start_writer busy input_until_end true
    start_writer idle input_until_end false
}

expect_progress() {
    await "the busy writer continues" has_confirmed_more_than busy "$(confirmed busy)"
}

# expect_records LOG COUNT
expect_records() {
    inkfast log read "$1" | cmp - <(seq "$2") || fail "the log $1 does not have its $2 confirmed records"
}

# Both writers must have survived, and every confirmed record must be readable.
verify_writers() {
    step "read all confirmed records"
    expect_progress
    touch end
    for log in busy idle; do
        await "the $log writer has exited" test ! -e "/proc/${writers[$log]}"
        wait "${writers[$log]}" || fail "the $log writer has failed"
        INKFAST_CONFIG=shop/client.toml expect_records $log "$(confirmed $log)"
    done
    expect_records idle 2
    expect_records orders 1000
    inkfast status --wait 1m
    step "verified $(confirmed busy) records of the busy writer"
}
