# A sample configuration. The alert rules and the dashboard use the job names and the label `cluster`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: corelog-broker
    static_configs:
      - targets: [host-1:9644, host-2:9644, host-3:9644]
        labels: {cluster: production}
  - job_name: corelog-coordinator
    static_configs:
      - targets: [host-1:9645, host-2:9645, host-3:9645]
        labels: {cluster: production}
