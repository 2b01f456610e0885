# Example Alertmanager config that sends strongroom alerts to Slack, routed by severity.
# A Slack incoming webhook posts to one channel, so create one per severity and save each URL in its api_url_file.
# See docs/operations/alerts.md. After editing, run: amtool check-config alertmanager.yml
route:
  receiver: slack-warning
  group_by: [alertname, job, kind]
  repeat_interval: 12h
  routes:
    - matchers: ['severity="critical"']
      receiver: slack-critical
      repeat_interval: 1h

receivers:
  - name: slack-critical
    slack_configs:
      - api_url_file: /etc/prometheus/slack-critical.url
        send_resolved: true
        title: &title '[{{ .Status | toUpper }}] {{ .CommonLabels.alertname }} ({{ .CommonLabels.severity }})'
        text: &text |-
          {{ range $i, $it := .Alerts.Firing }}{{ if lt $i 10 }}{{ $it.Annotations.summary }}
          {{ end }}{{ end -}}
          {{ range $i, $it := .Alerts.Resolved }}{{ if lt $i 10 }}Resolved: {{ $it.Annotations.summary }}
          {{ end }}{{ end -}}
          {{ if gt (len .Alerts) 10 }}In total, {{ len .Alerts.Firing }} firing and {{ len .Alerts.Resolved }} resolved.
          {{ end -}}
          Runbook: {{ .CommonAnnotations.runbook_url }}

  - name: slack-warning
    slack_configs:
      - api_url_file: /etc/prometheus/slack-warning.url
        send_resolved: true
        title: *title
        text: *text
