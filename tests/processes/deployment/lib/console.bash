# The web console in Chromium. Without it, only the checks with curl run.

secret="a confidential record"
has_browser=true
chromium --version &>/dev/null || has_browser=false
$has_browser || step "skipped: the console, as chromium is not installed"

# Saves a page as the browser has it after its first requests. Virtual time stands still while a request is pending.
render() {
    timeout 60 chromium --headless=new --no-sandbox --disable-gpu --disable-dev-shm-usage --no-first-run \
        --disable-background-networking --disable-component-update --user-data-dir="$PWD/browser" \
        --virtual-time-budget=1500 --dump-dom "http://$1" >page.html 2>browser.log
}

# shows ADDRESS PATTERN...: succeeds if the page matches all patterns, except those that begin with `!`.
shows() {
    local pattern
    render "$1" || return
    for pattern in "${@:2}"; do
        case $pattern in
        !*) ! grep -q "${pattern#!}" page.html ;;
        *) grep -q "$pattern" page.html ;;
        esac || {
            echo "$1 does not match '$pattern': $(grep 'id="\(health\|problems\)"' page.html | tr -d '\n')" >&2
            return 1
        }
    done
}

# The list of recent events is history, so it may have failures that are over.
shows_health() {
    shows "$1" '>Healthy<' '3 of 3 writable' '>orders<' '>busy<' '>idle<' &&
        ! sed 's|<ol class="events">.*</ol>||' page.html | grep -o 'class="[^"]*bad.\{0,200\}' >&2
}

expect_healthy_console() {
    $has_browser || return 0
    step "open the console at $1"
    # On a busy machine, a bookie may not respond in time.
    await "the console at $1 is healthy" shows_health "$1"
}

expect_problem_in_console() {
    $has_browser || return 0
    step "open the console at $1"
    await "the console at $1 names $2" shows "$1" '!>Healthy' "id=\"problems\".*$2"
}

# Not even a proxy on the daemon's own machine gets records.
expect_no_local_records() {
    local status
    status=$(on "${1%:*}" curl -sSo /dev/null -w '%{http_code}' "http://127.0.0.1:${1#*:}/records?name=payroll&from=0")
    [ "$status" = 403 ] || fail "$1 responds with $status to a local request for records"
}

expect_log_without_records() {
    $has_browser || return 0
    step "open a log at $1"
    await "the console at $1 shows a log" shows "$1/#log=payroll" 'class="copy"' 'Records are not shown' "!$secret"
}
