# Run: promtool test rules alerts-test.yml
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - name: A failover of ten seconds is not an alert, a longer time without a leader is one.
    interval: 15s
    input_series:
      - {series: 'patroni_primary{scope="short",name="n1"}', values: "1 0 1 1 1 1 1 1"}
      - {series: 'patroni_standby_leader{scope="short",name="n1"}', values: "0x8"}
      - {series: 'patroni_primary{scope="long",name="n1"}', values: "1 0 0 0 0 0 0 0"}
      - {series: 'patroni_standby_leader{scope="long",name="n1"}', values: "0x8"}
    alert_rule_test:
      - eval_time: 1m30s
        alertname: NoLeader
        exp_alerts:
          - exp_labels: {scope: long, severity: critical}
            exp_annotations:
              summary: "long has no leader: it does not accept writes"
              action: "Run: matriarchctl why"
  - name: Two servers that take writes. A switchover between two scrapes is not an alert.
    interval: 15s
    input_series:
      - {series: 'matriarch_writable{scope="two",name="n1"}', values: "1x10"}
      - {series: 'matriarch_writable{scope="two",name="n2"}', values: "0 1x9"}
      - {series: 'matriarch_writable{scope="switched",name="n1"}', values: "1 1 0x8"}
      - {series: 'matriarch_writable{scope="switched",name="n2"}', values: "0 1x9"}
    alert_rule_test:
      - eval_time: 2m
        alertname: TwoPrimaries
        exp_alerts:
          - exp_labels: {scope: two, severity: critical}
            exp_annotations:
              summary: "2 servers of two accept writes"
              action: "Run: matriarchctl list. Stop the clients of the server that is not the leader"
  - name: A replica far behind. The leader has no lag.
    interval: 15s
    input_series:
      - {series: 'patroni_replica{scope="a",name="n2"}', values: "1x20"}
      - {series: 'matriarch_replication_lag_seconds{scope="a",name="n2"}', values: "40x20"}
      - {series: 'matriarch_replication_lag_bytes{scope="a",name="n2"}', values: "1000x20"}
      - {series: 'patroni_replica{scope="a",name="n3"}', values: "1x20"}
      - {series: 'matriarch_replication_lag_seconds{scope="a",name="n3"}', values: "1x20"}
    alert_rule_test:
      - eval_time: 3m
        alertname: ReplicaLagsMuch
        exp_alerts:
          - exp_labels: {scope: a, name: n2, severity: critical}
            exp_annotations:
              summary: "n2 (a) is 40s behind the leader"
              action: "Run: matriarchctl list. A lagging replica cannot take over without data loss"
  - name: Disk, connections and WAL that is not archived.
    interval: 1m
    input_series:
      - {series: 'matriarch_disk_used_ratio{scope="a",name="n1",path="/data"}', values: "0.93x20"}
      - {series: 'matriarch_connections{scope="a",name="n1"}', values: "96x20"}
      - {series: 'matriarch_connections_max{scope="a",name="n1"}', values: "100x20"}
      - {series: 'matriarch_unarchived_segments{scope="a",name="n1"}', values: "0x20"}
    alert_rule_test:
      - eval_time: 10m
        alertname: DiskNearlyFull
        exp_alerts:
          - exp_labels: {scope: a, name: n1, path: /data, severity: critical}
            exp_annotations:
              summary: "The disk of /data on n1 is 93% full"
              action: "Free disk space now. A full disk stops the primary"
      - eval_time: 10m
        alertname: ConnectionsExhausted
        exp_alerts:
          - exp_labels: {scope: a, name: n1, severity: critical}
            exp_annotations:
              summary: "96% of the connections to n1 (a) are in use"
              action: "See Troubleshooting: connections are exhausted"
      - eval_time: 10m
        alertname: ArchiveLate
        exp_alerts: []

  - name: A replica that is copied anew twice is not a failover.
    interval: 1m
    input_series:
      - {series: 'patroni_postgres_timeline{scope="a",name="n1"}', values: "5x30"}
      - {series: 'patroni_postgres_timeline{scope="a",name="n2"}', values: "5 0 0 5 0 0 5x24"}
      - {series: 'patroni_postgres_timeline{scope="b",name="n1"}', values: "5 6 7 8x27"}
    alert_rule_test:
      - eval_time: 20m
        alertname: ManyFailovers
        exp_alerts:
          - exp_labels: {scope: b, severity: warning}
            exp_annotations:
              summary: "b has changed leaders 3 times in an hour"
              action: "Run: matriarchctl history"

  - name: The disk fills, blocks are not in the cache, and rows are dead. Few dead rows, or those of a replica, are no alert.
    interval: 1m
    input_series:
      - {series: 'matriarch_blocks_hit_total{scope="a",name="n1"}', values: "0+970x120"}
      - {series: 'matriarch_blocks_read_total{scope="a",name="n1"}', values: "0+30x120"}
      - {series: 'matriarch_blocks_hit_total{scope="a",name="n2"}', values: "0+900x120"}
      - {series: 'matriarch_blocks_read_total{scope="a",name="n2"}', values: "0+100x120"}
      - {series: 'matriarch_live_rows{scope="a",name="n1",database="shop"}', values: "850000x120"}
      - {series: 'matriarch_dead_rows{scope="a",name="n1",database="shop"}', values: "150000x120"}
      - {series: 'matriarch_live_rows{scope="a",name="n1",database="old"}', values: "600000x120"}
      - {series: 'matriarch_dead_rows{scope="a",name="n1",database="old"}', values: "400000x120"}
      - {series: 'matriarch_live_rows{scope="a",name="n1",database="small"}', values: "10x120"}
      - {series: 'matriarch_dead_rows{scope="a",name="n1",database="small"}', values: "90x120"}
      - {series: 'patroni_primary{scope="a",name="n1"}', values: "1x120"}
      - {series: 'patroni_primary{scope="a",name="n2"}', values: "0x120"}
      - {series: 'matriarch_live_rows{scope="a",name="n2",database="old"}', values: "600000x120"}
      - {series: 'matriarch_dead_rows{scope="a",name="n2",database="old"}', values: "400000x120"}
      - {series: 'matriarch_disk_used_ratio{scope="a",name="n1",path="/data"}', values: "0.85x120"}
    alert_rule_test:
      - eval_time: 100m
        alertname: CacheTooSmall
        exp_alerts:
          - exp_labels: {scope: a, name: n1, severity: info}
            exp_annotations:
              summary: "Only 97% of the blocks are read from the cache on n1"
              action: "Look for new queries that read whole tables, or raise shared_buffers"
          - exp_labels: {scope: a, name: n2, severity: info}
            exp_annotations:
              summary: "Only 90% of the blocks are read from the cache on n2"
              action: "Look for new queries that read whole tables, or raise shared_buffers"
      - eval_time: 100m
        alertname: CacheMuchTooSmall
        exp_alerts:
          - exp_labels: {scope: a, name: n2, severity: warning}
            exp_annotations:
              summary: "Only 90% of the blocks are read from the cache on n2"
              action: "Look for new queries that read whole tables, or raise shared_buffers"
      - eval_time: 100m
        alertname: DeadRows
        exp_alerts:
          - exp_labels: {scope: a, name: n1, database: shop, severity: warning}
            exp_annotations:
              summary: "15% of the rows in database shop (a) are dead"
              action: "Check for old transactions, and review the autovacuum settings"
          - exp_labels: {scope: a, name: n1, database: old, severity: warning}
            exp_annotations:
              summary: "40% of the rows in database old (a) are dead"
              action: "Check for old transactions, and review the autovacuum settings"
      - eval_time: 100m
        alertname: ManyDeadRows
        exp_alerts:
          - exp_labels: {scope: a, name: n1, database: old, severity: critical}
            exp_annotations:
              summary: "40% of the rows in database old (a) are dead"
              action: "Check for old transactions, and review the autovacuum settings"
      - eval_time: 100m
        alertname: DiskFills
        exp_alerts:
          - exp_labels: {scope: a, name: n1, path: /data, severity: warning}
            exp_annotations:
              summary: "The disk of /data on n1 is 85% full"
              action: "Free disk space. See Troubleshooting: the disk is filling up"
      - eval_time: 100m
        alertname: DiskNearlyFull
        exp_alerts: []
  - name: One certificate ends in 20 days, another one in a year. A request waits.
    interval: 1m
    input_series:
      - {series: 'matriarch_certificate_end_time{scope="a",name="n1",path="/old.pem"}', values: "1728060x5"}
      - {series: 'matriarch_certificate_end_time{scope="a",name="n1",path="/new.pem"}', values: "31536000x5"}
      - {series: 'matriarch_approvals_waiting{scope="a",name="n1"}', values: "0x5"}
      - {series: 'matriarch_approvals_waiting{scope="a",name="n2"}', values: "1x5"}
    alert_rule_test:
      - eval_time: 1m
        alertname: CertificateEnds
        exp_alerts:
          - exp_labels: {scope: a, name: n1, path: /old.pem, severity: warning}
            exp_annotations:
              summary: "/old.pem on n1 expires in 20d 0h 0m 0s"
              action: "Replace the certificate, and run: matriarchctl reload"
      - eval_time: 1m
        alertname: CertificateEndsSoon
        exp_alerts: []
      - eval_time: 1m
        alertname: ApprovalWaits
        exp_alerts:
          - exp_labels: {scope: a, name: n2, severity: warning}
            exp_annotations:
              summary: "A request on n2 (a) awaits a second person's approval"
              action: "Log in on the status page of that member"
  - name: One backup is 40 hours old, another one 30 hours. The test begins at the time 0.
    interval: 1m
    input_series:
      - {series: 'matriarch_last_backup_time{scope="a",name="n1"}', values: "-143940 -143940"}
      - {series: 'matriarch_last_backup_time{scope="b",name="n1"}', values: "-108000 -108000"}
    alert_rule_test:
      - eval_time: 1m
        alertname: BackupLate
        exp_alerts:
          - exp_labels: {scope: a, name: n1, severity: critical}
            exp_annotations:
              summary: "The last backup of a is 1d 16h 0m 0s old"
              action: "Run: matriarchctl backup list"
  - name: A drill that fails and passes later, and one that is due at 1:00 and does not run.
    interval: 1h
    input_series:
      - {series: 'matriarch_drill_failed{scope="a",name="n1"}', values: "0 0 1 1 0x20"}
      - {series: 'matriarch_next_drill_time{scope="b",name="n1"}', values: "3600x24"}
    alert_rule_test:
      - eval_time: 3h
        alertname: DrillFailed
        exp_alerts:
          - exp_labels: {scope: a, name: n1, severity: critical}
            exp_annotations:
              summary: "The last restore drill of a failed, or took too long"
              action: "Run: matriarchctl backup list"
      - eval_time: 5h
        alertname: DrillFailed
        exp_alerts: []
      - eval_time: 12h
        alertname: DrillLate
        exp_alerts: []
      - eval_time: 14h
        alertname: DrillLate
        exp_alerts:
          - exp_labels: {scope: b, name: n1, severity: warning}
            exp_annotations:
              summary: "The restore drill of b is 13h 0m 0s late"
              action: "Run: matriarchctl backup drill"
  - name: LockWaits fires only beyond its limit.
    interval: 1m
    input_series:
      - {series: 'matriarch_longest_lock_wait_seconds{scope="a",name="n1"}', values: "20 40"}
    alert_rule_test:
      - {eval_time: 0m, alertname: LockWaits, exp_alerts: []}
      - eval_time: 1m
        alertname: LockWaits
        exp_alerts:
          - exp_labels: {scope: a, name: n1, severity: warning}
            exp_annotations:
              summary: "A session on n1 (a) has waited for a lock for more than 30 s"
              action: "Run: matriarchctl activity"
  - name: LongTransaction fires only beyond its limit.
    interval: 1m
    input_series:
      - {series: 'matriarch_oldest_transaction_seconds{scope="a",name="n1"}', values: "20 4000"}
    alert_rule_test:
      - {eval_time: 0m, alertname: LongTransaction, exp_alerts: []}
      - eval_time: 1m
        alertname: LongTransaction
        exp_alerts:
          - exp_labels: {scope: a, name: n1, severity: warning}
            exp_annotations:
              summary: "A transaction on n1 (a) is older than an hour"
              action: "Run: matriarchctl activity"
  - name: IdleInTransaction fires only beyond its limit.
    interval: 1m
    input_series:
      - {series: 'matriarch_idle_in_transaction_seconds{scope="a",name="n1"}', values: "20 400"}
    alert_rule_test:
      - {eval_time: 0m, alertname: IdleInTransaction, exp_alerts: []}
      - eval_time: 1m
        alertname: IdleInTransaction
        exp_alerts:
          - exp_labels: {scope: a, name: n1, severity: warning}
            exp_annotations:
              summary: "A session on n1 (a) has been idle in transaction for 5 minutes"
              action: "Run: matriarchctl activity"
  - name: Wraparound fires only beyond its limit.
    interval: 1m
    input_series:
      - {series: 'matriarch_freeze_age_ratio{scope="a",name="n1"}', values: "1.05 1.6"}
    alert_rule_test:
      - {eval_time: 0m, alertname: Wraparound, exp_alerts: []}
      - eval_time: 1m
        alertname: Wraparound
        exp_alerts:
          - exp_labels: {scope: a, name: n1, severity: warning}
            exp_annotations:
              summary: "Autovacuum on n1 (a) is overdue with old transaction IDs or multixacts"
              action: "Run: matriarchctl activity. End old transactions, and run VACUUM"
  - name: WraparoundSoon fires only beyond its limit.
    interval: 1m
    input_series:
      - {series: 'matriarch_transaction_id_age{scope="a",name="n1"}', values: "20 1100000000"}
    alert_rule_test:
      - {eval_time: 0m, alertname: WraparoundSoon, exp_alerts: []}
      - eval_time: 1m
        alertname: WraparoundSoon
        exp_alerts:
          - exp_labels: {scope: a, name: n1, severity: critical}
            exp_annotations:
              summary: "The oldest transaction ID on n1 (a) is older than 1 billion"
              action: "Run: matriarchctl activity. End old transactions, and run VACUUM"
  - name: DiskFullSoon fires only beyond its limit.
    interval: 1m
    input_series:
      - {series: 'matriarch_disk_full_in_hours{scope="a",name="n1"}', values: "20 5"}
    alert_rule_test:
      - {eval_time: 0m, alertname: DiskFullSoon, exp_alerts: []}
      - eval_time: 1m
        alertname: DiskFullSoon
        exp_alerts:
          - exp_labels: {scope: a, name: n1, severity: warning}
            exp_annotations:
              summary: "The disk of n1 (a) will be full within 12 hours"
              action: "Run: matriarchctl top. Check the slots and the archive"
