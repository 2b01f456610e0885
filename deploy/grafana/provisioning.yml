# For /etc/grafana/provisioning/dashboards/strongroom.yml: Grafana then shows the dashboards of the installed package,
# and follows its upgrades.
apiVersion: 1
providers:
  - name: strongroom
    folder: Strongroom
    type: file
    options:
      path: /usr/share/doc/strongroom/deploy/grafana
