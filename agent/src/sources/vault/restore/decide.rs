//! What is done with one secret, from what the point has of it and what Vault has now. Pure.

use std::collections::BTreeMap;

use agent_archive::vault::{Keeping, Secret, State, field_changes, is_same};
use serde_json::value::RawValue;

use crate::archives::Line;
use crate::restore::{Action, LeftOut, Policy};

/// A secret that is gone gets its versions back under their numbers, if that takes no more writes than these.
const REPLAYED_MAX: u64 = 256;

/// A secret as Vault has it now.
#[derive(Clone, Default)]
pub(super) struct Live {
    /// The number that the next write has to name; 0 where there never was one, or the engine keeps none.
    pub(super) current: u64,
    /// None where it is not there, or its newest version is deleted.
    pub(super) data: Option<Box<RawValue>>,
    pub(super) custom_metadata: BTreeMap<String, String>,
}

impl Live {
    pub(super) fn has(&self, data: Option<&RawValue>) -> bool {
        match (self.data.as_deref(), data) {
            (Some(one), Some(other)) => is_same(one, other),
            (one, other) => one.is_none() && other.is_none(),
        }
    }
}

/// One call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Write {
    /// The value of this version of the point, or an empty one where it has none, on top of that version of Vault.
    Data {
        version: u64,
        after: u64,
    },
    Delete(Vec<u64>),
    Destroy(Vec<u64>),
    CustomMetadata,
    /// That, and how the secret keeps its versions.
    Settings,
}

pub(super) struct Decision {
    pub(super) line: Line,
    pub(super) writes: Vec<Write>,
    /// Whether the custom metadata is to be as the point has it.
    pub(super) has_metadata: bool,
}

/// `version`: the one that was asked for. `is_versioned`: whether the engine that it goes to keeps versions.
pub(super) fn decide(
    (path, secret): (&str, &Secret),
    version: Option<u64>,
    live: &Live,
    is_versioned: bool,
    policy: Policy,
) -> Decision {
    let has_metadata = is_versioned && secret.kv_version == 2 && version.is_none();
    let only = |action, reason: &str| Decision {
        line: Line::new(path, "secret", action, reason),
        writes: Vec::new(),
        has_metadata,
    };
    let left_out = |reason: &str| {
        let mut decision = only(Action::Skip, reason);
        decision.line.left_out = Some(LeftOut::Unnamed);
        decision
    };
    let wanted = match (secret.version(version), version) {
        (_, Some(_)) if secret.kv_version == 1 => {
            return only(
                Action::Refused,
                "its engine keeps no versions: leave --secret-version out",
            );
        }
        (Some(wanted), Some(_)) if wanted.data.is_some() => wanted,
        (_, Some(number)) => {
            let has = secret.versions_text();
            return only(
                Action::Refused,
                &format!("the point has no value of version {number}, it has {has}"),
            );
        }
        (Some(wanted), None) if wanted.state == State::There => wanted,
        (None, None) => return left_out("it has no versions"),
        (Some(wanted), None) => {
            let last = secret.versions.iter().rev().find(|version| version.data.is_some());
            let way = last.map(|last| format!("; --secret-version {} brings it back", last.number));
            return left_out(&format!(
                "it was {} by then{}",
                wanted.state.as_str(),
                way.unwrap_or_default()
            ));
        }
    };
    let data = wanted.data.as_deref();
    let is_other_metadata = has_metadata && live.custom_metadata != secret.custom_metadata;
    let mut writes = Vec::new();
    if !live.has(data) {
        writes.push(Write::Data { version: wanted.number, after: live.current });
    }
    writes.extend(is_other_metadata.then_some(Write::CustomMetadata));
    let mut decision = match (&live.data, live.current) {
        _ if writes.is_empty() => only(Action::Unchanged, "as in the point"),
        (None, 0) if has_metadata && secret.current <= REPLAYED_MAX => {
            writes = replay(secret);
            only(Action::Create, "not there; with its versions")
        }
        (None, 0) => only(Action::Create, "not there"),
        (None, _) => only(Action::Create, "its newest version is deleted"),
        (Some(now), _) => {
            let mut decision = only(Line::by_policy(policy), "differs");
            let fields = field_changes(Some(now), data, false).into_iter();
            decision.line.changes =
                fields.map(|of| format!("{} {}", of.field, of.change)).collect();
            decision.line.changes.extend(is_other_metadata.then(|| "custom metadata".to_owned()));
            decision
        }
    };
    decision.line.bytes = data.map_or(0, |data| data.get().len() as u64);
    decision.writes = if decision.line.action.writes() { writes } else { Vec::new() };
    decision
}

