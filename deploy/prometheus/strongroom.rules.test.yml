# Every rule with its real durations: silent before its time, firing, and silent again once its cause is over.
# promtool test rules strongroom.rules.test.yml
rule_files: [strongroom.rules.yml]
evaluation_interval: 1m
tests:
  - name: one old cluster beside a fresh and a deleted one, on targets with a label cluster
    interval: 1m
    input_series:
      - {series: 'strongroom_newest_point_timestamp_seconds{job="strongroom", instance="a", cluster="mgmt", member_cluster="harbour"}', values: -172200x39 2400x10}
      - {series: 'strongroom_newest_point_timestamp_seconds{job="strongroom", instance="a", cluster="mgmt", member_cluster="quay"}', values: 0+60x50}
      - {series: 'strongroom_newest_point_timestamp_seconds{job="strongroom", instance="a", cluster="mgmt", member_cluster="gone"}', values: -999999x2 NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN}
    alert_rule_test:
      - {eval_time: 20m, alertname: StrongroomClusterNotBackedUp}
      - eval_time: 21m
        alertname: StrongroomClusterNotBackedUp
        exp_alerts:
          - exp_labels: {severity: critical, job: strongroom, member_cluster: harbour}
            exp_annotations:
              summary: "harbour has had no proved recovery point for 2d 0h 11m 0s"
              description: "See why: strongroom backup list --cluster harbour, and its agent's log."
              runbook: docs/operations/alerts.md#strongroomclusternotbackedup
      - {eval_time: 41m, alertname: StrongroomClusterNotBackedUp}

  - name: an agent falls silent; one speaks to another coordinator, and one has never run
    interval: 1m
    input_series:
      - {series: 'strongroom_cluster_agent_seen_timestamp_seconds{job="strongroom", instance="a", member_cluster="harbour"}', values: 60x79 4800x9}
      - {series: 'strongroom_cluster_agent_seen_timestamp_seconds{job="strongroom", instance="a", member_cluster="quay"}', values: 60x90}
      - {series: 'strongroom_cluster_agent_seen_timestamp_seconds{job="strongroom", instance="b", member_cluster="quay"}', values: 0+60x90}
      - {series: 'strongroom_cluster_agent_seen_timestamp_seconds{job="strongroom", instance="a", member_cluster="new"}', values: 0x90}
    alert_rule_test:
      - {eval_time: 71m, alertname: StrongroomAgentSilent}
      - eval_time: 72m
        alertname: StrongroomAgentSilent
        exp_alerts:
          - exp_labels: {severity: warning, job: strongroom, member_cluster: harbour}
            exp_annotations:
              summary: "The agent of harbour has not been heard for 1h 11m 0s"
              description: "It does not run, or reaches no coordinator. Its log says which."
              runbook: docs/operations/alerts.md#strongroomagentsilent
      - {eval_time: 81m, alertname: StrongroomAgentSilent}

  - name: two failed backups, and two more
    interval: 1m
    input_series:
      - {series: 'strongroom_agent_backup_seconds_count{job="strongroom-agents", instance="a", member_cluster="harbour", result="failed"}', values: 0x60 1 2x10 4x90}
    alert_rule_test:
      - {eval_time: 70m, alertname: StrongroomAgentBackupsFail}
      - eval_time: 75m
        alertname: StrongroomAgentBackupsFail
        exp_alerts:
          - exp_labels: {severity: warning, job: strongroom-agents, member_cluster: harbour}
            exp_annotations:
              summary: "Backups of harbour fail again and again"
              description: "Look for backup_failed in its agent's log; strongroom explain CODE says what helps."
              runbook: docs/operations/alerts.md#strongroomagentbackupsfail
      - {eval_time: 130m, alertname: StrongroomAgentBackupsFail}

  - name: a critical finding of a coordinator
    interval: 1m
    input_series:
      - {series: 'strongroom_findings_standing{job="strongroom", instance="a", kind="disk-full", peer="3", severity="critical"}', values: _ _ 1x5 0x5}
      - {series: 'strongroom_findings_standing{job="strongroom", instance="b", kind="disk-full", peer="3", severity="critical"}', values: _ _ 1x5 0x5}
    alert_rule_test:
      - {eval_time: 2m, alertname: StrongroomFindingCritical}
      - eval_time: 3m
        alertname: StrongroomFindingCritical
        exp_alerts:
          - exp_labels: {severity: critical, job: strongroom, kind: disk-full, peer: "3"}
            exp_annotations:
              summary: "Finding disk-full of coordinator 3"
              description: "strongroom finding list says what helps in this case; strongroom explain disk-full what it means."
              runbook: docs/operations/alerts.md#strongroomfindingcritical
      - {eval_time: 9m, alertname: StrongroomFindingCritical}

  - name: a warning of a cluster
    interval: 1m
    input_series:
      - {series: 'strongroom_findings_standing{job="strongroom", instance="a", kind="source-empty", member_cluster="harbour", severity="warning"}', values: 1x70 0x5}
    alert_rule_test:
      - {eval_time: 59m, alertname: StrongroomFindingWarning}
      - eval_time: 60m
        alertname: StrongroomFindingWarning
        exp_alerts:
          - exp_labels: {severity: warning, job: strongroom, member_cluster: harbour, kind: source-empty}
            exp_annotations:
              summary: "Finding source-empty of harbour"
              description: "strongroom finding list says what helps in this case; strongroom explain source-empty what it means."
              runbook: docs/operations/alerts.md#strongroomfindingwarning
      - {eval_time: 72m, alertname: StrongroomFindingWarning}

  - name: all coordinators are down, beside a fleet that has a leader
    interval: 1m
    input_series:
      - {series: 'up{job="strongroom", instance="a"}', values: 1x4 0x9 1x5}
      - {series: 'strongroom_raft_is_leader{job="strongroom", instance="a"}', values: 1x4 stale _x9 1x5}
      - {series: 'up{job="strongroom-fleet-west", instance="a"}', values: 1x20}
      - {series: 'strongroom_raft_is_leader{job="strongroom-fleet-west", instance="a"}', values: 1x20}
      - {series: 'up{job="strongroom-agents", instance="a"}', values: 1x20}
    alert_rule_test:
      - {eval_time: 5m, alertname: StrongroomNoLeader}
      - eval_time: 6m
        alertname: StrongroomNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: strongroom}
            exp_annotations:
              summary: "No coordinator of strongroom leads a majority: nothing is backed up"
              description: "strongroom status says who does not answer. Start those."
              runbook: docs/operations/alerts.md#strongroomnoleader
      - {eval_time: 16m, alertname: StrongroomNoLeader}

  - name: of five voters one fails and then another, beside a fleet of one
    interval: 1m
    input_series:
      - {series: 'strongroom_raft_voters{job="strongroom", instance="a"}', values: 5x60}
      - {series: 'strongroom_raft_voters_ready{job="strongroom", instance="a"}', values: 4x19 3x19 5x20}
      - {series: 'strongroom_raft_voters{job="strongroom", instance="b"}', values: 5x60}
      - {series: 'strongroom_raft_voters_ready{job="strongroom", instance="b"}', values: 0x60}
      - {series: 'strongroom_raft_voters{job="strongroom-fleet-lab", instance="a"}', values: 1x60}
      - {series: 'strongroom_raft_voters_ready{job="strongroom-fleet-lab", instance="a"}', values: 1x60}
    alert_rule_test:
      - {eval_time: 34m, alertname: StrongroomNoCoordinatorMayFail}
      - eval_time: 35m
        alertname: StrongroomNoCoordinatorMayFail
        exp_alerts:
          - exp_labels: {severity: warning, job: strongroom}
            exp_annotations:
              summary: "If one more coordinator of strongroom fails, nothing is backed up"
              description: "strongroom node list shows who does not answer the leader, or is behind."
              runbook: docs/operations/alerts.md#strongroomnocoordinatormayfail
      - {eval_time: 41m, alertname: StrongroomNoCoordinatorMayFail}

  - name: a coordinator is down, and an agent
    interval: 1m
    input_series:
      - {series: 'up{job="strongroom", instance="a"}', values: 0x9 1x5}
      - {series: 'up{job="strongroom-agents", instance="a"}', values: 0x15}
    alert_rule_test:
      - {eval_time: 4m, alertname: StrongroomCoordinatorDown}
      - eval_time: 5m
        alertname: StrongroomCoordinatorDown
        exp_alerts:
          - exp_labels: {severity: warning, job: strongroom, instance: a}
            exp_annotations:
              summary: "Coordinator a does not answer Prometheus"
              description: "On its host: journalctl -u strongroom-coordinator -e"
              runbook: docs/operations/alerts.md#strongroomcoordinatordown
      - {eval_time: 11m, alertname: StrongroomCoordinatorDown}

  - name: five elections, and a sixth
    interval: 1m
    input_series:
      - {series: 'strongroom_raft_term{job="strongroom", instance="a"}', values: 1+1x5 6x9 7x70}
    alert_rule_test:
      - {eval_time: 15m, alertname: StrongroomLeaderChangesOften}
      - eval_time: 17m
        alertname: StrongroomLeaderChangesOften
        exp_alerts:
          - exp_labels: {severity: warning, job: strongroom}
            exp_annotations:
              summary: "strongroom has had 6 elections within an hour"
              description: "A slow disk, a busy host or a network that loses packets. The coordinators' dashboard shows which."
              runbook: docs/operations/alerts.md#strongroomleaderchangesoften
      - {eval_time: 70m, alertname: StrongroomLeaderChangesOften}

  - name: bundles are not fetched
    interval: 1m
    input_series:
      - {series: 'strongroom_bundles_missing{job="strongroom", instance="a"}', values: 2x70 0x5}
    alert_rule_test:
      - {eval_time: 59m, alertname: StrongroomBundlesMissing}
      - eval_time: 60m
        alertname: StrongroomBundlesMissing
        exp_alerts:
          - exp_labels: {severity: warning, job: strongroom, instance: a}
            exp_annotations:
              summary: "Coordinator a lacks 2 of the bundles that points need"
              description: "It cannot fetch them, or has no room. strongroom finding list says which."
              runbook: docs/operations/alerts.md#strongroombundlesmissing
      - {eval_time: 72m, alertname: StrongroomBundlesMissing}

  - name: a tenth is left, but for the reserve
    interval: 1m
    input_series:
      - {series: 'strongroom_disk_free_bytes{job="strongroom", instance="a"}', values: 200x9 105x19 200x5}
      - {series: 'strongroom_disk_reserve_bytes{job="strongroom", instance="a"}', values: 10x40}
      - {series: 'strongroom_disk_size_bytes{job="strongroom", instance="a"}', values: 1000x40}
    alert_rule_test:
      - {eval_time: 19m, alertname: StrongroomDiskNearlyFull}
      - eval_time: 20m
        alertname: StrongroomDiskNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, job: strongroom, instance: a}
            exp_annotations:
              summary: "Less than a tenth of the disk of a is left for bundles"
              description: "See what fills it, with df -h and df -i."
              runbook: docs/operations/alerts.md#strongroomdisknearlyfull
      - {eval_time: 31m, alertname: StrongroomDiskNearlyFull}

  - name: a disk fills in three days, one in thirty, and one is mostly empty
    interval: 1m
    input_series:
      - {series: 'strongroom_disk_free_bytes{job="strongroom", instance="a"}', values: 43200-10x90 90000x5}
      - {series: 'strongroom_disk_free_bytes{job="strongroom", instance="b"}', values: 43200-1x96}
      - {series: 'strongroom_disk_free_bytes{job="strongroom", instance="c"}', values: 90000-100x96}
      - {series: 'strongroom_disk_reserve_bytes{job="strongroom", instance="a"}', values: 10x96}
      - {series: 'strongroom_disk_size_bytes{job="strongroom", instance="a"}', values: 100000x96}
      - {series: 'strongroom_disk_reserve_bytes{job="strongroom", instance="b"}', values: 10x96}
      - {series: 'strongroom_disk_size_bytes{job="strongroom", instance="b"}', values: 100000x96}
      - {series: 'strongroom_disk_reserve_bytes{job="strongroom", instance="c"}', values: 10x96}
      - {series: 'strongroom_disk_size_bytes{job="strongroom", instance="c"}', values: 100000x96}
    alert_rule_test:
      - {eval_time: 60m, alertname: StrongroomDiskFullSoon}
      - eval_time: 62m
        alertname: StrongroomDiskFullSoon
        exp_alerts:
          - exp_labels: {severity: warning, job: strongroom, instance: a}
            exp_annotations:
              summary: "The disk of a is full within four days, if it goes on as in the last one"
              description: "See what fills it, with df -h. A policy that keeps less takes three days to count."
              runbook: docs/operations/alerts.md#strongroomdiskfullsoon
      - {eval_time: 92m, alertname: StrongroomDiskFullSoon}

  - name: an old snapshot, beside a fleet without a schedule
    interval: 1m
    input_series:
      - {series: 'strongroom_snapshot_timestamp_seconds{job="strongroom", instance="a"}', values: -172200x79 4800x9}
      - {series: 'strongroom_snapshot_scheduled{job="strongroom", instance="a"}', values: 1x90}
      - {series: 'strongroom_snapshot_timestamp_seconds{job="strongroom-fleet-lab", instance="a"}', values: -999999x90}
      - {series: 'strongroom_snapshot_scheduled{job="strongroom-fleet-lab", instance="a"}', values: 0x90}
    alert_rule_test:
      - {eval_time: 70m, alertname: StrongroomSnapshotTooOld}
      - eval_time: 71m
        alertname: StrongroomSnapshotTooOld
        exp_alerts:
          - exp_labels: {severity: warning, job: strongroom}
            exp_annotations:
              summary: "strongroom has no good scheduled snapshot of the last two days"
              description: "strongroom snapshot status says why the last one failed."
              runbook: docs/operations/alerts.md#strongroomsnapshottooold
      - {eval_time: 81m, alertname: StrongroomSnapshotTooOld}

  - name: nothing is scraped; then all but one metric; then all
    interval: 1m
    input_series:
      - {series: 'up{job="strongroom", instance="a"}', values: _x20 1x40}
      - {series: 'strongroom_newest_point_timestamp_seconds{job="strongroom", instance="a", member_cluster="harbour"}', values: _x20 0x40}
      - {series: 'strongroom_cluster_agent_seen_timestamp_seconds{job="strongroom", instance="a", member_cluster="harbour"}', values: _x20 0x40}
      - {series: 'strongroom_raft_is_leader{job="strongroom", instance="a"}', values: _x20 0x40}
      - {series: 'strongroom_raft_term{job="strongroom", instance="a"}', values: _x20 0x40}
      - {series: 'strongroom_raft_voters{job="strongroom", instance="a"}', values: _x20 0x40}
      - {series: 'strongroom_raft_voters_ready{job="strongroom", instance="a"}', values: _x20 0x40}
      - {series: 'strongroom_bundles_missing{job="strongroom", instance="a"}', values: _x20 0x40}
      - {series: 'strongroom_disk_free_bytes{job="strongroom", instance="a"}', values: _x20 0x40}
      - {series: 'strongroom_disk_reserve_bytes{job="strongroom", instance="a"}', values: _x20 0x40}
      - {series: 'strongroom_disk_size_bytes{job="strongroom", instance="a"}', values: _x40 0x20}
      - {series: 'strongroom_snapshot_timestamp_seconds{job="strongroom", instance="a"}', values: _x20 0x40}
      - {series: 'strongroom_snapshot_scheduled{job="strongroom", instance="a"}', values: _x20 0x40}
      - {series: 'strongroom_findings{job="strongroom", instance="a"}', values: _x20 0x40}
    alert_rule_test:
      - {eval_time: 14m, alertname: StrongroomMetricsAbsent}
      - eval_time: 15m
        alertname: StrongroomMetricsAbsent
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "Metrics that the rules of strongroom need are absent: these rules are silent"
              description: "No coordinator is scraped, the job has another name, metrics are dropped, or the fleet has no cluster."
              runbook: docs/operations/alerts.md#strongroommetricsabsent
      - {eval_time: 34m, alertname: StrongroomMetricsAbsent}
      - eval_time: 35m
        alertname: StrongroomMetricsAbsent
        exp_alerts:
          - exp_labels: {severity: warning, job: strongroom}
            exp_annotations:
              summary: "Metrics that the rules of strongroom need are absent: these rules are silent"
              description: "No coordinator is scraped, the job has another name, metrics are dropped, or the fleet has no cluster."
              runbook: docs/operations/alerts.md#strongroommetricsabsent
      - {eval_time: 41m, alertname: StrongroomMetricsAbsent}
