# The machines of bookie/docs/deploy.md, as the workstation sees them. `systemctl` stops their daemons with
# $stop_signal.
source "$lib/steps.bash"
source "$lib/manual.bash"
source "$lib/network.bash"
source "$lib/writers.bash"

for number in 1 2 3 4; do echo "$(address_of $((256 + number))) n$number"; done >>"$names"

# All machines inherit /mnt, which stands for the file server. As with NFS, only numeric ids count there.
as_root env -C /mnt bash -ec "$(block deploy.md "Keep the backups on a file server")"

# The package has a script in place of the binary, which is too large for the memory of so many machines.
# Like the binary, it names versions of the C library.
printf '#!/bin/sh\n# GLIBC_2.9 GLIBC_2.17\nexec %s "$@"\n' "$binary" >packed-command
chmod +x packed-command
TMPDIR=$PWD "$repository/scripts/packaging/deb" packed-command inkfast.deb

# Boots a machine with what the page assumes, and nothing else. As on Debian, its own name is 127.0.1.1.
# The second argument is the machine's number, if its name has none.
boot_machine() {
    sed "s/.* $1\$/127.0.1.1 $1/" "$names" >"$hosts/$1.names"
    create_host "$1" $((256 + ${2:-${1#n}})) "$hosts/$1.names"
    on "$1" install "$lib/systemctl" "$lib/sysctl" /usr/local/bin
    # With root_squash, root can neither read nor change these directories. So root sees empty, read-only ones, and
    # `systemctl` uncovers the real ones for the daemons.
    on "$1" mount --no-mtab -t tmpfs -o ro,mode=0 squashed /mnt/archive
    on "$1" mount --no-mtab -t tmpfs -o ro,mode=0 squashed /mnt/backups
    ssh "$1" "echo ${stop_signal:-TERM} >/etc/systemd/stop-signal"
}

# The daemons that a command starts keep its standard error, so that is always the scenario's log.
exec 4>&2
ssh() {
    # /tmp stands for root's home directory.
    on "${1#root@}" env -C /tmp bash -c "${*:2}" 2>&4 4>&-
}

# Like scp, cp keeps the owner and mode of an existing file, and gives a new file the mode of its source.
scp() {
    local target=${*: -1} sources
    local path=${target#*:}
    mapfile -t sources < <(realpath "${@:1:$#-1}")
    ssh "${target%%:*}" cp "${sources[@]}" "${path:-.}"
}

# The workstation has the command already.
sudo() {
    [ "$*" = "dpkg -i inkfast.deb" ] || fail "sudo $* is not emulated"
}

# Follows the runbook up to its check, which would use ledger 0.
start_cluster() {
    for machine in n1 n2 n3; do boot_machine $machine; done
    follow deploy.md Install 2
    if [ -e client.toml ]; then
        # In the directory of a lost cluster, the table also shows the daemons that were added later.
        eval "$(block deploy.md "Create the cluster" 1 | sed -n 's/^\$ //p')"
    else
        follow deploy.md "Create the cluster" 1
    fi
    for number in 2 3 4; do follow deploy.md "Create the cluster" $number; done
    await "the bookies have registered" has_bookies 3
}

has_bookies() {
    [ "$(inkfast bookie list | grep -c ':7001')" = "$1" ]
}

deploy() {
    start_cluster
    follow deploy.md "Write a log"
    follow deploy.md "Create the cluster" 5
}

# Follows the whole runbook.
deploy_with_archive() {
    deploy
    follow deploy.md "Keep the backups on a file server" 2
    for number in 1 2; do follow deploy.md "Set up the archive" $number; done
    follow deploy.md "Back up the metastore"
}

archive_now() {
    inkfast --config machines/n1/archiver.toml archive copy /mnt/archive '*'
}
