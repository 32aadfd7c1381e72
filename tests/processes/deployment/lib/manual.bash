# Runs the commands of the manual, unchanged.

# block PAGE HEADING [N]: prints the Nth code block of a section of a page in bookie/docs, by default the first.
block() {
    awk -v heading="## $2" -v wanted="${3:-1}" '
        /^ *```/ { in_block = !in_block; if (in_block && in_section) count++; next }
        !in_block && /^## / { in_section = $0 == heading }
        in_block && in_section && count == wanted { print; found = 1 }
        END { exit !found }' "$repository/bookie/docs/$1" || fail "$1 has no block ${3:-1} under '$2'"
}

# follow PAGE HEADING [N]: runs that block in this shell.
follow() {
    local commands
    step "$*"
    commands=$(block "$@")
    eval "$commands" </dev/null
}
