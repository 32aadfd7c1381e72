# Alerting rules for Prometheus, each with a remedy. bookie/docs/reference/metrics.md lists the metrics.
# They work with scrape and evaluation intervals of up to 1m. alerts.test.yml has their test cases.
# An alert about a whole cluster keeps the labels cluster, namespace and job, so one Prometheus can watch several.
groups:
  - name: inkfast
    rules:
      - alert: InkfastServerDown
        # Pods that Prometheus finds by their annotations have another job name, and the label app of the manifests.
        expr: up{job="inkfast"} == 0 or up{app=~"inkfast-(metastore|bookie|archiver)"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is down or unreachable"
          description: Restart the server. If its disk is lost, see bookie/docs/disaster-recovery.md.
      - alert: InkfastProblems
        expr: max by (cluster, namespace, job) (inkfast_cluster_unhealthy) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The cluster is unhealthy
          description: Run `inkfast status`, which prints one line per problem.
      - alert: InkfastNoFailover
        expr: max by (cluster, namespace, job) (inkfast_cluster_blocked_logs) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} logs cannot be taken over"
          description: If their writers fail, no standby can continue. `inkfast status` names the logs and the cause.
      - alert: InkfastLedgersUnavailable
        # An unwritable ledger that nobody writes leaves the cluster healthy.
        expr: >
          (max by (cluster, namespace, job) (inkfast_cluster_unreadable_ledgers) > 0
          or max by (cluster, namespace, job) (inkfast_cluster_unwritable_ledgers) > 0
          or max by (cluster, namespace, job) (inkfast_cluster_unrecoverable_ledgers) > 0)
          and max by (cluster, namespace, job) (inkfast_cluster_unhealthy) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Ledgers cannot be read, written or recovered
          description: Run `inkfast status`, which names the ledgers and the bookies that they need.
      - alert: InkfastWarnings
        expr: max by (cluster, namespace, job) (inkfast_cluster_warnings) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The cluster has warnings
          description: Run `inkfast status`, which prints each warning with its remedy.
      - alert: InkfastHealthUnknown
        # The first part finds each cluster that has stopped reporting within the last day, so silence it for a day when
        # you retire a cluster. The second part holds if no cluster has reported in that time.
        expr: >
          (count by (cluster, namespace, job) (max_over_time(inkfast_cluster_unhealthy[1d]))
          unless count by (cluster, namespace, job) (inkfast_cluster_unhealthy))
          or absent_over_time(inkfast_cluster_unhealthy[1d])
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No metastore member reports the health of the cluster
          description: Run `inkfast status`. Check that the members run with --http, and that Prometheus scrapes them.
      - alert: InkfastHealthOutdated
        # The interval grows with the ledgers that a check reads. One member with a recent check is enough.
        expr: >
          min by (cluster, namespace, job)
          (inkfast_cluster_scan_age_seconds - 2 * inkfast_cluster_scan_interval_seconds) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The check of the health is overdue
          description: Missing replicas may go unnoticed. Run `inkfast status`, and check the load of the metastore's leader.
      - alert: InkfastNotReady
        expr: inkfast_ready == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: Its /readyz gives the reason. Stop no other server until `inkfast can-stop` allows it.
      - alert: InkfastTooFewBookies
        expr: max by (cluster, namespace, job) (inkfast_cluster_writable_bookies) < 3
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Only {{ $value }} bookies are writable"
          description: >
            Restart the bookies that are down, or free disk space. With the default quorums, new records get
            fewer than three replicas, and appends fail with fewer than two writable bookies.
      - alert: InkfastBookieReadOnly
        expr: inkfast_bookie_writable == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not accept writes in {{ $labels.directory }}"
          description: >-
            Run `inkfast bookie show ADDR` for the reason. Free disk space, or fix the storage, and the bookie resumes
            unless its file system needs a new mount. Replace a disk only if it keeps failing while the other bookies
            are healthy.
      - alert: InkfastDiskNearlyFull
        expr: >
          inkfast_bookie_free_bytes / inkfast_bookie_capacity_bytes < 0.1
          or inkfast_metastore_free_bytes / inkfast_metastore_capacity_bytes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has less than 10 % free disk space"
          description: Delete ledgers, trim logs, or add a disk or a bookie, before the server rejects writes.
      - alert: InkfastDamagedEntries
        expr: inkfast_bookie_damaged_entries > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} entries in {{ $labels.directory }} on {{ $labels.instance }} are corrupt"
          description: Replace the disk. The bookie restores the entries from other replicas, unless those bookies are down.
      - alert: InkfastSlowBookie
        expr: >
          histogram_quantile(0.9, sum by (cluster, namespace, job, instance, directory, le)
          (rate(inkfast_bookie_add_seconds_bucket[5m]))) > 0.25
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The p90 write latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: >
            Writers continue without this bookie, with one replica fewer. Check its disk, CPU and network, or
            drain it.
      - alert: InkfastCertificateEnds
        # Renewal is due in the last third of a certificate's life, and at most 30 days before it expires.
        expr: >
          inkfast_certificate_end_timestamp_seconds - time()
          and inkfast_certificate_renewal_timestamp_seconds <= time()
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: >
            Renew it with `inkfast certs renew`, and copy it to the server. Once the certificate has
            expired, new connections to the server fail.
      - alert: InkfastCertificateRejected
        expr: inkfast_certificate_rejected == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has rejected its new certificate, and still uses the previous one"
          description: >
            The server's log gives the reason. Replace the files, and check them with `inkfast certs show`,
            before the server restarts.
      - alert: InkfastBackupOverdue
        expr: inkfast_backup_age_seconds > 2 * inkfast_backup_interval_seconds + 600
        labels: {severity: warning}
        annotations:
          summary: "The newest backup of {{ $labels.instance }} is {{ $value | humanizeDuration }} old"
          description: The member's log gives the reason. Check that its --backup-dir is writable and has space.
      - alert: InkfastServerStops
        expr: rate(inkfast_suspended_seconds[5m]) > 0.2
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is suspended for {{ $value | humanizePercentage }} of the time"
          description: The process is starved of CPU. Check its CPU limit, and for other load on the machine.
      - alert: InkfastOverloaded
        expr: >
          rate(inkfast_metastore_refused_requests_total[5m]) > 0
          or histogram_quantile(0.9, rate(inkfast_metastore_queue_seconds_bucket[5m])) > 0.5
          or inkfast_metastore_slowdown > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The metastore member at {{ $labels.instance }} is overloaded"
          description: Takeovers are slower than usual. Check the member's CPU and disk. See bookie/docs/troubleshooting.md.
      - alert: InkfastRetentionHeldBack
        expr: max by (cluster, namespace, job) (inkfast_bookie_logs_held_by_cursors) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Cursors hold back the retention of {{ $value }} logs"
          description: >
            `inkfast log list` names the logs and cursors. Restart each consumer, or delete its cursor with
            `inkfast log cursors LOG --delete CURSOR`.
      - alert: InkfastArchiverBehind
        expr: inkfast_archiver_pass_age_seconds > 2 * inkfast_archiver_interval_seconds + 900
        labels: {severity: warning}
        annotations:
          summary: "The archiver at {{ $labels.instance }} has not finished a pass for {{ $value | humanizeDuration }}"
          description: The archive is out of date, and the bookies' disks can fill up. Read the archiver's log, or raise its --rate.
      - alert: InkfastArchiverGone
        expr: >
          count by (cluster, namespace, job) (max_over_time(inkfast_archiver_interval_seconds[1d]))
          unless count by (cluster, namespace, job) (inkfast_archiver_interval_seconds)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: No archiver runs any more
          description: New records are not backed up. Start the archiver, and check its mount or its bucket.
      - alert: InkfastArchiveStale
        expr: max by (cluster, namespace, job) (inkfast_cluster_archive_lag_seconds) > 7200
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Records have not been archived for {{ $value | humanizeDuration }}"
          description: The archiver is dead or leaves a log out, or a cursor was left behind. `inkfast status` names the logs.
      - alert: InkfastArchiverFailing
        expr: inkfast_archiver_failed_logs > 0 or inkfast_archiver_logs == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The archiver at {{ $labels.instance }} cannot copy some logs, or finds none"
          description: The archiver's log names the logs and the causes. See bookie/docs/logs.md.
      - alert: InkfastArchiveHole
        expr: >
          inkfast_archiver_skipped_positions_total > 0
          unless inkfast_archiver_skipped_positions_total == inkfast_archiver_skipped_positions_total offset 1h
        labels: {severity: warning}
        annotations:
          summary: "The archiver at {{ $labels.instance }} has skipped positions that a log no longer had"
          description: The archiver's log names them. Set the log's retention policy with --archived-by, and do not trim it by hand.
      - alert: InkfastNoLeader
        expr: max by (cluster, namespace, job) (inkfast_metastore_leading) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The metastore has no leader
          description: >
            Open writers continue, but no log can be taken over. Restart the members that are down: Raft needs
            a majority. See bookie/docs/disaster-recovery.md.
      - alert: InkfastElections
        # Counts terms, because several elections may happen between two scrapes.
        expr: >
          max by (cluster, namespace, job) (inkfast_metastore_term)
          - max by (cluster, namespace, job) (inkfast_metastore_term offset 15m) > 5
        labels: {severity: warning}
        annotations:
          summary: The metastore has frequent leader elections
          description: Check the members' disks and network, and their --round-trip setting.
      - alert: InkfastMemberBehind
        # The offset allows for members that are scraped at different times.
        expr: >
          max by (cluster, namespace, job) (inkfast_metastore_log_index offset 2m)
          - on (cluster, namespace, job) group_right inkfast_metastore_log_index > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The metastore member at {{ $labels.instance }} is {{ $value }} Raft log entries behind"
          description: Check the member's disk and network. If another member fails now, the metastore may be unavailable.
