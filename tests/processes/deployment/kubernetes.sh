# Follows "Kubernetes" of bookie/docs/containers.md under load, and then loses every volume. The writers run on the
# workstation, which resolves names as a pod in another namespace does.
source "$lib/steps.bash"
source "$lib/manual.bash"
source "$lib/network.bash"
source "$lib/writers.bash"
source "$lib/pods.bash"
source "$lib/kubectl.bash"

cp "$repository"/scripts/kubernetes*.yaml .
follow containers.md Kubernetes 1
for role in metastore bookie; do
    keys=$(exec_in inkfast-$role-0 find /etc/inkfast -name '*.key' -printf '%f %m\n')
    [ "$keys" = "$role.key 440" ] || fail "a $role pod has these keys and modes: $keys"
done
# The check would use ledger 0, which `start_writers` needs.
follow_with " --complete" "" containers.md Kubernetes 2
export INKFAST_CONFIG=$secrets/inkfast-admin/client.toml
seq 1000 | inkfast log write orders
start_writers
inkfast access grant shop 'rolled-*' --write

follow containers.md "Update the pods"
expect_progress
follow containers.md "Replace a volume" 1

step "kill a bookie, and keep its volume"
destroy_host inkfast-bookie-3
recreate_pods inkfast-bookie-3
await_ready inkfast-bookie-3

step "apply the manifest again"
kubectl apply -f kubernetes.yaml
# Each node fails with its volumes, as soon as the pods of the previous one are ready.
for node in 0 1 2; do
    step "lose the volumes of node $node"
    lost=(inkfast-{metastore,bookie}-$node)
    for pod in "${lost[@]}"; do
        destroy_host "$pod"
        discard_volume "$pod"
    done
    recreate_pods "${lost[@]}"
    follow_with metastore-0 metastore-$node containers.md "Replace a volume" 2
    await_ready "${lost[@]}"
done
verify_writers
voters=$(inkfast metastore status | grep -c '\.svc:7000')
[ "$voters" = 3 ] || fail "the metastore has $voters members"
