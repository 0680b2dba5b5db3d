# Alert rules for Prometheus. The comment above each rule says what it means and what to do.
# They apply to every job whose targets are nodes, and expect one job per cluster. See docs/monitoring.md.
groups:
  - name: raft
    rules:
      # Known clusters: jobs in which a node has responded within a week. A job named "raft" always counts.
      - record: job:raft:known
        expr: group by (job) (last_over_time(raft_term[7d]) or up{job="raft"})

      # No node of the job responds, or the job has no targets left. Start the nodes. If they are running, check the
      # network and Prometheus's certificate or token. If you have retired the cluster, silence this alert: it ends a
      # week after the last response.
      - alert: RaftClusterDown
        expr: job:raft:known unless on (job) raft_term
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "no node of {{ $labels.job }} is responding"

      # The process has exited or is unreachable. Restart it on its data directory. If the directory is lost, bring the
      # node back with a new one (docs/recovery.md).
      - alert: RaftNodeDown
        expr: up == 0 and on (job) job:raft:known
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not responding"

      # The cluster accepts no writes. Start the voters that `raftctl status` lists as not responding. If the quorum is
      # permanently lost, see docs/recovery.md.
      - alert: RaftNoLeader
        expr: sum by (job) (raft_role{role="leader"}) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has no leader and cannot accept writes"

      # A group accepts no writes. `raftctl health --cluster` names the group and the unresponsive nodes. Start them.
      - alert: RaftGroupNoLeader
        expr: raft_groups_without_leader > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no leader in {{ $value }} of its groups"

      # Some groups have no leader, including any that have no replica on a running node. Start their nodes, or recover
      # the groups (docs/recovery.md).
      # The rule only counts nodes that have a leader in group 0, because a partitioned node sees every group as
      # leaderless.
      - alert: RaftClusterGroupsDown
        expr: min by (job) (raft_cluster_groups{state="without_leader"} and on (job, instance) raft_leader > 0) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} groups of {{ $labels.job }} have no leader"

      # Groups have been short of replicas for half an hour, so no plan has repaired them. `raftctl status` lists the
      # unresponsive nodes. Start or remove them, or add a node.
      - alert: RaftClusterDegraded
        expr: min by (job) (raft_cluster_groups{state="too_few_replicas"} and on (job, instance) raft_leader > 0) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} groups of {{ $labels.job }} have too few replicas"

      # A replica on this node failed to start or has stopped, so its group is one copy short. `raftctl groups` shows
      # the cause. If a command failed in `apply`, see docs/failed-commands.md. Otherwise fix the cause and restart the
      # node, or discard the replica (docs/recovery.md).
      - alert: RaftGroupFailed
        expr: raft_groups_failed > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} have failed"

      # Two clusters may be serving different data at this cluster's addresses. `raftctl status` names the node. Choose
      # one cluster and stop the other's nodes (docs/recovery.md).
      - alert: RaftSecondCluster
        expr: raft_members_in_second_cluster > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has found a second cluster at a member's address"

      # `raftctl health --cluster` describes the fault. raft-meta reports a second cluster and a used-up quota this way.
      - alert: RaftApplicationFault
        expr: raft_application_faults > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The application on {{ $labels.instance }} reports a fault"

      # The node cannot connect to a leader, and that leader has not handed over. The status of both nodes says why.
      - alert: RaftLeaderUndialled
        expr: raft_leaders_undialled > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot connect to a leader"

      # The network or the disks are too slow for the election timeout, or a node keeps restarting. The previous
      # leader's log says why it stepped down (docs/troubleshooting.md).
      - alert: RaftLeaderChanges
        expr: max by (job) (increase(raft_leader_changes_total[10m])) > 5
        labels:
          severity: warning
        annotations:
          summary: "the leader of {{ $labels.job }} keeps changing"

      # The same for a group other than 0. It counts each group's changes separately, so a restart that moves many leaders
      # once does not raise it. `raftctl groups` shows which group's term keeps rising.
      - alert: RaftGroupLeaderChanges
        expr: max by (job) (increase(raft_groups_leader_flaps_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "the leader of a group of {{ $labels.job }} keeps changing"

      # The node is running but cannot serve. Its status says what it is waiting for.
      - alert: RaftNodeWaits
        expr: raft_serves == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is running but cannot serve requests"

      # The leader of some group cannot reach this follower. The leader's log says why.
      - alert: RaftFollowerSilent
        expr: raft_follower_answers == 0 or raft_groups_follower_silent > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "node {{ $labels.follower }} is not responding to the leader {{ $labels.instance }}"

      # The follower is slower than the others, or is receiving a snapshot. If it stays behind, compare its disk with
      # theirs. The second condition sums the other groups that one node leads.
      - alert: RaftFollowerBehind
        expr: raft_follower_lag_entries > 10000 or raft_groups_follower_lag_entries > 10000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "node {{ $labels.follower }} is {{ $value }} entries behind the leader {{ $labels.instance }}"

      # If raft_write_commit_seconds is high, a majority of the disks or links are slow. If raft_write_apply_seconds is
      # high, the application on the leader is slow. docs/slow-requests.md shows how to find the cause.
      - alert: RaftSlowWrites
        expr: histogram_quantile(0.99, sum by (job, le) (rate(raft_write_duration_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "the 99th percentile write latency of {{ $labels.job }} is {{ $value }} s"

      # Clients are sending more than the cluster can commit, apply or answer. `raftctl top` shows the busiest.
      - alert: RaftOverloaded
        expr: >
          sum by (job) (rate(raft_writes_total{outcome="overloaded"}[5m])) > 0
          or sum by (job) (rate(raft_requests_total{outcome="overloaded"}[5m])) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} is overloaded and is rejecting requests"

      # Writes have been ending with an unknown outcome for five minutes, because they time out or the leader keeps
      # changing. See RaftSlowWrites and RaftLeaderChanges.
      - alert: RaftWritesFail
        expr: sum by (job) (rate(raft_writes_total{outcome="unknown"}[1m])) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "writes to {{ $labels.job }} keep ending with an unknown outcome"

      # For five minutes, more than 5% of the reads or writes have failed through no fault of their own. Usually a group has
      # no leader, or clients keep using a node that cannot serve. `raftctl health --cluster` names it.
      - alert: RaftRequestsFail
        expr: >
          sum by (job, kind) (rate(raft_requests_total{outcome=~"unavailable|unknown"}[2m]))
          / sum by (job, kind) (rate(raft_requests_total[2m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the {{ $labels.kind }}s to {{ $labels.job }} are failing"

      # An operation has been unable to advance for 15 minutes.
      # - resize: `raftctl groups resize` says why. A resize that was abandoned or left slots behind counts until you run
      #   `raftctl groups resize --stop`, and so does a large group that cannot be split.
      # - move: a node that should receive a replica is not responding. Start or remove it.
      # - drain: no replica is moving. The other nodes may be full or down, or a group may have lost its quorum. A node
      #   that is down never finishes its own drain, so remove it once it has no replicas left.
      - alert: RaftOperationBlocked
        expr: max by (job, operation) (max_over_time(raft_operations_blocked[1m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "a {{ $labels.operation }} in {{ $labels.job }} is blocked"

      # The Unix time of the last backup, or 0 if none is known. Nodes forget their backups on restart, so this looks back
      # a week. A backup that was only sent counts if none is known to be stored.
      - record: job:raft:last_backup
        expr: >
          max by (job) (max_over_time(raft_backup_stored_timestamp_seconds[7d])) > 0
          or max by (job) (max_over_time(raft_backup_timestamp_seconds[7d]))

      # A daily backup is two hours overdue. Check the job that runs it (docs/backup.md). For another schedule, change
      # this rule and the next.
      - alert: RaftBackupOld
        expr: time() - (job:raft:last_backup > 0) > 26 * 3600
        labels:
          severity: warning
        annotations:
          summary: "the last backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old"

      # Prometheus has known the cluster for 26 hours, and has seen no backup in the last week. Schedule one
      # (docs/backup.md), or silence this alert if the cluster needs none.
      - alert: RaftBackupMissing
        expr: job:raft:last_backup == 0 and on (job) last_over_time(raft_term[6d] offset 26h)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has no known backup"

      # The node cannot purge its log or cannot catch up. Its status shows the cause, which is usually the disk or the
      # application's `snapshot` or `restore`.
      - alert: RaftSnapshotsFail
        expr: raft_snapshots_failing > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "snapshots keep failing on {{ $labels.instance }}"

      # The log or database accepts no more writes, so the node can neither add nor drop replicas. Its status shows the
      # cause. Check the disk, then restart the node.
      - alert: RaftStoreFailed
        expr: raft_store_failed > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "the log or database on {{ $labels.instance }} accepts no writes until the node is restarted"

      # A group's state has reached 80% of its limit. At the limit, the group accepts no more data. Delete data, or
      # raise the limit on all nodes.
      - alert: RaftStateLarge
        expr: raft_state_largest_bytes / (raft_state_limit_bytes > 0) >= 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "a state on {{ $labels.instance }} has reached {{ $value | humanizePercentage }} of its size limit"

      # The node has waited ten minutes for another member's state. `raftctl groups` and the node's status show the
      # cause. Check its disk, and that another member with the state is running.
      - alert: RaftStateLost
        expr: raft_states_lost > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} are waiting for another member's state"

      # Less than 256 MiB is left for new data. Once a majority has none, writes that add data are refused. Free some
      # space, or delete data; `raftctl status --resources` shows what uses the disk. The second condition covers release 0.4.0.
      - alert: RaftDiskLow
        expr: raft_disk_for_new_data_bytes < 256 * 1024 * 1024 or raft_disk_free_bytes - raft_disk_needed_bytes < 256 * 1024 * 1024
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has less than 256 MiB of disk space left for new data"

      # At the rate of the last six hours, there will be no space for new data within a day. Free some space, or delete
      # data. A full node resumes automatically once there is space.
      - alert: RaftDiskFills
        expr: predict_linear(raft_disk_for_new_data_bytes[6h], 86400) < 0 or predict_linear(raft_disk_free_bytes[6h], 86400) < 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "the disk of {{ $labels.instance }} will be full within a day"

      # The node cannot purge its log. If raft_write_delay_seconds is above 0, it is slowing writes until a snapshot
      # transfer ends. Otherwise, look for snapshots that fail or are turned off, or for a quarantined replica.
      - alert: RaftLogAboveShare
        expr: raft_log_bytes > raft_log_share_bytes
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "the log of {{ $labels.instance }} stays above its share of the disk"

      # The node uses 80% of its open files, or of their share for replicas. At the limit, it refuses new groups or
      # connections. Raise the hard limit (LimitNOFILE or ulimit -n) and restart the node, or add nodes.
      - alert: RaftOpenFilesLow
        expr: raft_open_files / (raft_open_files_limit > 0) >= 0.8 or raft_replicas / (raft_replicas_limit > 0) >= 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is running out of open files"

      # The node has repaired its log and is still serving, but a disk that has corrupted data will do so again. Stop
      # the node and bring it back on another disk (docs/recovery.md).
      - alert: RaftDiskDamaged
        expr: increase(raft_repaired_entries_total[1d]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} found and repaired corrupt log entries on its disk"

      # A certificate in the node's chain expires within 21 days. Renew it (docs/security.md). If you already have, the
      # node's log says why it refused the new one. For short-lived certificates, lower this threshold and the next.
      - alert: RaftCertificateExpires
        expr: raft_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        labels:
          severity: warning
        annotations:
          summary: "the certificate '{{ $labels.certificate }}' of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"

      # The same, with less than a day left.
      - alert: RaftCertificateExpiresToday
        expr: raft_certificate_expiry_timestamp_seconds - time() < 86400
        labels:
          severity: critical
        annotations:
          summary: "the certificate '{{ $labels.certificate }}' of {{ $labels.instance }} expires within a day, or has expired"

      # This node has diverged from a majority of the voters. `raftctl health` says what to do (docs/recovery.md).
      - alert: RaftStateDiffers
        expr: raft_state_differs == 1
        labels:
          severity: critical
        annotations:
          summary: "a replica on {{ $labels.instance }} has diverged from the majority"

      # Replicas have diverged, and any of them may be right. Keep every data directory, replace no nodes, and start the
      # voters that are down.
      - alert: RaftStatesDisputed
        expr: raft_states_disputed > 0
        labels:
          severity: critical
        annotations:
          summary: "a replica on {{ $labels.instance }} differs from another, and no majority agrees on a state"

      # The node has repaired its diverged state, and will not do so a second time. Check its disk and memory. If they
      # are healthy, stop the node and move the file `fenced-states` out of its directory. Otherwise, bring it back on
      # another machine (docs/recovery.md).
      - alert: RaftStateReplaced
        expr: raft_states_replaced > 0
        labels:
          severity: warning
        annotations:
          summary: "a replica on {{ $labels.instance }} diverged and was repaired with the majority's state"
