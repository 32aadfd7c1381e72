# shellcheck shell=bash
# This file starts clusters of processes on this machine, for `upgrade`, `upgrade-stopped`, `release` and `release-data`.
#
# It sets `home`, a new directory in target that is removed at the end, and `pids`, the processes that are
# killed then. INKFAST is the path of the command; without it, the command is built.
if [ -z "${INKFAST:-}" ]; then
    cargo build --release --locked -p inkfast-cli
fi
inkfast=${INKFAST:-$PWD/target/release/inkfast}
mkdir -p target/figures
home=$(mktemp --directory "$PWD/target/figures/XXXXXX")
export INKFAST_CONFIG=$home/client.toml
"$inkfast" certs create --dir "$home/certs" >/dev/null

pids=()
stop() {
    # Otherwise the bookies would wait for the metastore, to end their leases.
    kill -9 "${pids[@]}" || true
    wait "${pids[@]}" || true
} 2>/dev/null
trap 'stop; rm -rf "$home"' EXIT

# Starts a server, at the address `listen` if that is set, waits until it is ready, and sets `address`. If `is_empty` is
# set, it only waits for the warning of an empty member, which has the address too.
serve() {
    local name=$1 level=error output=out
    shift
    if [ -n "${is_empty:-}" ]; then level=warn output=err; fi
    rm -f "$home/$name.$output"
    env -u INKFAST_CONFIG RUST_LOG=$level "$inkfast" start "$@" --dir "$home/$name" \
        --listen "${listen:-127.0.0.1:0}" --certs "$home/certs" >"$home/$name.out" 2>"$home/$name.err" &
    pids+=($!)
    for ((tries = 0; tries < 300; tries++)); do
        if address=$(grep -m 1 -o '127.0.0.1:[0-9]*' "$home/$name.$output" 2>/dev/null); then
            return
        fi
        sleep 0.1
    done
    echo "$name did not start: $(tail -n 1 "$home/$name.err")" >&2
    exit 1
}

# This function starts a metastore, writes the client's configuration, and sets `metastore` to its address.
start() {
    is_empty=yes serve m metastore
    metastore=$address
    printf 'metastore = ["%s"]\ncerts = "%s"\n' "$metastore" "$home/certs" >"$INKFAST_CONFIG"
    "$inkfast" metastore init >/dev/null
    "$inkfast" access open >/dev/null
}
