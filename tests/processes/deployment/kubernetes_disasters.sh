# Follows the recoveries of bookie/docs/containers.md, on a network with only IPv6.
# shellcheck shell=bash source=/dev/null
source "${lib:?}/steps.bash"
if [ ! -e /proc/net/if_inet6 ]; then
    step "skipped: the kernel has no IPv6"
    exit
fi
export family=IPv6
source "$lib/manual.bash"
source "$lib/network.bash"
source "$lib/writers.bash"
source "$lib/pods.bash"
source "$lib/kubectl.bash"

lose_pods() {
    local pod
    for pod; do
        destroy_host "$pod"
        discard_volume "$pod"
    done
}

has_new_backup() {
    [ -n "$(exec_in inkfast-metastore-0 find /var/lib/inkfast/backups -name '*.backup' -mmin -60)" ]
}

cp "${repository:?}"/scripts/kubernetes*.yaml .
follow containers.md IPv6
follow containers.md Kubernetes 1
# The check would use ledger 0, which `start_writers` needs.
follow_with " --complete" "" containers.md Kubernetes 2
export INKFAST_CONFIG=$PWD/certs/client.toml
seq 1000 | inkfast log write orders
start_writers
verify_writers

step "archive the logs in a directory, which stands for S3"
export ARCHIVE=/mnt/archive
as_root env -C /mnt bash -ec "$(block deploy.md "Keep the backups on a file server")"
sed 's/^certs = .*/certs = "certs"/' certs/client.toml >client.toml
follow deploy.md "Set up the archive"

step "make the next backup due"
await "the member has written its first backup" has_new_backup
exec_in inkfast-metastore-0 find /var/lib/inkfast/backups -name '*.backup' -exec touch -d '2 hours ago' {} +
kubectl delete pod inkfast-metastore-0
await "the member has written another backup" has_new_backup
follow containers.md "Copy the backups"
[ "$(stat -c %a backups)" = 700 ] || fail "other users can read the copies of the backups"
seq 1001 1010 | inkfast log write orders

step "lose two members with their volumes"
lose_pods inkfast-metastore-{0,1}
recreate_pods inkfast-metastore-{0,1}
for number in 1 2; do follow containers.md "Recover the metastore in Kubernetes" $number; done
expect_records orders 1010
echo 3 | as_shop log write idle
expect_records idle 3

step "lose the whole cluster"
lose_pods inkfast-metastore-{0,1,2} inkfast-bookie-{0,1,2,3} inkfast-cli-0 inkfast-admin
for number in 1 2; do follow containers.md Kubernetes $number; done
follow containers.md "Restore logs in Kubernetes"
inkfast log read orders --to 999 | cmp - <(seq 1000) || fail "records are missing"
# Only the backup has the application's grant.
echo next | as_shop log write idle
inkfast status --wait 1m
