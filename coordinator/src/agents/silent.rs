//! Raises a finding for each cluster whose agent has stopped reporting.
//!
//! A running agent raises its own findings, including one for outdated backups. Only the leader can
//! report an agent that is not running.

use std::collections::BTreeSet;

use coordinator_core::finding_kinds::AGENT_SILENT;
use coordinator_core::{
    Cluster, Command, CurrentTime, FindingHandle, FindingScope, PrincipalId, State, limits,
};
use proto_types::{ClusterId, LogTime, Severity, count};

use coordinator_config::FindingsConfig;

/// The finding becomes critical after this multiple of the configured threshold.
const CRITICAL_FACTOR: u64 = 3;
/// Maximum number of findings changed per leader round.
const ROUND_MAX: usize = 32;
const HOUR_MS: u64 = 3_600_000;

/// Tracks log time on each coordinator, so that it can detect silent agents when it is the leader.
#[derive(Debug, Default)]
pub(crate) struct SilenceWatch {
    /// Whether log time is frozen after a forward jump.
    is_frozen: bool,
    /// Log time at which the last freeze ended. The jump does not count as silence: agents could
    /// not back up during it, and earlier backups carry the earlier time.
    flows_since: LogTime,
    /// The clocks' time at this process's first check as the leader. It cannot know whether log time jumped
    /// before then.
    first_look: Option<LogTime>,
    /// Clusters that have reached the finding limit, so that this finding cannot be raised.
    full: BTreeSet<ClusterId>,
}

impl SilenceWatch {
    /// Records the end of a log time freeze. Runs on every coordinator, not only on the leader.
    pub(crate) fn observe(&mut self, state: &State) {
        let is_frozen = state.freeze().is_some_and(|freeze| freeze.jump.by_ms > 0);
        let was_frozen = std::mem::replace(&mut self.is_frozen, is_frozen);
        if was_frozen && !self.is_frozen {
            self.flows_since = state.log_time();
        }
    }

    /// Returns the commands that raise or clear silent-agent findings. Returns none while log time
    /// is frozen behind the clocks. `state` comes from [`State::for_ages`].
    pub(crate) fn pending_commands(
        &mut self,
        config: FindingsConfig,
        state: &State,
        time: CurrentTime,
    ) -> Vec<Command> {
        let (now, lead_ms) = (time.log, time.log_lead_ms());
        if state.time_is_frozen() && lead_ms == 0 {
            return Vec::new();
        }
        // Log time may be paused ahead of the clocks, or have been set back.
        let clocks = now.minus_millis(lead_ms);
        let first_look = self.first_look.map_or(clocks, |first| first.min(clocks));
        self.first_look = Some(first_look);
        let first_look = first_look.plus_millis(lead_ms);
        // After a restore, the newest backups are as old as the snapshot.
        let since = state.restored_at().into_iter().chain([self.flows_since]);
        let since = since.filter(|at| *at <= clocks).max();
        let since = since.map_or(LogTime::ZERO, |at| at.plus_millis(lead_ms));
        let after_ms = config.agent_silent_after_hours.saturating_mul(HOUR_MS);
        let commands = state.clusters().filter_map(|cluster| {
            let last_contact = state.last_contact(cluster).max(since);
            let silent_ms = now.millis_since(last_contact);
            // A revoked agent is not expected to report.
            let party = state.principal(&PrincipalId::Agent(cluster.id));
            let is_expected = !party.is_some_and(|party| party.is_revoked());
            // A longer RPO allows a longer silence.
            let rpo_ms = state.protection_plan(cluster).rpo_ms.filter(|_| after_ms > 0);
            let after_ms = after_ms.max(rpo_ms.unwrap_or(0));
            let of = |silent_ms| severity(silent_ms, after_ms).filter(|_| is_expected);
            // Raise the finding only for silence that this process observed, but keep an open
            // finding while it may still be true.
            let seen = of(now.millis_since(last_contact.max(first_look)));
            let open = open_severity(state, cluster);
            let severity = seen.max(open.min(of(silent_ms)));
            if severity == open {
                return None;
            }
            let is_full = open.is_none() && is_full(state, cluster);
            if is_full && self.full.insert(cluster.id) {
                tracing::warn!(
                    cluster = cluster.name,
                    "cannot raise a finding for a silent agent: the finding limit is reached"
                );
            }
            (!is_full).then(|| finding(cluster, severity, silent_ms))
        });
        commands.take(ROUND_MAX).collect()
    }
}

