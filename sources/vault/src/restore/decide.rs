//! Decides how to restore one Vault secret by comparing its backed-up and live state. Performs no
//! I/O.
//!
//! There are three operations: replay a missing path, undelete a version that Vault still has, or add
//! one version. The settings of an existing secret change only to those of the backup, and stay so.

use std::collections::BTreeMap;

use backup::restore::{ConflictPolicy, OmissionReason, RestoreAction};
use serde_json::Value;
use serde_json::value::RawValue;
use source_http::ServerPlanEntry;
use vault_format::vault::{
    KvSecret, KvSecretVersion, KvSettings, KvVersionState, field_changes, is_same,
};

use crate::records::REPLAY_MARKER;

/// A missing secret is restored with its original version numbers if it has at most this many
/// versions.
const REPLAYED_MAX: u64 = 256;

/// The number of versions that Vault keeps if neither the secret nor its engine has a limit.
const DEFAULT_MAX_VERSIONS: u32 = 10;

/// The step that keeps Vault from deleting a restored value.
pub(super) const REMOVE_EXPIRY: &str =
    "remove delete_version_after from the secret's metadata and its engine's config";

/// The live state of a secret in Vault.
#[derive(Clone, Default)]
pub(super) struct LiveKvSecret {
    /// Current version, which the next write passes for check-and-set. 0 if the secret never had a
    /// version or the engine is unversioned.
    pub(super) current: u64,
    /// `None` if the secret is missing or its newest version is deleted.
    pub(super) data: Option<Box<RawValue>>,
    pub(super) custom_metadata: BTreeMap<String, String>,
    /// Version retention settings. `None` if the secret has no metadata or the token cannot read
    /// it.
    pub(super) keeping: Option<KvSettings>,
    /// The versions without their data, oldest first. Only the current one, unless `keeping` is known.
    pub(super) versions: Vec<KvSecretVersion>,
    /// The engine's settings, if the token can read them.
    pub(super) engine: Option<KvSettings>,
    /// Whether the current version is deleted, and the token may undelete it.
    pub(super) may_undelete: bool,
    /// Whether the engine returns every number as the nearest float, regardless of the stored
    /// value.
    pub(super) is_rounded: bool,
    /// Whether Vault cannot decrypt the stored value. `data` is then `None`.
    pub(super) is_damaged: bool,
    /// Whether the current version has a deletion time.
    pub(super) is_expiring: bool,
}

/// Returns `data` with every number converted to the nearest float.
fn rounded(data: &RawValue) -> Option<Box<RawValue>> {
    fn round(value: &mut Value) {
        match value {
            Value::Number(number) => *value = number.as_f64().into(),
            Value::Array(all) => all.iter_mut().for_each(round),
            Value::Object(all) => all.values_mut().for_each(round),
            Value::Null | Value::Bool(_) | Value::String(_) => {}
        }
    }
    let mut value: Value = serde_json::from_str(data.get()).ok()?;
    round(&mut value);
    serde_json::value::to_raw_value(&value).ok()
}

impl LiveKvSecret {
    /// Returns the live data and `data`, both as the engine would return them.
    fn comparable_data(&self, data: Option<&RawValue>) -> [Option<Box<RawValue>>; 2] {
        let answered = |data: &RawValue| {
            self.is_rounded.then(|| rounded(data)).flatten().unwrap_or_else(|| data.to_owned())
        };
        [self.data.as_deref(), data].map(|data| data.map(answered))
    }

    pub(super) fn has_data(&self, data: Option<&RawValue>) -> bool {
        match self.comparable_data(data) {
            [Some(one), Some(other)] => is_same(&one, &other),
            [one, other] => one.is_none() && other.is_none(),
        }
    }

    /// Returns whether the path is missing, or a replay of `secret` was interrupted and no value was
    /// written since.
    fn is_replayable(&self, secret: &KvSecret) -> bool {
        let empty = RawValue::from_string("{}".to_owned()).unwrap_or_default();
        let written = secret.version(Some(self.current)).and_then(|of| of.data.as_deref());
        let is_marked = self.custom_metadata.contains_key(REPLAY_MARKER);
        match self.current {
            0 => self.data.is_none() && (is_marked || self.keeping.is_none()),
            _ => {
                is_marked
                    && self.current <= secret.current
                    && self.has_data(written.or(Some(&empty)))
            }
        }
    }

