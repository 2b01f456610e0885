# Retention policies. Apply them with: strongroom policy apply FILE
version: 1
time_zone: UTC

policies:
  - name: everywhere
    clusters: {}
    keep: {last: 10, within: 2d, hourly: 72, daily: 30, weekly: 12, monthly: 12, yearly: 3}
