# Written by packaging/prometheus/write-rule.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {name: matriarch}
spec:
  groups:
    - name: matriarch
      rules:
        - alert: NoLeader
          expr: max by (scope) (patroni_primary + patroni_standby_leader) == 0
          for: 30s
          labels: {severity: critical}
          annotations:
            summary: "{{ $labels.scope }} has no leader: it does not accept writes"
            action: "Run: matriarchctl why"
        - alert: TwoPrimaries
          expr: sum by (scope) (matriarch_writable) > 1
          for: 45s
          labels: {severity: critical}
          annotations:
            summary: "{{ $value }} servers of {{ $labels.scope }} accept writes"
            action: "Run: matriarchctl list. Stop the clients of the server that is not the leader"
        - alert: MemberGone
          expr: up{job="matriarch"} == 0
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: "matriarch on {{ $labels.instance }} is not responding"
            action: "Run: kubectl describe pod {{ $labels.pod }}"
        - alert: PostgresDown
          expr: patroni_postgres_running == 0
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: "PostgreSQL on {{ $labels.name }} ({{ $labels.scope }}) is not running"
            action: "Run: matriarchctl why"
        - alert: NeedsAPerson
          expr: matriarch_retrying > 0
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.name }} ({{ $labels.scope }}) keeps retrying something without success"
            action: "Run: matriarchctl why. It shows the cause and the fix"
        - alert: ApprovalWaits
          expr: matriarch_approvals_waiting > 0
          labels: {severity: warning}
          annotations:
            summary: "A request on {{ $labels.name }} ({{ $labels.scope }}) awaits a second person's approval"
            action: "Log in on the status page of that member"
        - alert: CertificateEnds
          expr: matriarch_certificate_end_time - time() < 30 * 86400
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.path }} on {{ $labels.name }} expires in {{ $value | humanizeDuration }}"
            action: "Replace the certificate, and run: matriarchctl reload"
        - alert: CertificateEndsSoon
          expr: matriarch_certificate_end_time - time() < 7 * 86400
          labels: {severity: critical}
          annotations:
            summary: "{{ $labels.path }} on {{ $labels.name }} expires in {{ $value | humanizeDuration }}"
            action: "Replace the certificate, and run: matriarchctl reload"
        - alert: ReplicaLags
          expr: >-
            (matriarch_replication_lag_seconds > 5 or matriarch_replication_lag_bytes > 100e6)
            and on (scope, name) patroni_replica == 1
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.name }} ({{ $labels.scope }}) is behind the leader"
            action: "Run: matriarchctl list"
        - alert: ReplicaLagsMuch
          expr: matriarch_replication_lag_seconds > 30 and on (scope, name) patroni_replica == 1
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: "{{ $labels.name }} ({{ $labels.scope }}) is {{ $value | humanizeDuration }} behind the leader"
            action: "Run: matriarchctl list. A lagging replica cannot take over without data loss"
        - alert: ManyFailovers
          # The timeline is 0 while Postgres does not run. That is not a failover.
          expr: changes(max by (scope) (patroni_postgres_timeline > 0)[1h:15s]) >= 3
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.scope }} has changed leaders {{ $value }} times in an hour"
            action: "Run: matriarchctl history"
        - alert: Paused
          expr: max by (scope) (patroni_is_paused) == 1
          for: 1h
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.scope }} has been paused for an hour: there is no automatic failover"
            action: "If the maintenance is finished, run: matriarchctl resume"
        - alert: StoreFull
          expr: max by (scope) (matriarch_store_full) == 1
          labels: {severity: critical}
          annotations:
            summary: "The store of {{ $labels.scope }} is full: no other member could take over"
            action: "Free space in etcd. The leader's log says how"
        - alert: FencerGone
          expr: matriarch_fencer_running == 0
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: "The fencer on {{ $labels.name }} ({{ $labels.scope }}) is not running: this member cannot lead"
            action: "Check the matriarch log on that host"

    - name: postgresql
      rules:
        - alert: SlotKeepsWal
          expr: matriarch_slot_retained_bytes > 10e9
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "Slot {{ $labels.slot }} on {{ $labels.name }} ({{ $labels.scope }}) retains {{ $value | humanize1024 }}B of WAL"
            action: "Restart the slot's consumer, or drop the slot"
        - alert: DiskFills
          expr: matriarch_disk_used_ratio > 0.8
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "The disk of {{ $labels.path }} on {{ $labels.name }} is {{ $value | humanizePercentage }} full"
            action: "Free disk space. See Troubleshooting: the disk is filling up"
        - alert: DiskNearlyFull
          expr: matriarch_disk_used_ratio > 0.9
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: "The disk of {{ $labels.path }} on {{ $labels.name }} is {{ $value | humanizePercentage }} full"
            action: "Free disk space now. A full disk stops the primary"
        - alert: ManyConnections
          expr: matriarch_connections / matriarch_connections_max > 0.8
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "{{ $value | humanizePercentage }} of the connections to {{ $labels.name }} ({{ $labels.scope }}) are in use"
            action: "See Troubleshooting: connections are exhausted"
        - alert: ConnectionsExhausted
          expr: matriarch_connections / matriarch_connections_max > 0.95
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: "{{ $value | humanizePercentage }} of the connections to {{ $labels.name }} ({{ $labels.scope }}) are in use"
            action: "See Troubleshooting: connections are exhausted"
        - alert: CacheTooSmall
          expr: >-
            rate(matriarch_blocks_hit_total[15m])
            / (rate(matriarch_blocks_hit_total[15m]) + rate(matriarch_blocks_read_total[15m])) < 0.99
          for: 30m
          labels: {severity: info}
          annotations:
            summary: "Only {{ $value | humanizePercentage }} of the blocks are read from the cache on {{ $labels.name }}"
            action: "Look for new queries that read whole tables, or raise shared_buffers"
        - alert: CacheMuchTooSmall
          expr: >-
            rate(matriarch_blocks_hit_total[15m])
            / (rate(matriarch_blocks_hit_total[15m]) + rate(matriarch_blocks_read_total[15m])) < 0.95
          for: 30m
          labels: {severity: warning}
          annotations:
            summary: "Only {{ $value | humanizePercentage }} of the blocks are read from the cache on {{ $labels.name }}"
            action: "Look for new queries that read whole tables, or raise shared_buffers"
        - alert: DeadRows
          # A replica can still have the numbers of the time when it was the primary.
          expr: >-
            matriarch_dead_rows / (matriarch_live_rows + matriarch_dead_rows) > 0.1 and matriarch_dead_rows > 100e3
            and on (scope, name) patroni_primary == 1
          for: 1h
          labels: {severity: warning}
          annotations:
            summary: "{{ $value | humanizePercentage }} of the rows in database {{ $labels.database }} ({{ $labels.scope }}) are dead"
            action: "Check for old transactions, and review the autovacuum settings"
        - alert: ManyDeadRows
          expr: >-
            matriarch_dead_rows / (matriarch_live_rows + matriarch_dead_rows) > 0.2 and matriarch_dead_rows > 100e3
            and on (scope, name) patroni_primary == 1
          for: 1h
          labels: {severity: critical}
          annotations:
            summary: "{{ $value | humanizePercentage }} of the rows in database {{ $labels.database }} ({{ $labels.scope }}) are dead"
            action: "Check for old transactions, and review the autovacuum settings"
        - alert: BackupLate
          expr: time() - matriarch_last_backup_time > 36 * 3600
          labels: {severity: critical}
          annotations:
            summary: "The last backup of {{ $labels.scope }} is {{ $value | humanizeDuration }} old"
            action: "Run: matriarchctl backup list"
        - alert: DrillFailed
          expr: matriarch_drill_failed == 1
          labels: {severity: critical}
          annotations:
            summary: "The last restore drill of {{ $labels.scope }} failed, or took too long"
            action: "Run: matriarchctl backup list"
        - alert: DrillLate
          expr: time() - matriarch_next_drill_time > 12 * 3600
          labels: {severity: warning}
          annotations:
            summary: "The restore drill of {{ $labels.scope }} is {{ $value | humanizeDuration }} late"
            action: "Run: matriarchctl backup drill"
        - alert: ArchiveLate
          expr: matriarch_unarchived_segments > 10
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: "{{ $value }} WAL segments of {{ $labels.name }} ({{ $labels.scope }}) are not archived"
            action: "Check the PostgreSQL log for archive_command errors"
        - alert: LockWaits
          expr: matriarch_longest_lock_wait_seconds > 30
          labels: {severity: warning}
          annotations:
            summary: "A session on {{ $labels.name }} ({{ $labels.scope }}) has waited for a lock for more than 30 s"
            action: "Run: matriarchctl activity"
        - alert: LongTransaction
          expr: matriarch_oldest_transaction_seconds > 3600
          labels: {severity: warning}
          annotations:
            summary: "A transaction on {{ $labels.name }} ({{ $labels.scope }}) is older than an hour"
            action: "Run: matriarchctl activity"
        - alert: IdleInTransaction
          expr: matriarch_idle_in_transaction_seconds > 300
          labels: {severity: warning}
          annotations:
            summary: "A session on {{ $labels.name }} ({{ $labels.scope }}) has been idle in transaction for 5 minutes"
            action: "Run: matriarchctl activity"
        - alert: Wraparound
          expr: matriarch_freeze_age_ratio > 1.5
          labels: {severity: warning}
          annotations:
            summary: "Autovacuum on {{ $labels.name }} ({{ $labels.scope }}) is overdue with old transaction IDs or multixacts"
            action: "Run: matriarchctl activity. End old transactions, and run VACUUM"
        - alert: WraparoundSoon
          expr: matriarch_transaction_id_age > 1e9
          labels: {severity: critical}
          annotations:
            summary: "The oldest transaction ID on {{ $labels.name }} ({{ $labels.scope }}) is older than 1 billion"
            action: "Run: matriarchctl activity. End old transactions, and run VACUUM"
        - alert: DiskFullSoon
          expr: matriarch_disk_full_in_hours < 12
          labels: {severity: warning}
          annotations:
            summary: "The disk of {{ $labels.name }} ({{ $labels.scope }}) will be full within 12 hours"
            action: "Run: matriarchctl top. Check the slots and the archive"
