# A Prometheus config for nodes that have api.metrics_token, such as those of deploy/compose.
# The file metrics.token beside this one must have that token.
global:
  scrape_interval: 15s
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: bifrust
    authorization:
      credentials_file: metrics.token
    static_configs:
      # For the compose file of a cluster, add the ports 8191 and 8291.
      - targets: ["127.0.0.1:8091"]