    /// Returns the backup's copy of a live version, if it has the data. Numbers restart when a secret is
    /// removed, so the creation time must match too.
    pub(super) fn copy_in<'s>(
        &self,
        secret: &'s KvSecret,
        number: u64,
    ) -> Option<&'s KvSecretVersion> {
        let own = self.versions.iter().find(|it| it.number == number)?;
        let created = own.created_ms.filter(|_| own.state != KvVersionState::Destroyed)?;
        secret
            .version(Some(number))
            .filter(|it| it.created_ms == Some(created) && it.data.is_some())
    }

    /// Returns whether Vault will delete the value, although it would have kept the backed-up one.
    pub(super) fn expires_unlike(&self, secret: &KvSecret, version: Option<u64>) -> bool {
        self.is_expiring && secret.version(version).is_some_and(|it| !it.is_expiring)
    }

    /// Returns whether it is known which versions a write drops.
    pub(super) fn has_known_limit(&self) -> bool {
        self.keeping.is_some() && self.engine.is_some()
    }

    /// Returns the versions with data that the next write is known to drop, if the secret has these settings.
    pub(super) fn dropped_with(&self, settings: KvSettings) -> Vec<KvSecretVersion> {
        let limit = match settings.max_versions.max(self.engine.unwrap_or_default().max_versions) {
            0 => DEFAULT_MAX_VERSIONS,
            limit => limit,
        };
        let is_dropped = |it: &&KvSecretVersion| {
            it.number + u64::from(limit) <= self.current + 1
                && it.state != KvVersionState::Destroyed
        };
        self.versions
            .iter()
            .filter(|_| self.has_known_limit())
            .filter(is_dropped)
            .cloned()
            .collect()
    }

    /// Lists the parts of the live metadata that are known to differ from `secret`.
    pub(super) fn metadata_differences(&self, secret: &KvSecret) -> Vec<String> {
        let is_kept_otherwise = self.keeping.is_some_and(|keeping| keeping != secret.keeping);
        let parts = [
            ("custom metadata", self.custom_metadata != secret.custom_metadata),
            ("settings", is_kept_otherwise),
        ];
        parts.into_iter().filter(|(_, differs)| *differs).map(|(part, _)| part.to_owned()).collect()
    }
}

/// One write request to a KV engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum KvWrite {
    /// Writes the backed-up `version`, or an empty value if it has no data, on top of the live
    /// version `after`.
    Data {
        version: u64,
        after: u64,
    },
    Delete(Vec<u64>),
    Destroy(Vec<u64>),
    Undelete(u64),
    /// Gives a missing path the settings and the [`REPLAY_MARKER`] for its replay, if the token is
    /// allowed to.
    Meanwhile(KvSettings),
    /// Reverts `Meanwhile`, if the token is allowed to.
    Finish,
    /// Writes the custom metadata and the version retention settings.
    Metadata,
}

pub(super) struct SecretRestoreDecision {
    pub(super) line: ServerPlanEntry,
    pub(super) writes: Vec<KvWrite>,
    /// Whether the metadata must match the backup.
    pub(super) has_metadata: bool,
    /// The oldest replayed version that has a value. An engine that keeps fewer versions drops it
    /// first.
    pub(super) oldest: Option<u64>,
    /// The live versions that the new one displaces, without their data.
    pub(super) dropped: Vec<KvSecretVersion>,
}

