# Copy this file to /etc/grafana/provisioning/dashboards/strongroom.yml. Grafana then loads the dashboards from the
# installed package and picks up new versions after upgrades.
apiVersion: 1
providers:
  - name: strongroom
    folder: Strongroom
    type: file
    options:
      path: /usr/share/doc/strongroom/deploy/grafana