/// Returns the severity of the cluster's open silent-agent finding, if any.
fn open_severity(state: &State, cluster: &Cluster) -> Option<Severity> {
    let finding = FindingHandle::of_cluster(&AGENT_SILENT, cluster.id);
    finding.open_finding(state).map(|open| open.severity)
}

/// Returns `true` if the cluster has reached the finding limit.
fn is_full(state: &State, cluster: &Cluster) -> bool {
    state.findings_of(FindingScope::Cluster(cluster.id)).count() >= limits::FINDINGS_PER_SCOPE_MAX
}

/// Returns the severity for a silence of this duration.
fn severity(silent_ms: u64, after_ms: u64) -> Option<Severity> {
    if after_ms == 0 || silent_ms < after_ms {
        None
    } else if silent_ms < after_ms.saturating_mul(CRITICAL_FACTOR) {
        Some(Severity::Warning)
    } else {
        Some(Severity::Critical)
    }
}

/// Returns the command that raises or clears a cluster's finding.
fn finding(cluster: &Cluster, severity: Option<Severity>, silent_ms: u64) -> Command {
    let finding = FindingHandle::of_cluster(&AGENT_SILENT, cluster.id);
    let Some(severity) = severity else { return finding.clear() };
    let message = format!(
        "this cluster's agent has not committed a backup or reported unchanged sources for {}",
        count(silent_ms / HOUR_MS, "hour")
    );
    finding.raise_as(severity, message).into()
}

#[cfg(test)]
mod tests {
    use coordinator_core::{ClockJump, ConfirmTime, FindingKey, FreezeTime, RaiseFinding};

    use super::*;
    use crate::auth::authority::tests::run_at;

    /// Snapshot of a fleet with one cluster that has backups.
    const FLEET: &[u8] = include_bytes!("../../snapshot/tests/fixtures/v4.snapshot");

    #[test]
    fn silence_becomes_critical_at_three_times_the_threshold() {
        for (silent_ms, after_ms, expected) in [
            (0, 100, None),
            (99, 100, None),
            (100, 100, Some(Severity::Warning)),
            (299, 100, Some(Severity::Warning)),
            (300, 100, Some(Severity::Critical)),
            (u64::MAX, 0, None),
        ] {
            assert_eq!(severity(silent_ms, after_ms), expected, "{silent_ms} {after_ms}");
        }
    }

    fn commands(watch: &mut SilenceWatch, state: &State, now: LogTime) -> Vec<Command> {
        watch.pending_commands(
            FindingsConfig::default(),
            state,
            CurrentTime { log: now, clocks: now },
        )
    }

    #[test]
    fn silence_is_reported_while_log_time_is_paused() {
        let state = coordinator_snapshot::inspect(FLEET).unwrap().state;
        let last_contact = state.last_contact(state.clusters().next().unwrap());
        let at = |hours: u64| last_contact.plus_millis(hours * HOUR_MS);
        let mut watch = SilenceWatch { flows_since: at(480), ..SilenceWatch::default() };
        let mut count_at = |hours| {
            let now = CurrentTime { log: at(480), clocks: at(hours) };
            watch.pending_commands(FindingsConfig::default(), &state.for_ages(now), now).len()
        };
        assert_eq!([0, 47, 48].map(&mut count_at), [0, 0, 1]);
    }

