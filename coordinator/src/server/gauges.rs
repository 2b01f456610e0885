//! Periodically refreshes the gauges that no event updates: Raft status, disk, process, and the
//! clusters and findings in the applied state.
//!
//! It runs only if metrics are served.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coordinator_core::{Finding, FindingKey, FindingScope, PrincipalId, State};
use proto::tls::TlsMaterial;
use proto_types::verdict::{StatusOnlyFacts, Verdict, kind};
use proto_types::{ClusterId, LogTime, Severity};

use crate::agents::active::AgentHeartbeatRegistry;
use crate::notifications::causes::{self, OutageWatch, has_leader};
use crate::service::ServiceContext;
use crate::telemetry::{
    self, ClusterGauges, FindingScopeLabel, FindingSeries, SEVERITIES, VerdictGauges,
};

/// Refresh interval for the Raft gauges.
const RAFT_REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// Refresh interval for the disk gauges, and the minimum interval for the state gauges.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Ratio of idle time to work. A state scan visits all backups and bundles, and should take 1% of
/// the time.
const IDLE_TO_WORK_RATIO: u32 = 99;
/// Maximum interval between state scans, so that the gauges stay current.
const REFRESH_INTERVAL_MAX: Duration = Duration::from_secs(120);
/// Maximum number of distinct finding kinds per cluster. Agents choose the kinds, and a metric
/// series is never removed.
const KINDS_MAX: usize = 128;
/// Maximum number of distinct source names per cluster, for the same reason.
const SOURCES_MAX: usize = 2 * coordinator_core::limits::SOURCE_STATUSES_MAX;
/// Maximum number of distinct labels that one cluster ever reports. Further labels are omitted.
const LABELS_MAX: usize = 4 * coordinator_core::limits::LABELS_MAX;
/// Label for all kinds or sources beyond the limit.
const OTHER: &str = "other";

/// Refreshes the gauges until the future is dropped.
pub(crate) async fn refresh_gauges(shared: &ServiceContext, tls: &TlsMaterial) {
    if shared.config.metrics_listen.is_none() {
        return std::future::pending().await;
    }
    futures::join!(
        refresh_raft(shared),
        refresh_node(shared, tls),
        refresh_process(shared),
        refresh_state(shared)
    );
}

async fn refresh_raft(shared: &ServiceContext) {
    let (raft, mut outages) = (&shared.raft, OutageWatch::default());
    loop {
        telemetry::outage(outages.observe(&shared.env, raft));
        let status = raft.status();
        let figures = raft.leader_stats();
        let leads = status.is_leader && figures.has_majority(raft.leader_timeout()) == Some(true);
        telemetry::raft_times(shared.env.clock.now(), &status, &figures);
        telemetry::raft_status(&status, leads, raft.local().state.level());
        let ready = status.voters.iter().filter(|node| status.is_leader && raft.is_ready(**node));
        telemetry::voters(has_leader(raft), status.voters.len() as u64, ready.count() as u64);
        tokio::time::sleep(RAFT_REFRESH_INTERVAL).await;
    }
}

