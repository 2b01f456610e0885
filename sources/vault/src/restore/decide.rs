//! Decides how to restore one Vault secret by comparing its backed-up and live state. Performs no
//! I/O.

use std::collections::BTreeMap;

use backup::restore::{ConflictPolicy, OmissionReason, RestoreAction};
use serde_json::Value;
use serde_json::value::RawValue;
use source_http::ServerPlanEntry;
use vault_format::vault::{KvSecret, KvSettings, KvVersionState, field_changes, is_same};

use crate::records::REPLAY_MARKER;

/// A missing secret is restored with its original version numbers if it has at most this many
/// versions.
const REPLAYED_MAX: u64 = 256;

/// The number of versions that Vault keeps if neither the secret nor its engine has a limit.
const DEFAULT_MAX_VERSIONS: u32 = 10;

/// The reason for restoring a value without its metadata.
pub(super) const KEEPS_METADATA: &str = "the latest version is deleted; the newer metadata is kept";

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
    /// The number of versions that the metadata lists.
    pub(super) versions: u64,
    /// The engine's `max_versions`, if it is known.
    pub(super) engine_max_versions: Option<u32>,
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

    /// Returns whether a replay of `secret` was interrupted, and no value was written since.
    fn is_partial_replay_of(&self, secret: &KvSecret) -> bool {
        let empty = RawValue::from_string("{}".to_owned()).unwrap_or_default();
        let written = secret.version(Some(self.current)).and_then(|of| of.data.as_deref());
        self.custom_metadata.contains_key(REPLAY_MARKER)
            && self.current <= secret.current
            && self.has_data(written.or(Some(&empty)))
    }

    /// Returns whether Vault will delete the value, although it would have kept the backed-up one.
    pub(super) fn expires_unlike(&self, secret: &KvSecret, version: Option<u64>) -> bool {
        self.is_expiring && secret.version(version).is_some_and(|it| !it.is_expiring)
    }

    /// Returns whether the value expires, and the live settings give it less time than `settings`.
    fn expires_sooner_than(&self, settings: KvSettings) -> bool {
        let now = self.keeping.map_or(0, |it| it.delete_version_after);
        self.is_expiring && now != 0 && !(1..=now).contains(&settings.delete_version_after)
    }

    /// Returns the number of versions that Vault is certain to keep with these settings.
    fn version_limit(&self, settings: KvSettings) -> u32 {
        match settings.max_versions.max(self.engine_max_versions.unwrap_or(1)) {
            0 => DEFAULT_MAX_VERSIONS,
            limit => limit,
        }
    }

    /// Returns whether `settings` would drop versions that the live settings keep.
    pub(super) fn loses_versions_with(&self, settings: KvSettings) -> bool {
        let limit = self.version_limit(settings);
        self.versions >= u64::from(limit)
            && self.keeping.is_some_and(|now| limit < self.version_limit(now))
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
    /// Sets only the retention settings, if the token is allowed to.
    Settings(KvSettings),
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
    let mut other_metadata =
        if has_metadata { live.metadata_differences(secret) } else { Vec::new() };
    // No conflict, safety file or undo covers the metadata of a deleted value, so it stays.
    let keeps_metadata =
        live.data.is_none() && live.current > 0 && !live.is_damaged && !other_metadata.is_empty();
    let mut writes = Vec::new();
    let has_settings = is_versioned && secret.kv_version == 2;
    let has_new_expiry = has_settings
        && live.data.is_some()
        && (live.expires_unlike(secret, version)
            || has_metadata && live.expires_sooner_than(secret.keeping));
    if !live.has_data(data) || has_new_expiry {
        writes.push(KvWrite::Data { version: wanted.number, after: live.current });
        // The live settings must neither give the new version an expiry, nor make it displace others.
        if let Some(now) = live.keeping.filter(|_| has_settings) {
            let delete_version_after =
                if wanted.is_expiring { secret.keeping.delete_version_after } else { 0 };
            let limit = live.version_limit(now);
            if now.delete_version_after != delete_version_after || live.versions >= u64::from(limit)
            {
                // These settings stay if the restore is killed, so they never keep fewer versions.
                let needed = u32::try_from(live.current + 1).unwrap_or(u32::MAX);
                let max_versions = needed.max(limit).max(DEFAULT_MAX_VERSIONS);
                writes.insert(
                    0,
                    KvWrite::Settings(KvSettings { max_versions, delete_version_after, ..now }),
                );
                writes.extend(
                    (keeps_metadata || other_metadata.is_empty()).then_some(KvWrite::Settings(now)),
                );
            }
        }
    }
    writes.extend(other_metadata.first().filter(|_| !keeps_metadata).map(|_| KvWrite::Metadata));
    other_metadata.extend(has_new_expiry.then(|| "deletion time".to_owned()));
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
        (None, _) if keeps_metadata => SecretRestoreDecision {
            has_metadata: false,
            ..only(RestoreAction::Create, KEEPS_METADATA)
        },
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

/// Returns `later` as it was before its last readable version was deleted, if that version is newer
/// than the value of `secret`.
pub(super) fn with_last_value(secret: &KvSecret, mut later: KvSecret) -> Option<KvSecret> {
    let own = secret.version(None)?;
    let index = later.versions.iter().rposition(|version| version.data.is_some())?;
    later.versions.truncate(index + 1);
    let last = later.versions.last_mut().filter(|last| last.created_ms > own.created_ms)?;
    last.state = KvVersionState::There;
    last.is_expiring = own.is_expiring || later.keeping.delete_version_after != 0;
    let current = last.number;
    Some(KvSecret { current, mount: secret.mount.clone(), ..later })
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
    fn vault_no_version_limit_drops_history_during_a_write() {
        let secret = secret(&[KvVersionState::There]);
        let settings = |max_versions| KvSettings { max_versions, ..KvSettings::default() };
        // The limits of the secret and its engine, and whether the backup's limit is lower and reached.
        for (own, engine_max_versions, versions, is_raised, is_lowered) in [
            (0, Some(0), 9, false, false),
            (0, Some(0), 10, true, false),
            (0, Some(1), 5, true, false),
            (0, None, 5, true, false),
            (1, Some(0), 5, true, false),
            (50, Some(0), 9, false, false),
            (50, Some(0), 20, false, true),
            (50, Some(100), 20, false, false),
        ] {
            let live = LiveKvSecret {
                current: 20,
                data: data("9"),
                keeping: Some(settings(own)),
                versions,
                engine_max_versions,
                ..LiveKvSecret::default()
            };
            let case = (own, engine_max_versions, versions);
            let writes =
                decide(("secret/a", &secret), None, &live, true, ConflictPolicy::Overwrite).writes;
            assert_eq!(writes[0] == KvWrite::Settings(settings(21)), is_raised, "{case:?}");
            assert_eq!(live.loses_versions_with(secret.keeping), is_lowered, "{case:?}");
        }
    }

    #[test]
    fn vault_an_equal_value_that_expires_sooner_is_written_again() {
        let settings =
            |delete_version_after| KvSettings { delete_version_after, ..KvSettings::default() };
        let mut secret = KvSecret { keeping: settings(1000), ..secret(&[KvVersionState::There]) };
        secret.versions[0].is_expiring = true;
        for (seconds, is_written) in [(10, true), (1000, false), (2000, false)] {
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