    fn raise(scope: FindingScope, kind: &str, subject: String) -> Command {
        let key = FindingKey { scope, kind: kind.to_owned(), subject, loss: 0 };
        let (message, remedy) = ("m".to_owned(), "r".to_owned());
        Command::RaiseFinding(RaiseFinding {
            key,
            severity: Severity::Warning,
            message,
            remedy,
            held: Vec::new(),
            loss: None,
        })
    }

    #[test]
    fn agent_silence_restarts_after_leader_change_or_restore() {
        let mut state = coordinator_snapshot::inspect(FLEET).unwrap().state;
        let cluster = state.clusters().next().unwrap();
        let (id, last_contact) = (cluster.id, state.last_contact(cluster));
        let at = |hours: u64| last_contact.plus_millis(hours * HOUR_MS);
        let mut watch = SilenceWatch::default();
        assert_eq!(commands(&mut watch, &state, at(500)), []);
        assert_eq!(commands(&mut watch, &state, at(547)), []);
        let raised = commands(&mut watch, &state, at(548));
        assert!(matches!(&raised[..], [Command::RaiseFinding(_)]), "{raised:?}");
        run_at(&mut state, at(548), raised[0].clone());
        assert_eq!(
            commands(&mut SilenceWatch::default(), &state, at(549)),
            [],
            "the finding is already open"
        );

        run_at(&mut state, at(600), raise(FindingScope::Fleet, "restored", "9".to_owned()));
        let cleared = commands(&mut watch, &state, at(601));
        assert!(matches!(&cleared[..], [Command::ClearFinding(_)]), "{cleared:?}");
        run_at(&mut state, at(601), cleared[0].clone());
        assert_eq!(commands(&mut watch, &state, at(647)), []);
        assert_eq!(commands(&mut watch, &state, at(648)).len(), 1);
        // At the finding limit, the command would be rejected in every round.
        let have = state.findings_of(FindingScope::Cluster(id)).count();
        for n in have..256 {
            run_at(&mut state, at(648), raise(FindingScope::Cluster(id), "other", n.to_string()));
        }
        assert_eq!(commands(&mut watch, &state, at(648)), []);
    }

    #[test]
    fn agent_silence_finding_clears_after_backup_or_time_freeze() {
        let mut state = coordinator_snapshot::inspect(FLEET).unwrap().state;
        let cluster = state.clusters().next().unwrap();
        let last_contact = state.last_contact(cluster);
        let at = |hours: u64| last_contact.plus_millis(hours * HOUR_MS);
        let mut watch = SilenceWatch::default();
        assert_eq!(commands(&mut watch, &state, at(0)), []);
        assert_eq!(commands(&mut watch, &state, at(47)), []);
        for (hours, severity) in [(48, Severity::Warning), (144, Severity::Critical)] {
            let raised = commands(&mut watch, &state, at(hours));
            let [Command::RaiseFinding(finding)] = &raised[..] else { panic!("{raised:?}") };
            assert_eq!((&*finding.key.kind, finding.severity), ("agent-silent", severity));
            assert!(finding.message.contains(&format!("for {hours} hours")), "{}", finding.message);
            run_at(&mut state, at(hours), raised[0].clone());
            assert_eq!(
                commands(&mut watch, &state, at(hours + 1)),
                [],
                "the finding is already open"
            );
        }
        // Simulate a backup committed an hour ago.
        assert!(matches!(commands(&mut watch, &state, at(1))[..], [Command::ClearFinding(_)]));

        let jump = ClockJump { by_ms: 1, elapsed_known: true, nodes: [].into() };
        run_at(&mut state, at(150), Command::FreezeTime(FreezeTime { jump }));
        watch.observe(&state);
        assert_eq!(commands(&mut watch, &state, at(9000)), []);
        run_at(&mut state, at(9000), Command::ConfirmTime(ConfirmTime));
        watch.observe(&state);
        assert!(matches!(commands(&mut watch, &state, at(9001))[..], [Command::ClearFinding(_)]));
        let raised = commands(&mut watch, &state, at(9048));
        assert!(matches!(&raised[..], [Command::RaiseFinding(_)]), "{raised:?}");
    }
}
