# promtool test rules alerts.test.yaml
# Each alert is silent after 10 minutes, and fires after 55.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="connect", instance="a"}', values: 1x10 0x49}
      - {series: 'bifrust_connect_build_info{job="connect", instance="a"}', values: 1x10 stale}
    promql_expr_test:
      - {eval_time: 10m, expr: 'count(ALERTS{alertname="BifrustConnectUnreachable", alertstate="firing"})', exp_samples: []}
      - {eval_time: 55m, expr: 'count(ALERTS{alertname="BifrustConnectUnreachable", alertstate="firing"})', exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'bifrust_connect_route_up{job="connect", instance="a", route="r"}', values: 1x10 0x49}
    promql_expr_test:
      - {eval_time: 10m, expr: 'count(ALERTS{alertname="BifrustConnectRouteDown", alertstate="firing"})', exp_samples: []}
      - {eval_time: 55m, expr: 'count(ALERTS{alertname="BifrustConnectRouteDown", alertstate="firing"})', exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'bifrust_connect_backlog_seconds{job="connect", instance="a", route="r", direction="out"}', values: 0+30x60}
    promql_expr_test:
      - {eval_time: 10m, expr: 'count(ALERTS{alertname="BifrustConnectBehind", alertstate="firing"})', exp_samples: []}
      - {eval_time: 55m, expr: 'count(ALERTS{alertname="BifrustConnectBehind", alertstate="firing"})', exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'bifrust_connect_messages_total{job="connect", instance="a", route="r", direction="out", result="dead_letter"}', values: 0x10 1+1x49}
    promql_expr_test:
      - {eval_time: 10m, expr: 'count(ALERTS{alertname="BifrustConnectDeadLetters", alertstate="firing"})', exp_samples: []}
      - {eval_time: 55m, expr: 'count(ALERTS{alertname="BifrustConnectDeadLetters", alertstate="firing"})', exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'bifrust_connect_messages_total{job="connect", instance="a", route="r", direction="out", result="dead_letter_unreceived"}', values: 0x20 1x39}
    promql_expr_test:
      - {eval_time: 10m, expr: 'count(ALERTS{alertname="BifrustConnectDeadLettersLost", alertstate="firing"})', exp_samples: []}
      - {eval_time: 55m, expr: 'count(ALERTS{alertname="BifrustConnectDeadLettersLost", alertstate="firing"})', exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'bifrust_connect_sessions_lost_total{job="connect", instance="a", route="r"}', values: 0x20 1x39}
    promql_expr_test:
      - {eval_time: 10m, expr: 'count(ALERTS{alertname="BifrustConnectSessionLost", alertstate="firing"})', exp_samples: []}
      - {eval_time: 55m, expr: 'count(ALERTS{alertname="BifrustConnectSessionLost", alertstate="firing"})', exp_samples: [{value: 1}]}
