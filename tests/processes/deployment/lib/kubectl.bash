# The part of kubectl, and of the StatefulSet controller, that bookie/docs/deploy.md uses.

kubectl() {
    case "$1 $2" in
    "create secret") set -- "${@:4}" && install -Dt "$secrets/$1" $(printf '%s\n' "${@:2}" | sed s/--from-file=//) ;;
    "apply -f") apply "$3" ;;
    "exec "*) exec_in "${2/deploy\/inkfast-cli/inkfast-cli-0}" "${@:4}" ;;
    "delete pvc") touch "$pods/${3#data-}.unclaimed" ;;
    "delete pod")
        delete_pod "$3"
        create_pod "$3"
        publish "$3"
        ;;
    "rollout restart") roll "${@:3}" ;;
    "rollout status") await_ready $(pods_of "${3#*/}") ;;
    *) fail "kubectl $* is not emulated" ;;
    esac
}

# Creates the missing pods, without waiting for any. They start before their names resolve.
apply() {
    local pod missing=()
    # Applying an object resets it, so the manifest must not contain state.
    if grep -E '^kind: (ConfigMap|Secret|Job)' "$1"; then fail "applying $1 again would reset this object"; fi
    cp "$1" "$pods/applied.yaml"
    for pod in $(pods_of inkfast-metastore) $(pods_of inkfast-bookie) $(pods_of inkfast-cli); do
        [ -e "$hosts/$pod" ] || missing+=("$pod")
    done
    for pod in "${missing[@]}"; do create_pod "$pod"; done
    for pod in "${missing[@]}"; do publish "$pod"; done
}

# Replaces the pods of all these sets at once, from the highest ordinal down, and trusts only their readiness.
roll() {
    local ordinal set pod replaced
    for ordinal in {9..0}; do
        replaced=()
        for set; do [ ! -e "$hosts/${set#*/}-$ordinal" ] || replaced+=("${set#*/}-$ordinal"); done
        ((${#replaced[@]})) || continue
        step "replace ${replaced[*]}"
        for pod in "${replaced[@]}"; do delete_pod "$pod"; done
        # The remaining pods must be able to serve a new writer.
        seq 10 | inkfast log write "rolled-$ordinal"
        recreate_pods "${replaced[@]}"
        await_ready "${replaced[@]}"
    done
}
