# Scrapes the cluster in docker/compose.yaml. For another cluster, replace the targets and keep the job names.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: tidewire-coordinator
    static_configs:
      - targets: ["coordinator-1:7480", "coordinator-2:7480", "coordinator-3:7480"]
  - job_name: tidewire-node
    static_configs:
      - targets: ["node-1:7481", "node-2:7481", "node-3:7481"]