/// Decides how to restore a secret. `version` is the requested version, and `is_versioned` is
/// whether the target engine keeps versions.
pub(super) fn decide(
    (path, secret): (&str, &KvSecret),
    version: Option<u64>,
    live: &LiveKvSecret,
    is_versioned: bool,
    policy: ConflictPolicy,
) -> SecretRestoreDecision {
    let has_metadata = is_versioned && secret.kv_version == 2 && version.is_none();
    let only = |action, reason: &str| SecretRestoreDecision {
        line: ServerPlanEntry::new(path, "secret", action, reason),
        writes: Vec::new(),
        has_metadata,
        oldest: None,
        dropped: Vec::new(),
    };
    let left_out = |reason: &str| {
        let mut decision = only(RestoreAction::Skip, reason);
        decision.line.left_out = Some(OmissionReason::Unnamed);
        decision
    };
    let wanted = match (secret.version(version), version) {
        (_, Some(_)) if secret.kv_version == 1 => {
            return only(
                RestoreAction::Refused,
                "KV version 1 does not keep versions; omit --secret-version",
            );
        }
        (Some(wanted), Some(_)) if wanted.data.is_some() => wanted,
        (_, Some(number)) => {
            let has = secret.versions_text();
            return only(
                RestoreAction::Refused,
                &format!("the backup has no data for version {number} (versions: {has})"),
            );
        }
        (Some(wanted), None) if wanted.state == KvVersionState::There => wanted,
        (None, None) if has_metadata && live.current == 0 && live.keeping.is_none() => {
            return SecretRestoreDecision {
                writes: vec![KvWrite::Metadata],
                ..only(RestoreAction::Create, "missing; only metadata is restored")
            };
        }
        (None, None) => return left_out("the secret has no versions"),
        (Some(wanted), None) => {
            let last = secret.versions.iter().rev().find(|version| version.data.is_some());
            let way =
                last.map(|last| format!("; pass --secret-version {} to restore it", last.number));
            return left_out(&format!(
                "already {} when the backup was taken{}",
                wanted.state.as_str(),
                way.unwrap_or_default()
            ));
        }
    };
    let (data, now) = (wanted.data.as_deref(), live.keeping.unwrap_or_default());
    let mut other = if has_metadata { live.metadata_differences(secret) } else { Vec::new() };
    let has_new_expiry = secret.kv_version == 2
        && live.is_expiring
        && (!wanted.is_expiring
            || !other.is_empty()
                && now.delete_version_after != secret.keeping.delete_version_after);
    let has_value = live.has_data(data) && !has_new_expiry;
    if has_value && other.is_empty() {
        return only(RestoreAction::Unchanged, "matches the backup");
    }
    let is_replay = has_metadata && secret.current <= REPLAYED_MAX && live.is_replayable(secret);
    let is_deleted = live.data.is_none() && live.current > 0 && !live.is_damaged;
    let is_undeleted = !is_replay
        && live.may_undelete
        && wanted.number == live.current
        && live.copy_in(secret, live.current).is_some();
    let (action, reason) = match &live.data {
        _ if is_replay && live.current > 0 => {
            (RestoreAction::Create, "an interrupted restore is resumed")
        }
        _ if is_replay => (RestoreAction::Create, "missing; restored with its versions"),
        None if live.is_damaged => (RestoreAction::Create, "damaged in Vault"),
        None if is_undeleted => (RestoreAction::Create, "deleted; its version is undeleted"),
        None if is_deleted => (RestoreAction::Create, "the latest version is deleted"),
        None => (RestoreAction::Create, "missing"),
        Some(_) => (ServerPlanEntry::by_policy(policy), "differs"),
    };
    let mut decision = only(action, reason);
    decision.line.bytes = data.map_or(0, |data| data.get().len() as u64);
    // No conflict, safety file or undo covers the metadata of a deleted value, so it stays.
    decision.has_metadata &= is_replay || !is_deleted || other.is_empty();
    let sets_metadata = decision.has_metadata && !other.is_empty();
    if action != RestoreAction::Create {
        let [old, new] = live.comparable_data(data);
        let fields = field_changes(old.as_deref(), new.as_deref(), false).into_iter();
        other.extend(has_new_expiry.then(|| "deletion time".to_owned()));
        decision.line.changes =
            fields.map(|of| format!("{} {}", of.field, of.change)).chain(other).collect();
    }
    if !action.writes() {
        return decision;
    }

    // The backup's settings go first if they suit the new version better than the live ones.
    let expiry = if wanted.is_expiring { secret.keeping.delete_version_after } else { 0 };
    let harm = |it: KvSettings| (it.delete_version_after != expiry, live.dropped_with(it).len());
    let is_first = sets_metadata && live.keeping.is_some() && harm(secret.keeping) < harm(now);
    let settings = if is_first { secret.keeping } else { now };
    let expires = live.engine.is_some_and(|it| it.delete_version_after != 0)
        || !is_replay && settings.delete_version_after != 0;
    if expires && !has_value && !wanted.is_expiring {
        return only(
            RestoreAction::Refused,
            &format!("Vault would delete the value; {REMOVE_EXPIRY}"),
        );
    }
    if is_replay {
        decision.oldest = secret.versions.iter().find(|of| of.data.is_some()).map(|of| of.number);
        decision.writes = replay(secret, live);
        return decision;
    }
    if is_undeleted {
        decision.writes.push(KvWrite::Undelete(wanted.number));
    } else if !has_value {
        decision.writes.push(KvWrite::Data { version: wanted.number, after: live.current });
        decision.dropped = live.dropped_with(settings);
    }
    if sets_metadata {
        decision.writes.insert(if is_first { 0 } else { decision.writes.len() }, KvWrite::Metadata);
    }
    for KvSecretVersion { number, state, .. } in &decision.dropped {
        if *state == KvVersionState::Deleted && live.copy_in(secret, *number).is_none() {
            let reason = format!(
                "max_versions would drop the deleted version {number}, which cannot be saved; raise \
                 the secret's max_versions, or undelete or destroy that version"
            );
            return only(RestoreAction::Refused, &reason);
        }
        decision.line.changes.push(format!("version {number} dropped"));
    }
    decision
}

