//! Retention in simulated fleets: a random policy, and an oracle for pruning (invariants B2 and B6). The
//! oracle follows `docs/policies.md#set-a-policy` and shares no code with the product's rules.

use std::collections::{BTreeMap, BTreeSet};

use coordinator_core::{BackupRow, Completeness, FindingScope, State};

/// The kind of finding with which a simulated agent holds a backup. Its subject is the backup's number.
pub const HOLDING_FINDING: &str = "simulated-loss";

const HOUR_MS: u64 = 3_600_000;

/// The policy of all clusters in a fleet.
#[derive(Debug, Clone, Copy)]
pub struct RetentionPolicy {
    last: usize,
    /// The `within` rule, in seconds.
    pub within: u64,
    hourly: usize,
    /// Whether users and agents hold backups. Without holds and without `hourly`, no old backup is
    /// kept.
    pub has_holds: bool,
}

/// A hold that was acknowledged to a user.
#[derive(Debug, Clone)]
pub struct AcknowledgedHold {
    pub cluster: String,
    /// The backup's sequence number.
    pub sequence: u64,
    /// Log time at which the hold expires.
    pub until_ms: u64,
}

impl RetentionPolicy {
    /// Generates a policy that prunes within seconds.
    pub fn random(random: &mut fastrand::Rng, has_holds: bool) -> Self {
        let hourly = if has_holds { random.usize(0..=3) } else { 0 };
        Self { last: random.usize(1..=3), within: random.u64(1..=5), hourly, has_holds }
    }

    /// Returns the policy file.
    pub fn to_yaml(self) -> String {
        let Self { last, within, hourly, .. } = self;
        let hourly = if hourly > 0 { format!(", hourly: {hourly}") } else { String::new() };
        format!(
            "version: 1\npolicies:\n  - name: all\n    clusters: {{}}\n    \
             keep: {{last: {last}, within: {within}s{hourly}}}\n"
        )
    }

    /// Returns the rule that keeps `backup`. `all` are the cluster's backups, oldest first.
    fn rule_keeping(self, backup: &BackupRow, all: &[&BackupRow]) -> Option<&'static str> {
        let time = |backup: &BackupRow| backup.committed.as_millis();
        // Invariant M1: only the agent's own backups displace one of its own.
        let newer = all.iter().filter(|other| other.sequence > backup.sequence);
        if newer.filter(|other| backup.is_requested || !other.is_requested).count() < self.last {
            return Some("last");
        }
        if time(all.last()?) - time(backup) <= self.within * 1000 {
            return Some("within");
        }
        // `hourly` prefers complete backups, which this oracle does not model.
        if all
            .iter()
            .flat_map(|it| &it.source_statuses)
            .any(|status| status.state != Completeness::Complete)
        {
            return None;
        }
        let newest_by_hour: BTreeMap<_, _> =
            all.iter().map(|it| (time(it) / HOUR_MS, it.sequence)).collect();
        let is_newest =
            newest_by_hour.values().rev().take(self.hourly).any(|it| *it == backup.sequence);
        let is_oldest = newest_by_hour.len() < self.hourly && all[0].sequence == backup.sequence;
        (is_newest || is_oldest).then_some("hourly")
    }
}

/// Checks the backups that were pruned between two states, and returns their number. The error
/// describes a backup that should have been kept.
///
/// More backups never make a rule keep an older one, so the rules can be evaluated on the backups
/// of both states together.
pub fn invariant_b2_pruning_is_allowed(
    policy: Option<RetentionPolicy>,
    before: &State,
    after: &State,
) -> Result<u64, String> {
    let mut pruned = 0;
    for cluster in before.clusters() {
        let held_in = |state: &State| -> BTreeSet<String> {
            let keys = state.findings_of(FindingScope::Cluster(cluster.id)).map(|(key, _)| key);
            keys.filter(|key| key.kind == HOLDING_FINDING).map(|key| key.subject.clone()).collect()
        };
        let is_gone = |backup: &&BackupRow| after.backup(&cluster.id, backup.sequence).is_none();
        for backup in before.backups(&cluster.id).filter(is_gone) {
            let added = after.backups(&cluster.id).filter(|it| it.sequence > cluster.head.sequence);
            let all: Vec<_> = before.backups(&cluster.id).chain(added).collect();
            let number = backup.sequence.get().to_string();
            let is_held = held_in(before).contains(&number) && held_in(after).contains(&number);
            let reason = match policy {
                None => Some("no policy"),
                Some(_) if is_held => Some("held by a finding"),
                Some(policy) => policy.rule_keeping(backup, &all),
            };
            if let Some(reason) = reason {
                let name = &cluster.name;
                return Err(format!(
                    "invariant_b2: {name}@{number} was pruned and had to stay: {reason}"
                ));
            }
            pruned += 1;
        }
    }
    Ok(pruned)
}

/// Checks that every backup with an unexpired hold exists.
pub fn invariant_b2_held_backups_stay(holds: &[AcknowledgedHold], state: &State) -> Option<String> {
    let mut active = holds.iter().filter(|hold| hold.until_ms > state.log_time().as_millis());
    let broken = active.find(|hold| !has_backup(state, &hold.cluster, hold.sequence))?;
    Some(format!("invariant_b2: {}@{} was pruned while held", broken.cluster, broken.sequence))
}

/// Returns whether a state contains this backup.
pub fn has_backup(state: &State, cluster: &str, sequence: u64) -> bool {
    let sequence = proto_types::Sequence::new(sequence);
    state.cluster_named(cluster).is_some_and(|row| state.backup(&row.id, sequence).is_some())
}
