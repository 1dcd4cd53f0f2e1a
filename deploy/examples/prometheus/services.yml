# Scrapes every service in the registry that carries the tag "metrics". Add the job to prometheus.yml.
# It uses Prometheus's own Consul service discovery: raftreg speaks that API.

global:
  scrape_interval: 15s

scrape_configs:
  - job_name: services
    consul_sd_configs:
      - server: "127.0.0.1:8500" # the agent of this host
        tags: [metrics]
        allow_stale: true # answered by the agent's view, also while no server can be reached
        refresh_interval: 2s # a pause between blocking queries; changes come at once, not by polling
    relabel_configs:
      - source_labels: [__meta_consul_service]
        target_label: service
      - source_labels: [__meta_consul_node]
        target_label: node
      - source_labels: [__meta_consul_service_id]
        target_label: instance
      # A label for each service meta entry that begins with "label_": label_team=search gives team.
      - regex: __meta_consul_service_metadata_label_(.+)
        action: labelmap
      # Metrics under another path than /metrics: service meta metrics_path.
      - source_labels: [__meta_consul_service_metadata_metrics_path]
        regex: (.+)
        target_label: __metrics_path__
      # passing, warning or critical: a sick instance is still scraped, its metrics tell why.
      - source_labels: [__meta_consul_health]
        target_label: health
      # What somebody took out of service on purpose raises no alarms.
      - source_labels: [__meta_consul_health]
        regex: maintenance
        action: drop
