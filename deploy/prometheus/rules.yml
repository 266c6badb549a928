# Alerts for a cluster. `severity: page` is for the operator on call, `severity: ticket` for the next working day.
#
# Counters of rare events begin at 0 with each process. When the event comes before the first scrape, the series begins above 0 and
# does not increase. So these rules also look for series above 0 that are younger than an hour.
groups:
  - name: vaylix
    rules:
      # A node that was removed from its cluster may be scraped until the operator takes it off the list. So a node counts as down, or as
      # not ready, only while fewer nodes are ready than vote.
      - alert: VaylixNodeDown
        expr: |
          up{job="vaylix"} == 0
          unless on (job)
            count by (job) (vaylix_node_ready{job="vaylix"} == 1)
              >= max by (job) (vaylix_raft_voters{job="vaylix"} and on (job, instance) vaylix_node_leader{job="vaylix"} == 1)
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "A cluster of three survives one such node. See docs/clustering.md, When a node fails."

      - alert: VaylixNodeNotReady
        expr: |
          vaylix_node_ready{job="vaylix"} == 0
          unless on (job)
            count by (job) (vaylix_node_ready{job="vaylix"} == 1)
              >= max by (job) (vaylix_raft_voters{job="vaylix"} and on (job, instance) vaylix_node_leader{job="vaylix"} == 1)
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} does not serve clients"
          description: "/readyz?verbose on its control plane says why."

      # A pod without a machine is no target, and so has no `up`.
      - alert: VaylixNodeMissing
        expr: |
          count by (job) (up{job="vaylix"})
            < max by (job) (vaylix_raft_voters{job="vaylix"} and on (job, instance) vaylix_node_leader{job="vaylix"} == 1)
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Prometheus has {{ $value }} nodes to scrape, and more have a vote"
          description: "Start the missing node, name it in the list of targets, or remove it from the cluster: vaylixctl member remove."

      - alert: VaylixNodeRestartsOften
        expr: changes(up{job="vaylix"}[30m]) > 5 or resets(vaylix_wal_sync_duration_seconds_count{job="vaylix"}[30m]) > 2
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} was away three times in half an hour"
          description: "The end of its log says why it stopped."

      # Without any target, too: the machines of all pods may be gone.
      - alert: VaylixNoLeader
        expr: |
          count by (job) (up{job="vaylix"})
          unless on (job)
            (vaylix_node_leader{job="vaylix"} == 1 and on (job, instance) vaylix_node_ready{job="vaylix"} == 1)
          or absent(up{job="vaylix"})
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "no node takes writes"
          description: "See docs/clustering.md, When the majority is lost."

      # The term of the leader: a node that is cut off may count terms of its own.
      - alert: VaylixLeaderChangesOften
        expr: |
          changes(
            max by (job) (vaylix_raft_term{job="vaylix"} and on (job, instance) vaylix_node_leader{job="vaylix"} == 1)[15m:15s]
          ) > 4
        labels: { severity: ticket }
        annotations:
          summary: "the leader changed more than four times in a quarter of an hour"
          description: "A slow network, a slow disk or a busy machine. Compare vaylix_wal_sync_duration_seconds of the nodes."

      # A node repairs its state within seconds, so the quarantine itself may end between two scrapes.
      - alert: VaylixStateDiverged
        expr: |
          vaylix_replication_state_quarantined{job="vaylix"} == 1
          or increase(vaylix_replication_state_check_diverged_count{job="vaylix"}[1h]) > 0
          or vaylix_replication_state_check_diverged_count{job="vaylix"} > 0
            unless present_over_time(vaylix_replication_state_check_diverged_count{job="vaylix"}[1h] offset 1h)
        labels: { severity: page }
        annotations:
          summary: "the state of {{ $labels.instance }} differed from that of the majority"
          description: "The node repairs its state from the leader, and serves no clients until then. Check its disk and memory."

      - alert: VaylixStateUndecided
        expr: |
          increase(vaylix_replication_state_check_undecided_count{job="vaylix"}[1h]) > 0
          or vaylix_replication_state_check_undecided_count{job="vaylix"} > 0
            unless present_over_time(vaylix_replication_state_check_undecided_count{job="vaylix"}[1h] offset 1h)
        labels: { severity: page }
        annotations:
          summary: "nodes have different states, and no majority has the same"
          description: "All nodes serve on. See docs/clustering.md, When a node has another state than the others."

      # By member, because the next leader reports the same lag under its own instance.
      - alert: VaylixFollowerFarBehind
        expr: max by (job, member) (vaylix_peer_lag_entries{job="vaylix"}) > 100000
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.member }} is {{ $value }} log entries behind"
          description: "See docs/clustering.md, When a node fails."

      - alert: VaylixReplicationPaused
        expr: vaylix_replication_paused{job="vaylix"} == 1
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has applied no log entry for an hour"
          description: "PAUSE REPLICATION was given to it. RESUME REPLICATION ends that."

      - alert: VaylixClockOff
        expr: abs(vaylix_clock_offset_seconds{job="vaylix"}) > 1
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "the clock of {{ $labels.instance }} differs by {{ $value | humanizeDuration }} from the time by which keys expire"
          description: "Synchronise the clocks of all nodes. That time approaches a corrected clock slowly. See docs/clustering.md, When a node fails."

      - alert: VaylixDiskFull
        expr: vaylix_disk_full{job="vaylix"} == 1
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has no room for writes"
          description: "Reads and deletions still work. See docs/operations.md, A full disk."

      - alert: VaylixDiskFillsUp
        expr: vaylix_disk_free_bytes{job="vaylix"} < 2 * vaylix_snapshot_size_bytes{job="vaylix"} + 1e9
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "the disk of {{ $labels.instance }} has room for {{ $value | humanize1024 }}B more"
          description: "That is less than two snapshots and a gigabyte. See docs/operations.md, A full disk."

      - alert: VaylixDiskFailing
        expr: vaylix_disk_failing{job="vaylix"} == 1
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "the disk of {{ $labels.instance }} refuses writes or does not answer"

      - alert: VaylixSlowDisk
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(vaylix_wal_sync_duration_seconds_bucket{job="vaylix"}[5m]))) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "one in a hundred syncs of {{ $labels.instance }} takes longer than 100 ms"

      # The node judges its syncs every two seconds, so the metric may change between any two scrapes.
      - alert: VaylixDiskTooSlowForElections
        expr: max_over_time(vaylix_disk_slow{job="vaylix"}[1m]) == 1
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "the disk of {{ $labels.instance }} is nearly too slow to elect a leader"
          description: "HEALTH and the log of the node name an election timeout that fits. See docs/clustering.md, When a node fails."

      - alert: VaylixMemoryFull
        expr: vaylix_memory_writes_refused{job="vaylix"} == 1
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has no memory for new data"
          description: "Reads and deletions still work. See docs/operations.md, Full memory."

      - alert: VaylixMemoryFillsUp
        expr: vaylix_memory_bytes{job="vaylix"} > 0.8 * vaylix_memory_limit_bytes{job="vaylix"} and vaylix_memory_limit_bytes{job="vaylix"} > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} takes more than 80 % of its memory limit"
          description: "At the limit, writes that add data are refused. After deletes much of it may be free: then HEALTH shows no memory=high. See docs/operations.md, Full memory."

      - alert: VaylixAuditFailing
        expr: vaylix_audit_failing{job="vaylix"} == 1
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} cannot write its audit log and rejects logins"
          description: "Open sessions continue. See docs/access.md, The audit log."

      # The server declares this count a gauge: it grew if it changed more often than it fell.
      - alert: VaylixSnapshotsFail
        expr: |
          changes(vaylix_snapshot_failures{job="vaylix"}[1h]) > resets(vaylix_snapshot_failures{job="vaylix"}[1h])
          or vaylix_snapshot_failures{job="vaylix"} > 0
            unless present_over_time(vaylix_snapshot_failures{job="vaylix"}[1h] offset 1h)
        labels: { severity: ticket }
        annotations:
          summary: "a snapshot of {{ $labels.instance }} failed"
          description: "The node tries again every minute, and its log grows until a snapshot succeeds. The log on standard output says why."

      - alert: VaylixDamageOnDisk
        expr: vaylix_storage_findings{job="vaylix"} > 0
        labels: { severity: page }
        annotations:
          summary: "files of {{ $labels.instance }} are not what was written"
          description: "The server's log says which, where, and what to do; so does vaylixctl storage verify. Act before the node is restarted."

      # A daily backup with two hours to spare. Without any backup there is no series, and no alert. The range keeps the
      # time of a node that is down, or was replaced.
      - alert: VaylixBackupOld
        expr: time() - max by (job) (max_over_time(vaylix_backup_taken_timestamp_seconds{job="vaylix"}[7d])) > 26 * 3600
        labels: { severity: ticket }
        annotations:
          summary: "the last backup is older than 26 hours"
          description: "Check the job that runs vaylixctl backup save. See docs/recovery.md, Backups."

      - alert: VaylixCertificateEnds
        expr: vaylix_server_tls_certificate_remaining{job="vaylix"} < 14 * 24 * 3600 and vaylix_server_tls_certificate_not_after{job="vaylix"} > 0
        labels: { severity: ticket }
        annotations:
          summary: "the certificate of {{ $labels.instance }} ends in less than two weeks"

      - alert: VaylixLoginsLocked
        expr: increase(vaylix_server_auth_locked_attempt_count{job="vaylix"}[10m]) > 20
        labels: { severity: ticket }
        annotations:
          summary: "many failed logins on {{ $labels.instance }}"
          description: "Possible password guessing. The audit log has the users and addresses: events of type auth with status error."

      # The mode is the cluster's, and stays while nodes are restarted.
      - alert: VaylixMaintenanceForgotten
        expr: max by (job) (vaylix_node_maintenance{job="vaylix"}) == 1
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "maintenance mode has been on for an hour"

      # The leader has the figures of the archive, and they move with the leadership.
      - alert: VaylixArchiveLags
        expr: max by (job) (vaylix_archive_lag_seconds{job="vaylix"}) > 60
        labels: { severity: page }
        annotations:
          summary: "the archive lacks writes that are older than a minute"
          description: "vaylixctl archive status says why. See docs/recovery.md, When the archive fails."

      - alert: VaylixArchiveNotWritten
        expr: |
          count by (job) (vaylix_archive_reachable{job="vaylix"}) > 0
          unless count by (job) (vaylix_archive_lag_seconds{job="vaylix"})
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "some nodes have an archive, but no leader writes it"
          description: "Give all nodes --archive. See docs/recovery.md, The archive."

      - alert: VaylixArchiveUnreachable
        expr: vaylix_archive_reachable{job="vaylix"} == 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} cannot use the archive"
          description: "The log of the node says why. See docs/recovery.md, When the archive fails."

      - alert: VaylixArchiveConflict
        expr: max by (job) (vaylix_archive_conflict{job="vaylix"}) == 1
        labels: { severity: page }
        annotations:
          summary: "archiving has stopped: the archive has entries that this cluster has not written"
          description: "See docs/recovery.md, When the archive fails."

      # A node can leave a gap before its first scrape.
      - alert: VaylixArchiveGap
        expr: |
          increase(vaylix_archive_gaps_total{job="vaylix"}[1h]) > 0
          or vaylix_archive_gaps_total{job="vaylix"} > 0
            unless present_over_time(vaylix_archive_gaps_total{job="vaylix"}[1h] offset 1h)
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has left a gap in the archive"
          description: "vaylixctl archive status shows the times that cannot be restored. See docs/recovery.md, When the archive fails."

      # It fires for a day after the loss. The times stay lost until the retention passes them.
      - alert: VaylixArchiveLostTimes
        expr: |
          max by (job) (vaylix_archive_unrestorable_seconds{job="vaylix"}) > 0
          unless max by (job) (vaylix_archive_unrestorable_seconds{job="vaylix"})
            <= max by (job) (max_over_time(vaylix_archive_unrestorable_seconds{job="vaylix"}[1h] offset 1d))
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "the archive has lost times that it should restore"
          description: "vaylixctl archive status shows them. See docs/recovery.md, When the archive fails."

      - alert: VaylixArchiveRetentionFailed
        expr: max by (job) (vaylix_archive_retention_failed{job="vaylix"}) == 1
        labels: { severity: ticket }
        annotations:
          summary: "the leader cannot delete old objects of the archive"
          description: "vaylixctl archive status has the reason. See docs/recovery.md, Drills."

      - alert: VaylixArchiveDrillFailed
        expr: max by (job) (vaylix_archive_drill_failed{job="vaylix"}) == 1
        labels: { severity: page }
        annotations:
          summary: "the last drill could not restore the archive"
          description: "vaylixctl archive status has the reason. See docs/recovery.md, Drills."

      # The hour is for the first drill.
      - alert: VaylixArchiveNotProven
        expr: |
          time() - max by (job) (vaylix_archive_drill_passed_timestamp_seconds{job="vaylix"})
          > 2 * max by (job) (vaylix_archive_drill_interval_seconds{job="vaylix"} > 0)
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "no drill has passed for two intervals"
          description: "The archive deletes nothing meanwhile. See docs/recovery.md, Drills."
