//! Encodes retention policies, label changes and pruning commands, in log entries and in the state.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use proto_types::{LogTime, Sequence};

use super::convert::wire_value;
use super::wire::{FieldLocation, WireId, id};
use super::{DecodeError, delayed};
use crate::command::{RemovePoints, SetLabels, SetPolicies};
use crate::model::{
    ActivePolicies, PolicySelector, PolicySelectorTerm, PolicyTimeZone, ProtectionSettings,
    RetentionPolicies, RetentionPolicyDefinition, RetentionRule, RetentionRuleSet, RetentionState,
    SequenceRange,
};

const DATA_NAME: &str = "policy";

#[derive(Clone, PartialEq, Message)]
pub(super) struct WirePolicies {
    #[prost(string, tag = "1")]
    file: String,
    #[prost(string, tag = "2")]
    zone: String,
    /// The time, in seconds, from which each entry of `offsets` applies.
    #[prost(sint64, repeated, tag = "3")]
    changes: Vec<i64>,
    #[prost(sint32, repeated, tag = "4")]
    offsets: Vec<i32>,
    #[prost(message, repeated, tag = "5")]
    list: Vec<WirePolicy>,
}

#[derive(Clone, PartialEq, Message)]
struct WirePolicy {
    #[prost(string, tag = "1")]
    name: String,
    /// Sorted by key.
    #[prost(message, repeated, tag = "2")]
    terms: Vec<WireTerm>,
    /// The rule values in this order: last, within (seconds), hourly, daily, weekly, monthly,
    /// yearly.
    #[prost(uint64, repeated, tag = "3")]
    keep: Vec<u64>,
    /// The policy file line of each value in `keep`.
    #[prost(uint32, repeated, tag = "4")]
    lines: Vec<u32>,
    /// Absent if the policy sets only retention.
    #[prost(message, optional, tag = "5")]
    protection: Option<WireProtection>,
}

