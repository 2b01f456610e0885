//! Applies the decisions for random histories of a secret to a model of Vault's KV version 2 engine.

use std::collections::BTreeSet;

use backup::restore::{ConflictPolicy, RestoreAction};
use fastrand::Rng;
use serde_json::value::RawValue;
use vault_format::vault::KvVersionState::{self, Deleted, Destroyed, There};
use vault_format::vault::{KvSecret, KvSecretVersion, KvSettings};

use super::{KvWrite, LiveKvSecret, SecretRestoreDecision, decide, prepare};
use crate::records::REPLAY_MARKER;

/// An engine with one path.
#[derive(Clone, Default)]
struct Engine {
    config: KvSettings,
    secret: Option<KvSecret>,
    clock: u64,
}

fn text(version: &KvSecretVersion) -> Option<&str> {
    version.data.as_deref().map(RawValue::get)
}

fn random_settings(random: &mut Rng) -> KvSettings {
    let delete_version_after = if random.u8(..5) == 0 { 3600 } else { 0 };
    KvSettings { max_versions: random.u32(..4), delete_version_after, ..KvSettings::default() }
}

impl Engine {
    fn entry(&mut self) -> &mut KvSecret {
        self.secret.get_or_insert_with(|| KvSecret { kv_version: 2, ..KvSecret::default() })
    }

    fn versions(&self) -> &[KvSecretVersion] {
        self.secret.as_ref().map_or(&[][..], |it| &it.versions[..])
    }

    fn expires(&self) -> bool {
        let own = self.secret.as_ref().map_or(0, |it| it.keeping.delete_version_after);
        own != 0 || self.config.delete_version_after != 0
    }

    fn put(&mut self, data: &str) {
        self.clock += 1;
        let (created_ms, is_expiring, limit) =
            (Some(self.clock), self.expires(), self.config.max_versions);
        let (secret, data) = (self.entry(), RawValue::from_string(data.to_owned()).ok());
        let number = secret.current + 1;
        secret.current = number;
        secret.versions.push(KvSecretVersion {
            number,
            created_ms,
            state: There,
            is_expiring,
            data,
        });
        let limit = Some(limit.max(secret.keeping.max_versions)).filter(|it| *it > 0).unwrap_or(10);
        secret.versions.retain(|it| it.number + u64::from(limit) > number);
    }

    fn mark(&mut self, numbers: &[u64], state: KvVersionState) {
        let is_expiring = state == There && self.expires();
        let versions = self.secret.iter_mut().flat_map(|it| &mut it.versions);
        for version in versions.filter(|it| numbers.contains(&it.number) && it.state != Destroyed) {
            (version.state, version.is_expiring) = (state, is_expiring);
            version.data = version.data.take().filter(|_| state != Destroyed);
        }
    }