/// Every version under its number. The newest is there before anything needs other rights than to write it.
fn replay(secret: &Secret) -> Vec<Write> {
    let numbers = || 1..=secret.current;
    let state =
        |number| secret.version(Some(number)).map_or(State::Destroyed, |version| version.state);
    let those = |wanted| Some(numbers().filter(|n| state(*n) == wanted).collect::<Vec<_>>());
    let has_settings = secret.keeping != Keeping::default();
    let mut writes: Vec<Write> = has_settings.then_some(Write::Settings).into_iter().collect();
    writes.extend(numbers().map(|version| Write::Data { version, after: version - 1 }));
    writes.extend(those(State::Deleted).filter(|all| !all.is_empty()).map(Write::Delete));
    writes.extend(those(State::Destroyed).filter(|all| !all.is_empty()).map(Write::Destroy));
    writes.extend(
        (!has_settings && !secret.custom_metadata.is_empty()).then_some(Write::CustomMetadata),
    );
    writes
}

#[cfg(test)]
mod tests {
    use agent_archive::vault::Version;

    use super::*;

    fn data(text: &str) -> Option<Box<RawValue>> {
        Some(RawValue::from_string(format!("{{\"k\":{text}}}")).unwrap())
    }

    fn secret(states: &[State]) -> Secret {
        let version = |(number, state): (u64, &State)| Version {
            number,
            created_ms: None,
            state: *state,
            data: data(&number.to_string()).filter(|_| *state != State::Destroyed),
        };
        let versions: Vec<Version> = (2..).zip(states).map(version).collect();
        Secret { kv_version: 2, current: states.len() as u64 + 1, versions, ..Secret::default() }
    }

    #[test]
    fn vault_secrets_are_written_on_top_of_the_version_that_was_seen() {
        use Action::{Conflict, Create, Overwrite, Refused, Skip, Unchanged};
        use State::{Deleted, Destroyed, There};
        let live = |current, text: &str| Live {
            current,
            data: Some(text).filter(|text| !text.is_empty()).and_then(data),
            ..Live::default()
        };
        let write = |version, after| Write::Data { version, after };
        let replayed = vec![
            write(1, 0),
            write(2, 1),
            write(3, 2),
            Write::Delete(vec![2]),
            Write::Destroy(vec![1]),
        ];
        for (states, version, live, policy, action, writes) in [
            ([Deleted, There], None, live(0, ""), Policy::Fail, Create, replayed),
            ([Deleted, There], None, live(7, ""), Policy::Fail, Create, vec![write(3, 7)]),
            ([Deleted, There], None, live(7, "3"), Policy::Fail, Unchanged, vec![]),
            ([Deleted, There], None, live(7, "3.0"), Policy::Fail, Conflict, vec![]),
            ([Deleted, There], None, live(7, "9"), Policy::Skip, Skip, vec![]),
            ([Deleted, There], None, live(7, "9"), Policy::Overwrite, Overwrite, vec![write(3, 7)]),
            ([Deleted, There], Some(2), live(0, ""), Policy::Fail, Create, vec![write(2, 0)]),
            ([There, Deleted], None, live(0, ""), Policy::Overwrite, Skip, vec![]),
            ([Destroyed, There], Some(2), live(0, ""), Policy::Fail, Refused, vec![]),
            ([There, There], Some(1), live(0, ""), Policy::Fail, Refused, vec![]),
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
