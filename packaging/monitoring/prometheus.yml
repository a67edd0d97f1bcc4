# A configuration of Prometheus for one cluster or one server. docs/guides/monitoring.md explains it.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - /usr/share/nodedb/monitoring/alerts.yml

scrape_configs:
  # The alert NodeDBDown expects this name.
  - job_name: nodedb
    # On the server's own machine, http works too, without tls_config.
    scheme: https
    tls_config:
      # The authority of the nodes' certificates, or tls/cert.pem of each data directory in one file.
      ca_file: /etc/prometheus/nodedb.pem
    # CREATE USER prometheus PASSWORD '...' IN ROLE pg_monitor
    basic_auth:
      username: prometheus
      password_file: /etc/prometheus/nodedb.password
    # List every node. Each Raft group of a cluster, and each server outside of a cluster, needs its own value of the label.
    static_configs:
      - targets: ["localhost:6480"]
        labels:
          cluster: main