    fn use_randomly(&mut self, random: &mut Rng) {
        for _ in 0..random.u8(..8) {
            let current = self.secret.as_ref().map_or(0, |it| it.current);
            match random.u8(..12) {
                0 | 1 => self.mark(&[current], Deleted),
                2 => self.mark(&[random.u64(..=current)], Deleted),
                3 => self.mark(&[random.u64(..=current)], Destroyed),
                4 => self.secret = None,
                5 => self.entry().keeping = random_settings(random),
                6 => self.config = random_settings(random),
                _ => self.put(&format!(r#"{{"k":{}}}"#, random.u8(..4))),
            }
        }
    }

    fn read(&self) -> LiveKvSecret {
        let secret = self.secret.clone().unwrap_or_default();
        let readable = secret.version(None).filter(|it| it.state == There);
        let bare = |it: &KvSecretVersion| KvSecretVersion { data: None, ..it.clone() };
        LiveKvSecret {
            current: secret.current,
            data: readable.and_then(|it| it.data.clone()),
            is_expiring: readable.is_some_and(|it| it.is_expiring),
            may_undelete: readable.is_none() && secret.current > 0,
            versions: secret.versions.iter().map(bare).collect(),
            keeping: self.secret.as_ref().map(|it| it.keeping),
            engine: Some(self.config),
            custom_metadata: secret.custom_metadata.clone(),
            ..LiveKvSecret::default()
        }
    }

    fn plan(&self, backup: &KvSecret) -> SecretRestoreDecision {
        decide(("secret/a", backup), None, &self.read(), true, ConflictPolicy::Overwrite)
    }

    fn apply(&mut self, backup: &KvSecret, write: &KvWrite) {
        match write {
            KvWrite::Data { version, after } => {
                assert_eq!(self.entry().current, *after, "check-and-set");
                self.put(backup.version(Some(*version)).and_then(text).unwrap_or("{}"));
            }
            KvWrite::Delete(numbers) => self.mark(numbers, Deleted),
            KvWrite::Destroy(numbers) => self.mark(numbers, Destroyed),
            KvWrite::Undelete(number) => self.mark(&[*number], There),
            KvWrite::Meanwhile(settings) => {
                self.entry().keeping = *settings;
                self.entry().custom_metadata = [(REPLAY_MARKER.to_owned(), String::new())].into();
            }
            KvWrite::Metadata | KvWrite::Finish => {
                self.entry().keeping = backup.keeping;
                self.entry().custom_metadata.clone_from(&backup.custom_metadata);
            }
        }
    }
}

#[test]
fn vault_kv_restores_write_the_value_and_lose_nothing_unnamed() {
    let mut reasons = BTreeSet::new();
    for seed in 0..5000 {
        let (mut random, mut engine) = (Rng::with_seed(seed), Engine::default());
        engine.use_randomly(&mut random);
        let Some(mut backup) = engine.secret.clone() else { continue };
        prepare(&mut backup, engine.config, random.bool());
        let Some(wanted) = backup.version(None).filter(|it| it.state == There) else { continue };
        engine.use_randomly(&mut random);
        let (before, decision) = (engine.clone(), engine.plan(&backup));
        reasons.insert(decision.line.reason.clone());
        if decision.line.action == RestoreAction::Refused {
            let has_deleted = before.versions().iter().any(|it| it.state == Deleted);
            assert!(decision.writes.is_empty() && (before.expires() || has_deleted), "seed {seed}");
            continue;
        }
        for write in &decision.writes {
            engine.apply(&backup, write);
            let now = engine.entry().keeping;
            let is_lasting = |old: &KvSecret| [old.keeping, backup.keeping].contains(&now);
            assert!(before.secret.iter().all(is_lasting), "seed {seed}: temporary settings");
        }

        let (old, live) = (before.read(), engine.read());
        assert_eq!(live.data.as_deref().map(RawValue::get), text(wanted), "seed {seed}");
        assert!(wanted.is_expiring || !live.is_expiring, "seed {seed}: the value expires");
        assert!(
            !decision.has_metadata || live.metadata_differences(&backup).is_empty(),
            "seed {seed}"
        );
        if before.secret.is_none() {
            for version in backup.versions.iter().filter(|it| it.data.is_some()) {
                let own = engine.versions().iter().find(|it| it.number == version.number);
                let own = own.map(|it| (it.state, text(it)));
                assert_eq!(own, Some((version.state, text(version))), "seed {seed}");
            }
        } else {
            let is_same =
                |it: &KvSecretVersion| it.state == Deleted && it.created_ms == wanted.created_ms;
            let added = u64::from(!before.versions().last().is_some_and(is_same));
            assert!(live.current <= old.current + added, "seed {seed}: too many versions");
        }
        let is_gone = |it: &&KvSecretVersion| {
            it.data.is_some() && engine.versions().iter().all(|own| own.number != it.number)
        };
        let gone = Vec::from_iter(before.versions().iter().filter(is_gone));
        let named = decision.dropped.iter().map(|it| it.number);
        assert!(named.eq(gone.iter().map(|it| it.number)), "seed {seed}: dropped versions");
        for version in gone.into_iter().filter(|it| it.state == Deleted) {
            assert_eq!(
                old.copy_in(&backup, version.number).and_then(text),
                text(version),
                "seed {seed}"
            );
        }
        if decision.has_metadata {
            assert_eq!(engine.plan(&backup).line.action, RestoreAction::Unchanged, "seed {seed}");
        }
    }
    for reason in ["undeleted", "with its versions", "differs", "would delete", "cannot be saved"] {
        assert!(reasons.iter().any(|it| it.contains(reason)), "no case is {reason}");
    }
}
