# Scrapes all servers, agents and sidecars of a cluster. Run it on any host that has joined.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  # Servers and agents. The process of this host lists them, also while the cluster has no leader.
  - job_name: raftreg
    http_sd_configs: &hosts
      - url: http://127.0.0.1:8510/targets
        refresh_interval: 15s

  # Calls between services: each host has the figures of its sidecars.
  - job_name: mesh
    metrics_path: /mesh/metrics
    http_sd_configs: *hosts
