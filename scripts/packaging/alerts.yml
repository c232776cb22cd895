# Prometheus alerting rules for dfs. Scrape every node, with one job for each cluster.
# docs/operations.md says what to do for each alert. One is critical if files are unavailable or
# at risk now, and a warning if it can wait for the morning.
groups:
  - name: dfs-availability
    rules:
      - alert: DfsClusterDown
        expr: |
          group by (job) (last_over_time(dfs_serving[7d])) unless group by (job) (dfs_serving)
          or on () absent(dfs_serving)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "no node of dfs answers Prometheus"
      - alert: DfsNotServing
        expr: dfs_serving == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no quorum, cannot reach the namespace, or is starting or restoring"
      - alert: DfsGroupDown
        expr: min without (instance) (dfs_group_available{group!="0"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "group {{ $labels.group }} does not answer, so calls on its files wait"
      - alert: DfsStuck
        expr: timestamp(dfs_readable_timestamp_seconds) - dfs_readable_timestamp_seconds > 10
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: delivery has stalled"
      - alert: DfsRequestsFail
        expr: increase(dfs_requests_failed_total{error!="EDQUOT"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: calls on the mount have failed with {{ $labels.error }}"
      - alert: DfsCallsLost
        expr: time() - dfs_last_loss_timestamp_seconds < 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the mount of this node or of a client may have lost calls that had returned"
      - alert: DfsClientExpired
        expr: max without (instance) (delta(dfs_clients{state="expired"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "a client has fallen silent without unmounting"
      - alert: DfsProblem # any that has no rule of its own
        expr: |
          max without (instance) (dfs_problem{
            kind!~"no-quorum|not-serving|group-down|corrupt|rebuild-stuck|node-down|node-behind|node-slow",
            kind!~"disk-down|disk-full|replica-differs|replica-damaged|copies-missing|clock-wrong",
            kind!~"restoring|backup-late|backup-halted|backup-damaged|backup-no-room|backup-unchecked"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "node {{ $labels.peer }} reports {{ $labels.kind }} {{ $labels.disk }}; see dfs status"

  - name: dfs-nodes
    rules:
      - alert: DfsNodeDown
        expr: up == 0 and (up{job="dfs"} or on (job, instance) last_over_time(dfs_serving[7d]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus"
      - alert: DfsNodeMissing
        expr: max without (instance) (dfs_nodes - dfs_members) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes are not in the view; the next loss may stop the cluster"
      - alert: DfsNodeSlow
        expr: max without (instance) (dfs_peer_slow) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the {{ $labels.cause }} of node {{ $labels.peer }} is far slower than those of its peers"
      - alert: DfsRingFull
        expr: dfs_ring_used_ratio > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: writers wait for the slowest node"
      - alert: DfsViewsChange
        expr: max without (instance) (changes(dfs_group_view[1h])) > 10
        labels: {severity: warning}
        annotations:
          summary: "the members of group {{ $labels.group }} keep changing"
      - alert: DfsClockWrong
        expr: dfs_clock_jump_seconds != 0 or dfs_clock_lead_seconds > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the clock is or was wrong"
      - alert: DfsCertificateExpires
        expr: dfs_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the certificate was not renewed, and expires within two weeks"

  - name: dfs-data
    rules:
      - alert: DfsLastCopy
        expr: max without (instance) (dfs_group_members{group!="0"} == 1 and dfs_group_replicas > 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "group {{ $labels.group }} has only one current replica"
      - alert: DfsReplicaMissing
        expr: min without (instance) (dfs_group_members{group!="0"} < dfs_group_replicas)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "group {{ $labels.group }} has fewer current replicas than it should"
      - alert: DfsCorruptionNotRepaired
        expr: dfs_unrepaired_records > 0 or max without (instance) (dfs_problem{kind="rebuild-stuck"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "corrupt data cannot be repaired; dfs status names the node"
      - alert: DfsReplicaDamaged
        expr: dfs_replicas_damaged > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a replica is damaged, and not rebuilt yet"
      - alert: DfsCorruptionFound
        expr: increase(dfs_corrupt_records_total[1d]) > 0 or increase(dfs_replica_rebuilds_total[1d]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found corrupt data within the last day"
      - alert: DfsReplicaDiffered
        expr: max without (instance) (dfs_replica_differs == 1 or time() - dfs_replica_differed_timestamp_seconds < 86400)
        labels: {severity: warning}
        annotations:
          summary: "the state of node {{ $labels.peer }} differed from that of group {{ $labels.group }}"
      - alert: DfsScrubOverdue
        expr: time() - dfs_scrub_due_timestamp_seconds > 30 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a scrub has not finished a month after it was due"
      - alert: DfsRebalancingStuck
        expr: min without (instance) (dfs_rebalancing) == 1
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "rebalancing has not finished within a day"
      - alert: DfsProgramLostCopy
        expr: max without (instance) (dfs_program_ready_copies < max_over_time(dfs_program_ready_copies[1d]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the {{ $labels.kind }} {{ $labels.name }} has only {{ $value }} ready copies"
      - alert: DfsProgramConflict
        expr: time() - max without (instance) (dfs_program_conflict_timestamp_seconds > 0) < 86400
        labels: {severity: critical}
        annotations:
          summary: "all copies of the {{ $labels.kind }} {{ $labels.name }} differed, and the data of one was kept"

  - name: dfs-backup
    rules:
      - alert: DfsBackupLate
        expr: max without (instance) (dfs_problem{kind="backup-late"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the backup lacks recent changes; see dfs backup status"
      - alert: DfsBackupHalted
        expr: max without (instance) (dfs_problem{kind="backup-halted"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the backup has halted, because another cluster writes to its target"
      - alert: DfsBackupDamaged
        expr: max without (instance) (dfs_problem{kind="backup-damaged"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "an object of the backup is missing or altered; see dfs backup status"
      - alert: DfsBackupUnchecked
        expr: max without (instance) (dfs_backup_check_failing) == 1
        for: 25m
        labels: {severity: warning}
        annotations:
          summary: "the scheduled check cannot read the backup; see dfs backup status"
      - alert: DfsBackupNoRoom
        expr: max without (instance) (dfs_problem{kind="backup-no-room"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "a full backup was given up, because the target has no room for it"
      - alert: DfsBackupStuck
        expr: max without (instance) (changes(dfs_backup_full_copied_bytes[15m])) == 0
        for: 45m
        labels: {severity: warning}
        annotations:
          summary: "a full backup has copied nothing for an hour; see dfs backup status"
      - alert: DfsBackupNotExpiring
        expr: max without (instance) (dfs_backup_expire_failing) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "expired parts of the backup cannot be deleted, so it keeps growing"

  - name: dfs-space
    rules:
      - alert: DfsDiskFull
        expr: dfs_disk_free_bytes == 0 or max without (instance) (dfs_problem{kind="disk-full"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "a disk is full, so writes to its groups fail; dfs status names the node"
      - alert: DfsDiskLow
        expr: dfs_disk_free_bytes{disk!="system"} < 10e9 or dfs_disk_free_bytes < 1e9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} {{ $labels.disk }} has only {{ $value | humanize1024 }}B for new data"
      - alert: DfsDiskDown
        expr: max without (instance) (dfs_problem{kind="disk-down"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "the disk {{ $labels.disk }} of node {{ $labels.peer }} has failed, hangs or is not mounted"
      - alert: DfsDiskHangs
        expr: |
          min_over_time(dfs_log_unsynced_bytes[2m]) > 0
          and changes((dfs_log_written_bytes_total - dfs_log_unsynced_bytes)[2m:15s]) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the log is not being synced"
      - alert: DfsQuotaFull
        expr: max without (instance) (dfs_quota_used_ratio) > 0.95
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.path }} has used {{ $value | humanizePercentage }} of its quota of {{ $labels.resource }}"
      - alert: DfsWritesRefused
        expr: max without (instance) (dfs_history_refused_producers) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "writes fail because history that cannot be thinned exceeds its budget"
      - alert: DfsHistoryThinned
        expr: time() - max without (instance) (dfs_history_thinned_timestamp_seconds > 0) < 3600
        labels: {severity: warning}
        annotations:
          summary: "history was discarded early to meet a budget"
