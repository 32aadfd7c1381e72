# A Prometheus with the manual's scrape configuration and the shipped alerts. An alert is active from the moment its
# condition holds. Only a long run also waits until it fires.

has_prometheus=true
command -v prometheus >/dev/null || has_prometheus=false
$has_prometheus || step "skipped: the alerts, as prometheus is not installed"
# These alerts are right to be active on an overloaded test machine.
about_load='InkfastSlowBookie|InkfastServerStops'

start_prometheus() {
    $has_prometheus || return 0
    cp "$repository/scripts/monitoring/alerts.yml" .
    {
        echo "global: {scrape_interval: 2s, evaluation_interval: 1s}"
        block monitor.md "Alerts and dashboard"
    } >prometheus.yml
    supervise "$PWD/prometheus" prometheus --config.file prometheus.yml --storage.tsdb.path series \
        --web.listen-address 127.0.0.1:9090 --log.level warn
}

# Succeeds if a query has a result.
holds() {
    [[ $(curl -fs --data-urlencode "query=$1" http://127.0.0.1:9090/api/v1/query) == *'"value"'* ]]
}

# The rules have been evaluated on samples of all daemons, and no alert is active.
is_quiet() {
    local rules
    holds 'count(count_over_time(inkfast_ready[1m]) > 1 and on(instance) up == 1) >= 6' &&
        holds 'inkfast_cluster_unhealthy == 0' &&
        rules=$(curl -fs http://127.0.0.1:9090/api/v1/rules) &&
        [[ $rules == *'"health":"ok"'* && ! $rules =~ \"health\":\"(err|unknown) ]] &&
        ! holds "ALERTS{alertname!~'$about_load'}"
}

expect_no_alerts() {
    $has_prometheus || return 0
    step "no alert is active"
    (await "no alert is active" is_quiet) || fail "$(curl -sS http://127.0.0.1:9090/api/v1/alerts)"
}

expect_alerts() {
    local alert
    $has_prometheus || return 0
    for alert; do
        step "$alert is active"
        await "$alert is active" holds "ALERTS{alertname='$alert'}"
    done
    [ -z "$INKFAST_LONG" ] || patience=80 await "$1 fires" holds "ALERTS{alertname='$1', alertstate='firing'}"
}
