# The Prometheus of docker-compose.yml. A gateway answers to these names because they are in its admin.hosts.
global:
  scrape_interval: 5s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: nostr-gateway
    static_configs:
      - targets: ['gateway-a:4870', 'gateway-b:4870']
