# A Prometheus for one fleet, or the parts to copy into yours. Write your own addresses: those of `metrics_listen`.
# docs/metrics.md says the rest.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - strongroom.rules.yml

scrape_configs:
  # All coordinators of a fleet in one job. The rules know it by this name, and further fleets as strongroom-fleet-NAME.
  - job_name: strongroom
    static_configs:
      - targets: ["10.0.0.1:9464", "10.0.0.2:9464", "10.0.0.3:9464"]

  # Agents, where Prometheus reaches them. Whether a cluster is backed up is told by the coordinators.
  - job_name: strongroom-agents
    static_configs:
      - targets: ["10.0.1.1:9464"]
