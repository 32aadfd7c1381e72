# The machines of bookie/docs/deploy.md, as the workstation sees them. `systemctl` stops their daemons with
# $stop_signal.
source "$lib/steps.bash"
source "$lib/manual.bash"
source "$lib/network.bash"
source "$lib/writers.bash"

for number in 1 2 3 4; do echo "$(address_of $((256 + number))) n$number"; done >>"$names"

# All machines inherit /mnt, which stands for the file server. As with NFS, only numeric ids count there.
as_root env -C /mnt bash -ec "$(block deploy.md "Set up the file server")"

# Boots a machine with what the page assumes, and nothing else. As on Debian, its own name is 127.0.1.1.
# The second argument is the machine's number, if its name has none.
install_machine() {
    sed "s/.* $1\$/127.0.1.1 $1/" "$names" >"$hosts/$1.names"
    create_host "$1" $((256 + ${2:-${1#n}})) "$hosts/$1.names"
    on "$1" install -Dt /etc/systemd/system "$repository"/scripts/systemd/*
    on "$1" install "$lib/systemctl" "$lib/sysctl" /usr/local/bin
    # With root_squash, root can neither read nor change these directories. So root sees empty, read-only ones, and
    # `systemctl` uncovers the real ones for the daemons.
    on "$1" mount --no-mtab -t tmpfs -o ro,mode=0 squashed /mnt/archive
    on "$1" mount --no-mtab -t tmpfs -o ro,mode=0 squashed /mnt/backups
    ssh "$1" "$(block deploy.md Install 2)"
    ssh "$1" "echo ${stop_signal:-TERM} >/etc/systemd/stop-signal"
}

# The daemons that a command starts keep its standard error, so that is always the scenario's log.
exec 4>&2
ssh() {
    on "$1" bash -c "${*:2}" 2>&4 4>&-
}

# Like scp, cp keeps the owner and mode of an existing file, and gives a new file the mode of its source.
scp() {
    local target=${*: -1} sources
    mapfile -t sources < <(realpath "${@:1:$#-1}")
    on "${target%%:*}" cp "${sources[@]}" "${target#*:}"
}

deploy() {
    for machine in n1 n2 n3; do install_machine $machine; done
    for number in 1 2 3 4; do follow deploy.md "Create the cluster" $number; done
}

# Follows the whole runbook.
deploy_with_archive() {
    deploy
    follow deploy.md "Write a log"
    for number in 1 2; do follow deploy.md "Set up the archive" $number; done
    follow deploy.md "Back up the metastore"
}

# Gives a new machine the certificates and the configuration of its name.
configure_machine() {
    ssh "$1" mkdir -p /etc/inkfast/certs
    scp certs/ca.pem certs/{metastore,bookie}.* "$1:/etc/inkfast/certs/"
    scp "$1"/*.toml "$1:/etc/inkfast/"
    ssh "$1" chown -R inkfast /etc/inkfast
}
