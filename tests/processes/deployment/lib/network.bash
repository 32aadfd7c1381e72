# Hosts on a bridge. Each has its own address, name, processes, /etc, /run, /var/lib and /usr/local/bin. The scenario
# itself runs on a workstation at 10.0.0.1, where /etc/hosts is the file `names`.

mkdir hosts bin
ln -s "$binary" bin/inkfast
PATH=$PWD/bin:$PATH
hosts=$PWD/hosts names=$PWD/names
echo "127.0.0.1 localhost" >"$names"
mount --bind "$names" /etc/hosts
ip link set lo up
ip link add name switch address 02:00:00:00:00:01 up type bridge
ip address add 10.0.0.1/16 dev switch

# create_host NAME ADDRESS HOSTS_FILE: boots a host with empty disks.
create_host() {
    local name=$1 address=$2 pid mac
    # The /proc of the workstation stays mounted, and shows the id by which the workstation knows the process.
    (unshare --net --mount --uts --pid --fork bash -c 'read -r pid _ </proc/self/stat
        echo "$pid" >"$0"; exec sleep infinity' "$hosts/$name" </dev/null &>/dev/null &)
    await "$name has booted" test -s "$hosts/$name"
    pid=$(<"$hosts/$name")
    # A replacement at the same address must not wait for ARP caches.
    mac=$(IFS=. && printf '02:00:%02x:%02x:%02x:%02x' $address)
    ip link add name "to$pid" master switch up type veth peer name eth0 address "$mac" netns "$pid"
    on "$name" bash -eu "$lib/boot" "$name" "$address" "$3" "$binary" "$daemon_uid"
}

# Cuts a host off, kills all its processes at once, and discards its disks.
destroy_host() {
    local pid
    pid=$(<"$hosts/$1")
    ip link delete "to$pid"
    kill -KILL "$pid"
    await "$1 is off" test ! -e "/proc/$pid/ns/mnt"
    rm "$hosts/$1"
}

# on NAME COMMAND...: runs a command on a host, as root.
on() {
    nsenter --target "$(<"$hosts/$1")" --net --mount --uts --pid \
        env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin ${RUST_LOG:+"RUST_LOG=$RUST_LOG"} lib="$lib" "${@:2}"
}
