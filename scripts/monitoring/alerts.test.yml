# The test cases of alerts.yml, at the default intervals of Prometheus: promtool test rules alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a server is down for three minutes
    interval: 1m
    input_series:
      - series: 'up{job="inkfast",instance="b1"}'
        values: 1 0x2 1x2
    alert_rule_test:
      - eval_time: 1m
        alertname: InkfastServerDown
        exp_alerts: []
      - eval_time: 2m
        alertname: InkfastServerDown
        exp_alerts:
          - exp_labels: {severity: critical, job: inkfast, instance: b1}
            exp_annotations:
              summary: b1 is down or unreachable
              description: >-
                Restart the server. If its disk is lost, see bookie/docs/disaster-recovery.md.
      - eval_time: 4m
        alertname: InkfastServerDown
        exp_alerts: []
  - name: one of two clusters has no leader
    interval: 1m
    input_series:
      - series: 'inkfast_metastore_leading{namespace="prod",instance="m1"}'
        values: 0x3
      - series: 'inkfast_metastore_leading{namespace="test",instance="m1"}'
        values: 1x3
    promql_expr_test:
      - expr: count by (namespace, severity) (ALERTS{alertname="InkfastNoLeader"})
        eval_time: 2m
        exp_samples: [{labels: '{namespace="prod",severity="critical"}', value: 1}]
  - name: one member finds the cluster unhealthy
    interval: 1m
    input_series:
      - series: 'inkfast_cluster_unhealthy{instance="m1"}'
        values: 2x7 0x3
      - series: 'inkfast_cluster_unhealthy{instance="m2"}'
        values: 0x11
    alert_rule_test:
      - eval_time: 4m
        alertname: InkfastProblems
        exp_alerts: []
      - eval_time: 5m
        alertname: InkfastProblems
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: The cluster is unhealthy
              description: Run `inkfast status`, which prints one line per problem.
      - eval_time: 8m
        alertname: InkfastProblems
        exp_alerts: []
  - name: a warning does not make the cluster unhealthy
    interval: 1m
    input_series:
      - series: 'inkfast_cluster_unhealthy{instance="m1"}'
        values: 0x70
      - series: 'inkfast_cluster_problems{instance="m1"}'
        values: 1x70
      - series: 'inkfast_cluster_warnings{instance="m1"}'
        values: 1x65 0x4
    alert_rule_test:
      - eval_time: 60m
        alertname: InkfastProblems
        exp_alerts: []
      - eval_time: 60m
        alertname: InkfastWarnings
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The cluster has warnings
              description: Run `inkfast status`, which prints each warning with its remedy.
      - eval_time: 66m
        alertname: InkfastWarnings
        exp_alerts: []
  - name: the health gauges disappear
    interval: 1m
    input_series:
      - series: 'inkfast_cluster_unhealthy{instance="m1"}'
        values: 0 stale _x7 0x2
    alert_rule_test:
      - eval_time: 5m
        alertname: InkfastHealthUnknown
        exp_alerts: []
      - eval_time: 6m
        alertname: InkfastHealthUnknown
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No metastore member reports the health of the cluster
              description: >-
                Run `inkfast status`. Check that the members run with --http, and that Prometheus scrapes them.
      - eval_time: 10m
        alertname: InkfastHealthUnknown
        exp_alerts: []
  - name: a pod that was found by its annotations is down
    interval: 1m
    input_series:
      - series: 'up{job="kubernetes-pods",app="inkfast-bookie",instance="b1"}'
        values: 0x3
      - series: 'up{job="kubernetes-pods",app="shop",instance="s1"}'
        values: 0x3
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="InkfastServerDown",alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{instance="b1"}', value: 1}]
  - name: two of three clusters lose all their targets, and one returns
    interval: 1m
    input_series:
      - series: 'inkfast_cluster_unhealthy{namespace="test",instance="m1"}'
        values: 0x20
      - series: 'inkfast_cluster_unhealthy{namespace="test",instance="m2"}'
        values: 0 stale
      - series: 'inkfast_cluster_unhealthy{namespace="prod",instance="m1"}'
        values: 0 stale _x7 0x11
      - series: 'inkfast_cluster_unhealthy{namespace="retired",instance="m1"}'
        values: 0 stale
    promql_expr_test:
      - expr: count by (namespace) (ALERTS{alertname="InkfastHealthUnknown",alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{namespace="prod"}', value: 1}
          - {labels: '{namespace="retired"}', value: 1}
      - expr: count by (namespace) (ALERTS{alertname="InkfastHealthUnknown"})
        eval_time: 20m
        exp_samples: [{labels: '{namespace="retired"}', value: 1}]
  - name: the only cluster raises one alert before its first report, and one after its last
    interval: 1m
    input_series:
      - series: 'inkfast_cluster_unhealthy{namespace="prod",instance="m1"}'
        values: _x10 0 stale
    promql_expr_test:
      - expr: count by (namespace) (ALERTS{alertname="InkfastHealthUnknown",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{}', value: 1}]
      - expr: count by (namespace) (ALERTS{alertname="InkfastHealthUnknown",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{namespace="prod"}', value: 1}]
  - name: a bookie is not ready for twenty minutes
    interval: 1m
    input_series:
      - series: 'inkfast_ready{instance="b1"}'
        values: 0x19 1
    alert_rule_test:
      - eval_time: 14m
        alertname: InkfastNotReady
        exp_alerts: []
      - eval_time: 15m
        alertname: InkfastNotReady
        exp_alerts:
          - exp_labels: {severity: warning, instance: b1}
            exp_annotations:
              summary: b1 is not ready
              description: Its /readyz gives the reason. Stop no other server until `inkfast can-stop` allows it.
      - eval_time: 20m
        alertname: InkfastNotReady
        exp_alerts: []
  - name: logs cannot be taken over
    interval: 1m
    input_series:
      - series: 'inkfast_cluster_blocked_logs{instance="m1"}'
        values: 0 2x2 0
    alert_rule_test:
      - eval_time: 2m
        alertname: InkfastNoFailover
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: 2 logs cannot be taken over
              description: If their writers fail, no standby can continue. `inkfast status` names the logs and the cause.
      - eval_time: 4m
        alertname: InkfastNoFailover
        exp_alerts: []
  - name: ledgers are unavailable
    interval: 1m
    input_series:
      - series: 'inkfast_cluster_unreadable_ledgers{instance="m1"}'
        values: 0 5 5 0 0 0 0 0 0 0
      - series: 'inkfast_cluster_unwritable_ledgers{instance="m1"}'
        values: 0 0 0 0 1 1 0 0 0 1 1 1
      - series: 'inkfast_cluster_unrecoverable_ledgers{instance="m1"}'
        values: 0 0 0 0 0 0 0 2 2 0
      - series: 'inkfast_cluster_unhealthy{instance="m1"}'
        values: 0 1 1 0 1 1 0 1 1 0 0 0
    alert_rule_test:
      - eval_time: 2m
        alertname: InkfastLedgersUnavailable
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Ledgers cannot be read, written or recovered
              description: Run `inkfast status`, which names the ledgers and the bookies that they need.
      - eval_time: 5m
        alertname: InkfastLedgersUnavailable
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Ledgers cannot be read, written or recovered
              description: Run `inkfast status`, which names the ledgers and the bookies that they need.
      - eval_time: 8m
        alertname: InkfastLedgersUnavailable
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Ledgers cannot be read, written or recovered
              description: Run `inkfast status`, which names the ledgers and the bookies that they need.
      - eval_time: 11m
        alertname: InkfastLedgersUnavailable
        exp_alerts: []
  - name: two bookies are writable
    interval: 1m
    input_series:
      - series: 'inkfast_cluster_writable_bookies{instance="m1"}'
        values: 3 2x2 3
    alert_rule_test:
      - eval_time: 2m
        alertname: InkfastTooFewBookies
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Only 2 bookies are writable
              description: >
                Restart the bookies that are down, or free disk space. With the default quorums, new records get
                fewer than three replicas, and appends fail with fewer than two writable bookies.
      - eval_time: 4m
        alertname: InkfastTooFewBookies
        exp_alerts: []
  - name: a directory is not writable
    interval: 1m
    input_series:
      - series: 'inkfast_bookie_writable{instance="b1",directory="d"}'
        values: 0x6 1
    alert_rule_test:
      - eval_time: 5m
        alertname: InkfastBookieReadOnly
        exp_alerts:
          - exp_labels: {severity: warning, instance: b1, directory: d}
            exp_annotations:
              summary: b1 does not accept writes in d
              description: >-
                Run `inkfast bookie show ADDR` for the reason. Free disk space, or fix the storage, and the bookie resumes
                unless its file system needs a new mount. Replace a disk only if it keeps failing while the other bookies
                are healthy.
      - eval_time: 7m
        alertname: InkfastBookieReadOnly
        exp_alerts: []
  - name: a bookie's disk fills, and then a member's
    interval: 1m
    input_series:
      - series: 'inkfast_bookie_free_bytes{instance="b1",directory="d"}'
        values: 9x11 50x20
      - series: 'inkfast_bookie_capacity_bytes{instance="b1",directory="d"}'
        values: 100x32
      - series: 'inkfast_metastore_free_bytes{instance="m1"}'
        values: 50x14 9x11 11x5
      - series: 'inkfast_metastore_capacity_bytes{instance="m1"}'
        values: 100x32
    alert_rule_test:
      - eval_time: 10m
        alertname: InkfastDiskNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, instance: b1, directory: d}
            exp_annotations:
              summary: b1 has less than 10 % free disk space
              description: Delete ledgers, trim logs, or add a disk or a bookie, before the server rejects writes.
      - eval_time: 12m
        alertname: InkfastDiskNearlyFull
        exp_alerts: []
      - eval_time: 25m
        alertname: InkfastDiskNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, instance: m1}
            exp_annotations:
              summary: m1 has less than 10 % free disk space
              description: Delete ledgers, trim logs, or add a disk or a bookie, before the server rejects writes.
      - eval_time: 27m
        alertname: InkfastDiskNearlyFull
        exp_alerts: []
  - name: corrupt entries are repaired after an hour
    interval: 1m
    input_series:
      - series: 'inkfast_bookie_damaged_entries{instance="b1",directory="d"}'
        values: 4x61 0
    alert_rule_test:
      - eval_time: 59m
        alertname: InkfastDamagedEntries
        exp_alerts: []
      - eval_time: 60m
        alertname: InkfastDamagedEntries
        exp_alerts:
          - exp_labels: {severity: warning, instance: b1, directory: d}
            exp_annotations:
              summary: 4 entries in d on b1 are corrupt
              description: >-
                Replace the disk. The bookie restores the entries from other replicas, unless those bookies are
                down.
      - eval_time: 62m
        alertname: InkfastDamagedEntries
        exp_alerts: []
  - name: writes take more than 250 ms for ten minutes
    interval: 1m
    input_series:
      - series: 'inkfast_bookie_add_seconds_bucket{instance="b1",directory="d",le="0.25"}'
        values: 0x10 100+100x10
      - series: 'inkfast_bookie_add_seconds_bucket{instance="b1",directory="d",le="0.5"}'
        values: 0+100x21
      - series: 'inkfast_bookie_add_seconds_bucket{instance="b1",directory="d",le="+Inf"}'
        values: 0+100x21
    alert_rule_test:
      - eval_time: 5m
        alertname: InkfastSlowBookie
        exp_alerts:
          - exp_labels: {severity: warning, instance: b1, directory: d}
            exp_annotations:
              summary: The p90 write latency of b1 is 475ms
              description: >
                Writers continue without this bookie, with one replica fewer. Check its disk, CPU and network, or
                drain it.
      - eval_time: 16m
        alertname: InkfastSlowBookie
        exp_alerts: []
  - name: a certificate for three hours is renewed ten minutes after that is due
    interval: 1m
    input_series:
      - series: 'inkfast_certificate_end_timestamp_seconds{instance="b1"}'
        values: 10800x129 18600x5
      - series: 'inkfast_certificate_renewal_timestamp_seconds{instance="b1"}'
        values: 7200x129 15000x5
    alert_rule_test:
      - eval_time: 119m
        alertname: InkfastCertificateEnds
        exp_alerts: []
      - eval_time: 120m
        alertname: InkfastCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, instance: b1}
            exp_annotations:
              summary: The certificate of b1 expires in 1h 0m 0s
              description: >
                Renew it with `inkfast certs renew`, and copy it to the server. Once the certificate has
                expired, new connections to the server fail.
      - eval_time: 130m
        alertname: InkfastCertificateEnds
        exp_alerts: []
  - name: a new certificate is rejected
    interval: 1m
    input_series:
      - series: 'inkfast_certificate_rejected{instance="b1"}'
        values: 1x6 0
    alert_rule_test:
      - eval_time: 4m
        alertname: InkfastCertificateRejected
        exp_alerts: []
      - eval_time: 5m
        alertname: InkfastCertificateRejected
        exp_alerts:
          - exp_labels: {severity: warning, instance: b1}
            exp_annotations:
              summary: b1 has rejected its new certificate, and still uses the previous one
              description: >
                The server's log gives the reason. Replace the files, and check them with `inkfast certs show`,
                before the server restarts.
      - eval_time: 7m
        alertname: InkfastCertificateRejected
        exp_alerts: []
  - name: scheduled backups fail for a while
    interval: 1m
    input_series:
      - series: 'inkfast_backup_age_seconds{instance="m1"}'
        values: 0+60x131 0
      - series: 'inkfast_backup_interval_seconds{instance="m1"}'
        values: 3600x132
    alert_rule_test:
      - eval_time: 130m
        alertname: InkfastBackupOverdue
        exp_alerts: []
      - eval_time: 131m
        alertname: InkfastBackupOverdue
        exp_alerts:
          - exp_labels: {severity: warning, instance: m1}
            exp_annotations:
              summary: The newest backup of m1 is 2h 11m 0s old
              description: The member's log gives the reason. Check that its --backup-dir is writable and has space.
      - eval_time: 132m
        alertname: InkfastBackupOverdue
        exp_alerts: []
  - name: a process is suspended for half of the time
    interval: 1m
    input_series:
      - series: 'inkfast_suspended_seconds{instance="b1"}'
        values: 0+30x10 300x10
    alert_rule_test:
      - eval_time: 8m
        alertname: InkfastServerStops
        exp_alerts:
          - exp_labels: {severity: warning, instance: b1}
            exp_annotations:
              summary: b1 is suspended for 50% of the time
              description: The process is starved of CPU. Check its CPU limit, and for other load on the machine.
      - eval_time: 15m
        alertname: InkfastServerStops
        exp_alerts: []
  - name: one member refuses requests, one queues them, and one has extended its timeouts
    interval: 1m
    input_series:
      - series: 'inkfast_metastore_refused_requests_total{instance="m1"}'
        values: 0+30x10 300x10
      - series: 'inkfast_metastore_queue_seconds_bucket{instance="m2",le="0.5"}'
        values: 0x20
      - series: 'inkfast_metastore_queue_seconds_bucket{instance="m2",le="1"}'
        values: 0+30x10 300x10
      - series: 'inkfast_metastore_queue_seconds_bucket{instance="m2",le="+Inf"}'
        values: 0+30x10 300x10
      - series: 'inkfast_metastore_slowdown{instance="m3"}'
        values: 4x10 1x10
    alert_rule_test:
      - eval_time: 8m
        alertname: InkfastOverloaded
        exp_alerts:
          - exp_labels: {severity: warning, instance: m1}
            exp_annotations:
              summary: The metastore member at m1 is overloaded
              description: Takeovers are slower than usual. Check the member's CPU and disk. See bookie/docs/troubleshooting.md.
          - exp_labels: {severity: warning, instance: m2}
            exp_annotations:
              summary: The metastore member at m2 is overloaded
              description: Takeovers are slower than usual. Check the member's CPU and disk. See bookie/docs/troubleshooting.md.
          - exp_labels: {severity: warning, instance: m3}
            exp_annotations:
              summary: The metastore member at m3 is overloaded
              description: Takeovers are slower than usual. Check the member's CPU and disk. See bookie/docs/troubleshooting.md.
      - eval_time: 18m
        alertname: InkfastOverloaded
        exp_alerts: []
  - name: a cursor holds back retention
    interval: 1m
    input_series:
      - series: 'inkfast_bookie_logs_held_by_cursors{instance="b1"}'
        values: 2x61 0
      - series: 'inkfast_bookie_logs_held_by_cursors{instance="b2"}'
        values: 0x62
    alert_rule_test:
      - eval_time: 60m
        alertname: InkfastRetentionHeldBack
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Cursors hold back the retention of 2 logs
              description: >
                `inkfast log list` names the logs and cursors. Restart each consumer, or delete its cursor with
                `inkfast log cursors LOG --delete CURSOR`.
      - eval_time: 62m
        alertname: InkfastRetentionHeldBack
        exp_alerts: []
  - name: a failover, and then the loss of the majority
    interval: 1m
    input_series:
      - series: 'inkfast_metastore_leading{instance="m1"}'
        values: 1 0 0 0 0 0 0 1
      - series: 'inkfast_metastore_leading{instance="m2"}'
        values: 0 0 1 1 0 0 0 0
    alert_rule_test:
      - eval_time: 1m
        alertname: InkfastNoLeader
        exp_alerts: []
      - eval_time: 5m
        alertname: InkfastNoLeader
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: The metastore has no leader
              description: >
                Open writers continue, but no log can be taken over. Restart the members that are down: Raft needs
                a majority. See bookie/docs/disaster-recovery.md.
      - eval_time: 7m
        alertname: InkfastNoLeader
        exp_alerts: []
  - name: a member joins, and later six elections happen within two scrapes
    interval: 1m
    input_series:
      - series: 'inkfast_metastore_term{instance="m1"}'
        values: 40x19 43 46x20
      - series: 'inkfast_metastore_term{instance="m2"}'
        values: 0 40x18 43 46x20
    alert_rule_test:
      - eval_time: 15m
        alertname: InkfastElections
        exp_alerts: []
      - eval_time: 21m
        alertname: InkfastElections
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The metastore has frequent leader elections
              description: Check the members' disks and network, and their --round-trip setting.
      - eval_time: 36m
        alertname: InkfastElections
        exp_alerts: []
  - name: a member stalls for eight minutes, and catches up
    interval: 1m
    input_series:
      - series: 'inkfast_metastore_log_index{instance="m1"}'
        values: 0x8 108000+12000x3
      - series: 'inkfast_metastore_log_index{instance="m2"}'
        values: 0+12000x12
    alert_rule_test:
      - eval_time: 8m
        alertname: InkfastMemberBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: m1}
            exp_annotations:
              summary: The metastore member at m1 is 72000 Raft log entries behind
              description: >-
                Check the member's disk and network. If another member fails now, the metastore may be unavailable.
      - eval_time: 9m
        alertname: InkfastMemberBehind
        exp_alerts: []
  - name: a member of a busy metastore is scraped almost a minute before the leader
    interval: 1m
    input_series:
      - series: 'inkfast_metastore_log_index{instance="m1"}'
        values: 0+60000x10
      - series: 'inkfast_metastore_log_index{instance="m2"}'
        values: 59000+60000x10
    alert_rule_test:
      - eval_time: 10m
        alertname: InkfastMemberBehind
        exp_alerts: []
  - name: the checks of a large cluster stop on one member, and later on the other
    interval: 1m
    input_series:
      - series: 'inkfast_cluster_scan_age_seconds{instance="m1"}'
        values: 0+60x80
      - series: 'inkfast_cluster_scan_age_seconds{instance="m2"}'
        values: 0+60x19 0+60x60
      - series: 'inkfast_cluster_scan_interval_seconds{instance="m1"}'
        values: 1200x80
      - series: 'inkfast_cluster_scan_interval_seconds{instance="m2"}'
        values: 1200x80
    alert_rule_test:
      - eval_time: 75m
        alertname: InkfastHealthOutdated
        exp_alerts: []
      - eval_time: 76m
        alertname: InkfastHealthOutdated
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The check of the health is overdue
              description: Missing replicas may go unnoticed. Run `inkfast status`, and check the load of the metastore's leader.

  - name: an archiver dies
    interval: 1m
    input_series:
      - series: 'inkfast_archiver_interval_seconds{instance="a1"}'
        values: 300x4 stale
      - series: 'inkfast_cluster_archive_lag_seconds{instance="n1"}'
        values: 0+60x140
    alert_rule_test:
      - eval_time: 19m
        alertname: InkfastArchiverGone
        exp_alerts: []
      - eval_time: 20m
        alertname: InkfastArchiverGone
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: No archiver runs any more
              description: New records are not backed up. Start the archiver, and check its mount or its bucket.
      - eval_time: 135m
        alertname: InkfastArchiveStale
        exp_alerts: []
      - eval_time: 136m
        alertname: InkfastArchiveStale
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Records have not been archived for 2h 16m 0s
              description: The archiver is dead or leaves a log out, or a cursor was left behind. `inkfast status` names the logs.

  - name: an archiver falls behind, fails for a log, and has skipped positions before its first scrape
    interval: 1m
    input_series:
      - series: 'inkfast_archiver_pass_age_seconds{instance="a1"}'
        values: 0+60x30
      - series: 'inkfast_archiver_interval_seconds{instance="a1"}'
        values: 300x30
      - series: 'inkfast_archiver_failed_logs{instance="a1"}'
        values: 1x30
      - series: 'inkfast_archiver_skipped_positions_total{instance="a1"}'
        values: 7x70
    alert_rule_test:
      - eval_time: 25m
        alertname: InkfastArchiverBehind
        exp_alerts: []
      - eval_time: 26m
        alertname: InkfastArchiverBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: a1}
            exp_annotations:
              summary: The archiver at a1 has not finished a pass for 26m 0s
              description: The archive is out of date, and the bookies' disks can fill up. Read the archiver's log, or raise its --rate.
      - eval_time: 14m
        alertname: InkfastArchiverFailing
        exp_alerts: []
      - eval_time: 15m
        alertname: InkfastArchiverFailing
        exp_alerts:
          - exp_labels: {severity: warning, instance: a1}
            exp_annotations:
              summary: The archiver at a1 cannot copy some logs, or finds none
              description: The archiver's log names the logs and the causes. See bookie/docs/logs.md.
      - eval_time: 61m
        alertname: InkfastArchiveHole
        exp_alerts: []
      - eval_time: 5m
        alertname: InkfastArchiveHole
        exp_alerts:
          - exp_labels: {severity: warning, instance: a1}
            exp_annotations:
              summary: The archiver at a1 has skipped positions that a log no longer had
              description: The archiver's log names them. Set the log's retention policy with --archived-by, and do not trim it by hand.
