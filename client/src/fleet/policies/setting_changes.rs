//! Compares the schedules, RPOs and drills of a policy file with the active ones. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use coordinator_policy::{DRILL_INTERVALS, PolicyFile};
use proto::v1;
use serde::Serialize;

use crate::datetime::parse_duration_ms;
use crate::fleet::protection::PolicySettingView;

/// A change of one effective setting, with all clusters for which it is the same.
#[derive(Debug, Serialize)]
pub struct SettingChangeView {
    /// `schedule`, `rpo` or `drill`.
    pub name: &'static str,
    /// The effective values. Only `schedule` can have several, each with its time zone.
    pub from: Vec<String>,
    pub to: Vec<String>,
    pub clusters: Vec<String>,
}

/// Returns the settings of a file's policies, or only of those that select `cluster`.
pub(super) fn settings(file: &PolicyFile, cluster: Option<&v1::Cluster>) -> Vec<PolicySettingView> {
    let labels = cluster.map(|cluster| cluster.labels.clone().into_iter().collect());
    let policies = file.policies.list.iter();
    let policies = policies.filter(|it| labels.as_ref().is_none_or(|of| it.clusters.matches(of)));
    let all = policies.flat_map(|policy| {
        policy.protection.entries().map(|(name, value, line)| PolicySettingView {
            name: name.to_owned(),
            value,
            policy: policy.name.clone(),
            line,
            pending: false,
            overridden: false,
        })
    });
    all.collect()
}

/// Returns the effective values of one setting: all schedules, or the shortest duration.
fn effective(name: &str, settings: &[PolicySettingView], zone: &str) -> Vec<String> {
    let values = settings.iter().filter(|it| it.name == name && !it.pending).map(|it| &it.value);
    if name == "schedule" {
        let all: BTreeSet<_> = values.map(|pattern| format!("{pattern} ({zone})")).collect();
        return all.into_iter().collect();
    }
    let millis = |value: &&String| {
        let named = DRILL_INTERVALS.iter().find(|(name, _)| name == value);
        named.map(|(_, seconds)| seconds * 1000).or_else(|| parse_duration_ms(value).ok())
    };
    values.min_by_key(millis).into_iter().cloned().collect()
}

/// Returns the changes that `file` makes for `clusters`, whose active policies use `active_zone`.
pub(super) fn between<'a>(
    clusters: impl Iterator<Item = &'a v1::Cluster>,
    active_zone: &str,
    file: &PolicyFile,
) -> Vec<SettingChangeView> {
    let mut changes: BTreeMap<_, BTreeSet<String>> = BTreeMap::new();
    for cluster in clusters {
        let active = cluster.protection.iter().flat_map(|it| it.settings.iter().cloned());
        let active: Vec<_> = active.map(PolicySettingView::from).collect();
        let new = settings(file, Some(cluster));
        for (order, name) in ["schedule", "rpo", "drill"].into_iter().enumerate() {
            let from = effective(name, &active, active_zone);
            let to = effective(name, &new, file.policies.zone.name());
            if from != to {
                changes.entry((order, name, from, to)).or_default().insert(cluster.name.clone());
            }
        }
    }
    let rows = changes.into_iter().map(|((_, name, from, to), clusters)| SettingChangeView {
        name,
        from,
        to,
        clusters: clusters.into_iter().collect(),
    });
    rows.collect()
}
