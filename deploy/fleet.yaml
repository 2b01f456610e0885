# yaml-language-server: $schema=policy.schema.json
# Example retention policies. Apply them with: strongroom policy apply fleet.yaml
version: 1
time_zone: Europe/Berlin          # sets the boundaries of hours, days, weeks, months and years

policies:
  - name: everywhere
    clusters: {}                  # matches all clusters
    keep: {last: 10, daily: 14, monthly: 12}

  - name: production
    clusters: {env: prod, tier: [gold, silver], region: {not: lab}}
    keep: {within: 2d, hourly: 48, yearly: 3}

tests:                            # if a test fails, the file is rejected
  - cluster: harbour
    expect: {keep: {hourly: 48, daily: 14}}
  - clusters: {env: prod}
    at_least: 40                  # detects clusters that lost their label
