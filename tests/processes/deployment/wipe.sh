# A careless script kills whole machines in turn, and replaces each with an empty one. It does not wait for the new
# daemons, and trusts only the command in the argument: can-stop or status.
source "$lib/machines.bash"

may_wipe() {
    case $1 in
    can-stop) inkfast can-stop "$2" --wait 80s ;;
    status) inkfast status --wait 80s ;;
    esac
}

deploy
start_writers
for _ in 1 ${INKFAST_LONG:+2 3 4 5}; do
    for machine in n1 n2 n3; do
        may_wipe "$1" $machine
        destroy_host $machine
        step "wiped $machine"
        boot_machine $machine
        follow_with n3 $machine disaster-recovery.md "A machine" 1
        commands=$(block disaster-recovery.md "A machine" 2)
        commands=${commands/n=n3/n=$machine}
        eval "${commands/--now/--now --no-block}"
    done
done
verify_writers
