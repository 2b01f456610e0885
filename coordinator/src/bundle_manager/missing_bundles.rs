//! Raises findings for required bundles that no coordinator has, or that the bucket does not return.
//!
//! Bundles are missing after a restore from a snapshot without bundles, or when every copy is lost. The
//! affected backups are kept but cannot be restored. They may be kept for years, so a user can
//! accept the loss by clearing the finding. It is then a warning until more bundles are lost.

use std::collections::{BTreeMap, BTreeSet};

use coordinator_core::finding_kinds::{BUNDLES_ABSENT, BUNDLES_UNREADABLE};
use coordinator_core::limits::FINDINGS_PER_SCOPE_MAX;
use coordinator_core::{BundleRow, Cluster, Command, Finding, FindingHandle, FindingScope, State};
use proto_types::{BackupId, BundleId, ClusterId, Severity, count};

/// Maximum number of backups that the finding lists.
const LISTED_BACKUPS_MAX: usize = 10;

/// The leader's state between checks for missing bundles.
#[derive(Debug, Default)]
pub(crate) struct MissingBundleMonitor {
    last: usize,
    /// The bundles that the finding covered when it was last seen open.
    reported: BTreeSet<BundleId>,
}

impl MissingBundleMonitor {
    /// Returns the command that raises or clears the finding, if one is needed.
    ///
    /// Coordinators report their bundles shortly after a change, so the finding is raised only when
    /// two consecutive checks see the same count.
    pub(crate) fn check(&mut self, state: &State) -> Option<Command> {
        let finding = FindingHandle::of_fleet(&BUNDLES_ABSENT);
        let absent = state.absent_bundles();
        let before = std::mem::replace(&mut self.last, absent.len());
        let open = finding.open_finding(state);
        if absent.is_empty() {
            self.reported.clear();
            return open.map(|_| finding.clear());
        }
        if before != absent.len() {
            return None;
        }
        let backups: Vec<String> = state
            .clusters()
            .flat_map(|cluster| affected_backups(state, cluster, &absent))
            .collect();
        let message = format!(
            "no coordinator has a copy of {}, so {} cannot be restored: {}",
            count(absent.len() as u64, "bundle"),
            count(backups.len() as u64, "backup"),
            format_backup_list(&backups)
        );
        // A new leader does not know the set, and relies on the message.
        let has_grown = !self.reported.is_empty() && !absent.is_subset(&self.reported);
        let is_shown = |row: &Finding| {
            row.message == message && (!has_grown || row.severity == Severity::Critical)
        };
        if open.is_some_and(is_shown) {
            self.reported = absent;
            return None;
        }
        let severity = match absent.is_subset(&self.reported) {
            true => open.map_or(Severity::Warning, |row| row.severity),
            false => Severity::Critical,
        };
        Some(finding.raise_as(severity, message).into())
    }
}

/// Returns whether a bundle is lost, and a user has accepted that by clearing the finding.
pub(crate) fn is_accepted_loss(state: &State, row: &BundleRow) -> bool {
    let is_warning = |finding: &Finding| finding.severity == Severity::Warning;
    row.has_no_copy()
        && FindingHandle::of_fleet(&BUNDLES_ABSENT).open_finding(state).is_some_and(is_warning)
}

/// Returns the commands that keep a finding open for each cluster that has unreadable objects.
pub(crate) fn unreadable_findings(state: &State) -> Vec<Command> {
    let mut unreadable: BTreeMap<ClusterId, BTreeSet<BundleId>> = BTreeMap::new();
    for (id, row) in state.unreadable_objects() {
        unreadable.entry(row.facts.cluster).or_default().insert(*id);
    }
    let reconcile = |cluster: &Cluster| {
        let finding = FindingHandle::of_cluster(&BUNDLES_UNREADABLE, cluster.id);
        let open = finding.open_finding(state).map(|row| &row.message);
        let Some(bundles) = unreadable.get(&cluster.id) else {
            return open.map(|_| finding.clear());
        };
        let backups = affected_backups(state, cluster, bundles);
        let message = format!(
            "cannot read {} in the bucket (archived, or failing on every read), needed by {}: {}",
            count(bundles.len() as u64, "object"),
            count(backups.len() as u64, "backup"),
            format_backup_list(&backups)
        );
        let is_due = match open {
            Some(open) => *open != message,
            None => {
                state.findings_of(FindingScope::Cluster(cluster.id)).count()
                    < FINDINGS_PER_SCOPE_MAX
            }
        };
        is_due.then(|| finding.raise(message).into())
    };
    state.clusters().filter_map(reconcile).collect()
}

/// Returns the IDs of a cluster's backups that need any of these bundles, newest first.
fn affected_backups(state: &State, cluster: &Cluster, bundles: &BTreeSet<BundleId>) -> Vec<String> {
    let backups = state.backups(&cluster.id).rev();
    let affected = backups.filter(|backup| backup.needs.iter().any(|id| bundles.contains(id)));
    affected.map(|backup| BackupId::new(&cluster.name, backup.sequence).to_string()).collect()
}

/// Formats the first few backup IDs, followed by the number of remaining ones.
fn format_backup_list(backups: &[String]) -> String {
    let shown = backups.len().min(LISTED_BACKUPS_MAX);
    let mut text = backups[..shown].join(", ");
    if backups.len() > shown {
        text.push_str(&format!(" and {} more", backups.len() - shown));
    }
    text
}

#[cfg(test)]
mod tests {
    use coordinator_core::{InitFleet, LogContext, RecoveryPublicKey, Request, Voters, apply};
    use proto_types::{FleetId, LogIndex, LogTime};

    use super::*;

    fn run(state: &mut State, command: Command) {
        let request = Request {
            session: None,
            digest: 0,
            time: LogTime::from_millis(5),
            sender: None,
            command,
        };
        let voters = Voters::default();
        let log = LogContext { index: LogIndex::new(1), voters: &voters };
        let outcome = apply(state, &request, &log).outcome;
        assert!(outcome.refusal().is_none(), "{outcome:?}");
    }

    #[test]
    fn absent_finding_clears_when_no_bundles_are_missing() {
        let mut state = State::new();
        let recovery = RecoveryPublicKey { hpke: [1; 32], signing: [2; 32] };
        let (fleet, name) = (FleetId::from_bytes([1; 16]), "home".to_owned());
        run(&mut state, Command::InitFleet(InitFleet { fleet, name, recovery }));
        let mut watch = MissingBundleMonitor::default();
        assert_eq!(watch.check(&state), None);
        let finding = FindingHandle::of_fleet(&BUNDLES_ABSENT);
        run(&mut state, finding.raise("m").into());
        assert_eq!(watch.check(&state), Some(finding.clear()));
    }
}
