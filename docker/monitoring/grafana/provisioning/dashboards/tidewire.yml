apiVersion: 1
providers:
  - name: tidewire
    type: file
    options:
      path: /etc/grafana/dashboards
