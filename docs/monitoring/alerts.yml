# Alert rules for Prometheus. docs/monitoring.md says what each one means and what to do.
# They expect that `job` names one cluster.
groups:
  - name: raft
    rules:
      - alert: RaftNodeDown
        expr: up{job="raft"} == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} does not answer"
      - alert: RaftNoLeader
        expr: sum by (job) (raft_role{role="leader"}) == 0
        for: 30s
        annotations:
          summary: "{{ $labels.job }} has no leader and takes no writes"
      - alert: RaftGroupNoLeader
        expr: raft_groups_without_leader > 0
        for: 2m
        annotations:
          summary: "{{ $labels.instance }} knows no leader in {{ $value }} of its groups"
      - alert: RaftLeaderChanges
        expr: max by (job) (increase(raft_leader_changes_total[10m])) > 5
        annotations:
          summary: "the leader of {{ $labels.job }} changes again and again"
      - alert: RaftNodeWaits
        expr: raft_serves == 0
        for: 2m
        annotations:
          summary: "{{ $labels.instance }} runs and cannot serve"
      - alert: RaftFollowerSilent
        expr: raft_follower_answers == 0
        for: 2m
        annotations:
          summary: "node {{ $labels.follower }} does not answer the leader {{ $labels.instance }}"
      - alert: RaftFollowerBehind
        expr: raft_follower_lag_entries > 10000
        for: 5m
        annotations:
          summary: "node {{ $labels.follower }} is {{ $value }} entries behind the leader {{ $labels.instance }}"
      - alert: RaftSlowWrites
        expr: histogram_quantile(0.99, sum by (job, le) (rate(raft_write_duration_seconds_bucket[5m]))) > 0.5
        for: 5m
        annotations:
          summary: "one of a hundred writes to {{ $labels.job }} takes {{ $value }} s"
      - alert: RaftOverloaded
        expr: sum by (job) (rate(raft_writes_total{outcome="overloaded"}[5m])) > 0
        for: 2m
        annotations:
          summary: "{{ $labels.job }} refuses writes because too many wait"
      - alert: RaftDiskFills
        expr: predict_linear(raft_disk_free_bytes[6h], 86400) < 0
        for: 30m
        annotations:
          summary: "the disk of {{ $labels.instance }} is full within a day"
      - alert: RaftDiskDamaged
        expr: increase(raft_repaired_entries_total[1d]) > 0
        annotations:
          summary: "the disk of {{ $labels.instance }} had damaged entries of the log"
      - alert: RaftCertificateExpires
        expr: raft_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        annotations:
          summary: "the certificate '{{ $labels.certificate }}' of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
      - alert: RaftCertificateExpiresToday
        expr: raft_certificate_expiry_timestamp_seconds - time() < 86400
        annotations:
          summary: "the certificate '{{ $labels.certificate }}' of {{ $labels.instance }} ends within a day, or has ended"
      - alert: RaftStateDiffers
        expr: raft_state_differs == 1
        annotations:
          summary: "the state of {{ $labels.instance }} differs from the leader's"
