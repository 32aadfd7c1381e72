# Reports steps and failures, and waits for events.

# Descriptor 3 is the standard output of the scenario.
step() {
    echo "$SECONDS s: $*" >&3
    echo "=== $(date -u +%T) $*" >&2
}

fail() {
    echo "failed: $*" >&2
    exit 1
}

# Stands for sudo. Only the emulation uses it, and the steps for which the manual asks for root.
as_root() {
    setpriv --reuid 0 --regid 0 --clear-groups --inh-caps -all --ambient-caps -all "$@"
}

# await DESCRIPTION COMMAND...: repeats the command until it succeeds, for at most $patience seconds.
await() {
    local description=$1 since=$SECONDS
    shift
    until "$@"; do
        ((SECONDS - since < ${patience:-60})) || fail "timed out waiting until $description"
        if ((SECONDS - since < 2)); then sleep 0.05; else sleep 0.5; fi
    done
}

# Copies standard input to the log, with a prefix.
log_as() {
    exec sed -u "s|^|$*: |" >&2
}

# supervise PREFIX COMMAND...: starts the command in the background. The files PREFIX.pid, PREFIX.out and, once it has
# exited, PREFIX.exit have its process id, output and exit status. Its standard error goes directly to a file in $logs,
# which outlives the host.
supervise() {
    local prefix=$1 log
    shift
    rm -f "$prefix".{pid,out,exit}
    log=$(mktemp "$logs/$HOSTNAME-${prefix##*/}.XXXX")
    chmod 644 "$log"
    (
        "$@" </dev/null >"$prefix.out" 2>>"$log" &
        pid=$!
        echo $pid >"$prefix.pid"
        tail -n +1 -f --pid $pid "$log" | log_as "$HOSTNAME ${prefix##*/}" &
        wait $pid && echo 0 >"$prefix.exit" || echo $? >"$prefix.exit"
    ) >/dev/null 3>&- &
    await "$prefix has started" test -s "$prefix.pid" -a -e "$prefix.out"
}

# terminate PREFIX SIGNAL: stops a supervised process, which must still be running. After TERM, it must exit with 0.
terminate() {
    [ ! -e "$1.exit" ] || fail "$HOSTNAME: $1 had already exited with $(<"$1.exit")"
    kill -s "$2" "$(<"$1.pid")"
    await "$1 has exited" test -s "$1.exit"
    [ "$2" != TERM ] || [ "$(<"$1.exit")" = 0 ] || fail "$HOSTNAME: $1 exited with $(<"$1.exit") after SIGTERM"
    rm "$1".{pid,out,exit}
}
