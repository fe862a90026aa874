# Alerts for bifrust-connect.
groups:
  - name: bifrust-connect
    rules:
      - alert: BifrustConnectUnreachable
        expr: up == 0 and on (job, instance) max_over_time(bifrust_connect_build_info[1d])
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot reach the connector {{ $labels.instance }}."
          description: Start it. Its messages wait at the source until their queue is full or their session expires.
      - alert: BifrustConnectRouteDown
        expr: bifrust_connect_route_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The route {{ $labels.route }} of {{ $labels.instance }} does not work."
          description: /readyz of the connector says which part fails, and why.
      - alert: BifrustConnectBehind
        expr: bifrust_connect_backlog_seconds > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Messages of the route {{ $labels.route }} have waited for more than 15 minutes."
          description: Repair its target, or share the route among more processes, before its queue is full.
      - alert: BifrustConnectDeadLetters
        expr: increase(bifrust_connect_messages_total{result="dead_letter"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The target of the route {{ $labels.route }} refuses messages."
          description: Correct the cause that the log names, and run bifrust-connect replay.
      - alert: BifrustConnectDeadLettersLost
        expr: increase(bifrust_connect_messages_total{result="dead_letter_unreceived"}[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "Dead letters of the route {{ $labels.route }} are lost."
          description: To keep them, remove dead_letters from the route and run bifrust-connect sessions.
      - alert: BifrustConnectSessionLost
        expr: increase(bifrust_connect_sessions_lost_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "A broker has lost the session of the route {{ $labels.route }}, with its queue."
          description: Find out whether it expired, was ended or was not on disk, and run bifrust-connect sessions. For a route from Kafka, the log names the records that Kafka has deleted unread.
      - alert: BifrustConnectSessionMissing
        expr: bifrust_connect_sessions_missing_at_start > 0 unless bifrust_connect_sessions_missing_at_start offset 1h > 0
        labels: {severity: warning}
        annotations:
          summary: "The route {{ $labels.route }} of {{ $labels.instance }} has started without its session."
          description: Unless the route is new, its queue was lost while the connector was down. Run bifrust-connect sessions.
