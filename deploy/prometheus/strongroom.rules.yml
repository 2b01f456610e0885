# Whom to wake. `job` is the fleet; `member_cluster` is the cluster that is backed up, since targets often have a label
# `cluster` of their own. Each `runbook` is a page in /usr/share/doc/strongroom.
# After a change: promtool test rules strongroom.rules.test.yml
groups:
  - name: strongroom-clusters
    rules:
      # Every coordinator tells the same of clusters and findings, so one that is scraped is enough.
      - alert: StrongroomClusterNotBackedUp
        # Without any proved point this counts from the cluster's registration.
        expr: time() - max by (job, member_cluster) (strongroom_newest_point_timestamp_seconds) > 2 * 86400
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.member_cluster }} has had no proved recovery point for {{ $value | humanizeDuration }}"
          description: "See why: strongroom backup list --cluster {{ $labels.member_cluster }}, and its agent's log."
          runbook: docs/operations/alerts.md#strongroomclusternotbackedup

      - alert: StrongroomAgentSilent
        expr: time() - (max by (job, member_cluster) (strongroom_cluster_agent_seen_timestamp_seconds) > 0) > 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The agent of {{ $labels.member_cluster }} has not been heard for {{ $value | humanizeDuration }}"
          description: "It does not run, or reaches no coordinator. Its log says which."
          runbook: docs/operations/alerts.md#strongroomagentsilent

      - alert: StrongroomAgentBackupsFail
        expr: sum by (job, member_cluster) (increase(strongroom_agent_backup_seconds_count{result="failed"}[1h])) > 3
        labels: {severity: warning}
        annotations:
          summary: "Backups of {{ $labels.member_cluster }} fail again and again"
          description: "Look for backup_failed in its agent's log; strongroom explain CODE says what helps."
          runbook: docs/operations/alerts.md#strongroomagentbackupsfail

      - alert: StrongroomFindingCritical
        expr: max by (job, kind, member_cluster, peer) (strongroom_findings_standing{severity="critical"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: &finding "Finding {{ $labels.kind }} of {{ if $labels.member_cluster }}{{ $labels.member_cluster }}{{ else if $labels.peer }}coordinator {{ $labels.peer }}{{ else }}the fleet{{ end }}"
          description: &explained "strongroom finding list says what helps in this case; strongroom explain {{ $labels.kind }} what it means."
          runbook: docs/operations/alerts.md#strongroomfindingcritical

      - alert: StrongroomFindingWarning
        expr: max by (job, kind, member_cluster, peer) (strongroom_findings_standing{severity="warning"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: *finding
          description: *explained
          runbook: docs/operations/alerts.md#strongroomfindingwarning

  - name: strongroom-coordinators
    rules:
      - alert: StrongroomNoLeader
        # Also where no coordinator answers at all.
        expr: max by (job) (strongroom_raft_is_leader or up{job=~"strongroom(-fleet-.+)?"} * 0) < 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No coordinator of {{ $labels.job }} leads a majority: nothing is backed up"
          description: "strongroom status says who does not answer. Start those."
          runbook: docs/operations/alerts.md#strongroomnoleader

      - alert: StrongroomNoCoordinatorMayFail
        # A fleet of fewer than three has the finding few-voters.
        expr: max by (job) (strongroom_raft_voters_ready - floor((strongroom_raft_voters >= 3) / 2) - 1) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "If one more coordinator of {{ $labels.job }} fails, nothing is backed up"
          description: "strongroom node list shows who does not answer the leader, or is behind."
          runbook: docs/operations/alerts.md#strongroomnocoordinatormayfail

      - alert: StrongroomCoordinatorDown
        expr: up{job=~"strongroom(-fleet-.+)?"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Coordinator {{ $labels.instance }} does not answer Prometheus"
          description: "On its host: journalctl -u strongroom-coordinator -e"
          runbook: docs/operations/alerts.md#strongroomcoordinatordown

      - alert: StrongroomLeaderChangesOften
        expr: max by (job) (changes(strongroom_raft_term[1h])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has had {{ $value }} elections within an hour"
          description: "A slow disk, a busy host or a network that loses packets. The coordinators' dashboard shows which."
          runbook: docs/operations/alerts.md#strongroomleaderchangesoften

      - alert: StrongroomBundlesMissing
        # They are fetched by itself, which takes a while.
        expr: strongroom_bundles_missing > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Coordinator {{ $labels.instance }} lacks {{ $value }} of the bundles that points need"
          description: "It cannot fetch them, or has no room. strongroom finding list says which."
          runbook: docs/operations/alerts.md#strongroombundlesmissing

      - alert: StrongroomDiskNearlyFull
        expr: (strongroom_disk_free_bytes - strongroom_disk_reserve_bytes) / strongroom_disk_size_bytes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Less than a tenth of the disk of {{ $labels.instance }} is left for bundles"
          description: "See what fills it, with df -h and df -i."
          runbook: docs/operations/alerts.md#strongroomdisknearlyfull

      - alert: StrongroomDiskFullSoon
        # On a disk that is mostly empty a night's backups are no trend.
        expr: |
          predict_linear(strongroom_disk_free_bytes[1d], 4 * 86400) < strongroom_disk_reserve_bytes
          and strongroom_disk_free_bytes < strongroom_disk_size_bytes / 2
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full within four days, if it goes on as in the last one"
          description: "See what fills it, with df -h. A policy that keeps less takes three days to count."
          runbook: docs/operations/alerts.md#strongroomdiskfullsoon

      - alert: StrongroomSnapshotTooOld
        # Also where a schedule has never given one.
        expr: |
          time() - max by (job) (strongroom_snapshot_timestamp_seconds) > 2 * 86400
          and max by (job) (strongroom_snapshot_scheduled) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has no good scheduled snapshot of the last two days"
          description: "strongroom snapshot status says why the last one failed."
          runbook: docs/operations/alerts.md#strongroomsnapshottooold

      - alert: StrongroomMetricsAbsent
        # A rule whose metric is absent is silent. Where nothing is scraped at all, this fires once.
        expr: |
          absent(up{job=~"strongroom(-fleet-.+)?"} == 1)
          or max by (job) (up{job=~"strongroom(-fleet-.+)?"} == 1) unless (
            count by (job) (strongroom_newest_point_timestamp_seconds{member_cluster!=""})
            and count by (job) (strongroom_cluster_agent_seen_timestamp_seconds)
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
          summary: "Metrics that the rules of strongroom need are absent: these rules are silent"
          description: "No coordinator is scraped, the job has another name, metrics are dropped, or the fleet has no cluster."
          runbook: docs/operations/alerts.md#strongroommetricsabsent