#[derive(Clone, PartialEq, Message)]
struct WireProtection {
    #[prost(string, tag = "1")]
    schedule: String,
    #[prost(uint64, tag = "2")]
    rpo_seconds: u64,
    #[prost(uint64, tag = "3")]
    drill_seconds: u64,
    /// The policy file line of each of the fields above.
    #[prost(uint32, repeated, tag = "4")]
    lines: Vec<u32>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireTerm {
    #[prost(string, tag = "1")]
    key: String,
    /// Sorted in ascending order.
    #[prost(string, repeated, tag = "2")]
    values: Vec<String>,
    #[prost(bool, tag = "3")]
    is_negated: bool,
}

wire_value!(SetPolicies as WirePolicies, |command| put_policies(&command.policies), |_, wire| {
    Ok(SetPolicies { policies: get_policies(&wire)? })
});

pub(super) fn put_term(key: &str, term: &PolicySelectorTerm) -> WireTerm {
    let values = term.values.iter().cloned().collect();
    WireTerm { key: key.to_owned(), values, is_negated: term.is_negated }
}

pub(super) fn get_term(wire: &WireTerm) -> (String, PolicySelectorTerm) {
    let values = wire.values.iter().cloned().collect();
    (wire.key.clone(), PolicySelectorTerm { values, is_negated: wire.is_negated })
}

fn put_protection(settings: &ProtectionSettings) -> Option<WireProtection> {
    (!settings.is_empty()).then(|| WireProtection {
        schedule: settings.schedule.clone(),
        rpo_seconds: settings.rpo_seconds,
        drill_seconds: settings.drill_seconds,
        lines: settings.lines.to_vec(),
    })
}

fn get_protection(wire: Option<&WireProtection>) -> Option<ProtectionSettings> {
    let Some(wire) = wire else { return Some(ProtectionSettings::default()) };
    Some(ProtectionSettings {
        schedule: wire.schedule.clone(),
        rpo_seconds: wire.rpo_seconds,
        drill_seconds: wire.drill_seconds,
        lines: wire.lines.as_slice().try_into().ok()?,
    })
}

pub(super) fn put_policies(policies: &RetentionPolicies) -> WirePolicies {
    let policy = |policy: &RetentionPolicyDefinition| WirePolicy {
        name: policy.name.clone(),
        terms: policy.clusters.0.iter().map(|(key, term)| put_term(key, term)).collect(),
        keep: RetentionRule::ALL.map(|rule| policy.keep.get(rule)).to_vec(),
        lines: policy.lines.to_vec(),
        protection: put_protection(&policy.protection),
    };
    let (changes, offsets) = policies.zone.offsets().iter().copied().unzip();
    WirePolicies {
        file: policies.file.clone(),
        zone: policies.zone.name().to_owned(),
        changes,
        offsets,
        list: policies.list.iter().map(policy).collect(),
    }
}

pub(super) fn get_policies(wire: &WirePolicies) -> Result<Arc<RetentionPolicies>, DecodeError> {
    let policy = |wire: &WirePolicy| {
        let numbers = RetentionRule::ALL.into_iter().zip(&wire.keep);
        Some(RetentionPolicyDefinition {
            name: wire.name.clone(),
            clusters: PolicySelector(wire.terms.iter().map(get_term).collect()),
            keep: numbers
                .fold(RetentionRuleSet::default(), |keep, (rule, number)| keep.with(rule, *number)),
            lines: wire.lines.as_slice().try_into().ok()?,
            protection: get_protection(wire.protection.as_ref())?,
        })
    };
    let read = || {
        let offsets = wire.changes.iter().copied().zip(wire.offsets.iter().copied()).collect();
        let zone = PolicyTimeZone::from_stored(wire.zone.clone(), offsets)?;
        let list = wire.list.iter().map(policy).collect::<Option<_>>()?;
        Some(RetentionPolicies { file: wire.file.clone(), zone, list })
    };
    // Require the canonical encoding, with nothing ignored or reordered.
    let policies = read().filter(|policies| put_policies(policies) == *wire);
    policies.map(Arc::new).ok_or_else(|| FieldLocation(DATA_NAME, "policies").invalid())
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireLabels {
    #[prost(bytes = "vec", tag = "1")]
    cluster: Vec<u8>,
    #[prost(btree_map = "string, string", tag = "2")]
    set: BTreeMap<String, String>,
    /// Sorted in ascending order.
    #[prost(string, repeated, tag = "3")]
    remove: Vec<String>,
}

wire_value!(SetLabels as WireLabels, |command| put_labels(command), |_, wire| get_labels(wire));

fn put_labels(command: &SetLabels) -> WireLabels {
    let remove = command.remove.iter().cloned().collect();
    WireLabels { cluster: command.cluster.put(), set: command.set.clone(), remove }
}

fn get_labels(wire: WireLabels) -> Result<SetLabels, DecodeError> {
    if !wire.remove.is_sorted_by(|a, b| a < b) {
        return Err(FieldLocation("log entry", "remove").invalid());
    }
    let cluster = id(FieldLocation("log entry", "cluster"), &wire.cluster)?;
    Ok(SetLabels { cluster, set: wire.set, remove: wire.remove.into_iter().collect() })
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireRemovePoints {
    #[prost(bytes = "vec", tag = "1")]
    cluster: Vec<u8>,
    /// Inclusive ranges, as consecutive pairs of first and last sequence number.
    #[prost(uint64, repeated, tag = "2")]
    runs: Vec<u64>,
    #[prost(uint64, repeated, tag = "3")]
    verified: Vec<u64>,
}

wire_value!(RemovePoints as WireRemovePoints, |command| put_remove(command), |_, wire| get_remove(
    &wire
));

fn put_remove(command: &RemovePoints) -> WireRemovePoints {
    let put = |runs: &[SequenceRange]| {
        runs.iter().flat_map(|run| [run.first.get(), run.last.get()]).collect()
    };
    let (runs, verified) = (put(&command.runs), put(&command.verified));
    WireRemovePoints { cluster: command.cluster.put(), runs, verified }
}

fn get_remove(wire: &WireRemovePoints) -> Result<RemovePoints, DecodeError> {
    let run = |[first, last]: &[u64; 2]| SequenceRange {
        first: Sequence::new(*first),
        last: Sequence::new(*last),
    };
    let get = |numbers: &[u64], field| match numbers.as_chunks() {
        (runs, []) => Ok(runs.iter().map(run).collect()),
        _ => Err(FieldLocation("log entry", field).invalid()),
    };
    Ok(RemovePoints {
        cluster: id(FieldLocation("log entry", "cluster"), &wire.cluster)?,
        runs: get(&wire.runs, "runs")?,
        verified: get(&wire.verified, "verified")?,
    })
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WireRetention {
    #[prost(message, optional, tag = "1")]
    policies: Option<WirePolicies>,
    #[prost(string, tag = "2")]
    by: String,
    #[prost(uint64, tag = "3")]
    since_ms: u64,
    #[prost(uint64, tag = "4")]
    demoted_ms: u64,
    #[prost(bool, tag = "5")]
    knows_founder: bool,
    /// Sorted by change ID.
    #[prost(message, repeated, tag = "6")]
    withdrawn: Vec<delayed::WireActRow>,
    /// By policy name. Empty below level 8.
    #[prost(btree_map = "string, uint64", tag = "7")]
    drills_since_ms: std::collections::BTreeMap<String, u64>,
}

pub(super) fn put_row(row: &RetentionState) -> WireRetention {
    let in_force = row.in_force.as_ref();
    let drills_since = in_force.into_iter().flat_map(|in_force| &in_force.drills_since);
    WireRetention {
        policies: in_force.map(|in_force| put_policies(&in_force.policies)),
        by: in_force.map(|in_force| in_force.by.clone()).unwrap_or_default(),
        since_ms: in_force.map_or(0, |in_force| in_force.since.as_millis()),
        drills_since_ms: drills_since.map(|(name, at)| (name.clone(), at.as_millis())).collect(),
        demoted_ms: row.demoted.as_millis(),
        knows_founder: row.knows_founder,
        withdrawn: row.withdrawn.iter().map(|(act, row)| delayed::put_row(*act, row)).collect(),
    }
}

pub(super) fn get_row(wire: &WireRetention) -> Result<RetentionState, DecodeError> {
    let policies = wire.policies.as_ref().map(get_policies).transpose()?;
    let since = LogTime::from_millis(wire.since_ms);
    let withdrawn = wire.withdrawn.iter().cloned().map(delayed::get_row);
    let withdrawn = withdrawn.map(|row| row.map(|(act, row)| (act, Arc::new(row))));
    let drills_since = wire.drills_since_ms.iter();
    let drills_since = drills_since.map(|(name, ms)| (name.clone(), LogTime::from_millis(*ms)));
    let (by, drills_since) = (wire.by.clone(), drills_since.collect());
    let row = RetentionState {
        in_force: policies.map(|policies| ActivePolicies { policies, by, since, drills_since }),
        demoted: LogTime::from_millis(wire.demoted_ms),
        knows_founder: wire.knows_founder,
        withdrawn: withdrawn.collect::<Result<_, _>>()?,
    };
    let is_written = row != RetentionState::default() && put_row(&row) == *wire;
    if is_written { Ok(row) } else { Err(FieldLocation(DATA_NAME, "row").invalid()) }
}
