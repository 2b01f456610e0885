//! Queries on the backups that are protected from deletion, either until a date (a hold) or while a
//! reported problem (a finding) is open.

use proto_types::verdict::EMPTIED_FINDINGS;
use proto_types::{ClusterId, LogTime, Sequence};

use crate::levels::{LOSS_LEVEL, PROTECTION_LEVEL};
use crate::limits::HELD_PER_FINDING_MAX;
use crate::model::{Finding, FindingKey, FindingScope, Hold};
use crate::state::State;

/// Level 7 agents name the last good backups only in a finding's message, after these phrases.
const LEVEL_7_PHRASES: [&str; 3] =
    ["last full point: ", "last point with that: ", "last point of the first one: "];

impl State {
    /// Returns a cluster's holds, oldest backup first. May include expired holds.
    pub fn holds_of(&self, cluster: &ClusterId) -> impl Iterator<Item = (Sequence, &Hold)> {
        let cluster = *cluster;
        let holds = self.holds.range((cluster, Sequence::new(0), String::new())..);
        holds.take_while(move |(key, _)| key.0 == cluster).map(|(key, hold)| (key.1, hold))
    }

    /// Removes the holds of a cluster that `is_over` selects.
    pub(crate) fn remove_holds(
        &mut self,
        cluster: ClusterId,
        is_over: impl Fn(Sequence, &Hold) -> bool,
    ) {
        let over = self.holds_of(&cluster).filter(|(sequence, hold)| is_over(*sequence, hold));
        let over: Vec<_> = over.map(|(sequence, hold)| hold.key(cluster, sequence)).collect();
        for key in over {
            self.holds.remove(&key);
        }
    }

    /// Whether a timed hold or an open finding holds any backup of the cluster. Routine losses do not
    /// count, because a cluster in use always has some.
    pub(crate) fn has_holds(&self, cluster: &ClusterId, now: LogTime) -> bool {
        self.held_until(cluster, now).is_some()
            || self.finding_holds(cluster).any(|(.., finding)| !finding.is_routine_loss())
    }

    /// Returns the latest expiry time among a cluster's active holds, or `None` if there are none.
    pub fn held_until(&self, cluster: &ClusterId, now: LogTime) -> Option<LogTime> {
        self.holds_of(cluster).map(|(_, hold)| hold.until).filter(|until| *until > now).max()
    }

    /// The backups that an open finding holds, oldest first.
    pub fn held_by(&self, key: &FindingKey, finding: &Finding) -> Vec<Sequence> {
        if self.level < PROTECTION_LEVEL {
            Vec::new()
        } else if finding.held.is_empty() {
            named_in_message(key, &finding.message)
        } else {
            finding.held.clone()
        }
    }

    /// Bounds the sorted holds of a finding. From level 10 on, only numbers without a backup are dropped.
    pub(crate) fn limit_holds(&self, key: &FindingKey, held: &mut Vec<Sequence>) {
        match key.scope {
            _ if held.len() <= HELD_PER_FINDING_MAX => {}
            FindingScope::Cluster(id) if self.level >= LOSS_LEVEL => {
                held.retain(|sequence| self.backup(&id, *sequence).is_some());
            }
            _ => held.truncate(HELD_PER_FINDING_MAX),
        }
    }

    /// Returns whether a loss has held its backups for long enough.
    pub fn has_expired(&self, finding: &Finding, now: LogTime) -> bool {
        !self.time_is_frozen() && finding.expires().is_some_and(|at| at <= now)
    }

    /// Every backup of a cluster that an open finding holds, with that finding.
    pub fn finding_holds(
        &self,
        cluster: &ClusterId,
    ) -> impl Iterator<Item = (Sequence, &FindingKey, &Finding)> {
        self.findings_of(FindingScope::Cluster(*cluster)).flat_map(|(key, finding)| {
            self.held_by(key, finding).into_iter().map(move |sequence| (sequence, key, finding))
        })
    }

    /// The last backup before a source became empty, while that source is still empty.
    pub(crate) fn last_before_emptied(&self, cluster: &ClusterId) -> Option<Sequence> {
        let holds = self.finding_holds(cluster);
        let holds = holds.filter(|(_, key, _)| EMPTIED_FINDINGS.contains(&key.kind.as_str()));
        holds.map(|(sequence, ..)| sequence).max()
    }
}

/// Extracts the backups that the message of a level 7 agent names.
pub(crate) fn named_in_message(key: &FindingKey, message: &str) -> Vec<Sequence> {
    if !matches!(key.scope, FindingScope::Cluster(_)) || !key.kind.starts_with("source-") {
        return Vec::new();
    }
    let Some((_, rest)) = LEVEL_7_PHRASES.iter().find_map(|phrase| message.split_once(phrase))
    else {
        return Vec::new();
    };
    let list = rest.split(';').next().unwrap_or_default().split(", ");
    let mut numbers: Vec<_> = list.filter_map(|n| n.parse().ok()).map(Sequence::new).collect();
    numbers.sort_unstable();
    numbers
}