/// Prepares a secret whose engine had these settings. With `revives`, it becomes as it was before its last
/// version with data was deleted. Returns whether a later version was destroyed.
pub(super) fn prepare(secret: &mut KvSecret, engine: KvSettings, revives: bool) -> bool {
    // A deletion hides whether the version had an expiry.
    let had_expiry = secret.keeping.delete_version_after != 0 || engine.delete_version_after != 0;
    let deleted = secret.versions.iter_mut().filter(|it| it.state == KvVersionState::Deleted);
    deleted.for_each(|it| it.is_expiring = had_expiry);
    let last = secret.versions.iter().rposition(|it| revives && it.data.is_some());
    let Some(last) = last else { return false };
    let has_destroyed = last + 1 < secret.versions.len();
    secret.versions.truncate(last + 1);
    secret.versions[last].state = KvVersionState::There;
    secret.current = secret.versions[last].number;
    has_destroyed
}

/// Returns the writes that recreate the missing versions under their original numbers. The newest
/// version is written before any step that needs more than write permission.
fn replay(secret: &KvSecret, live: &LiveKvSecret) -> Vec<KvWrite> {
    let numbers = || 1..=secret.current;
    let state = |number| {
        secret.version(Some(number)).map_or(KvVersionState::Destroyed, |version| version.state)
    };
    let those = |wanted| Some(numbers().filter(|n| state(*n) == wanted).collect::<Vec<_>>());
    // Raise `max_versions` to fit all versions, even if the secret or its engine keeps fewer now.
    // Set an expiry only on versions that had one.
    let room = u32::try_from(secret.versions.len()).unwrap_or(u32::MAX);
    let mut meanwhile = KvSettings { max_versions: room, ..KvSettings::default() };
    let is_marked = secret.current > 1 || live.custom_metadata.contains_key(REPLAY_MARKER);
    let mut writes: Vec<KvWrite> =
        is_marked.then_some(KvWrite::Meanwhile(meanwhile)).into_iter().collect();
    for version in live.current + 1..=secret.current {
        let is_expiring = secret.version(Some(version)).is_some_and(|of| of.is_expiring);
        let after = if is_expiring { secret.keeping.delete_version_after } else { 0 };
        if std::mem::replace(&mut meanwhile.delete_version_after, after) != after {
            writes.push(KvWrite::Meanwhile(meanwhile));
        }
        writes.push(KvWrite::Data { version, after: version - 1 });
    }
    let is_touched = writes.iter().any(|write| matches!(write, KvWrite::Meanwhile(_)));
    writes
        .extend(those(KvVersionState::Deleted).filter(|all| !all.is_empty()).map(KvWrite::Delete));
    writes.extend(
        those(KvVersionState::Destroyed).filter(|all| !all.is_empty()).map(KvWrite::Destroy),
    );
    match secret.keeping != KvSettings::default() || !secret.custom_metadata.is_empty() {
        true => writes.push(KvWrite::Metadata),
        false => writes.extend(is_touched.then_some(KvWrite::Finish)),
    }
    writes
}

#[cfg(test)]
mod model_tests;

#[cfg(test)]
mod tests {
    use super::*;

    fn data(text: &str) -> Option<Box<RawValue>> {
        Some(RawValue::from_string(format!("{{\"k\":{text}}}")).unwrap())
    }

