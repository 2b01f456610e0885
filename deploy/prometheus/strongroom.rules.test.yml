# Tests each rule with its real durations: inactive at first, then firing, then resolved.
# promtool test rules strongroom.rules.test.yml
rule_files: [strongroom.rules.yml]
evaluation_interval: 1m
tests:
  - name: an unprotected cluster whose reason changes, with a cluster target label and a docs URL
    external_labels: {strongroom_docs_url: "https://docs.example.com/strongroom"}
    interval: 1m
    input_series:
      - {series: 'strongroom_cluster_unprotected_reasons{job="strongroom", instance="a", cluster="mgmt", member_cluster="harbour", reason="source-emptied"}', values: _x11 1x4 0x35}
      - {series: 'strongroom_cluster_unprotected_reasons{job="strongroom", instance="a", cluster="mgmt", member_cluster="harbour", reason="rpo-missed"}', values: _x15 2x24 0x10}
      - {series: 'strongroom_cluster_unprotected_reasons{job="strongroom", instance="a", cluster="mgmt", member_cluster="quay", reason="rpo-missed"}', values: 0x15 1x5 0x30}
      - {series: 'strongroom_cluster_unprotected_reasons{job="strongroom", instance="a", cluster="mgmt", member_cluster="pier", reason="critical-finding"}', values: 1x50}
    alert_rule_test:
      - {eval_time: 20m, alertname: StrongroomClusterNotBackedUp}
      - eval_time: 21m
        alertname: StrongroomClusterNotBackedUp
        exp_alerts:
          - exp_labels: {severity: critical, job: strongroom, member_cluster: harbour}
            exp_annotations:
              summary: "Cluster harbour is not protected: rpo-missed"
              description: "Run `strongroom cluster show harbour` for the reasons and their fixes."
              runbook: docs/operations/alerts.md#strongroomclusternotbackedup
              runbook_url: "https://docs.example.com/strongroom/operations/alerts.md#strongroomclusternotbackedup"
      - {eval_time: 41m, alertname: StrongroomClusterNotBackedUp}

  - name: one agent stops, one switches coordinators, and one has never run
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
              summary: "The agent of cluster harbour has sent no heartbeat for over an hour"
              description: "The agent is not running or cannot reach any coordinator. Check its log."
              runbook: docs/operations/alerts.md#strongroomagentsilent
              runbook_url: "file:///usr/share/doc/strongroom/docs/operations/alerts.md#strongroomagentsilent"
      - {eval_time: 81m, alertname: StrongroomAgentSilent}

  - name: two failed backups, then two more
    interval: 1m
    input_series:
      - {series: 'strongroom_agent_backup_seconds_count{job="strongroom-agents", instance="a", member_cluster="harbour", result="failed"}', values: 0x60 1 2x10 4x90}
    alert_rule_test:
      - {eval_time: 75m, alertname: StrongroomAgentBackupsFail}
      - eval_time: 80m
        alertname: StrongroomAgentBackupsFail
        exp_alerts:
          - exp_labels: {severity: warning, job: strongroom-agents, member_cluster: harbour}
            exp_annotations:
              summary: "Backups of cluster harbour are failing repeatedly"
              description: "Find backup_failed in the agent's log, then run `strongroom explain CODE` with its error code."
              runbook: docs/operations/alerts.md#strongroomagentbackupsfail
              runbook_url: "file:///usr/share/doc/strongroom/docs/operations/alerts.md#strongroomagentbackupsfail"
      - {eval_time: 130m, alertname: StrongroomAgentBackupsFail}

  - name: a critical finding for a coordinator, and a missed RPO, which has its own alert
    interval: 1m
    input_series:
      - {series: 'strongroom_findings_standing{job="strongroom", instance="a", kind="rpo-missed", member_cluster="harbour", severity="critical"}', values: 1x11}
      - {series: 'strongroom_findings_standing{job="strongroom", instance="a", kind="disk-full", peer="3", severity="critical"}', values: _ _ 1x5 0x5}
      - {series: 'strongroom_findings_standing{job="strongroom", instance="b", kind="disk-full", peer="3", severity="critical"}', values: _ _ 1x5 0x5}
    alert_rule_test:
      - {eval_time: 2m, alertname: StrongroomFindingCritical}
      - eval_time: 3m
        alertname: StrongroomFindingCritical
        exp_alerts:
          - exp_labels: {severity: critical, job: strongroom, kind: disk-full, peer: "3"}
            exp_annotations:
              summary: "Finding disk-full is open for coordinator 3"
              description: "Run `strongroom finding list` for the suggested fix, or `strongroom explain disk-full` for an explanation."
              runbook: docs/operations/alerts.md#strongroomfindingcritical
              runbook_url: "file:///usr/share/doc/strongroom/docs/operations/alerts.md#strongroomfindingcritical"
      - {eval_time: 9m, alertname: StrongroomFindingCritical}

  - name: a warning for a cluster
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
              summary: "Finding source-empty is open for cluster harbour"
              description: "Run `strongroom finding list` for the suggested fix, or `strongroom explain source-empty` for an explanation."
              runbook: docs/operations/alerts.md#strongroomfindingwarning
              runbook_url: "file:///usr/share/doc/strongroom/docs/operations/alerts.md#strongroomfindingwarning"
      - {eval_time: 72m, alertname: StrongroomFindingWarning}

  - name: a second loss while the first is open
    interval: 1m
    input_series:
      - {series: 'strongroom_cluster_loss_timestamp_seconds{job="strongroom", instance="a", member_cluster="harbour"}', values: 0x4 300x119 7500x70}
      - {series: 'strongroom_cluster_loss_timestamp_seconds{job="strongroom", instance="a", member_cluster="mill"}', values: 0x195}
    alert_rule_test:
      - {eval_time: 4m, alertname: StrongroomDataLoss}
      - eval_time: 6m
        alertname: StrongroomDataLoss
        exp_alerts: &loss
          - exp_labels: {severity: critical, job: strongroom, member_cluster: harbour}
            exp_annotations:
              summary: "Data was deleted or overwritten in cluster harbour"
              description: "Run `strongroom finding list --cluster harbour` for the command that restores it."
              runbook: docs/operations/alerts.md#strongroomdataloss
              runbook_url: "file:///usr/share/doc/strongroom/docs/operations/alerts.md#strongroomdataloss"
      - {eval_time: 100m, alertname: StrongroomDataLoss}
      - {eval_time: 130m, alertname: StrongroomDataLoss, exp_alerts: *loss}
      - {eval_time: 190m, alertname: StrongroomDataLoss}

  - name: an RPO that was missed shortly before an outage
    interval: 1m
    input_series:
      - {series: 'strongroom_outage{job="strongroom", instance="a", phase="active"}', values: 0x19 1x39}
      - {series: 'strongroom_cluster_unprotected_reasons{job="strongroom", instance="a", member_cluster="dead", reason="rpo-missed"}', values: 0x14 1x44}
    promql_expr_test:
      - expr: max by (alertname, member_cluster) (ALERTS{alertstate="firing", member_cluster!=""})
        eval_time: 26m
        exp_samples:
          - {labels: '{alertname="StrongroomClusterNotBackedUp", member_cluster="dead"}', value: 1}

  - name: a bucket outage from minute 20 to 60 starts alerts only for separate and lasting problems
    interval: 1m
    input_series:
      - {series: 'strongroom_outage{job="strongroom", instance="a", phase="active"}', values: 0x19 1x39 0x40}
      - {series: 'strongroom_outage{job="strongroom", instance="a", phase="catching-up"}', values: 0x59 1x9 0x30}
      - {series: 'strongroom_cluster_unprotected_reasons{job="strongroom", instance="a", member_cluster="early", reason="rpo-missed"}', values: 1x100}
      - {series: 'strongroom_findings_standing{job="strongroom", instance="a", member_cluster="early", kind="backup-failing", severity="critical"}', values: 1x100}
      - {series: 'strongroom_cluster_unprotected_reasons{job="strongroom", instance="a", member_cluster="healthy", reason="rpo-missed"}', values: 0x24 1x42 0x32}
      - {series: 'strongroom_findings_standing{job="strongroom", instance="a", member_cluster="healthy", kind="backup-failing", severity="critical"}', values: 0x24 1x42 0x32}
      - {series: 'strongroom_cluster_unprotected_reasons{job="strongroom", instance="a", member_cluster="lasting", reason="rpo-missed"}', values: 0x24 1x75}
      - {series: 'strongroom_cluster_unprotected_reasons{job="strongroom", instance="a", member_cluster="separate", reason="source-emptied"}', values: 0x24 1x75}
      - {series: 'strongroom_agent_backup_seconds_count{job="strongroom-agents", instance="a", member_cluster="healthy", result="failed"}', values: 0x19 1+1x40 41x40}
    promql_expr_test:
      - expr: max by (alertname, member_cluster) (ALERTS{alertstate="firing", member_cluster!=""})
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="StrongroomClusterNotBackedUp", member_cluster="early"}', value: 1}
          - {labels: '{alertname="StrongroomFindingCritical", member_cluster="early"}', value: 1}
          - {labels: '{alertname="StrongroomClusterNotBackedUp", member_cluster="separate"}', value: 1}
      - expr: max by (alertname, member_cluster) (ALERTS{alertstate="firing", member_cluster!=""})
        eval_time: 68m
        exp_samples:
          - {labels: '{alertname="StrongroomClusterNotBackedUp", member_cluster="early"}', value: 1}
          - {labels: '{alertname="StrongroomFindingCritical", member_cluster="early"}', value: 1}
          - {labels: '{alertname="StrongroomClusterNotBackedUp", member_cluster="separate"}', value: 1}
      - expr: max by (alertname, member_cluster) (ALERTS{alertstate="firing", member_cluster!=""})
        eval_time: 85m
        exp_samples:
          - {labels: '{alertname="StrongroomClusterNotBackedUp", member_cluster="early"}', value: 1}
          - {labels: '{alertname="StrongroomFindingCritical", member_cluster="early"}', value: 1}
          - {labels: '{alertname="StrongroomClusterNotBackedUp", member_cluster="separate"}', value: 1}
          - {labels: '{alertname="StrongroomClusterNotBackedUp", member_cluster="lasting"}', value: 1}

  - name: all coordinators are down from minute 20 to 50, and need a minute to load their state
    interval: 1m
    input_series:
      - {series: 'strongroom_raft_has_leader{job="strongroom", instance="a"}', values: 1x19 stale _x29 1x20}
      - {series: 'strongroom_cluster_unprotected_reasons{job="strongroom", instance="a", member_cluster="early", reason="no-backup"}', values: 1x19 stale _x30 1x8 0x10}
      - {series: 'strongroom_findings_standing{job="strongroom", instance="a", member_cluster="early", kind="agent-disk-full", severity="critical"}', values: 1x19 stale _x30 1x8 0x10}
    promql_expr_test:
      - expr: max by (alertname, member_cluster) (ALERTS{alertstate="firing", member_cluster!=""})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="StrongroomClusterNotBackedUp", member_cluster="early"}', value: 1}
          - {labels: '{alertname="StrongroomFindingCritical", member_cluster="early"}', value: 1}
      - expr: max by (alertname, member_cluster) (ALERTS{alertstate="firing", member_cluster!=""})
        eval_time: 50m
        exp_samples:
          - {labels: '{alertname="StrongroomClusterNotBackedUp", member_cluster="early"}', value: 1}
          - {labels: '{alertname="StrongroomFindingCritical", member_cluster="early"}', value: 1}
      - expr: max by (alertname, member_cluster) (ALERTS{alertstate="firing", member_cluster!=""})
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="StrongroomClusterNotBackedUp", member_cluster="early"}', value: 1}
          - {labels: '{alertname="StrongroomFindingCritical", member_cluster="early"}', value: 1}
      - expr: max by (alertname, member_cluster) (ALERTS{alertstate="firing", member_cluster!=""})
        eval_time: 62m
        exp_samples: []

  - name: a coordinator that is cut off keeps no alert open
    interval: 1m
    input_series:
      - {series: 'strongroom_raft_has_leader{job="strongroom", instance="a"}', values: 1x30}
      - {series: 'strongroom_raft_has_leader{job="strongroom", instance="b"}', values: 1x14 0x15}
      - {series: 'strongroom_cluster_unprotected_reasons{job="strongroom", instance="a", member_cluster="early", reason="no-backup"}', values: 1x19 0x10}
      - {series: 'strongroom_cluster_unprotected_reasons{job="strongroom", instance="b", member_cluster="early", reason="no-backup"}', values: 1x30}
    promql_expr_test:
      - expr: max by (alertname, member_cluster) (ALERTS{alertstate="firing", member_cluster!=""})
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="StrongroomClusterNotBackedUp", member_cluster="early"}', value: 1}
      - expr: max by (alertname, member_cluster) (ALERTS{alertstate="firing", member_cluster!=""})
        eval_time: 22m
        exp_samples: []

  - name: a revoked agent that keeps running
    interval: 1m
    input_series:
      - {series: 'strongroom_cluster_revoked{job="strongroom", instance="a", member_cluster="quay"}', values: 1x30}
      - {series: 'strongroom_agent_backup_seconds_count{job="strongroom-agents", instance="a", member_cluster="quay", result="failed"}', values: 0+1x30}
    promql_expr_test:
      - expr: max by (alertname, member_cluster) (ALERTS{alertstate="firing", member_cluster!=""})
        eval_time: 30m
        exp_samples: []

  - name: a loss just after a cleared one, an old loss with a gap in scraping, and a loss during a long gap
    interval: 1m
    input_series:
      - {series: 'strongroom_cluster_loss_timestamp_seconds{job="strongroom", instance="a", member_cluster="again"}', values: 60x99 0x4 6300x120}
      - {series: 'strongroom_cluster_loss_timestamp_seconds{job="strongroom", instance="a", member_cluster="old"}', values: 60x99 stale _x9 60x120}
      - {series: 'strongroom_cluster_loss_timestamp_seconds{job="strongroom", instance="a", member_cluster="unseen"}', values: 0x69 stale _x119 4800x70}
    promql_expr_test:
      - expr: max by (alertname, member_cluster) (ALERTS{alertstate="firing", member_cluster!=""})
        eval_time: 104m
        exp_samples: []
      - expr: max by (alertname, member_cluster) (ALERTS{alertstate="firing", member_cluster!=""})
        eval_time: 106m
        exp_samples:
          - {labels: '{alertname="StrongroomDataLoss", member_cluster="again"}', value: 1}
      - expr: max by (alertname, member_cluster) (ALERTS{alertstate="firing", member_cluster!=""})
        eval_time: 166m
        exp_samples: []
      - expr: max by (alertname, member_cluster) (ALERTS{alertstate="firing", member_cluster!=""})
        eval_time: 191m
        exp_samples:
          - {labels: '{alertname="StrongroomDataLoss", member_cluster="unseen"}', value: 1}
      - expr: max by (alertname, member_cluster) (ALERTS{alertstate="firing", member_cluster!=""})
        eval_time: 255m
        exp_samples: []

  - name: one fleet is down while another has a leader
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
              summary: "Fleet strongroom has no leader and cannot commit backups"
              description: "Run `strongroom status` to find the unreachable coordinators, and start them."
              runbook: docs/operations/alerts.md#strongroomnoleader
              runbook_url: "file:///usr/share/doc/strongroom/docs/operations/alerts.md#strongroomnoleader"
      - {eval_time: 16m, alertname: StrongroomNoLeader}

  - name: two of five voters fail in turn, and a single-voter fleet is ignored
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
              summary: "Fleet strongroom will lose quorum if one more coordinator fails"
              description: "Run `strongroom node list` to find the unreachable or lagging coordinators."
              runbook: docs/operations/alerts.md#strongroomnocoordinatormayfail
              runbook_url: "file:///usr/share/doc/strongroom/docs/operations/alerts.md#strongroomnocoordinatormayfail"
      - {eval_time: 41m, alertname: StrongroomNoCoordinatorMayFail}

  - name: a coordinator and an agent are down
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
              summary: "Prometheus cannot scrape coordinator a"
              description: "Run `journalctl -u strongroom-coordinator -e` on its host."
              runbook: docs/operations/alerts.md#strongroomcoordinatordown
              runbook_url: "file:///usr/share/doc/strongroom/docs/operations/alerts.md#strongroomcoordinatordown"
      - {eval_time: 11m, alertname: StrongroomCoordinatorDown}

  - name: five elections, then a sixth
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
              summary: "Fleet strongroom had 6 leader elections in the last hour"
              description: "Check the Coordinators dashboard. Common causes are a slow disk, an overloaded host and packet loss."
              runbook: docs/operations/alerts.md#strongroomleaderchangesoften
              runbook_url: "file:///usr/share/doc/strongroom/docs/operations/alerts.md#strongroomleaderchangesoften"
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
              summary: "Coordinator a is missing 2 of the bundles that backups need"
              description: "The coordinator cannot fetch the bundles, or its disk is full. Run `strongroom finding list` for the cause."
              runbook: docs/operations/alerts.md#strongroombundlesmissing
              runbook_url: "file:///usr/share/doc/strongroom/docs/operations/alerts.md#strongroombundlesmissing"
      - {eval_time: 72m, alertname: StrongroomBundlesMissing}

  - name: less than 10% is free after subtracting the reserve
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
              summary: "Coordinator a has less than 10% of its disk available for bundles"
              description: "Check disk and inode usage with `df -h` and `df -i`."
              runbook: docs/operations/alerts.md#strongroomdisknearlyfull
              runbook_url: "file:///usr/share/doc/strongroom/docs/operations/alerts.md#strongroomdisknearlyfull"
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
              summary: "The disk of coordinator a will be full within four days at the current rate"
              description: "Check disk usage with `df -h`. A retention policy that keeps fewer backups takes effect only after three days."
              runbook: docs/operations/alerts.md#strongroomdiskfullsoon
              runbook_url: "file:///usr/share/doc/strongroom/docs/operations/alerts.md#strongroomdiskfullsoon"
      - {eval_time: 92m, alertname: StrongroomDiskFullSoon}

  - name: a snapshot is too old, and a fleet without a schedule is ignored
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
              summary: "Fleet strongroom has had no successful scheduled snapshot for two days"
              description: "Run `strongroom snapshot status` to see why the last attempt failed."
              runbook: docs/operations/alerts.md#strongroomsnapshottooold
              runbook_url: "file:///usr/share/doc/strongroom/docs/operations/alerts.md#strongroomsnapshottooold"
      - {eval_time: 81m, alertname: StrongroomSnapshotTooOld}

  - name: no metrics, then all but one, then all
    interval: 1m
    input_series:
      - {series: 'up{job="strongroom", instance="a"}', values: _x20 1x40}
      - {series: 'strongroom_cluster_protected{job="strongroom", instance="a", member_cluster="harbour"}', values: _x20 1x40}
      - {series: 'strongroom_cluster_agent_seen_timestamp_seconds{job="strongroom", instance="a", member_cluster="harbour"}', values: _x20 0x40}
      - {series: 'strongroom_raft_is_leader{job="strongroom", instance="a"}', values: _x20 0x40}
      - {series: 'strongroom_cluster_loss_timestamp_seconds{job="strongroom", instance="a", member_cluster="harbour"}', values: _x20 0x40}
      - {series: 'strongroom_cluster_revoked{job="strongroom", instance="a", member_cluster="harbour"}', values: _x20 0x40}
      - {series: 'strongroom_outage{job="strongroom", instance="a", phase="active"}', values: _x20 0x40}
      - {series: 'strongroom_raft_has_leader{job="strongroom", instance="a"}', values: _x20 1x40}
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
              summary: "Required strongroom metrics are missing, so other alerts cannot fire"
              description: "Check that Prometheus scrapes the coordinators in a job named strongroom or strongroom-fleet-NAME, that relabeling drops no metrics, and that the fleet has a cluster."
              runbook: docs/operations/alerts.md#strongroommetricsabsent
              runbook_url: "file:///usr/share/doc/strongroom/docs/operations/alerts.md#strongroommetricsabsent"
      - {eval_time: 34m, alertname: StrongroomMetricsAbsent}
      - eval_time: 35m
        alertname: StrongroomMetricsAbsent
        exp_alerts:
          - exp_labels: {severity: warning, job: strongroom}
            exp_annotations:
              summary: "Required strongroom metrics are missing, so other alerts cannot fire"
              description: "Check that Prometheus scrapes the coordinators in a job named strongroom or strongroom-fleet-NAME, that relabeling drops no metrics, and that the fleet has a cluster."
              runbook: docs/operations/alerts.md#strongroommetricsabsent
              runbook_url: "file:///usr/share/doc/strongroom/docs/operations/alerts.md#strongroommetricsabsent"
      - {eval_time: 41m, alertname: StrongroomMetricsAbsent}
