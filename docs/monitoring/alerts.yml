# Alert rules for Prometheus. docs/monitoring.md says what each one means and what to do.
# They expect that `job` names one cluster, and hold for every job whose targets are nodes.
groups:
  - name: raft
    rules:
      # The clusters: jobs in which a node has answered within a week. One that is named "raft" counts before its first answer.
      - record: job:raft:known
        expr: group by (job) (last_over_time(raft_term[7d]) or up{job="raft"})
      - alert: RaftClusterDown
        expr: job:raft:known unless on (job) raft_term
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "no node of {{ $labels.job }} answers"
      - alert: RaftNodeDown
        expr: up == 0 and on (job) job:raft:known
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not answer"
      - alert: RaftNoLeader
        expr: sum by (job) (raft_role{role="leader"}) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has no leader and takes no writes"
      - alert: RaftGroupNoLeader
        expr: raft_groups_without_leader > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} knows no leader in {{ $value }} of its groups"
      # Only a node that has a leader in the group 0 counts: one that is cut off sees all groups without one.
      - alert: RaftClusterGroupsDown
        expr: min by (job) (raft_cluster_groups{state="without_leader"} and on (job, instance) raft_leader > 0) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} groups of {{ $labels.job }} have no leader"
      - alert: RaftClusterDegraded
        expr: min by (job) (raft_cluster_groups{state="too_few_replicas"} and on (job, instance) raft_leader > 0) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} groups of {{ $labels.job }} have too few replicas"
      - alert: RaftGroupFailed
        expr: raft_groups_failed > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} have failed"
      - alert: RaftSecondCluster
        expr: raft_members_in_second_cluster > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} finds a second cluster at the address of a member"
      - alert: RaftLeaderUndialled
        expr: raft_leaders_undialled > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot connect to a node that leads"
      - alert: RaftLeaderChanges
        expr: max by (job) (increase(raft_leader_changes_total[10m])) > 5
        labels:
          severity: warning
        annotations:
          summary: "the leader of {{ $labels.job }} changes again and again"
      - alert: RaftNodeWaits
        expr: raft_serves == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} runs and cannot serve"
      - alert: RaftFollowerSilent
        expr: raft_follower_answers == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "node {{ $labels.follower }} does not answer the leader {{ $labels.instance }}"
      - alert: RaftFollowerBehind
        expr: raft_follower_lag_entries > 10000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "node {{ $labels.follower }} is {{ $value }} entries behind the leader {{ $labels.instance }}"
      - alert: RaftSlowWrites
        expr: histogram_quantile(0.99, sum by (job, le) (rate(raft_write_duration_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "one of a hundred writes to {{ $labels.job }} takes {{ $value }} s"
      - alert: RaftOverloaded
        expr: sum by (job) (rate(raft_writes_total{outcome="overloaded"}[5m])) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} refuses writes because too many wait"
      - alert: RaftWritesFail
        expr: sum by (job) (rate(raft_writes_total{outcome="unknown"}[1m])) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "writes to {{ $labels.job }} keep ending with an unknown outcome"
      - alert: RaftSnapshotsFail
        expr: raft_snapshots_failing > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "the snapshots of {{ $labels.instance }} fail again and again"
      - alert: RaftStoreFailed
        expr: raft_store_failed > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "the log or the database of {{ $labels.instance }} takes no more writes until a restart"
      - alert: RaftStateLarge
        expr: raft_state_largest_bytes / (raft_state_limit_bytes > 0) >= 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "a state on {{ $labels.instance }} has {{ $value | humanizePercentage }} of its limit"
      - alert: RaftStateLost
        expr: raft_states_lost > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} wait for the state of another member"
      - alert: RaftDiskLow
        expr: raft_disk_free_bytes < raft_disk_needed_bytes + 256 * 1024 * 1024
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "the disk of {{ $labels.instance }} has only {{ $value | humanize1024 }}B left"
      - alert: RaftDiskFills
        expr: predict_linear(raft_disk_free_bytes[6h], 86400) < 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "the disk of {{ $labels.instance }} is full within a day"
      - alert: RaftDiskDamaged
        expr: increase(raft_repaired_entries_total[1d]) > 0
        labels:
          severity: warning
        annotations:
          summary: "the disk of {{ $labels.instance }} had damaged entries of the log"
      - alert: RaftCertificateExpires
        expr: raft_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        labels:
          severity: warning
        annotations:
          summary: "the certificate '{{ $labels.certificate }}' of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
      - alert: RaftCertificateExpiresToday
        expr: raft_certificate_expiry_timestamp_seconds - time() < 86400
        labels:
          severity: critical
        annotations:
          summary: "the certificate '{{ $labels.certificate }}' of {{ $labels.instance }} ends within a day, or has ended"
      - alert: RaftStateDiffers
        expr: raft_state_differs == 1
        labels:
          severity: critical
        annotations:
          summary: "the state of {{ $labels.instance }} differs from that of the majority"
      - alert: RaftStatesDisputed
        expr: raft_states_disputed > 0
        labels:
          severity: critical
        annotations:
          summary: "the state of {{ $labels.instance }} differs from another, and no majority says which is right"
      - alert: RaftStateReplaced
        expr: raft_states_replaced > 0
        labels:
          severity: warning
        annotations:
          summary: "a state of {{ $labels.instance }} has differed, and was replaced by that of the majority"
