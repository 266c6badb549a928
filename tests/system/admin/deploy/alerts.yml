# What the rules make of a cluster: `promtool test rules` runs this. Each alert has a case in which it fires, and one in which it does not.
rule_files: [../../../../deploy/prometheus/rules.yml]
evaluation_interval: 15s
tests:
  # The last backup of node a is two days old at the start. That of b is 25 hours old, and b is lost ten minutes later.
  - interval: 5m
    input_series:
      - { series: 'vaylix_backup_taken_timestamp_seconds{job="vaylix",instance="a"}', values: "-172800x15" }
      - { series: 'vaylix_backup_taken_timestamp_seconds{job="vaylix",instance="b"}', values: "-90000x2 stale" }
    alert_rule_test:
      - { eval_time: 59m, alertname: VaylixBackupOld, exp_alerts: [] }
      - eval_time: 61m
        alertname: VaylixBackupOld
        exp_alerts:
          - exp_labels: { job: vaylix, severity: ticket }
            exp_annotations:
              summary: "the last backup is older than 26 hours"
              description: "Check the job that runs vaylixctl backup save. See docs/recovery.md, Backups."
  # Nobody has ever made a backup.
  - interval: 5m
    input_series:
      - { series: 'up{job="vaylix",instance="a"}', values: "1x2" }
    alert_rule_test:
      - { eval_time: 10m, alertname: VaylixBackupOld, exp_alerts: [] }
  # The leader dies after two and a half minutes, and the other node does not take over.
  - interval: 15s
    input_series:
      - { series: 'up{job="vaylix",instance="a"}', values: "1x10 0x40" }
      - { series: 'up{job="vaylix",instance="b"}', values: "1x50" }
      - { series: 'vaylix_node_leader{job="vaylix",instance="a"}', values: "1x10 stale" }
      - { series: 'vaylix_node_ready{job="vaylix",instance="a"}', values: "1x10 stale" }
      - { series: 'vaylix_node_leader{job="vaylix",instance="b"}', values: "0x50" }
      - { series: 'vaylix_node_ready{job="vaylix",instance="b"}', values: "1x10 0x40" }
    alert_rule_test:
      - { eval_time: 2m, alertname: VaylixNoLeader, exp_alerts: [] }
      - eval_time: 4m
        alertname: VaylixNoLeader
        exp_alerts:
          - exp_labels: { job: vaylix, severity: page }
            exp_annotations:
              summary: "no node takes writes"
              description: "See docs/clustering.md, When the majority is lost."
      - { eval_time: 7m, alertname: VaylixNodeDown, exp_alerts: [] }
      - eval_time: 10m
        alertname: VaylixNodeDown
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: ticket }
            exp_annotations:
              summary: "a cannot be scraped"
              description: "A cluster of three survives one such node. See docs/clustering.md, When a node fails."
      - eval_time: 10m
        alertname: VaylixNodeNotReady
        exp_alerts:
          - exp_labels: { job: vaylix, instance: b, severity: ticket }
            exp_annotations:
              summary: "b does not serve clients"
              description: "/readyz?verbose on its control plane says why."
  # Another node takes over at once, and the old leader is back after two minutes.
  - interval: 15s
    input_series:
      - { series: 'up{job="vaylix",instance="a"}', values: "1x10 0x8 1x40" }
      - { series: 'up{job="vaylix",instance="b"}', values: "1x60" }
      - { series: 'up{job="vaylix",instance="c"}', values: "1x60" }
      - { series: 'vaylix_node_leader{job="vaylix",instance="a"}', values: "1x10 stale _x7 0x40" }
      - { series: 'vaylix_node_ready{job="vaylix",instance="a"}', values: "1x10 stale _x7 0x2 1x40" }
      - { series: 'vaylix_node_leader{job="vaylix",instance="b"}', values: "0x11 1x50" }
      - { series: 'vaylix_node_ready{job="vaylix",instance="b"}', values: "1x60" }
      - { series: 'vaylix_node_leader{job="vaylix",instance="c"}', values: "0x60" }
      - { series: 'vaylix_node_ready{job="vaylix",instance="c"}', values: "1x60" }
      - { series: 'vaylix_raft_term{job="vaylix",instance="a"}', values: "4x10 stale _x7 5x40" }
      - { series: 'vaylix_raft_term{job="vaylix",instance="b"}', values: "4x11 5x50" }
      - { series: 'vaylix_raft_term{job="vaylix",instance="c"}', values: "4x11 5x50" }
    alert_rule_test:
      - { eval_time: 3m, alertname: VaylixNoLeader, exp_alerts: [] }
      - { eval_time: 4m, alertname: VaylixNoLeader, exp_alerts: [] }
      - { eval_time: 10m, alertname: VaylixNoLeader, exp_alerts: [] }
      - { eval_time: 5m, alertname: VaylixNodeDown, exp_alerts: [] }
      - { eval_time: 6m, alertname: VaylixNodeNotReady, exp_alerts: [] }
      - { eval_time: 10m, alertname: VaylixNodeRestartsOften, exp_alerts: [] }
      - { eval_time: 10m, alertname: VaylixLeaderChangesOften, exp_alerts: [] }
  # All nodes are gone at once.
  - interval: 15s
    input_series:
      - { series: 'up{job="vaylix",instance="a"}', values: "1x4 0x40" }
      - { series: 'vaylix_node_leader{job="vaylix",instance="a"}', values: "1x4 stale" }
      - { series: 'vaylix_node_ready{job="vaylix",instance="a"}', values: "1x4 stale" }
    alert_rule_test:
      - eval_time: 3m
        alertname: VaylixNoLeader
        exp_alerts:
          - exp_labels: { job: vaylix, severity: page }
            exp_annotations:
              summary: "no node takes writes"
              description: "See docs/clustering.md, When the majority is lost."
  # So are their targets, as of pods that no machine has room for.
  - interval: 15s
    input_series:
      - { series: 'up{job="vaylix",instance="a"}', values: "1x4 stale" }
      - { series: 'vaylix_node_leader{job="vaylix",instance="a"}', values: "1x4 stale" }
      - { series: 'vaylix_node_ready{job="vaylix",instance="a"}', values: "1x4 stale" }
    alert_rule_test:
      - eval_time: 3m
        alertname: VaylixNoLeader
        exp_alerts:
          - exp_labels: { job: vaylix, severity: page }
            exp_annotations:
              summary: "no node takes writes"
              description: "See docs/clustering.md, When the majority is lost."
  # Four nodes became three: the removed one runs on for a while, is stopped, and is still on the list of targets.
  - interval: 15s
    input_series:
      - { series: 'up{job="vaylix",instance="a"}', values: "1x80" }
      - { series: 'vaylix_node_ready{job="vaylix",instance="a"}', values: "1x80" }
      - { series: 'vaylix_node_leader{job="vaylix",instance="a"}', values: "1x80" }
      - { series: 'vaylix_raft_voters{job="vaylix",instance="a"}', values: "3x80" }
      - { series: 'up{job="vaylix",instance="b"}', values: "1x80" }
      - { series: 'vaylix_node_ready{job="vaylix",instance="b"}', values: "1x80" }
      - { series: 'vaylix_node_leader{job="vaylix",instance="b"}', values: "0x80" }
      - { series: 'vaylix_raft_voters{job="vaylix",instance="b"}', values: "3x80" }
      - { series: 'up{job="vaylix",instance="c"}', values: "1x80" }
      - { series: 'vaylix_node_ready{job="vaylix",instance="c"}', values: "1x80" }
      - { series: 'vaylix_node_leader{job="vaylix",instance="c"}', values: "0x80" }
      - { series: 'vaylix_raft_voters{job="vaylix",instance="c"}', values: "3x80" }
      - { series: 'up{job="vaylix",instance="d"}', values: "1x30 0x50" }
      - { series: 'vaylix_node_ready{job="vaylix",instance="d"}', values: "0x30 stale" }
      - { series: 'vaylix_node_leader{job="vaylix",instance="d"}', values: "0x30 stale" }
      - { series: 'vaylix_raft_voters{job="vaylix",instance="d"}', values: "4x30 stale" }
    alert_rule_test:
      - { eval_time: 7m, alertname: VaylixNodeNotReady, exp_alerts: [] }
      - { eval_time: 18m, alertname: VaylixNodeDown, exp_alerts: [] }
      - { eval_time: 18m, alertname: VaylixNodeMissing, exp_alerts: [] }
      - { eval_time: 18m, alertname: VaylixNoLeader, exp_alerts: [] }
  # One of three voters is no target.
  - interval: 15s
    input_series:
      - { series: 'up{job="vaylix",instance="a"}', values: "1x80" }
      - { series: 'vaylix_node_ready{job="vaylix",instance="a"}', values: "1x80" }
      - { series: 'vaylix_node_leader{job="vaylix",instance="a"}', values: "1x80" }
      - { series: 'vaylix_raft_voters{job="vaylix",instance="a"}', values: "3x80" }
      - { series: 'up{job="vaylix",instance="b"}', values: "1x80" }
      - { series: 'vaylix_node_ready{job="vaylix",instance="b"}', values: "1x80" }
      - { series: 'vaylix_node_leader{job="vaylix",instance="b"}', values: "0x80" }
      - { series: 'vaylix_raft_voters{job="vaylix",instance="b"}', values: "3x80" }
    alert_rule_test:
      - { eval_time: 5m, alertname: VaylixNodeMissing, exp_alerts: [] }
      - eval_time: 12m
        alertname: VaylixNodeMissing
        exp_alerts:
          - exp_labels: { job: vaylix, severity: ticket }
            exp_annotations:
              summary: "Prometheus has 2 nodes to scrape, and more have a vote"
              description: "Start the missing node, name it in the list of targets, or remove it from the cluster: vaylixctl member remove."
  # Node a is away three times, b crashes faster than it is scraped, and c is restarted once.
  - interval: 15s
    input_series:
      - { series: 'up{job="vaylix",instance="a"}', values: "1x5 0x3 1x5 0x3 1x5 0x3 1x60" }
      - { series: 'up{job="vaylix",instance="b"}', values: "1x80" }
      - { series: 'up{job="vaylix",instance="c"}', values: "1x10 0x2 1x60" }
      - { series: 'vaylix_wal_sync_duration_seconds_count{job="vaylix",instance="b"}', values: "90 3 80 3 70 3 60+1x70" }
      - { series: 'vaylix_wal_sync_duration_seconds_count{job="vaylix",instance="c"}', values: "90+1x10 stale _x1 3+1x60" }
    alert_rule_test:
      - eval_time: 10m
        alertname: VaylixNodeRestartsOften
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: ticket }
            exp_annotations:
              summary: "a was away three times in half an hour"
              description: "The end of its log says why it stopped."
          - exp_labels: { job: vaylix, instance: b, severity: ticket }
            exp_annotations:
              summary: "b was away three times in half an hour"
              description: "The end of its log says why it stopped."
  # The leader changes six times, also between two scrapes, and a node that is cut off counts terms of its own.
  - interval: 15s
    input_series:
      - { series: 'vaylix_node_leader{job="vaylix",instance="a"}', values: "1x80" }
      - { series: 'vaylix_raft_term{job="vaylix",instance="a"}', values: "1x4 2x4 3x4 4x4 6x4 7x4 8x60" }
      - { series: 'vaylix_node_leader{job="vaylix",instance="b"}', values: "0x80" }
      - { series: 'vaylix_raft_term{job="vaylix",instance="b"}', values: "1x80" }
    alert_rule_test:
      - eval_time: 10m
        alertname: VaylixLeaderChangesOften
        exp_alerts:
          - exp_labels: { job: vaylix, severity: ticket }
            exp_annotations:
              summary: "the leader changed more than four times in a quarter of an hour"
              description: "A slow network, a slow disk or a busy machine. Compare vaylix_wal_sync_duration_seconds of the nodes."
  # The same without a change of the leader.
  - interval: 15s
    input_series:
      - { series: 'vaylix_node_leader{job="vaylix",instance="a"}', values: "1x80" }
      - { series: 'vaylix_raft_term{job="vaylix",instance="a"}', values: "1x80" }
      - { series: 'vaylix_node_leader{job="vaylix",instance="b"}', values: "0x80" }
      - { series: 'vaylix_raft_term{job="vaylix",instance="b"}', values: "1+1x80" }
    alert_rule_test:
      - { eval_time: 15m, alertname: VaylixLeaderChangesOften, exp_alerts: [] }
  # Node a differed and has repaired its state before the next scrape. Node b did so before it was scraped for the first time. Node c never differed.
  - interval: 15s
    input_series:
      - { series: 'vaylix_replication_state_quarantined{job="vaylix",instance="a"}', values: "0x400" }
      - { series: 'vaylix_replication_state_check_diverged_count{job="vaylix",instance="a"}', values: "0x20 1x380" }
      - { series: 'vaylix_replication_state_check_diverged_count{job="vaylix",instance="b"}', values: "_x20 1x380" }
      - { series: 'vaylix_replication_state_check_diverged_count{job="vaylix",instance="c"}', values: "0x400" }
      - { series: 'vaylix_replication_state_check_undecided_count{job="vaylix",instance="a"}', values: "0x20 1x380" }
      - { series: 'vaylix_replication_state_check_undecided_count{job="vaylix",instance="b"}', values: "0x400" }
      - { series: 'vaylix_snapshot_failures{job="vaylix",instance="a"}', values: "0x20 1x380" }
      - { series: 'vaylix_snapshot_failures{job="vaylix",instance="b"}', values: "_x20 1x380" }
    alert_rule_test:
      - { eval_time: 4m, alertname: VaylixStateDiverged, exp_alerts: [] }
      - eval_time: 6m
        alertname: VaylixStateDiverged
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: page }
            exp_annotations:
              summary: "the state of a differed from that of the majority"
              description: "The node repairs its state from the leader, and serves no clients until then. Check its disk and memory."
          - exp_labels: { job: vaylix, instance: b, severity: page }
            exp_annotations:
              summary: "the state of b differed from that of the majority"
              description: "The node repairs its state from the leader, and serves no clients until then. Check its disk and memory."
      - eval_time: 50m
        alertname: VaylixStateDiverged
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: page }
            exp_annotations:
              summary: "the state of a differed from that of the majority"
              description: "The node repairs its state from the leader, and serves no clients until then. Check its disk and memory."
          - exp_labels: { job: vaylix, instance: b, severity: page }
            exp_annotations:
              summary: "the state of b differed from that of the majority"
              description: "The node repairs its state from the leader, and serves no clients until then. Check its disk and memory."
      - { eval_time: 80m, alertname: VaylixStateDiverged, exp_alerts: [] }
      - { eval_time: 4m, alertname: VaylixStateUndecided, exp_alerts: [] }
      - eval_time: 6m
        alertname: VaylixStateUndecided
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: page }
            exp_annotations:
              summary: "nodes have different states, and no majority has the same"
              description: "All nodes serve on. See docs/clustering.md, When a node has another state than the others."
      - { eval_time: 80m, alertname: VaylixStateUndecided, exp_alerts: [] }
      - { eval_time: 4m, alertname: VaylixSnapshotsFail, exp_alerts: [] }
      - eval_time: 6m
        alertname: VaylixSnapshotsFail
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: ticket }
            exp_annotations:
              summary: "a snapshot of a failed"
              description: "The node tries again every minute, and its log grows until a snapshot succeeds. The log on standard output says why."
          - exp_labels: { job: vaylix, instance: b, severity: ticket }
            exp_annotations:
              summary: "a snapshot of b failed"
              description: "The node tries again every minute, and its log grows until a snapshot succeeds. The log on standard output says why."
      - { eval_time: 80m, alertname: VaylixSnapshotsFail, exp_alerts: [] }
  # A snapshot failed hours ago, and the node was restarted since.
  - interval: 15s
    input_series:
      - { series: 'vaylix_snapshot_failures{job="vaylix",instance="a"}', values: "3x600 0x100" }
    alert_rule_test:
      - { eval_time: 130m, alertname: VaylixSnapshotsFail, exp_alerts: [] }
      - { eval_time: 155m, alertname: VaylixSnapshotsFail, exp_alerts: [] }
  # The node is still in quarantine.
  - interval: 15s
    input_series:
      - { series: 'vaylix_replication_state_quarantined{job="vaylix",instance="a"}', values: "0x4 1x40" }
    alert_rule_test:
      - { eval_time: 45s, alertname: VaylixStateDiverged, exp_alerts: [] }
      - eval_time: 5m
        alertname: VaylixStateDiverged
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: page }
            exp_annotations:
              summary: "the state of a differed from that of the majority"
              description: "The node repairs its state from the leader, and serves no clients until then. Check its disk and memory."
  # Member c is behind while the leader changes from a to b; member d catches up.
  - interval: 15s
    input_series:
      - { series: 'vaylix_peer_lag_entries{job="vaylix",instance="a",member="c"}', values: "200000x14 stale" }
      - { series: 'vaylix_peer_lag_entries{job="vaylix",instance="b",member="c"}', values: "_x14 250000x40" }
      - { series: 'vaylix_peer_lag_entries{job="vaylix",instance="a",member="d"}', values: "200000x4 0x50" }
    alert_rule_test:
      - { eval_time: 4m, alertname: VaylixFollowerFarBehind, exp_alerts: [] }
      - eval_time: 6m
        alertname: VaylixFollowerFarBehind
        exp_alerts:
          - exp_labels: { job: vaylix, member: c, severity: ticket }
            exp_annotations:
              summary: "c is 250000 log entries behind"
              description: "See docs/clustering.md, When a node fails."
  # Replication is paused on a, and was for half an hour on b.
  - interval: 15s
    input_series:
      - { series: 'vaylix_replication_paused{job="vaylix",instance="a"}', values: "1x300" }
      - { series: 'vaylix_replication_paused{job="vaylix",instance="b"}', values: "1x120 0x180" }
    alert_rule_test:
      - { eval_time: 59m, alertname: VaylixReplicationPaused, exp_alerts: [] }
      - eval_time: 61m
        alertname: VaylixReplicationPaused
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: ticket }
            exp_annotations:
              summary: "a has applied no log entry for an hour"
              description: "PAUSE REPLICATION was given to it. RESUME REPLICATION ends that."
  # Clocks: a is behind, b is nearly right, and c was wrong for one scrape.
  - interval: 15s
    input_series:
      - { series: 'vaylix_clock_offset_seconds{job="vaylix",instance="a"}', values: "-90x40" }
      - { series: 'vaylix_clock_offset_seconds{job="vaylix",instance="b"}', values: "0.4x40" }
      - { series: 'vaylix_clock_offset_seconds{job="vaylix",instance="c"}', values: "0x10 5 0x30" }
    alert_rule_test:
      - { eval_time: 1m, alertname: VaylixClockOff, exp_alerts: [] }
      - eval_time: 3m
        alertname: VaylixClockOff
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: ticket }
            exp_annotations:
              summary: "the clock of a differs by 1m 30s from the time by which keys expire"
              description: "Synchronise the clocks of all nodes. That time approaches a corrected clock slowly. See docs/clustering.md, When a node fails."
  # Only b finishes the rotation of its secret.
  - interval: 4m
    input_series:
      - { series: 'vaylix_cluster_secrets{job="vaylix",instance="a"}', values: "2x400" }
      - { series: 'vaylix_cluster_secrets{job="vaylix",instance="b"}', values: "2x100 1x300" }
    alert_rule_test:
      - { eval_time: 1h, alertname: VaylixRotationUnfinished, exp_alerts: [] }
      - eval_time: 25h
        alertname: VaylixRotationUnfinished
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: ticket }
            exp_annotations:
              summary: "a has accepted a second cluster secret for a day"
              description: "The old secret still gives full access. See docs/production.md, Rotate the cluster secret."
  # Disks: a has each trouble from the second minute on, b for one scrape, and c has none.
  - interval: 15s
    input_series:
      - { series: 'vaylix_disk_full{job="vaylix",instance="a"}', values: "0x8 1x40" }
      - { series: 'vaylix_disk_failing{job="vaylix",instance="a"}', values: "0x8 1x40" }
      - { series: 'vaylix_audit_failing{job="vaylix",instance="a"}', values: "0x8 1x40" }
      - { series: 'vaylix_memory_writes_refused{job="vaylix",instance="a"}', values: "0x8 1x40" }
      - { series: 'vaylix_storage_findings{job="vaylix",instance="a"}', values: "0x8 1x40" }
      - { series: 'vaylix_disk_failing{job="vaylix",instance="b"}', values: "0x8 1 0x40" }
      - { series: 'vaylix_audit_failing{job="vaylix",instance="b"}', values: "0x8 1 0x40" }
      - { series: 'vaylix_disk_slow{job="vaylix",instance="b"}', values: "0x8 1 0x40" }
      - { series: 'vaylix_disk_slow{job="vaylix",instance="a"}', values: "0x8 1 0 0 1 0 1 0 0 1 1 0 0 1x40" }
      - { series: 'vaylix_disk_full{job="vaylix",instance="c"}', values: "0x50" }
      - { series: 'vaylix_disk_failing{job="vaylix",instance="c"}', values: "0x50" }
      - { series: 'vaylix_audit_failing{job="vaylix",instance="c"}', values: "0x50" }
      - { series: 'vaylix_memory_writes_refused{job="vaylix",instance="c"}', values: "0x50" }
      - { series: 'vaylix_storage_findings{job="vaylix",instance="c"}', values: "0x50" }
      - { series: 'vaylix_disk_slow{job="vaylix",instance="c"}', values: "0x50" }
    alert_rule_test:
      - { eval_time: 1m, alertname: VaylixDiskFull, exp_alerts: [] }
      - eval_time: 5m
        alertname: VaylixDiskFull
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: page }
            exp_annotations:
              summary: "a has no room for writes"
              description: "Reads and deletions still work. See docs/operations.md, A full disk."
      - { eval_time: 1m, alertname: VaylixDiskFailing, exp_alerts: [] }
      - eval_time: 5m
        alertname: VaylixDiskFailing
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: page }
            exp_annotations:
              summary: "the disk of a refuses writes or does not answer"
      - { eval_time: 1m, alertname: VaylixAuditFailing, exp_alerts: [] }
      - eval_time: 5m
        alertname: VaylixAuditFailing
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: page }
            exp_annotations:
              summary: "a cannot write its audit log and rejects logins"
              description: "Open sessions continue. See docs/access.md, The audit log."
      - { eval_time: 1m, alertname: VaylixMemoryFull, exp_alerts: [] }
      - eval_time: 5m
        alertname: VaylixMemoryFull
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: page }
            exp_annotations:
              summary: "a has no memory for new data"
              description: "Reads and deletions still work. See docs/operations.md, Full memory."
      - { eval_time: 1m, alertname: VaylixDamageOnDisk, exp_alerts: [] }
      - eval_time: 5m
        alertname: VaylixDamageOnDisk
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: page }
            exp_annotations:
              summary: "files of a are not what was written"
              description: "The server's log says which, where, and what to do; so does vaylixctl storage verify. Act before the node is restarted."
      - { eval_time: 1m, alertname: VaylixDiskTooSlowForElections, exp_alerts: [] }
      - eval_time: 5m
        alertname: VaylixDiskTooSlowForElections
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: ticket }
            exp_annotations:
              summary: "the disk of a is nearly too slow to elect a leader"
              description: "HEALTH and the log of the node name an election timeout that fits. See docs/clustering.md, When a node fails."
      - { eval_time: 2m15s, alertname: VaylixDiskFailing, exp_alerts: [] }
      - { eval_time: 2m15s, alertname: VaylixAuditFailing, exp_alerts: [] }
      - { eval_time: 2m15s, alertname: VaylixDiskTooSlowForElections, exp_alerts: [] }
  # Room for two snapshots and half a gigabyte on one node, and for more than that on the other.
  - interval: 15s
    input_series:
      - { series: 'vaylix_disk_free_bytes{job="vaylix",instance="a"}', values: "1900000000x40" }
      - { series: 'vaylix_disk_free_bytes{job="vaylix",instance="b"}', values: "1300000000x40" }
      - { series: 'vaylix_snapshot_size_bytes{job="vaylix",instance="a"}', values: "400000000x40" }
      - { series: 'vaylix_snapshot_size_bytes{job="vaylix",instance="b"}', values: "400000000x40" }
    alert_rule_test:
      - { eval_time: 4m, alertname: VaylixDiskFillsUp, exp_alerts: [] }
      - eval_time: 10m
        alertname: VaylixDiskFillsUp
        exp_alerts:
          - exp_labels: { job: vaylix, instance: b, severity: ticket }
            exp_annotations:
              summary: "the disk of b has room for 1.211GiB more"
              description: "That is less than two snapshots and a gigabyte. See docs/operations.md, A full disk."
  # Memory: a is near its limit, b is not, and c has none.
  - interval: 15s
    input_series:
      - { series: 'vaylix_memory_bytes{job="vaylix",instance="a"}', values: "900x40" }
      - { series: 'vaylix_memory_limit_bytes{job="vaylix",instance="a"}', values: "1000x40" }
      - { series: 'vaylix_memory_bytes{job="vaylix",instance="b"}', values: "700x40" }
      - { series: 'vaylix_memory_limit_bytes{job="vaylix",instance="b"}', values: "1000x40" }
      - { series: 'vaylix_memory_bytes{job="vaylix",instance="c"}', values: "900x40" }
      - { series: 'vaylix_memory_limit_bytes{job="vaylix",instance="c"}', values: "0x40" }
    alert_rule_test:
      - { eval_time: 4m, alertname: VaylixMemoryFillsUp, exp_alerts: [] }
      - eval_time: 6m
        alertname: VaylixMemoryFillsUp
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: ticket }
            exp_annotations:
              summary: "a takes more than 80 % of its memory limit"
              description: "At the limit, writes that add data are refused. After deletes much of it may be free: then HEALTH shows no memory=high. See docs/operations.md, Full memory."
  # A scrape with a login: shop/ is nearly full, bank/ is not, and logs/ has no quota.
  - interval: 15s
    input_series:
      - { series: 'vaylix_prefix_used_bytes{job="vaylix",instance="a",prefix="shop/"}', values: "900x20" }
      - { series: 'vaylix_prefix_quota_bytes{job="vaylix",instance="a",prefix="shop/"}', values: "1000x20" }
      - { series: 'vaylix_prefix_used_bytes{job="vaylix",instance="a",prefix="bank/"}', values: "800x20" }
      - { series: 'vaylix_prefix_quota_bytes{job="vaylix",instance="a",prefix="bank/"}', values: "1000x20" }
      - { series: 'vaylix_prefix_used_bytes{job="vaylix",instance="a",prefix="logs/"}', values: "5000x20" }
      - { series: 'vaylix_quota_fullest_ratio{job="vaylix",instance="a"}', values: "0.9x20" }
    alert_rule_test:
      - { eval_time: 1m, alertname: VaylixQuotaFillsUp, exp_alerts: [] }
      - eval_time: 3m
        alertname: VaylixQuotaFillsUp
        exp_alerts:
          - exp_labels: { job: vaylix, prefix: shop/, severity: ticket }
            exp_annotations:
              summary: "shop/ takes 90% of its quota"
              description: "At the quota, writes that add data are refused. vaylixctl usage lists the prefixes. See docs/limits.md, Quotas."
  # A scrape without a login, of two nodes. The fullest quota is half full for five minutes.
  - interval: 15s
    input_series:
      - { series: 'vaylix_quota_fullest_ratio{job="vaylix",instance="a"}', values: "0.5x20 0.85x20" }
      - { series: 'vaylix_quota_fullest_ratio{job="vaylix",instance="b"}', values: "0.5x20 0.85x20" }
    alert_rule_test:
      - { eval_time: 4m, alertname: VaylixQuotaFillsUp, exp_alerts: [] }
      - eval_time: 9m
        alertname: VaylixQuotaFillsUp
        exp_alerts:
          - exp_labels: { job: vaylix, severity: ticket }
            exp_annotations:
              summary: "a prefix takes 85% of its quota"
              description: "At the quota, writes that add data are refused. vaylixctl usage lists the prefixes. See docs/limits.md, Quotas."
  # Every tenth sync of a takes half a second; b is fast, and c writes nothing.
  - interval: 15s
    input_series:
      - { series: 'vaylix_wal_sync_duration_seconds_bucket{job="vaylix",instance="a",le="0.1"}', values: "0+90x80" }
      - { series: 'vaylix_wal_sync_duration_seconds_bucket{job="vaylix",instance="a",le="0.5"}', values: "0+100x80" }
      - { series: 'vaylix_wal_sync_duration_seconds_bucket{job="vaylix",instance="a",le="+Inf"}', values: "0+100x80" }
      - { series: 'vaylix_wal_sync_duration_seconds_bucket{job="vaylix",instance="b",le="0.1"}', values: "0+100x80" }
      - { series: 'vaylix_wal_sync_duration_seconds_bucket{job="vaylix",instance="b",le="+Inf"}', values: "0+100x80" }
      - { series: 'vaylix_wal_sync_duration_seconds_bucket{job="vaylix",instance="c",le="0.1"}', values: "7x80" }
      - { series: 'vaylix_wal_sync_duration_seconds_bucket{job="vaylix",instance="c",le="+Inf"}', values: "9x80" }
    alert_rule_test:
      - { eval_time: 9m, alertname: VaylixSlowDisk, exp_alerts: [] }
      - eval_time: 15m
        alertname: VaylixSlowDisk
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: ticket }
            exp_annotations:
              summary: "one in a hundred syncs of a takes longer than 100 ms"
  # A certificate that ends in a week, one that has ended, a good one, and a server without one.
  - interval: 15s
    input_series:
      - { series: 'vaylix_server_tls_certificate_remaining{job="vaylix",instance="a"}', values: "604800x8" }
      - { series: 'vaylix_server_tls_certificate_not_after{job="vaylix",instance="a"}', values: "1800000000x8" }
      - { series: 'vaylix_server_tls_certificate_remaining{job="vaylix",instance="b"}', values: "0x8" }
      - { series: 'vaylix_server_tls_certificate_not_after{job="vaylix",instance="b"}', values: "1700000000x8" }
      - { series: 'vaylix_server_tls_certificate_remaining{job="vaylix",instance="c"}', values: "2592000x8" }
      - { series: 'vaylix_server_tls_certificate_not_after{job="vaylix",instance="c"}', values: "1800000000x8" }
      - { series: 'vaylix_server_tls_certificate_remaining{job="vaylix",instance="d"}', values: "0x8" }
      - { series: 'vaylix_server_tls_certificate_not_after{job="vaylix",instance="d"}', values: "0x8" }
    alert_rule_test:
      - eval_time: 1m
        alertname: VaylixCertificateEnds
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: ticket }
            exp_annotations:
              summary: "the certificate of a, or one of its authorities, ends in less than two weeks"
          - exp_labels: { job: vaylix, instance: b, severity: ticket }
            exp_annotations:
              summary: "the certificate of b, or one of its authorities, ends in less than two weeks"
  # A quiet day.
  - interval: 15s
    input_series:
      - { series: 'vaylix_server_tls_certificate_remaining{job="vaylix",instance="c"}', values: "2592000x8" }
      - { series: 'vaylix_server_tls_certificate_not_after{job="vaylix",instance="c"}', values: "1800000000x8" }
    alert_rule_test:
      - { eval_time: 1m, alertname: VaylixCertificateEnds, exp_alerts: [] }
  # A client tries passwords at a, and at b a user has mistyped one; b was restarted with a high count.
  - interval: 15s
    input_series:
      - { series: 'vaylix_server_auth_locked_attempt_count{job="vaylix",instance="a"}', values: "0x20 1+1x40 41x80" }
      - { series: 'vaylix_server_auth_locked_attempt_count{job="vaylix",instance="b"}', values: "500x20 0 2x120" }
    alert_rule_test:
      - { eval_time: 5m, alertname: VaylixLoginsLocked, exp_alerts: [] }
      - eval_time: 14m
        alertname: VaylixLoginsLocked
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: ticket }
            exp_annotations:
              summary: "many failed logins on a"
              description: "Possible password guessing. The audit log has the users and addresses: events of type auth with status error."
      - { eval_time: 30m, alertname: VaylixLoginsLocked, exp_alerts: [] }
  # Maintenance mode stays on for longer than an hour, over a restart.
  - interval: 15s
    input_series:
      - { series: 'vaylix_node_maintenance{job="vaylix",instance="a"}', values: "1x100 stale" }
      - { series: 'vaylix_node_maintenance{job="vaylix",instance="b"}', values: "1x280" }
    alert_rule_test:
      - { eval_time: 59m, alertname: VaylixMaintenanceForgotten, exp_alerts: [] }
      - eval_time: 61m
        alertname: VaylixMaintenanceForgotten
        exp_alerts:
          - exp_labels: { job: vaylix, severity: ticket }
            exp_annotations:
              summary: "maintenance mode has been on for an hour"
  # The store goes away after five minutes, and the log is purged before it is back. b misses it for a moment.
  - interval: 1m
    input_series:
      - { series: 'vaylix_archive_lag_seconds{job="vaylix",instance="a"}', values: "1x5 60+60x14 1x80" }
      - { series: 'vaylix_archive_reachable{job="vaylix",instance="a"}', values: "1x5 0x14 1x80" }
      - { series: 'vaylix_archive_reachable{job="vaylix",instance="b"}', values: "1x13 0x4 1x80" }
      - { series: 'vaylix_archive_gaps_total{job="vaylix",instance="a"}', values: "0x20 1x80" }
    alert_rule_test:
      - { eval_time: 6m, alertname: VaylixArchiveLags, exp_alerts: [] }
      - eval_time: 8m
        alertname: VaylixArchiveLags
        exp_alerts:
          - exp_labels: { job: vaylix, severity: page }
            exp_annotations:
              summary: "the archive lacks writes that are older than a minute"
              description: "vaylixctl archive status says why. See docs/recovery.md, When the archive fails."
      - { eval_time: 15m, alertname: VaylixArchiveUnreachable, exp_alerts: [] }
      - eval_time: 17m
        alertname: VaylixArchiveUnreachable
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: ticket }
            exp_annotations:
              summary: "a cannot use the archive"
              description: "The log of the node says why. See docs/recovery.md, When the archive fails."
      - { eval_time: 19m, alertname: VaylixArchiveGap, exp_alerts: [] }
      - eval_time: 22m
        alertname: VaylixArchiveGap
        exp_alerts:
          - exp_labels: { job: vaylix, instance: a, severity: ticket }
            exp_annotations:
              summary: "a has left a gap in the archive"
              description: "vaylixctl archive status shows the times that cannot be restored. See docs/recovery.md, When the archive fails."
  # One drill passes, at the start; they are due every hour. Later one fails, and a copy of a node archives too.
  - interval: 1m
    input_series:
      - { series: 'vaylix_archive_drill_passed_timestamp_seconds{job="vaylix",instance="a"}', values: "60x200" }
      - { series: 'vaylix_archive_drill_interval_seconds{job="vaylix",instance="a"}', values: "3600x200" }
      - { series: 'vaylix_archive_drill_failed{job="vaylix",instance="a"}', values: "0x60 1x140" }
      - { series: 'vaylix_archive_conflict{job="vaylix",instance="a"}', values: "0x100 1x100" }
    alert_rule_test:
      - { eval_time: 59m, alertname: VaylixArchiveDrillFailed, exp_alerts: [] }
      - eval_time: 62m
        alertname: VaylixArchiveDrillFailed
        exp_alerts:
          - exp_labels: { job: vaylix, severity: page }
            exp_annotations:
              summary: "the last drill could not restore the archive"
              description: "vaylixctl archive status has the reason. See docs/recovery.md, Drills."
      - { eval_time: 99m, alertname: VaylixArchiveConflict, exp_alerts: [] }
      - eval_time: 102m
        alertname: VaylixArchiveConflict
        exp_alerts:
          - exp_labels: { job: vaylix, severity: page }
            exp_annotations:
              summary: "archiving has stopped: the archive has entries that this cluster has not written"
              description: "See docs/recovery.md, When the archive fails."
      - { eval_time: 180m, alertname: VaylixArchiveNotProven, exp_alerts: [] }
      - eval_time: 183m
        alertname: VaylixArchiveNotProven
        exp_alerts:
          - exp_labels: { job: vaylix, severity: ticket }
            exp_annotations:
              summary: "no drill has passed for two intervals"
              description: "The archive deletes nothing meanwhile. See docs/recovery.md, Drills."
  # The archive loses an hour on the second day, and then refuses deletions.
  - interval: 2m
    input_series:
      - { series: 'vaylix_archive_unrestorable_seconds{job="vaylix",instance="a"}', values: "0x900 3600x900" }
      - { series: 'vaylix_archive_retention_failed{job="vaylix",instance="a"}', values: "0x1200 1x600" }
    alert_rule_test:
      - { eval_time: 30h, alertname: VaylixArchiveLostTimes, exp_alerts: [] }
      - eval_time: 53h
        alertname: VaylixArchiveLostTimes
        exp_alerts:
          - exp_labels: { job: vaylix, severity: ticket }
            exp_annotations:
              summary: "the archive has lost times that it should restore"
              description: "vaylixctl archive status shows them. See docs/recovery.md, When the archive fails."
      - { eval_time: 55h, alertname: VaylixArchiveLostTimes, exp_alerts: [] }
      - { eval_time: 39h, alertname: VaylixArchiveRetentionFailed, exp_alerts: [] }
      - eval_time: 41h
        alertname: VaylixArchiveRetentionFailed
        exp_alerts:
          - exp_labels: { job: vaylix, severity: ticket }
            exp_annotations:
              summary: "the leader cannot delete old objects of the archive"
              description: "vaylixctl archive status has the reason. See docs/recovery.md, Drills."
  # After a quarter of an hour, a node without an archive leads.
  - interval: 1m
    input_series:
      - { series: 'vaylix_archive_reachable{job="vaylix",instance="a"}', values: "1x40" }
      - { series: 'vaylix_archive_lag_seconds{job="vaylix",instance="a"}', values: "0x15 stale" }
    alert_rule_test:
      - { eval_time: 20m, alertname: VaylixArchiveNotWritten, exp_alerts: [] }
      - eval_time: 27m
        alertname: VaylixArchiveNotWritten
        exp_alerts:
          - exp_labels: { job: vaylix, severity: ticket }
            exp_annotations:
              summary: "some nodes have an archive, but no leader writes it"
              description: "Give all nodes --archive. See docs/recovery.md, The archive."
