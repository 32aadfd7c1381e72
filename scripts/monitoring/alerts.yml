# Alerting rules for Prometheus, each with a remedy. bookie/docs/monitoring.md lists the metrics.
groups:
  - name: inkfast
    rules:
      - alert: InkfastServerDown
        expr: up{job="inkfast"} == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: Start the server again. If its disk is lost, see bookie/docs/failures.md or metastore/docs/members.md.
      - alert: InkfastProblems
        expr: max(inkfast_cluster_problems) > 0
        for: 5m
        annotations:
          summary: The cluster needs attention
          description: Run `inkfast status`, which says what is to be mended.
      - alert: InkfastTooFewBookies
        expr: max(inkfast_cluster_writable_bookies) < 3
        for: 1m
        annotations:
          summary: "Only {{ $value }} bookies take new entries"
          description: >
            Restart the bookies that are down, or free disk space. With the default quorums, new records get
            fewer than three replicas, and appends fail with fewer than two writable bookies.
      - alert: InkfastBookieReadOnly
        expr: inkfast_bookie_writable == 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} takes no entries in {{ $labels.directory }}"
          description: Run `inkfast bookie show` with its address. Free disk space, or replace the disk.
      - alert: InkfastDiskNearlyFull
        expr: >
          inkfast_bookie_free_bytes / inkfast_bookie_capacity_bytes < 0.1
          or inkfast_metastore_free_bytes / inkfast_metastore_capacity_bytes < 0.1
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} has less than 10 % of its disk left"
          description: Trim or delete logs, or add a disk or a bookie, before the server refuses writers.
      - alert: InkfastDamagedEntries
        expr: inkfast_bookie_damaged_entries > 0
        for: 1h
        annotations:
          summary: "{{ $value }} entries in {{ $labels.directory }} on {{ $labels.instance }} are damaged"
          description: Replace the disk. The bookie gets the entries from others, unless these are away.
      - alert: InkfastSlowBookie
        expr: >
          histogram_quantile(0.9, sum by (instance, directory, le)
          (rate(inkfast_bookie_add_seconds_bucket[1m]))) > 0.25
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} takes {{ $value | humanizeDuration }} for an entry"
          description: >
            Writers do without it, with a copy less. Look at its disk, its processor and its network, or take
            it out of service.
      - alert: InkfastCertificateEnds
        expr: inkfast_certificate_end_timestamp_seconds - time() < 30 * 86400
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          description: >
            Renew it with `inkfast certs renew`, and copy it to the server. Without a valid one, nobody can
            connect to it.
      - alert: InkfastServerStops
        expr: rate(inkfast_suspended_seconds[1m]) > 0.2
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} is stopped for {{ $value | humanizePercentage }} of the time"
          description: The process gets no processor time. Look for other programs on the machine.
      - alert: InkfastNoLeader
        expr: max(inkfast_metastore_leading) == 0
        for: 30s
        annotations:
          summary: The metastore has no leader
          description: >
            Writers continue, but no log can be taken over. Start the members that are away: a majority must
            run. See metastore/docs/disaster-recovery.md.
      - alert: InkfastElections
        expr: changes(inkfast_metastore_term[15m]) > 5
        annotations:
          summary: The metastore often elects another leader
          description: Look at the disks and the network of its members, and at their --round-trip.
      - alert: InkfastMemberBehind
        expr: scalar(max(inkfast_metastore_log_index)) - inkfast_metastore_log_index > 10000
        for: 5m
        annotations:
          summary: "The metastore member at {{ $labels.instance }} is {{ $value }} changes behind"
          description: Look at its disk and its network. If another member fails now, the metastore may stop.
