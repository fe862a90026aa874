# A Prometheus config for one node on this machine. For a cluster, list each node, not a load balancer.
# A node in a container, or with an api.address other than loopback, needs a token: see with-token.yaml.
global:
  scrape_interval: 15s
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: bifrust
    static_configs:
      - targets: ["127.0.0.1:8091"]
