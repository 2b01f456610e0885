//! Decides how to restore one Vault secret by comparing its backed-up and live state. Performs no
//! I/O.

use std::collections::BTreeMap;

use backup::restore::{ConflictPolicy, OmissionReason, RestoreAction};
use serde_json::Value;
use serde_json::value::RawValue;
use source_http::ServerPlanEntry;
use vault_format::vault::{KvSecret, KvSettings, KvVersionState, field_changes, is_same};

/// A missing secret is restored with its original version numbers if it has at most this many
/// versions.
const REPLAYED_MAX: u64 = 256;

/// Custom metadata key that marks a secret while its versions are replayed.
pub(super) const REPLAY_MARKER: &str = "strongroom-restore-incomplete";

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
    /// Whether the engine returns every number as the nearest float, regardless of the stored
    /// value.
    pub(super) is_rounded: bool,
    /// Whether Vault cannot decrypt the stored value. `data` is then `None`.
    pub(super) is_damaged: bool,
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

    /// Returns whether a replay of `secret` was interrupted, and no value was written since.
    fn is_partial_replay_of(&self, secret: &KvSecret) -> bool {
        let empty = RawValue::from_string("{}".to_owned()).unwrap_or_default();
        let written = secret.version(Some(self.current)).and_then(|of| of.data.as_deref());
        self.custom_metadata.contains_key(REPLAY_MARKER)
            && self.current <= secret.current
            && self.has_data(written.or(Some(&empty)))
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
    /// Sets temporary retention settings and [`REPLAY_MARKER`] while the versions are written, if
    /// the token is allowed to.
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
    let data = wanted.data.as_deref();
    let other_metadata = if has_metadata { live.metadata_differences(secret) } else { Vec::new() };
    let mut writes = Vec::new();
    if !live.has_data(data) {
        writes.push(KvWrite::Data { version: wanted.number, after: live.current });
    }
    writes.extend(other_metadata.first().map(|_| KvWrite::Metadata));
    let mut decision = match (&live.data, live.current) {
        _ if writes.is_empty() => only(RestoreAction::Unchanged, "matches the backup"),
        (data, current)
            if has_metadata
                && secret.current <= REPLAYED_MAX
                && (current == 0 && data.is_none() || live.is_partial_replay_of(secret)) =>
        {
            writes = replay(secret, live);
            let reason = match current {
                0 => "missing; restored with its versions",
                _ => "an interrupted restore is resumed",
            };
            let oldest = secret.versions.iter().find(|of| of.data.is_some()).map(|of| of.number);
            SecretRestoreDecision { oldest, ..only(RestoreAction::Create, reason) }
        }
        (None, _) if live.is_damaged => only(RestoreAction::Create, "damaged in Vault"),
        (None, 0) => only(RestoreAction::Create, "missing"),
        (None, _) => only(RestoreAction::Create, "the latest version is deleted"),
        (Some(_), _) => {
            let (mut decision, [now, wanted]) =
                (only(ServerPlanEntry::by_policy(policy), "differs"), live.comparable_data(data));
            let fields = field_changes(now.as_deref(), wanted.as_deref(), false).into_iter();
            let fields = fields.map(|of| format!("{} {}", of.field, of.change));
            decision.line.changes = fields.chain(other_metadata).collect();
            decision
        }
    };
    decision.line.bytes = data.map_or(0, |data| data.get().len() as u64);
    decision.writes = if decision.line.action.writes() { writes } else { Vec::new() };
    decision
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
mod tests {
    use vault_format::vault::KvSecretVersion;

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