async fn refresh_node(shared: &ServiceContext, tls: &TlsMaterial) {
    loop {
        let authority =
            shared.authority.as_ref().map(|authority| authority.intermediate().expires_at());
        telemetry::certificates(tls.certificate_metadata().ends, authority);
        shared.bundle_manager.update_disk_metrics(shared.config.limits.disk_reserve_bytes).await;
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}

async fn refresh_process(shared: &ServiceContext) {
    let began = shared.env.clock.now();
    loop {
        let samples =
            shared.env.blocking("read-process", move || proto::metric::process(began)).await;
        telemetry::process(&samples.unwrap_or_default());
        tokio::time::sleep(proto::metric::PROCESS_METRICS_INTERVAL).await;
    }
}

async fn refresh_state(shared: &ServiceContext) {
    let mut overview = GaugeTracker::default();
    loop {
        let began = shared.env.clock.elapsed_millis();
        let parts = shared.clone();
        let look = move || {
            let (state, now) = parts.raft.state_for_ages(&parts.raft.local().state);
            let clock = &parts.env.clock;
            let last_seen = |id| {
                last_heartbeat(&parts.agent_heartbeats, id, clock.now(), clock.elapsed_millis())
            };
            for (name, figures) in overview.clusters(&state, now, last_seen) {
                telemetry::cluster(&name, figures.as_ref());
            }
            // The state of a coordinator that is cut off may lack the latest backups and findings.
            let now = has_leader(&parts.raft).then_some(now);
            for (name, figures) in overview.verdicts(&state, now) {
                telemetry::verdict(&name, &figures);
            }
            for ((cluster, source), time) in overview.sources(&state) {
                telemetry::source_backup(cluster, source, time);
            }
            for ((cluster, label), is_set) in overview.labels(&state) {
                telemetry::cluster_label(cluster, label, is_set);
            }
            for (which, count) in overview.findings(&state) {
                telemetry::open_findings(&which, count);
            }
            for severity in SEVERITIES {
                let found = state.findings().filter(|it| alert_severity(&state, *it) == severity);
                telemetry::findings(severity, found.count() as u64);
            }
            telemetry::bucket(state.location());
            let saved = state.last_good_snapshot().map(|row| row.ended);
            telemetry::snapshot_time(parts.config.scheduled_snapshots(&state).is_some(), saved);
            overview
        };
        overview = shared.env.blocking("overview", look).await.unwrap_or_default();
        let took = Duration::from_millis(shared.env.clock.elapsed_millis().saturating_sub(began));
        tokio::time::sleep(
            (took * IDLE_TO_WORK_RATIO).clamp(REFRESH_INTERVAL, REFRESH_INTERVAL_MAX),
        )
        .await;
    }
}

/// Returns the time of the last heartbeat that this node received from the cluster's agent.
fn last_heartbeat(
    agent_heartbeats: &AgentHeartbeatRegistry,
    id: ClusterId,
    now: LogTime,
    now_ms: u64,
) -> Option<LogTime> {
    let silent_ms =
        agent_heartbeats.agents_of(id, now_ms).iter().map(|agent| agent.silent_ms).min()?;
    Some(LogTime::from_millis(now.as_millis().saturating_sub(silent_ms)))
}

/// Returns the severity with which a finding is exported.
fn alert_severity(state: &State, (key, finding): (&FindingKey, &Finding)) -> Severity {
    if causes::is_muted(state, key, &finding.held) { Severity::Info } else { finding.severity }
}

/// Remembers the reported series, so that they can be reset and stop alerting when their subject is
/// gone. Does no I/O.
#[derive(Debug, Default)]
struct GaugeTracker {
    clusters: BTreeSet<String>,
    standing: BTreeSet<FindingSeries>,
    kinds: BTreeMap<FindingScopeLabel, BTreeSet<String>>,
    /// Every source label that was ever reported, by cluster name.
    sources: BTreeMap<String, BTreeSet<String>>,
    /// Every `KEY=VALUE` that was ever reported, by cluster name.
    labels: BTreeMap<String, BTreeSet<String>>,
    /// The kinds of the reasons in the last verdict, by cluster name.
    reasons: BTreeMap<String, Vec<String>>,
}

impl GaugeTracker {
    /// Returns the values for each cluster by name. A deleted cluster is returned once with `None`.
    fn clusters(
        &mut self,
        state: &State,
        now: LogTime,
        last_seen: impl Fn(ClusterId) -> Option<LogTime>,
    ) -> BTreeMap<String, Option<ClusterGauges>> {
        let mut stored: BTreeMap<ClusterId, u64> = BTreeMap::new();
        for (_, row) in state.bundles() {
            *stored.entry(row.facts.cluster).or_default() += row.facts.bytes;
        }
        let before = std::mem::take(&mut self.clusters);
        let mut by_cluster: BTreeMap<_, _> = before.into_iter().map(|name| (name, None)).collect();
        for cluster in state.clusters() {
            let id = cluster.id;
            let findings = |severity| {
                let all = state.findings_of(FindingScope::Cluster(id));
                let listed = all.filter(|it| state.is_listed(it.0));
                listed.filter(|it| alert_severity(state, *it) == severity).count() as u64
            };
            let party =
                state.principal(&PrincipalId::Agent(id)).filter(|party| !party.is_revoked());
            let plan = state.protection_plan(cluster);
            let is_revoked = coordinator_messages::is_revoked(state, cluster);
            let losses = state.findings_of(FindingScope::Cluster(id));
            let losses = losses.filter(|(key, finding)| finding.is_urgent_loss(key));
            let figures = ClusterGauges {
                is_revoked,
                last_loss: losses.map(|(_, finding)| finding.last_seen).max(),
                registered: cluster.registered,
                last_complete: state.newest_complete_backup(&id).map(|backup| backup.committed),
                backups: state.backups(&id).count() as u64,
                stored_bytes: stored.get(&id).copied().unwrap_or_default(),
                findings: SEVERITIES.map(findings),
                agent_seen: last_seen(id)
                    .max(state.newest_backup(&id).map(|backup| backup.committed)),
                certificate_ends: party.map(|party| party.ends).filter(|at| *at > LogTime::ZERO),
                rpo_ms: plan.rpo_ms,
                drill_passed: state.drills(&id).last_passed().map(|drill| drill.recorded),
                is_drill_overdue: plan
                    .drill_interval_ms
                    .filter(|_| !is_revoked)
                    .is_some_and(|interval_ms| state.is_drill_overdue(cluster, interval_ms, now)),
            };
            self.clusters.insert(cluster.name.clone());
            by_cluster.insert(cluster.name.clone(), Some(figures));
        }
        by_cluster
    }

    /// Returns the verdict of each cluster by name. A reason that has ended is returned once with 0,
    /// and a deleted cluster once without a verdict. If `now` is not set, the last reasons are kept.
    fn verdicts(&mut self, state: &State, now: Option<LogTime>) -> BTreeMap<String, VerdictGauges> {
        let Some(now) = now else {
            let names = self.reasons.keys().chain(state.clusters().map(|cluster| &cluster.name));
            return names.map(|name| (name.clone(), VerdictGauges::default())).collect();
        };
        let ended = std::mem::take(&mut self.reasons).into_iter().map(|(name, kinds)| {
            let reasons = kinds.into_iter().map(|kind| (kind, 0)).collect();
            (name, VerdictGauges { is_protected: None, reasons })
        });
        let mut by_cluster: BTreeMap<String, VerdictGauges> = ended.collect();
        let fleet_findings = state.critical_fleet_findings();
        for cluster in state.clusters() {
            let figures = by_cluster.entry(cluster.name.clone()).or_default();
            let kinds = self.reasons.entry(cluster.name.clone()).or_default();
            let omitted = StatusOnlyFacts::default();
            let verdict = state.evaluate_protection(cluster, &fleet_findings, omitted, now).verdict;
            if verdict.has_any(&[kind::REVOKED]) {
                continue;
            }
            let Verdict { protected, reasons } = verdict;
            figures.is_protected = Some(protected);
            for reason in reasons {
                *figures.reasons.entry(reason.kind.clone()).or_default() += 1;
                kinds.push(reason.kind);
            }
        }
        by_cluster
    }

    /// Returns the time from which each source's RPO counts, by cluster name and source label, or
    /// `None` for a source that is gone. Sources that share a label report the oldest time.
    fn sources(&mut self, state: &State) -> BTreeMap<(String, String), Option<LogTime>> {
        let known = self.sources.iter().flat_map(|(cluster, labels)| {
            labels.iter().map(|label| ((cluster.clone(), label.clone()), None))
        });
        let mut times: BTreeMap<_, Option<LogTime>> = known.collect();
        for cluster in state.clusters() {
            let labels = self.sources.entry(cluster.name.clone()).or_default();
            let sources = state.source_freshness(cluster, state.log_time());
            for open in sources.iter().filter(|it| !it.source.is_empty()) {
                let source = &open.source;
                let has_label = labels.len() < SOURCES_MAX || labels.contains(source);
                let label = if has_label { source } else { OTHER }.to_owned();
                labels.insert(label.clone());
                let time = times.entry((cluster.name.clone(), label)).or_default();
                *time = Some(time.map_or(open.since, |other| other.min(open.since)));
            }
        }
        times
    }

    /// Returns whether each label is still set, by cluster name and `KEY=VALUE`.
    fn labels(&mut self, state: &State) -> BTreeMap<(String, String), bool> {
        let known = self.labels.iter().flat_map(|(cluster, labels)| {
            labels.iter().map(move |label| ((cluster.clone(), label.clone()), false))
        });
        let mut are_set: BTreeMap<_, _> = known.collect();
        for cluster in state.clusters() {
            let reported = self.labels.entry(cluster.name.clone()).or_default();
            for label in cluster.labels.iter().map(|(key, value)| format!("{key}={value}")) {
                if reported.len() < LABELS_MAX || reported.contains(&label) {
                    reported.insert(label.clone());
                    are_set.insert((cluster.name.clone(), label), true);
                }
            }
        }
        are_set
    }

    /// Returns the number of open findings per series. A series is returned once with 0 after its
    /// last finding clears.
    fn findings(&mut self, state: &State) -> BTreeMap<FindingSeries, u64> {
        let before = std::mem::take(&mut self.standing);
        let mut counts: BTreeMap<_, _> = before.into_iter().map(|which| (which, 0)).collect();
        for (key, finding) in state.findings() {
            let whose = match key.scope {
                FindingScope::Fleet => FindingScopeLabel::Fleet,
                FindingScope::Node(node) => FindingScopeLabel::Node(node),
                FindingScope::Cluster(id) => {
                    state.cluster(&id).map_or(FindingScopeLabel::Fleet, |cluster| {
                        FindingScopeLabel::Cluster(cluster.name.clone())
                    })
                }
            };
            let kinds = self.kinds.entry(whose.clone()).or_default();
            if kinds.len() < KINDS_MAX {
                kinds.insert(key.kind.clone());
            }
            let kind = kinds.get(&key.kind).map_or(OTHER, String::as_str).to_owned();
            let which =
                FindingSeries { whose, kind, severity: alert_severity(state, (key, finding)) };
            self.standing.insert(which.clone());
            *counts.entry(which).or_default() += 1;
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use coordinator_core::{ClearFinding, Command, FindingKey, RaiseFinding};
    use proto_types::Severity;

    use super::*;
    use crate::auth::authority::tests::run_at;

    /// Returns a fleet whose cluster `c1` has backups, none of which is both complete and intact.
    fn fleet() -> State {
        let fixture: &[u8] = include_bytes!("../../snapshot/tests/fixtures/v4.snapshot");
        coordinator_snapshot::inspect(fixture).unwrap().state
    }

    #[test]
    fn metrics_report_cluster_until_it_is_deleted() {
        let (state, mut overview) = (fleet(), GaugeTracker::default());
        let figures =
            overview.clusters(&state, LogTime::ZERO, |_| None).remove("c1").flatten().unwrap();
        let newest = Some(LogTime::from_millis(1_000_000));
        assert_eq!(
            (figures.last_complete, Some(figures.registered), figures.agent_seen),
            (None, newest, newest)
        );
        let bytes: u64 = state.bundles().map(|(_, row)| row.facts.bytes).sum();
        assert_eq!((figures.backups, figures.stored_bytes), (state.status()[0].backups, bytes));
        let later = Some(LogTime::from_millis(2_000_000));
        let figures =
            overview.clusters(&state, LogTime::ZERO, |_| later).remove("c1").flatten().unwrap();
        assert_eq!((figures.last_complete, figures.agent_seen), (None, later));

        let gone = overview.clusters(&State::default(), LogTime::ZERO, |_| None);
        assert_eq!(gone, [("c1".to_owned(), None)].into());
        assert_eq!(overview.clusters(&State::default(), LogTime::ZERO, |_| None), BTreeMap::new());
    }

    #[test]
    fn metrics_keep_the_reasons_without_a_leader() {
        let (state, mut overview) = (fleet(), GaugeTracker::default());
        let figures = overview.verdicts(&state, Some(state.log_time())).remove("c1").unwrap();
        assert_eq!(figures.is_protected, Some(false));
        assert!(figures.reasons[kind::NO_BACKUP] > 0, "{figures:?}");
        let figures = overview.verdicts(&state, None).remove("c1").unwrap();
        assert!(figures.is_protected.is_none() && figures.reasons.is_empty(), "{figures:?}");
        let deleted = overview.verdicts(&State::default(), Some(LogTime::ZERO));
        assert_eq!(deleted["c1"].reasons[kind::NO_BACKUP], 0);
        assert!(overview.verdicts(&State::default(), Some(LogTime::ZERO)).is_empty());
    }

    #[test]
    fn metrics_limit_source_labels_and_reset_removed_sources() {
        let mut overview = GaugeTracker::default();
        let former = (0..SOURCES_MAX).map(|number| format!("former-{number}"));
        overview.sources.insert("c1".to_owned(), former.collect());
        let times = overview.sources(&fleet());
        let reported = times.iter().filter(|(_, time)| time.is_some());
        assert_eq!(reported.map(|((_, source), _)| source).collect::<Vec<_>>(), [OTHER]);
        let gone = overview.sources(&State::default());
        assert!(gone.len() == SOURCES_MAX + 1 && gone.values().all(Option::is_none), "{gone:?}");
    }

    #[test]
    fn metrics_reset_removed_cluster_labels() {
        let mut overview = GaugeTracker::default();
        overview.labels.insert("c1".to_owned(), ["former=yes".to_owned()].into());
        assert!(!overview.labels(&fleet())[&("c1".to_owned(), "former=yes".to_owned())]);
        assert!(overview.labels(&State::default()).values().all(|is_set| !is_set));
    }

    #[test]
    fn metrics_count_findings_with_bounded_cardinality() {
        let (mut state, mut overview) = (fleet(), GaugeTracker::default());
        let (scope, now) =
            (FindingScope::Cluster(state.clusters().next().unwrap().id), state.log_time());
        let mut series = BTreeSet::new();
        for number in 0..2 * KINDS_MAX {
            let key = FindingKey {
                scope,
                kind: format!("made-up-{number}"),
                subject: "".into(),
                loss: 0,
            };
            let (message, remedy) = ("m".to_owned(), "r".to_owned());
            let raise = RaiseFinding {
                key: key.clone(),
                severity: Severity::Info,
                message,
                remedy,
                held: Vec::new(),
                loss: None,
            };
            run_at(&mut state, now, Command::RaiseFinding(raise));
            let is_it = |which: &FindingSeries| which.kind == key.kind || which.kind == OTHER;
            let entry = overview.findings(&state).into_iter().find(|(which, _)| is_it(which));
            let (which, count) = entry.unwrap();
            assert_eq!((&which.whose, count), (&FindingScopeLabel::Cluster("c1".to_owned()), 1));
            run_at(&mut state, now, Command::ClearFinding(ClearFinding { key }));
            assert_eq!(overview.findings(&state)[&which], 0);
            series.insert(which.kind);
        }
        assert!(series.contains("made-up-0") && series.len() <= KINDS_MAX + 1, "{series:?}");
    }
}
