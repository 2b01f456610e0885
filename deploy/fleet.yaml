# yaml-language-server: $schema=policy.schema.json
# What is kept of which clusters: strongroom policy apply fleet.yaml
version: 1
time_zone: Europe/Berlin          # hours, days, weeks, months and years are cut here

policies:
  - name: everywhere
    clusters: {}                  # all of them
    keep: {last: 10, daily: 14, monthly: 12}

  - name: production
    clusters: {env: prod, tier: [gold, silver], region: {not: lab}}
    keep: {within: 2d, hourly: 48, yearly: 3}

tests:                            # one that fails refuses the whole file
  - cluster: harbour
    expect: {keep: {hourly: 48, daily: 14}}
  - clusters: {env: prod}
    at_least: 40                  # a lost label must not go unseen
