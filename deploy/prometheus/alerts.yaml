# Alerts for BifRust. All nodes of one cluster must have the same `job`, and no other nodes may have it.
groups:
  - name: bifrust
    rules:
      - alert: BifrustNodeUnreachable
        expr: up == 0 and on (job, instance) max_over_time(bifrust_build_info[1d])
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot reach {{ $labels.instance }}."
          description: Start the node, or read the end of its log to see why it stopped.
      - alert: BifrustNoNodeReady
        expr: |
          max by (job) (max_over_time(bifrust_ready[1d]))
            unless on (job) bifrust_ready == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} serves clients."
          description: Start the nodes that are down; `bifrust cluster status` on the others says what they wait for.
      # All nodes have to agree, because one that is cut off reports an outage while the others serve the clients.
      - alert: BifrustDown
        expr: min by (job) (bifrust_health{state="down"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} is down: clients cannot connect or subscribe."
          description: Run `bifrust status --check` on a running node. It names the causes, and the pages of the manual to read.
      - alert: BifrustDegraded
        expr: max by (job) (bifrust_health{state="degraded"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} is degraded: a node, a copy of the data or a feature is missing."
          description: Run `bifrust status --check`. It names the causes, and the pages of the manual to read.
      - alert: BifrustNodeNotReady
        expr: bifrust_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs and serves no clients."
          description: Run `bifrust health` there to see whether it starts, drains or is cut off; `bifrust cluster resume` ends a drain.
      - alert: BifrustRetainedMessagesDown
        expr: max by (job) (bifrust_degraded) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} serves clients without retained messages."
          description: Start the nodes that store retained messages. If they are lost for good, run `bifrust cluster recover`; if no copy is left, restore a backup.
      - alert: BifrustNodeRestarting
        expr: changes(process_start_time_seconds[30m]) > 2 and on (job, instance) bifrust_build_info
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has restarted at least three times in 30 minutes."
          description: Read the log of its previous run, and check whether it was killed for its memory.
      # Without `for`, because the node has waited for further failures already.
      - alert: BifrustJobFailing
        expr: bifrust_failing_jobs > 0
        labels: {severity: warning}
        annotations:
          summary: "A background job of {{ $labels.instance }} keeps failing or hangs."
          description: Run `bifrust status --check`. It names the job and its error.
      - alert: BifrustLogLinesDropped
        expr: increase(bifrust_log_lines_dropped_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops lines of its log."
          description: Check the program that reads the node's stderr.
      - alert: BifrustNodeUnfit
        expr: bifrust_cluster_unfit == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is unfit: {{ $labels.reason }}."
          description: Repair its disk or its network, or replace the node; stop no other node meanwhile.
      - alert: BifrustClockWrong
        expr: abs(bifrust_cluster_clock_ahead_seconds) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The system clock of {{ $labels.instance }} differs from those of the other nodes."
          description: Correct it. Sessions do not depend on it, but logs, events, certificates and tokens do.
      - alert: BifrustNoRedundancy
        expr: |
          min by (job) (bifrust_cluster_nodes_may_fail) == 0
            and on (job) max_over_time(bifrust_cluster_nodes_may_fail[1d]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The failure of one more node of {{ $labels.job }} would make data unavailable."
          description: Stop no other node; bring back or replace the one that `bifrust cluster status` shows as missing.
      - alert: BifrustNoZoneRedundancy
        expr: |
          min by (job) (bifrust_cluster_zone_may_fail) == 0
            and on (job) max_over_time(bifrust_cluster_zones[1d]) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The failure of one zone of {{ $labels.job }} would make data unavailable."
          description: Run nodes that store data in at least three zones; `bifrust cluster status` shows the zone of each.
      - alert: BifrustMessagesLostBetweenNodes
        expr: sum by (job, instance) (rate(bifrust_channel_messages_total{outcome!="handled"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops messages for transient sessions on other nodes."
          description: Check the network between the nodes, and whether one of them lacks CPU time.
      - alert: BifrustMemoryLow
        expr: avg_over_time(bifrust_memory_low[5m]) > 0.2
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses new clients, because it is low on memory."
          description: Give the node more memory, lower limits.memory_limit, or add a node.
      - alert: BifrustDiskFull
        expr: bifrust_storage_admits_writes == 0 and on (job, instance) bifrust_storage_bytes > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} stores no new messages, because its disk is full."
          description: Enlarge the disk, or end sessions and delete retained messages of the tenants that `bifrust usage` shows as largest.
      - alert: BifrustDiskFillingUp
        expr: predict_linear(bifrust_storage_free_bytes[1h], 6 * 3600) < 512 * 1024 * 1024
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within six hours."
          description: Enlarge the disk, or limit the tenant whose queues grow with the quota TotalPersistentSessionSpaceBytes.
      - alert: BifrustSlowDisk
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(bifrust_sync_seconds_bucket[5m]))) > 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Over 1 % of the syncs of {{ $labels.instance }} take more than 100 ms."
          description: Move the data folder to a faster disk, or other programs off this one; `bifrust doctor` measures it.
      - alert: BifrustSlowAcknowledgements
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(bifrust_publish_ack_seconds_bucket[5m]))) > 0.5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Over 1 % of the publishes on {{ $labels.instance }} wait more than 500 ms for their acknowledgement."
          description: Check sync times and CPU of all nodes; add nodes, or set a quota for the tenant that causes the load.
      - alert: BifrustRoomFilling
        expr: max by (job) (max_over_time(bifrust_inbox_room_used_percent[2m])) >= 50
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A tenant or a queue of {{ $labels.job }} has used half of what the disk or the quota leaves to it."
          description: The health names it. Bring the consumer back, end its session, or enlarge the disk or the quota.
      - alert: BifrustQueueFilling
        # A new leader measures its queues only after 15 s.
        expr: max by (job) (max_over_time(bifrust_inbox_long_queue_fill_percent[2m])) >= 75
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A long queue of {{ $labels.job }} is at least 75 % full."
          description: The log of its leader names the client. Bring the consumer back, enlarge the disk, or raise a limit that was set with `bifrust client limit`.
      - alert: BifrustQueueExpiring
        expr: max by (job) (max_over_time(bifrust_inbox_long_queue_expiry_percent[2m])) >= 75
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A session of {{ $labels.job }} with a long queue has used up 75 % of its expiry."
          description: The log of its leader names the client. Bring the consumer back, or extend the session with `bifrust client create --expiry`.
      - alert: BifrustGroupFilling
        expr: max by (job, tenant, group) (max_over_time(bifrust_group_fill_percent[2m])) >= 75
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The queue of the group {{ $labels.group }} of the tenant {{ $labels.tenant }} is at least 75 % full."
          description: Start more consumers, add disk space, or raise the limits that `bifrust group declare` has set.
      - alert: BifrustGroupExpiring
        expr: max by (job, tenant, group) (max_over_time(bifrust_group_expiry_percent[2m])) >= 75
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "All members of the group {{ $labels.group }} of the tenant {{ $labels.tenant }} have used up 75 % of their session expiry."
          description: The queue ends with their sessions. Bring a consumer back, or keep the queue with `bifrust group declare`.
      - alert: BifrustGroupSetAside
        expr: max by (job, tenant, group) (max_over_time(bifrust_group_set_aside_messages[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The group {{ $labels.group }} of the tenant {{ $labels.tenant }} has set messages aside."
          description: Read them with `bifrust group set-aside`. Fix the consumer and run `bifrust group requeue`, or delete them with `bifrust group purge --set-aside`.
      - alert: BifrustGroupStalled
        expr: sum by (job, tenant, group) (max_over_time(bifrust_group_stalled_members[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A member of the group {{ $labels.group }} of the tenant {{ $labels.tenant }} does not acknowledge its oldest message."
          description: "`bifrust group show` names the member. Restart it, or set a time limit with `bifrust group declare --ack-timeout`."
      - alert: BifrustQueuesOverflow
        expr: |
          sum by (job) (rate(bifrust_inbox_overflowed_total{qos!="0"}[5m])) > 0
            or sum by (job) (rate(bifrust_messages_dropped_total{reason="full"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Subscribers of {{ $labels.job }} lose messages, because their queues are full."
          description: Find the slow or absent clients with `bifrust client list`; speed them up, end their sessions, or give their queues more room.
      - alert: BifrustAuthenticationErrors
        expr: sum by (job, instance) (rate(bifrust_events_total{type=~"AUTH_ERROR|ACCESS_CONTROL_ERROR"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses clients, because it cannot check them."
          description: Search its log for the cause; check the service that authenticates clients, or raise auth.threads.
      - alert: BifrustFileDescriptorsLow
        expr: process_open_fds / process_max_fds > 0.9 and on (job, instance) bifrust_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 90 % of its file descriptors."
          description: Raise the hard limit of open files, or add a node; each connection takes one.
      - alert: BifrustLogMismatch
        expr: increase(bifrust_kv_log_mismatches_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "The log of a replica on {{ $labels.instance }} does not fit that of another node."
          description: Run `bifrust cluster check`; acknowledged messages may be missing on some nodes.
      - alert: BifrustReplicasDiffer
        expr: max by (job) (bifrust_kv_differing_ranges) > 0
        labels: {severity: critical}
        annotations:
          summary: "Nodes of {{ $labels.job }} have different copies of the same data."
          description: Run `bifrust cluster check`, choose the node whose rows are right, and run `bifrust cluster repair`.
      - alert: BifrustReplicaStuck
        expr: bifrust_kv_stuck_replicas > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A replica on {{ $labels.instance }} cannot follow the log of its range."
          description: Run `bifrust cluster status` to see the reason; stop no other node meanwhile.
      # Any node may make the backup, and the others learn of it within seconds.
      - alert: BifrustBackupMissing
        expr: time() - max by (job) (bifrust_backup_due_timestamp_seconds) > 3 * 3600
        labels: {severity: warning}
        annotations:
          summary: "The scheduled backup of {{ $labels.job }} is 3 hours late."
          description: Run `bifrust status` to see why it fails, and `bifrust doctor` to try the target.
      # A backup that cannot be read back is stored, so the next one is not due.
      - alert: BifrustBackupFailing
        expr: |
          sum by (job, reason) (increase(bifrust_backup_failures_total[1h])) > 0
            and on (job) time() > max by (job) (bifrust_backup_due_timestamp_seconds)
            or sum by (job, reason) (increase(bifrust_backup_failures_total{reason="unreadable"}[2h])) > 2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The scheduled backup of {{ $labels.job }} fails ({{ $labels.reason }})."
          description: Run `bifrust status` to see the error, and `bifrust doctor` to try the target.
      # A certificate with a short life counts only in the last quarter of that life.
      - alert: BifrustCertificateExpiring
        expr: |
          bifrust_tls_certificate_expiry_timestamp_seconds - time() < 7 * 86400
            unless bifrust_tls_certificate_expiry_timestamp_seconds - time()
              > (bifrust_tls_certificate_expiry_timestamp_seconds - bifrust_tls_certificate_start_timestamp_seconds) / 4
        labels: {severity: warning}
        annotations:
          summary: "A certificate in {{ $labels.file }} on {{ $labels.instance }} expires within 7 days, or has expired."
          description: Renew it. The node reloads the files of listeners and of the API; others need a restart.
