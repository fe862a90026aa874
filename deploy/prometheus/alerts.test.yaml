# promtool test rules alerts.test.yaml
# Each alert is silent after 10 minutes, and fires for the expected node or cluster alone after 55.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  # Only nodes of BifRust count.
  - interval: 1m
    input_series:
      - {series: 'up{job="mqtt", instance="a"}', values: 1x10 0x49}
      - {series: 'bifrust_build_info{job="mqtt", instance="a"}', values: 1x10 stale}
      - {series: 'up{job="other", instance="c"}', values: 0x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustNodeUnreachable", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustNodeUnreachable", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="a"}', value: 1}]
  # A failing job is reported at the first scrape that has it.
  - interval: 1m
    input_series:
      - {series: 'bifrust_failing_jobs{job="mqtt", instance="a"}', values: 0x10 2x49}
      - {series: 'bifrust_failing_jobs{job="mqtt", instance="b"}', values: 0x60}
      - {series: 'bifrust_log_lines_dropped_total{job="mqtt", instance="b"}', values: 0x10 1+1x49}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname=~"BifrustJobFailing|BifrustLogLinesDropped"}', exp_samples: []}
      - eval_time: 11m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustLogLinesDropped", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="b"}', value: 1}]
      - eval_time: 11m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustJobFailing", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="a"}', value: 1}]
  # One ready node is enough; nodes that are gone have no series.
  - interval: 1m
    input_series:
      - {series: 'bifrust_ready{job="mqtt", instance="a"}', values: 1x4 0x55}
      - {series: 'bifrust_ready{job="mqtt", instance="b"}', values: 1x10 stale}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustNoNodeReady", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustNoNodeReady", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt"}', value: 1}]
  # The view of one node that is cut off is no outage. Then the other node stops.
  - interval: 1m
    input_series:
      - {series: 'bifrust_health{job="mqtt", instance="a", state="down"}', values: 1x60}
      - {series: 'bifrust_health{job="mqtt", instance="b", state="down"}', values: 0x20 stale}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustDown", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustDown", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt"}', value: 1}]
  # The restart of a node takes a few minutes.
  - interval: 1m
    input_series:
      - {series: 'bifrust_health{job="mqtt", instance="a", state="degraded"}', values: 1x11 0x9 1x39}
      - {series: 'bifrust_health{job="mqtt", instance="b", state="degraded"}', values: 1x11 0x9 1x39}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustDegraded", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustDegraded", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt"}', value: 1}]
  # A drain or a start of a few minutes is normal.
  - interval: 1m
    input_series:
      - {series: 'bifrust_ready{job="mqtt", instance="a"}', values: 1 0x59}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustNodeNotReady", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustNodeNotReady", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="a"}', value: 1}]
  # All nodes notice the outage, which is one alert.
  - interval: 1m
    input_series:
      - {series: 'bifrust_degraded{job="mqtt", instance="a"}', values: 0x20 1x39}
      - {series: 'bifrust_degraded{job="mqtt", instance="b"}', values: 0x20 1x39}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustRetainedMessagesDown", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustRetainedMessagesDown", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt"}', value: 1}]
  # One restart is normal.
  - interval: 1m
    input_series:
      - {series: 'bifrust_build_info{job="mqtt", instance="a"}', values: 1x60}
      - {series: 'process_start_time_seconds{job="mqtt", instance="a"}', values: 1x5 2x30 3x5 4x5 5x15}
      - {series: 'process_start_time_seconds{job="other", instance="c"}', values: 0+1x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustNodeRestarting", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustNodeRestarting", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="a"}', value: 1}]
  # A disk that recovers within a minute needs no operator.
  - interval: 1m
    input_series:
      - {series: 'bifrust_cluster_unfit{job="mqtt", instance="a", reason="slow_disk"}', values: 0x9 1 0x9 1x39}
      - {series: 'bifrust_cluster_unfit{job="mqtt", instance="b", reason="slow_disk"}', values: 0x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustNodeUnfit", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustNodeUnfit", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="a"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'bifrust_cluster_clock_ahead_seconds{job="mqtt", instance="a"}', values: 0x20 -40x39}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustClockWrong", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustClockWrong", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="a"}', value: 1}]
  # A cluster of one node never had any.
  - interval: 1m
    input_series:
      - {series: 'bifrust_cluster_nodes_may_fail{job="mqtt", instance="a"}', values: 1x10 0x49}
      - {series: 'bifrust_cluster_nodes_may_fail{job="other", instance="c"}', values: 0x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustNoRedundancy", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustNoRedundancy", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt"}', value: 1}]
  # A cluster in one zone is not meant to survive it.
  - interval: 1m
    input_series:
      - {series: 'bifrust_cluster_zone_may_fail{job="mqtt", instance="a"}', values: 1x10 0x49}
      - {series: 'bifrust_cluster_zones{job="mqtt", instance="a"}', values: 3x10 2x49}
      - {series: 'bifrust_cluster_zone_may_fail{job="other", instance="c"}', values: 0x60}
      - {series: 'bifrust_cluster_zones{job="other", instance="c"}', values: 1x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustNoZoneRedundancy", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustNoZoneRedundancy", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt"}', value: 1}]
  # Handled messages are not lost.
  - interval: 1m
    input_series:
      - {series: 'bifrust_channel_messages_total{job="mqtt", instance="a", outcome="down"}', values: 0x10 1+1x49}
      - {series: 'bifrust_channel_messages_total{job="mqtt", instance="b", outcome="handled"}', values: 0+9x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustMessagesLostBetweenNodes", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustMessagesLostBetweenNodes", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="a"}', value: 1}]
  # A shortage that comes and goes counts too.
  - interval: 1m
    input_series:
      - {series: 'bifrust_memory_low{job="mqtt", instance="a"}', values: 0x48 1 0 1 0 1 0 1 0}
      - {series: 'bifrust_memory_low{job="mqtt", instance="b"}', values: 0x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustMemoryLow", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustMemoryLow", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="a"}', value: 1}]
  # A node that has not opened its data folder yet reports 0 for both.
  - interval: 1m
    input_series:
      - {series: 'bifrust_storage_admits_writes{job="mqtt", instance="a"}', values: 1x10 0x49}
      - {series: 'bifrust_storage_bytes{job="mqtt", instance="a"}', values: 9x60}
      - {series: 'bifrust_storage_admits_writes{job="mqtt", instance="b"}', values: 0x60}
      - {series: 'bifrust_storage_bytes{job="mqtt", instance="b"}', values: 0x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustDiskFull", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustDiskFull", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="a"}', value: 1}]
  # At 30 MB a minute, 10 GB last less than six hours; at 1 MB, longer.
  - interval: 1m
    input_series:
      - {series: 'bifrust_storage_free_bytes{job="mqtt", instance="a"}', values: 10000000000-30000000x60}
      - {series: 'bifrust_storage_free_bytes{job="mqtt", instance="b"}', values: 10000000000-1000000x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustDiskFillingUp", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustDiskFillingUp", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="a"}', value: 1}]
  # Half of the syncs become slow.
  - interval: 1m
    input_series:
      - {series: 'bifrust_sync_seconds_bucket{job="mqtt", instance="a", le="0.1"}', values: 0+100x10 1000+50x49}
      - {series: 'bifrust_sync_seconds_bucket{job="mqtt", instance="a", le="0.5"}', values: 0+100x60}
      - {series: 'bifrust_sync_seconds_bucket{job="mqtt", instance="a", le="+Inf"}', values: 0+100x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustSlowDisk", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustSlowDisk", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="a"}', value: 1}]
  # Half of the acknowledgements become slow.
  - interval: 1m
    input_series:
      - {series: 'bifrust_publish_ack_seconds_bucket{job="mqtt", instance="a", le="0.5"}', values: 0+100x10 1000+50x49}
      - {series: 'bifrust_publish_ack_seconds_bucket{job="mqtt", instance="a", le="3"}', values: 0+100x60}
      - {series: 'bifrust_publish_ack_seconds_bucket{job="mqtt", instance="a", le="+Inf"}', values: 0+100x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustSlowAcknowledgements", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustSlowAcknowledgements", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="a"}', value: 1}]
  # The warning comes while the queue still has room.
  - interval: 1m
    input_series:
      - {series: 'bifrust_inbox_long_queue_fill_percent{job="mqtt", instance="a"}', values: 30+1x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustQueueFilling", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustQueueFilling", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'bifrust_inbox_room_used_percent{job="mqtt", instance="a"}', values: 0+1x60}
    promql_expr_test:
      - {eval_time: 45m, expr: 'ALERTS{alertname="BifrustRoomFilling", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustRoomFilling", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt"}', value: 1}]
  # A change of the leader does not restart the wait.
  - interval: 1m
    input_series:
      - {series: 'bifrust_inbox_long_queue_expiry_percent{job="mqtt", instance="a"}', values: 70x50 80 80 0 80 80 0x5}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustQueueExpiring", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustQueueExpiring", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt"}', value: 1}]
  # The alerts for groups name the group.
  - interval: 1m
    input_series:
      - {series: 'bifrust_group_fill_percent{job="mqtt", instance="a", tenant="acme", group="$share/w/a"}', values: 30+1x60}
      - {series: 'bifrust_group_expiry_percent{job="mqtt", instance="a", tenant="acme", group="$share/w/b"}', values: 30+1x60}
      - {series: 'bifrust_group_set_aside_messages{job="mqtt", instance="a", tenant="acme", group="$share/w/c"}', values: 0x20 1x39}
      - {series: 'bifrust_group_stalled_members{job="mqtt", instance="a", tenant="acme", group="$share/w/d"}', values: 0x20 1x39}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname=~"BifrustGroup.*", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (group) (ALERTS{alertname="BifrustGroupFilling", alertstate="firing"})'
        exp_samples: [{labels: '{group="$share/w/a"}', value: 1}]
      - eval_time: 55m
        expr: 'sum by (group) (ALERTS{alertname="BifrustGroupExpiring", alertstate="firing"})'
        exp_samples: [{labels: '{group="$share/w/b"}', value: 1}]
      - eval_time: 55m
        expr: 'sum by (group) (ALERTS{alertname="BifrustGroupSetAside", alertstate="firing"})'
        exp_samples: [{labels: '{group="$share/w/c"}', value: 1}]
      - eval_time: 55m
        expr: 'sum by (group) (ALERTS{alertname="BifrustGroupStalled", alertstate="firing"})'
        exp_samples: [{labels: '{group="$share/w/d"}', value: 1}]
  # Stored messages of QoS 0 may be dropped.
  - interval: 1m
    input_series:
      - {series: 'bifrust_inbox_overflowed_total{job="mqtt", instance="a", qos="1"}', values: 0x10 1+1x49}
      - {series: 'bifrust_inbox_overflowed_total{job="other", instance="c", qos="0"}', values: 0+9x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustQueuesOverflow", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustQueuesOverflow", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt"}', value: 1}]
  # Wrong passwords are no errors of the node.
  - interval: 1m
    input_series:
      - {series: 'bifrust_events_total{job="mqtt", instance="a", type="AUTH_ERROR"}', values: 0x10 1+1x49}
      - {series: 'bifrust_events_total{job="mqtt", instance="b", type="UNAUTHENTICATED_CLIENT"}', values: 0+9x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustAuthenticationErrors", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustAuthenticationErrors", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="a"}', value: 1}]
  # Only nodes of BifRust count.
  - interval: 1m
    input_series:
      - {series: 'bifrust_build_info{job="mqtt", instance="a"}', values: 1x60}
      - {series: 'process_open_fds{job="mqtt", instance="a"}', values: 50x10 95x49}
      - {series: 'process_max_fds{job="mqtt", instance="a"}', values: 100x60}
      - {series: 'process_open_fds{job="other", instance="c"}', values: 99x60}
      - {series: 'process_max_fds{job="other", instance="c"}', values: 100x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustFileDescriptorsLow", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustFileDescriptorsLow", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="a"}', value: 1}]
  # One mismatch is enough.
  - interval: 1m
    input_series:
      - {series: 'bifrust_kv_log_mismatches_total{job="mqtt", instance="a"}', values: 0x20 1x39}
      - {series: 'bifrust_kv_log_mismatches_total{job="mqtt", instance="b"}', values: 0x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustLogMismatch", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustLogMismatch", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="a"}', value: 1}]
  # All nodes with a replica of the range report the same difference.
  - interval: 1m
    input_series:
      - {series: 'bifrust_kv_differing_ranges{job="mqtt", instance="a"}', values: 0x20 1x39}
      - {series: 'bifrust_kv_differing_ranges{job="mqtt", instance="b"}', values: 0x20 1x39}
      - {series: 'bifrust_kv_differing_ranges{job="other", instance="c"}', values: 0x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustReplicasDiffer", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustReplicasDiffer", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt"}', value: 1}]
  # The second node only fetches a copy for a few minutes.
  - interval: 1m
    input_series:
      - {series: 'bifrust_kv_stuck_replicas{job="mqtt", instance="a"}', values: 0x20 1x39}
      - {series: 'bifrust_kv_stuck_replicas{job="mqtt", instance="b"}', values: 0x50 1x9}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustReplicaStuck", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustReplicaStuck", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="a"}', value: 1}]
  # The clock of a test starts at 0. The first certificate expires after 7 days and 30 minutes.
  - interval: 1m
    input_series:
      - {series: 'bifrust_tls_certificate_expiry_timestamp_seconds{job="mqtt", instance="a", file="a.pem"}', values: 606600x60}
      - {series: 'bifrust_tls_certificate_expiry_timestamp_seconds{job="mqtt", instance="b", file="b.pem"}', values: 9000000x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustCertificateExpiring", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustCertificateExpiring", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="a"}', value: 1}]
  # A certificate of six days has a quarter of its life left after 108 hours.
  - interval: 1m
    input_series:
      - {series: 'bifrust_tls_certificate_start_timestamp_seconds{job="mqtt", instance="a", file="a.pem"}', values: -387000x60}
      - {series: 'bifrust_tls_certificate_expiry_timestamp_seconds{job="mqtt", instance="a", file="a.pem"}', values: 131400x60}
      - {series: 'bifrust_tls_certificate_start_timestamp_seconds{job="mqtt", instance="b", file="b.pem"}', values: 0x60}
      - {series: 'bifrust_tls_certificate_expiry_timestamp_seconds{job="mqtt", instance="b", file="b.pem"}', values: 518400x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'ALERTS{alertname="BifrustCertificateExpiring", alertstate="firing"}', exp_samples: []}
      - eval_time: 55m
        expr: 'sum by (job, instance) (ALERTS{alertname="BifrustCertificateExpiring", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", instance="a"}', value: 1}]
  # The backups of both clusters fail at first. The backup of `other` succeeds after 10 minutes.
  - interval: 1m
    input_series:
      - {series: 'bifrust_backup_due_timestamp_seconds{job="mqtt", instance="a"}', values: 0x200}
      - {series: 'bifrust_backup_failures_total{job="mqtt", instance="a", reason="refused"}', values: 0+1x200}
      - {series: 'bifrust_backup_due_timestamp_seconds{job="other", instance="a"}', values: 0x200}
      - {series: 'bifrust_backup_failures_total{job="other", instance="a", reason="refused"}', values: 0+1x200}
      - {series: 'bifrust_backup_due_timestamp_seconds{job="other", instance="b"}', values: 0x10 86400x189}
    promql_expr_test:
      - {eval_time: 170m, expr: 'ALERTS{alertname="BifrustBackupMissing", alertstate="firing"}', exp_samples: []}
      - eval_time: 190m
        expr: 'sum by (job) (ALERTS{alertname="BifrustBackupMissing", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt"}', value: 1}]
      - eval_time: 30m
        expr: 'sum by (job, reason) (ALERTS{alertname="BifrustBackupFailing", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", reason="refused"}', value: 1}]
  # No backup is due. That of `mqtt` stays unreadable, and that of `other` is read at the second attempt.
  - interval: 1m
    input_series:
      - {series: 'bifrust_backup_due_timestamp_seconds{job="mqtt", instance="a"}', values: 86400x40}
      - {series: 'bifrust_backup_failures_total{job="mqtt", instance="a", reason="unreadable"}', values: 0+1x40}
      - {series: 'bifrust_backup_due_timestamp_seconds{job="other", instance="a"}', values: 86400x40}
      - {series: 'bifrust_backup_failures_total{job="other", instance="a", reason="unreadable"}', values: 0 1x39}
    promql_expr_test:
      - eval_time: 30m
        expr: 'sum by (job, reason) (ALERTS{alertname="BifrustBackupFailing", alertstate="firing"})'
        exp_samples: [{labels: '{job="mqtt", reason="unreadable"}', value: 1}]
