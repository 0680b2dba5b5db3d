# Tests of the backup rules in alerts.yml. They span more than a day, so they evaluate the rules less often.
rule_files: [alerts.yml]
evaluation_interval: 1h
tests:
  - name: each cluster needs its own recent backup, unless it is new
    interval: 1h
    input_series:
      # The clock starts at 0, so 3600 is the first hour, and 90000 is hour 25.
      - { series: 'raft_backup_stored_timestamp_seconds{job="fresh", instance="a"}', values: 0 3600+0x29 }
      - { series: 'raft_backup_stored_timestamp_seconds{job="fresh", instance="b"}', values: 0+0x24 90000+0x5 }
      - { series: 'raft_backup_stored_timestamp_seconds{job="restarted"}', values: 0+0x24 90000 0+0x4 }
      - { series: 'raft_backup_timestamp_seconds{job="restarted"}', values: 0+0x24 90000 0+0x4 }
      - { series: 'raft_term{job="restarted"}', values: 1+0x30 }
      - { series: 'raft_backup_stored_timestamp_seconds{job="piped"}', values: 0+0x30 }
      - { series: 'raft_backup_timestamp_seconds{job="piped"}', values: 0+0x24 90000+0x5 }
      - { series: 'raft_term{job="piped"}', values: 1+0x30 }
      - { series: 'raft_backup_stored_timestamp_seconds{job="not-stored"}', values: 0 3600+0x29 }
      - { series: 'raft_backup_timestamp_seconds{job="not-stored"}', values: 0 3600+0x23 90000+0x5 }
      - { series: 'raft_backup_stored_timestamp_seconds{job="never"}', values: 0+0x30 }
      - { series: 'raft_backup_timestamp_seconds{job="never"}', values: 0+0x30 }
      - { series: 'raft_term{job="never"}', values: 1+0x30 }
      - { series: 'raft_backup_stored_timestamp_seconds{job="new"}', values: _x10 0+0x20 }
      - { series: 'raft_backup_timestamp_seconds{job="new"}', values: _x10 0+0x20 }
      - { series: 'raft_term{job="new"}', values: _x10 1+0x20 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing", alertname=~"RaftBackup.*"})
        eval_time: 28h
        exp_samples:
          - { labels: '{alertname="RaftBackupOld", job="not-stored"}', value: 1 }
          - { labels: '{alertname="RaftBackupMissing", job="never"}', value: 1 }
