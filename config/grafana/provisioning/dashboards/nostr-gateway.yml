# Loads the dashboards that docker-compose.yml mounts into Grafana.
apiVersion: 1
providers:
  - name: nostr-gateway
    type: file
    options:
      path: /etc/grafana/dashboards
