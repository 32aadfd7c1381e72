# The machines of bookie/docs/deploy.md, as the workstation sees them. `systemctl` stops their daemons with
# $stop_signal.
source "$lib/steps.bash"
source "$lib/manual.bash"
source "$lib/network.bash"
source "$lib/writers.bash"

for number in 1 2 3 4; do echo "10.0.1.$number n$number"; done >>"$names"

# All machines inherit this mount, which stands for the file server.
mount -t tmpfs none /mnt
install -d -o "$daemon_uid" /mnt/archive /mnt/backups

# Boots a machine with what the page assumes, and nothing else. As on Debian, its own name is 127.0.1.1.
install_machine() {
    sed "s/.* $1\$/127.0.1.1 $1/" "$names" >"$hosts/$1.names"
    create_host "$1" "10.0.1.${1#n}" "$hosts/$1.names"
    on "$1" install -Dt /etc/systemd/system "$repository"/scripts/systemd/*
    on "$1" install "$lib/systemctl" /usr/local/bin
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
    for number in 1 2 3; do follow deploy.md "Create the cluster" $number; done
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
