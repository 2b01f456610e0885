# Example Prometheus config for one fleet. Use it on its own, or copy the sections into your config.
# Replace the targets with your `metrics_listen` addresses. See docs/metrics.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
  # Base of every alert's runbook_url: the URL of your copy of docs/, without a trailing slash.
  # external_labels:
  #   strongroom_docs_url: https://git.example.com/ops/strongroom/blob/main/docs

# Uncomment to send alerts to Alertmanager. See alertmanager.yml.
# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: ["localhost:9093"]

rule_files:
  - strongroom.rules.yml

scrape_configs:
  # Use one job per fleet. The rules expect the name strongroom, or strongroom-fleet-NAME for additional fleets.
  - job_name: strongroom
    static_configs:
      - targets: ["10.0.0.1:9464", "10.0.0.2:9464", "10.0.0.3:9464"]

  # Optional: agents that Prometheus can reach. The coordinators already report the backup status of every cluster.
  - job_name: strongroom-agents
    static_configs:
      - targets: ["10.0.1.1:9464"]
