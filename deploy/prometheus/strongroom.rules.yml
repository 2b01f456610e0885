# Alerting rules for strongroom. `job` identifies the fleet. `member_cluster` identifies the backed-up cluster, because
# scrape targets often have their own `cluster` label.
#
# `runbook` is a path under /usr/share/doc/strongroom. `runbook_url` links to the same page: set the external label
# `strongroom_docs_url` in prometheus.yml to the URL of your copy of docs/. The default is the installed file.
#
# After editing, run: promtool test rules strongroom.rules.test.yml
groups:
  - name: strongroom-clusters
    rules:
      # Fleets that have no leader, or no running coordinator. Their metrics cannot show that a problem has ended, so
      # firing alerts continue (`or ALERTS`), until the returning coordinators have had two minutes to catch up.
      - record: strongroom:leader_missing
        expr: max by (job) (present_over_time(strongroom_raft_has_leader[1d])) unless max by (job) (strongroom_raft_has_leader) == 1
      - record: strongroom:no_leader
        expr: max_over_time(strongroom:leader_missing[2m])

      # Coordinators whose state may be outdated, while others have a leader.
      - record: strongroom:cut_off
        expr: max by (job, instance) (strongroom_raft_has_leader == 0 and on (job) strongroom_raft_has_leader == 1)

      # Fleets in which no cluster can back up, or the agents are still catching up. The outage has its own alert, so
      # its symptoms start no others.
      - record: strongroom:outage
        expr: min by (job) (max by (job, instance) (strongroom_outage)) == 1

      # All coordinators report the same cluster and finding metrics, so these rules need only one to be up.
      - alert: StrongroomClusterNotBackedUp
        # The coordinators decide whether a cluster is protected: see docs/status.md. StrongroomFindingCritical reports
        # a critical finding once, even if it affects every cluster.
        expr: |
          max by (job, member_cluster) (
            strongroom_cluster_unprotected_reasons{reason!="critical-finding"} > 0
            unless on (job, instance) strongroom:cut_off
            unless (
              strongroom_cluster_unprotected_reasons{reason=~"no-backup|rpo-missed|drill-overdue"} and on (job) strongroom:outage
              unless on (job, member_cluster) ALERTS{alertname="StrongroomClusterNotBackedUp"}
            )
            or ALERTS{alertname="StrongroomClusterNotBackedUp", alertstate="firing"} and on (job) strongroom:no_leader
          )
        for: 10m
        labels: {severity: critical}
        annotations:
          # The reasons are no label, because the alert would resolve whenever they change.
          summary: >-
            Cluster {{ $labels.member_cluster }} is not protected
            {{- range $i, $it := printf "max by (reason) (strongroom_cluster_unprotected_reasons{job=%q, member_cluster=%q} unless on (job, instance) strongroom:cut_off) > 0" $labels.job $labels.member_cluster | query | sortByLabel "reason" }}
            {{- if $i }},{{ else }}:{{ end }} {{ $it.Labels.reason }}{{ end }}
          description: "Run `strongroom cluster show {{ $labels.member_cluster }}` for the reasons and their fixes."
          runbook: docs/operations/alerts.md#strongroomclusternotbackedup
          runbook_url: "{{ or $externalLabels.strongroom_docs_url `file:///usr/share/doc/strongroom/docs` }}/operations/alerts.md#strongroomclusternotbackedup"

      - alert: StrongroomDataLoss
        # Fires for an hour after each loss, so that an open finding does not hide the next one. If the loss happened
        # during a gap in scraping, the hour starts after the gap.
        expr: |
          max by (job, member_cluster) (
            (strongroom_cluster_loss_timestamp_seconds > 0 unless on (job, instance) strongroom:cut_off)
            and (
              strongroom_cluster_loss_timestamp_seconds > time() - 3600
              or strongroom_cluster_loss_timestamp_seconds > on (job, member_cluster) group_left ()
                max by (job, member_cluster) (last_over_time(strongroom_cluster_loss_timestamp_seconds[1d] offset 1h))
            )
            or ALERTS{alertname="StrongroomDataLoss", alertstate="firing"} and on (job) strongroom:no_leader
          )
        labels: {severity: critical}
        annotations:
          summary: "Data was deleted or overwritten in cluster {{ $labels.member_cluster }}"
          description: "Run `strongroom finding list --cluster {{ $labels.member_cluster }}` for the command that restores it."
          runbook: docs/operations/alerts.md#strongroomdataloss
          runbook_url: "{{ or $externalLabels.strongroom_docs_url `file:///usr/share/doc/strongroom/docs` }}/operations/alerts.md#strongroomdataloss"

      - alert: StrongroomAgentSilent
        expr: |
          time() - (max by (job, member_cluster) (strongroom_cluster_agent_seen_timestamp_seconds) > 0) > 3600
          unless on (job) strongroom:no_leader
          or max by (job, member_cluster) (ALERTS{alertname="StrongroomAgentSilent", alertstate="firing"}) and on (job) strongroom:no_leader
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The agent of cluster {{ $labels.member_cluster }} has sent no heartbeat for over an hour"
          description: "The agent is not running or cannot reach any coordinator. Check its log."
          runbook: docs/operations/alerts.md#strongroomagentsilent
          runbook_url: "{{ or $externalLabels.strongroom_docs_url `file:///usr/share/doc/strongroom/docs` }}/operations/alerts.md#strongroomagentsilent"

      - alert: StrongroomAgentBackupsFail
        # Ignores the failures during an outage. An agent's job does not identify its fleet, so any fleet's outage counts.
        expr: |
          sum by (job, member_cluster) (increase(strongroom_agent_backup_seconds_count{result="failed"}[1h])) > 3
          unless on (job, member_cluster) (
            (
              strongroom_agent_backup_seconds_count and on () (min by (job) (strongroom_outage{phase="active"}) == 1 or strongroom:leader_missing)
              or increase(strongroom_agent_backup_seconds_count{result="failed"}[3m]) == 0
                and on () (max_over_time(strongroom:outage[1h]) or max_over_time(strongroom:no_leader[1h]))
            )
            unless on (job, member_cluster) ALERTS{alertname="StrongroomAgentBackupsFail", alertstate="firing"}
          )
          unless on (member_cluster) min by (member_cluster) (strongroom_cluster_revoked) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Backups of cluster {{ $labels.member_cluster }} are failing repeatedly"
          description: "Find backup_failed in the agent's log, then run `strongroom explain CODE` with its error code."
          runbook: docs/operations/alerts.md#strongroomagentbackupsfail
          runbook_url: "{{ or $externalLabels.strongroom_docs_url `file:///usr/share/doc/strongroom/docs` }}/operations/alerts.md#strongroomagentbackupsfail"

      - alert: StrongroomFindingCritical
        # StrongroomClusterNotBackedUp already reports a missed RPO.
        expr: |
          max by (job, kind, member_cluster, peer) (
            strongroom_findings_standing{severity="critical", kind!="rpo-missed"} > 0
            unless on (job, instance) strongroom:cut_off
            unless (
              strongroom_findings_standing{kind=~"backup-failing|catalog-behind"} and on (job) strongroom:outage
              unless on (job, kind, member_cluster, peer) ALERTS{alertname="StrongroomFindingCritical", alertstate="firing"}
            )
            or ALERTS{alertname="StrongroomFindingCritical", alertstate="firing"} and on (job) strongroom:no_leader
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: &finding "Finding {{ $labels.kind }} is open for {{ if $labels.member_cluster }}cluster {{ $labels.member_cluster }}{{ else if $labels.peer }}coordinator {{ $labels.peer }}{{ else }}the fleet{{ end }}"
          description: &explained "Run `strongroom finding list` for the suggested fix, or `strongroom explain {{ $labels.kind }}` for an explanation."
          runbook: docs/operations/alerts.md#strongroomfindingcritical
          runbook_url: "{{ or $externalLabels.strongroom_docs_url `file:///usr/share/doc/strongroom/docs` }}/operations/alerts.md#strongroomfindingcritical"

      - alert: StrongroomFindingWarning
        expr: |
          max by (job, kind, member_cluster, peer) (
            strongroom_findings_standing{severity="warning"} > 0
            unless on (job, instance) strongroom:cut_off
            unless (
              strongroom_findings_standing{kind=~"drill-overdue|points-too-old"} and on (job) strongroom:outage
              unless on (job, kind, member_cluster, peer) ALERTS{alertname="StrongroomFindingWarning", alertstate="firing"}
            )
            or ALERTS{alertname="StrongroomFindingWarning", alertstate="firing"} and on (job) strongroom:no_leader
          )
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: *finding
          description: *explained
          runbook: docs/operations/alerts.md#strongroomfindingwarning
          runbook_url: "{{ or $externalLabels.strongroom_docs_url `file:///usr/share/doc/strongroom/docs` }}/operations/alerts.md#strongroomfindingwarning"

  - name: strongroom-coordinators
    rules:
      - alert: StrongroomNoLeader
        # Also fires if all coordinators are down.
        expr: max by (job) (strongroom_raft_is_leader or up{job=~"strongroom(-fleet-.+)?"} * 0) < 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Fleet {{ $labels.job }} has no leader and cannot commit backups"
          description: "Run `strongroom status` to find the unreachable coordinators, and start them."
          runbook: docs/operations/alerts.md#strongroomnoleader
          runbook_url: "{{ or $externalLabels.strongroom_docs_url `file:///usr/share/doc/strongroom/docs` }}/operations/alerts.md#strongroomnoleader"

      - alert: StrongroomNoCoordinatorMayFail
        # Fleets with fewer than three voters get the few-voters finding instead.
        expr: max by (job) (strongroom_raft_voters_ready - floor((strongroom_raft_voters >= 3) / 2) - 1) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Fleet {{ $labels.job }} will lose quorum if one more coordinator fails"
          description: "Run `strongroom node list` to find the unreachable or lagging coordinators."
          runbook: docs/operations/alerts.md#strongroomnocoordinatormayfail
          runbook_url: "{{ or $externalLabels.strongroom_docs_url `file:///usr/share/doc/strongroom/docs` }}/operations/alerts.md#strongroomnocoordinatormayfail"

      - alert: StrongroomCoordinatorDown
        expr: up{job=~"strongroom(-fleet-.+)?"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape coordinator {{ $labels.instance }}"
          description: "Run `journalctl -u strongroom-coordinator -e` on its host."
          runbook: docs/operations/alerts.md#strongroomcoordinatordown
          runbook_url: "{{ or $externalLabels.strongroom_docs_url `file:///usr/share/doc/strongroom/docs` }}/operations/alerts.md#strongroomcoordinatordown"

      - alert: StrongroomLeaderChangesOften
        expr: max by (job) (changes(strongroom_raft_term[1h])) > 5
        labels: {severity: warning}
        annotations:
          summary: "Fleet {{ $labels.job }} had {{ $value }} leader elections in the last hour"
          description: "Check the Coordinators dashboard. Common causes are a slow disk, an overloaded host and packet loss."
          runbook: docs/operations/alerts.md#strongroomleaderchangesoften
          runbook_url: "{{ or $externalLabels.strongroom_docs_url `file:///usr/share/doc/strongroom/docs` }}/operations/alerts.md#strongroomleaderchangesoften"

      - alert: StrongroomBundlesMissing
        # Missing bundles are fetched automatically, which takes time.
        expr: strongroom_bundles_missing > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Coordinator {{ $labels.instance }} is missing {{ $value }} of the bundles that backups need"
          description: "The coordinator cannot fetch the bundles, or its disk is full. Run `strongroom finding list` for the cause."
          runbook: docs/operations/alerts.md#strongroombundlesmissing
          runbook_url: "{{ or $externalLabels.strongroom_docs_url `file:///usr/share/doc/strongroom/docs` }}/operations/alerts.md#strongroombundlesmissing"

      - alert: StrongroomDiskNearlyFull
        expr: (strongroom_disk_free_bytes - strongroom_disk_reserve_bytes) / strongroom_disk_size_bytes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Coordinator {{ $labels.instance }} has less than 10% of its disk available for bundles"
          description: "Check disk and inode usage with `df -h` and `df -i`."
          runbook: docs/operations/alerts.md#strongroomdisknearlyfull
          runbook_url: "{{ or $externalLabels.strongroom_docs_url `file:///usr/share/doc/strongroom/docs` }}/operations/alerts.md#strongroomdisknearlyfull"

      - alert: StrongroomDiskFullSoon
        # Ignores disks that are less than half full, where one night's backups would distort the forecast.
        expr: |
          predict_linear(strongroom_disk_free_bytes[1d], 4 * 86400) < strongroom_disk_reserve_bytes
          and strongroom_disk_free_bytes < strongroom_disk_size_bytes / 2
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of coordinator {{ $labels.instance }} will be full within four days at the current rate"
          description: "Check disk usage with `df -h`. A retention policy that keeps fewer backups takes effect only after three days."
          runbook: docs/operations/alerts.md#strongroomdiskfullsoon
          runbook_url: "{{ or $externalLabels.strongroom_docs_url `file:///usr/share/doc/strongroom/docs` }}/operations/alerts.md#strongroomdiskfullsoon"

      - alert: StrongroomSnapshotTooOld
        # Also fires if no scheduled snapshot has ever succeeded.
        expr: |
          time() - max by (job) (strongroom_snapshot_timestamp_seconds) > 2 * 86400
          and max by (job) (strongroom_snapshot_scheduled) == 1
          or max by (job) (ALERTS{alertname="StrongroomSnapshotTooOld", alertstate="firing"}) and strongroom:no_leader
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Fleet {{ $labels.job }} has had no successful scheduled snapshot for two days"
          description: "Run `strongroom snapshot status` to see why the last attempt failed."
          runbook: docs/operations/alerts.md#strongroomsnapshottooold
          runbook_url: "{{ or $externalLabels.strongroom_docs_url `file:///usr/share/doc/strongroom/docs` }}/operations/alerts.md#strongroomsnapshottooold"

      - alert: StrongroomMetricsAbsent
        # A rule cannot fire without its metrics. If nothing is scraped at all, this produces a single alert.
        expr: |
          absent(up{job=~"strongroom(-fleet-.+)?"} == 1)
          or max by (job) (up{job=~"strongroom(-fleet-.+)?"} == 1) unless (
            count by (job) (strongroom_cluster_protected{member_cluster!=""})
            and (
              count by (job) (strongroom_cluster_unprotected_reasons)
              or (count by (job) (strongroom_cluster_protected) unless min by (job) (strongroom_cluster_protected) == 0)
            )
            and count by (job) (strongroom_cluster_agent_seen_timestamp_seconds)
            and count by (job) (strongroom_cluster_loss_timestamp_seconds)
            and count by (job) (strongroom_cluster_revoked)
            and count by (job) (strongroom_outage)
            and count by (job) (strongroom_raft_has_leader)
            and count by (job) (strongroom_raft_is_leader)
            and count by (job) (strongroom_raft_term)
            and count by (job) (strongroom_raft_voters)
            and count by (job) (strongroom_raft_voters_ready)
            and count by (job) (strongroom_bundles_missing)
            and count by (job) (strongroom_disk_free_bytes)
            and count by (job) (strongroom_disk_reserve_bytes)
            and count by (job) (strongroom_disk_size_bytes)
            and count by (job) (strongroom_snapshot_timestamp_seconds)
            and count by (job) (strongroom_snapshot_scheduled)
            and (count by (job) (strongroom_findings_standing) or max by (job) (strongroom_findings) == 0)
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Required strongroom metrics are missing, so other alerts cannot fire"
          description: "Check that Prometheus scrapes the coordinators in a job named strongroom or strongroom-fleet-NAME, that relabeling drops no metrics, and that the fleet has a cluster."
          runbook: docs/operations/alerts.md#strongroommetricsabsent
          runbook_url: "{{ or $externalLabels.strongroom_docs_url `file:///usr/share/doc/strongroom/docs` }}/operations/alerts.md#strongroommetricsabsent"
