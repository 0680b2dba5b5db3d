# Tests of alerts.yml: promtool test rules docs/monitoring/*_test.yml
rule_files: [alerts.yml]
tests:
  - name: a cluster that is down is critical whatever its job is called, and other jobs are ignored
    interval: 1m
    input_series:
      - { series: 'up{job="kv", instance="a"}', values: 1 1 1 0+0x10 }
      - { series: 'raft_term{job="kv", instance="a"}', values: 1 1 1 stale }
      - { series: 'up{job="no-targets", instance="b"}', values: 1 1 1 stale }
      - { series: 'raft_term{job="no-targets", instance="b"}', values: 1 1 1 stale }
      - { series: 'up{job="web", instance="c"}', values: 0+0x13 }
    promql_expr_test:
      - expr: count by (alertname, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="RaftClusterDown", job="kv", severity="critical"}', value: 1 }
          - { labels: '{alertname="RaftClusterDown", job="no-targets", severity="critical"}', value: 1 }
          - { labels: '{alertname="RaftNodeDown", job="kv", severity="warning"}', value: 1 }

  - name: a dead follower raises only warnings, and none about the leader
    interval: 1m
    input_series:
      - { series: 'up{job="kv", instance="a"}', values: 1+0x10 }
      - { series: 'raft_term{job="kv", instance="a"}', values: 1+0x10 }
      - { series: 'raft_role{job="kv", instance="a", role="leader"}', values: 1+0x10 }
      - { series: 'raft_serves{job="kv", instance="a"}', values: 1+0x10 }
      - { series: 'raft_follower_answers{job="kv", instance="a", follower="2"}', values: 0+0x10 }
      - { series: 'up{job="kv", instance="b"}', values: 0+0x10 }
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="RaftFollowerSilent", severity="warning"}', value: 1 }
          - { labels: '{alertname="RaftNodeDown", severity="warning"}', value: 1 }

  - name: an expiring certificate is a warning three weeks ahead, and critical on its last day
    interval: 1m
    input_series:
      # In 22 days, 20 days and 12 hours. A test's clock starts at 0.
      - { series: 'raft_certificate_expiry_timestamp_seconds{certificate="ca"}', values: 1900800+0x5 }
      - { series: 'raft_certificate_expiry_timestamp_seconds{certificate="intermediate"}', values: 1728000+0x5 }
      - { series: 'raft_certificate_expiry_timestamp_seconds{certificate="own"}', values: 43200+0x5 }
    promql_expr_test:
      - expr: count by (certificate, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{certificate="intermediate", severity="warning"}', value: 1 }
          - { labels: '{certificate="own", severity="warning"}', value: 1 }
          - { labels: '{certificate="own", severity="critical"}', value: 1 }

  - name: failing writes and a nearly full disk are critical, but a single leader change is not
    interval: 15s
    input_series:
      - { series: 'raft_writes_total{job="failing", outcome="unknown"}', values: 0+1x40 }
      - { series: 'raft_writes_total{job="once", outcome="unknown"}', values: 0+0x16 50+0x23 }
      - { series: 'raft_disk_free_bytes{job="full"}', values: 1100000000+0x40 }
      - { series: 'raft_disk_needed_bytes{job="full"}', values: 1000000000+0x40 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing", severity="critical"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="RaftWritesFail", job="failing"}', value: 1 }
          - { labels: '{alertname="RaftDiskLow", job="full"}', value: 1 }

  - name: an unreachable leader is a warning, unless it transfers leadership
    interval: 15s
    input_series:
      - { series: 'raft_leaders_undialled{job="stays"}', values: 0+0x8 1+0x12 }
      - { series: 'raft_leaders_undialled{job="hands-over"}', values: 0+0x19 1 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="RaftLeaderUndialled", job="stays"}', value: 1 }

  - name: a second cluster is critical, unless the leader stops it
    interval: 15s
    input_series:
      - { series: 'raft_members_in_second_cluster{job="stays"}', values: 0+0x8 1+0x12 }
      - { series: 'raft_members_in_second_cluster{job="stopped"}', values: 0+0x19 1 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="RaftSecondCluster", job="stays"}', value: 1 }

  - name: a fault of the application is critical if it lasts
    interval: 1m
    input_series:
      - { series: 'raft_application_faults{job="stays"}', values: 0 1+0x5 }
      - { series: 'raft_application_faults{job="passes"}', values: 0+0x3 1 1 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="RaftApplicationFault", job="stays"}', value: 1 }

  - name: snapshots that keep failing and a store that has failed are warnings
    interval: 1m
    input_series:
      - { series: 'raft_store_failed{job="broken"}', values: 1+0x10 }
      - { series: 'raft_store_failed{job="restarted"}', values: 1+0x7 0 0 0 }
      - { series: 'raft_snapshots_failing{job="failing"}', values: 1+0x10 }
      - { series: 'raft_snapshots_failing{job="fixed"}', values: 1+0x7 0 0 0 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="RaftSnapshotsFail", job="failing"}', value: 1 }
          - { labels: '{alertname="RaftStoreFailed", job="broken"}', value: 1 }

  - name: a state near its limit and one that stays lost are warnings
    interval: 1m
    input_series:
      - { series: 'raft_state_largest_bytes{job="large"}', values: 80+0x10 }
      - { series: 'raft_state_limit_bytes{job="large"}', values: 100+0x10 }
      - { series: 'raft_state_largest_bytes{job="unlimited"}', values: 80+0x10 }
      - { series: 'raft_state_limit_bytes{job="unlimited"}', values: 0+0x10 }
      - { series: 'raft_states_lost{job="lost"}', values: 1+0x10 }
      - { series: 'raft_states_lost{job="fetched"}', values: 1+0x7 0 0 0 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="RaftStateLarge", job="large"}', value: 1 }
          - { labels: '{alertname="RaftStateLost", job="lost"}', value: 1 }

  - name: the health status from a partitioned node is ignored
    interval: 1m
    input_series:
      - { series: 'raft_leader{job="down", instance="a"}', values: 1+0x40 }
      - { series: 'raft_cluster_groups{job="down", instance="a", state="without_leader"}', values: 2+0x40 }
      - { series: 'raft_leader{job="thin", instance="a"}', values: 1+0x40 }
      - { series: 'raft_cluster_groups{job="thin", instance="a", state="too_few_replicas"}', values: 2+0x40 }
      - { series: 'raft_leader{job="cut", instance="a"}', values: 0+0x40 }
      - { series: 'raft_cluster_groups{job="cut", instance="a", state="without_leader"}', values: 9+0x40 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing", alertname=~"RaftCluster.*"})
        eval_time: 35m
        exp_samples:
          - { labels: '{alertname="RaftClusterGroupsDown", job="down"}', value: 1 }
          - { labels: '{alertname="RaftClusterDegraded", job="thin"}', value: 1 }

  - name: a failed replica is a warning, even if its group has a leader
    interval: 1m
    input_series:
      - { series: 'raft_groups_failed{instance="a"}', values: 1+0x5 }
      - { series: 'raft_groups_without_leader{instance="a"}', values: 0+0x5 }
      - { series: 'raft_groups_failed{instance="b"}', values: 0+0x5 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="RaftGroupFailed", instance="a"}', value: 1 }

  - name: diverged, disputed and replaced states each raise their own alert
    interval: 1m
    input_series:
      - { series: 'raft_state_differs{instance="a"}', values: 1+0x5 }
      - { series: 'raft_states_disputed{instance="a"}', values: 0+0x5 }
      - { series: 'raft_states_disputed{instance="b"}', values: 2+0x5 }
      - { series: 'raft_states_replaced{instance="c"}', values: 1+0x5 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="RaftStateDiffers", instance="a"}', value: 1 }
          - { labels: '{alertname="RaftStatesDisputed", instance="b"}', value: 1 }
          - { labels: '{alertname="RaftStateReplaced", instance="c"}', value: 1 }

  - name: the disk alerts fire before new data is refused, although the reserve keeps much space free
    interval: 1m
    input_series:
      - { series: 'raft_disk_for_new_data_bytes{instance="low"}', values: 200000000+0x40 }
      - { series: 'raft_disk_free_bytes{instance="low"}', values: 800000000+0x40 }
      - { series: 'raft_disk_needed_bytes{instance="low"}', values: 20971520+0x40 }
      - { series: 'raft_disk_for_new_data_bytes{instance="filling"}', values: 1000000000-1000000x40 }
      - { series: 'raft_disk_free_bytes{instance="filling"}', values: 1600000000-1000000x40 }
      - { series: 'raft_disk_for_new_data_bytes{instance="fine"}', values: 300000000+0x40 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="RaftDiskLow", instance="low"}', value: 1 }
          - { labels: '{alertname="RaftDiskFills", instance="filling"}', value: 1 }

  - name: a log that stays above its share is a warning, but one that gets purged is not
    interval: 1m
    input_series:
      - { series: 'raft_log_bytes{instance="stuck"}', values: 150+0x20 }
      - { series: 'raft_log_share_bytes{instance="stuck"}', values: 100+0x20 }
      - { series: 'raft_log_bytes{instance="purged"}', values: 110+0x9 50 110+0x9 }
      - { series: 'raft_log_share_bytes{instance="purged"}', values: 100+0x20 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="RaftLogAboveShare", instance="stuck"}', value: 1 }

  - name: open files and replicas warn before their limits, and never without one
    interval: 1m
    input_series:
      - { series: 'raft_open_files{instance="files"}', values: 850+0x6 }
      - { series: 'raft_open_files_limit{instance="files"}', values: 1024+0x6 }
      - { series: 'raft_replicas{instance="replicas"}', values: 400+0x6 }
      - { series: 'raft_replicas_limit{instance="replicas"}', values: 432+0x6 }
      - { series: 'raft_open_files{instance="fine"}', values: 800+0x6 }
      - { series: 'raft_open_files_limit{instance="fine"}', values: 1024+0x6 }
      - { series: 'raft_replicas{instance="fine"}', values: 5000+0x6 }
      - { series: 'raft_replicas_limit{instance="fine"}', values: 0+0x6 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="RaftOpenFilesLow", instance="files"}', value: 1 }
          - { labels: '{alertname="RaftOpenFilesLow", instance="replicas"}', value: 1 }

  - name: a follower is silent or behind in other groups, although group 0 sees nothing wrong
    interval: 1m
    input_series:
      - { series: 'raft_follower_answers{instance="a", follower="2"}', values: 1+0x6 }
      - { series: 'raft_follower_lag_entries{instance="a", follower="2"}', values: 0+0x6 }
      - { series: 'raft_groups_follower_silent{instance="a", follower="2"}', values: 3+0x6 }
      - { series: 'raft_groups_follower_lag_entries{instance="a", follower="2"}', values: 20000+0x6 }
      - { series: 'raft_groups_follower_silent{instance="a", follower="3"}', values: 0+0x6 }
      - { series: 'raft_groups_follower_lag_entries{instance="a", follower="3"}', values: 300+0x6 }
      # This one is silent and behind everywhere, and still raises each alert once.
      - { series: 'raft_follower_answers{instance="a", follower="4"}', values: 0+0x6 }
      - { series: 'raft_follower_lag_entries{instance="a", follower="4"}', values: 20000+0x6 }
      - { series: 'raft_groups_follower_silent{instance="a", follower="4"}', values: 3+0x6 }
      - { series: 'raft_groups_follower_lag_entries{instance="a", follower="4"}', values: 20000+0x6 }
    promql_expr_test:
      - expr: count by (alertname, follower) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="RaftFollowerSilent", follower="2"}', value: 1 }
          - { labels: '{alertname="RaftFollowerBehind", follower="2"}', value: 1 }
          - { labels: '{alertname="RaftFollowerSilent", follower="4"}', value: 1 }
          - { labels: '{alertname="RaftFollowerBehind", follower="4"}', value: 1 }

  - name: one flapping group is a warning, but a restart that moves many leaders is not
    interval: 1m
    input_series:
      - { series: 'raft_groups_leader_changes_total{job="flapping"}', values: 0+1x8 }
      - { series: 'raft_groups_leader_flaps_total{job="flapping"}', values: 0+0x5 1 2 3 }
      - { series: 'raft_groups_leader_changes_total{job="restarted"}', values: 0+0x5 700 700 700 }
      - { series: 'raft_groups_leader_flaps_total{job="restarted"}', values: 0+0x8 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="RaftGroupLeaderChanges", job="flapping"}', value: 1 }

  - name: requests that keep failing are a warning, unless they are few, brief or the client's fault
    interval: 30s
    input_series:
      - { series: 'raft_requests_total{job="failing", kind="read", outcome="ok"}', values: 0+9000x20 }
      - { series: 'raft_requests_total{job="failing", kind="write", outcome="ok"}', values: 0+90x20 }
      - { series: 'raft_requests_total{job="failing", kind="write", outcome="unavailable"}', values: 0+10x20 }
      - { series: 'raft_requests_total{job="few", kind="write", outcome="ok"}', values: 0+99x20 }
      - { series: 'raft_requests_total{job="few", kind="write", outcome="unknown"}', values: 0+1x20 }
      - { series: 'raft_requests_total{job="brief", kind="write", outcome="unavailable"}', values: 0+0x14 500+0x5 }
      - { series: 'raft_requests_total{job="invalid", kind="write", outcome="rejected"}', values: 0+50x20 }
      - { series: 'raft_requests_total{job="idle", kind="write", outcome="unavailable"}', values: 0+0x20 }
      - { series: 'raft_requests_total{job="busy", kind="read", outcome="overloaded"}', values: 0+50x20 }
    promql_expr_test:
      - expr: count by (alertname, job, kind) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="RaftRequestsFail", job="failing", kind="write"}', value: 1 }
          - { labels: '{alertname="RaftOverloaded", job="busy"}', value: 1 }

  - name: an operation that stays blocked is a warning, even across a leader change
    interval: 1m
    input_series:
      - { series: 'raft_operations_blocked{job="stuck", instance="a", operation="resize"}', values: 1+0x8 stale }
      - { series: 'raft_operations_blocked{job="stuck", instance="b", operation="resize"}', values: _x9 1+0x11 }
      - { series: 'raft_operations_blocked{job="waits", instance="a", operation="drain"}', values: 1+0x8 0 0 0 1+0x8 }
      - { series: 'raft_operations_running{job="long", instance="a", operation="resize"}', values: 1+0x20 }
      - { series: 'raft_operations_blocked{job="long", instance="a", operation="resize"}', values: 0+0x20 }
    promql_expr_test:
      - expr: count by (alertname, job, operation) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="RaftOperationBlocked", job="stuck", operation="resize"}', value: 1 }