    fn secret(states: &[KvVersionState]) -> KvSecret {
        let version = |(number, state): (u64, &KvVersionState)| KvSecretVersion {
            number,
            created_ms: None,
            state: *state,
            is_expiring: false,
            data: data(&number.to_string()).filter(|_| *state != KvVersionState::Destroyed),
        };
        let versions: Vec<KvSecretVersion> = (2..).zip(states).map(version).collect();
        KvSecret {
            kv_version: 2,
            current: states.len() as u64 + 1,
            versions,
            ..KvSecret::default()
        }
    }

    #[test]
    fn vault_an_equal_value_with_another_expiry_is_written_again() {
        let settings =
            |delete_version_after| KvSettings { delete_version_after, ..KvSettings::default() };
        let mut secret = KvSecret { keeping: settings(1000), ..secret(&[KvVersionState::There]) };
        secret.versions[0].is_expiring = true;
        for (seconds, is_written) in [(10, true), (1000, false), (2000, true)] {
            let live = LiveKvSecret {
                current: 3,
                data: data("2"),
                keeping: Some(settings(seconds)),
                is_expiring: true,
                ..LiveKvSecret::default()
            };
            let writes =
                decide(("secret/a", &secret), None, &live, true, ConflictPolicy::Overwrite).writes;
            assert_eq!(writes.contains(&KvWrite::Data { version: 2, after: 3 }), is_written);
        }
    }

    #[test]
    fn vault_secrets_are_written_with_check_and_set() {
        use KvVersionState::{Deleted, Destroyed, There};
        use RestoreAction::{Conflict, Create, Overwrite, Refused, Skip, Unchanged};
        let live = |current, text: &str| LiveKvSecret {
            current,
            data: Some(text).filter(|text| !text.is_empty()).and_then(data),
            ..LiveKvSecret::default()
        };
        let write = |version, after| KvWrite::Data { version, after };
        let room =
            |max_versions| KvWrite::Meanwhile(KvSettings { max_versions, ..KvSettings::default() });
        let replayed = vec![
            room(2),
            write(1, 0),
            write(2, 1),
            write(3, 2),
            KvWrite::Delete(vec![2]),
            KvWrite::Destroy(vec![1]),
            KvWrite::Finish,
        ];
        let marked = |current, text| LiveKvSecret {
            custom_metadata: [(REPLAY_MARKER.to_owned(), String::new())].into(),
            ..live(current, text)
        };
        let resumed = [&replayed[..1], &replayed[3..]].concat();
        for (states, version, live, policy, action, writes) in [
            ([Deleted, There], None, marked(2, "2"), ConflictPolicy::Fail, Create, resumed),
            ([Deleted, There], None, marked(2, "9"), ConflictPolicy::Fail, Conflict, vec![]),
            ([Deleted, There], None, live(2, "2"), ConflictPolicy::Fail, Conflict, vec![]),
            ([Deleted, There], None, live(0, ""), ConflictPolicy::Fail, Create, replayed),
            ([Deleted, There], None, live(7, ""), ConflictPolicy::Fail, Create, vec![write(3, 7)]),
            ([Deleted, There], None, live(7, "3"), ConflictPolicy::Fail, Unchanged, vec![]),
            ([Deleted, There], None, live(7, "3.0"), ConflictPolicy::Fail, Conflict, vec![]),
            (
                [Deleted, There],
                None,
                LiveKvSecret { is_rounded: true, ..live(7, "3.0") },
                ConflictPolicy::Fail,
                Unchanged,
                vec![],
            ),
            ([Deleted, There], None, live(7, "9"), ConflictPolicy::Skip, Skip, vec![]),
            (
                [Deleted, There],
                None,
                live(7, "9"),
                ConflictPolicy::Overwrite,
                Overwrite,
                vec![write(3, 7)],
            ),
            (
                [Deleted, There],
                Some(2),
                live(0, ""),
                ConflictPolicy::Fail,
                Create,
                vec![write(2, 0)],
            ),
            ([There, Deleted], None, live(0, ""), ConflictPolicy::Overwrite, Skip, vec![]),
            ([Destroyed, There], Some(2), live(0, ""), ConflictPolicy::Fail, Refused, vec![]),
            ([There, There], Some(1), live(0, ""), ConflictPolicy::Fail, Refused, vec![]),
        ] {
            let decision = decide(("secret/a", &secret(&states)), version, &live, true, policy);
            assert_eq!(
                (decision.line.action, decision.writes),
                (action, writes),
                "{states:?} {version:?}"
            );
        }
    }
}
