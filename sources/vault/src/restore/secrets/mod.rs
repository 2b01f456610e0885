//! Restores selected secrets and configuration items into a running Vault. They are decrypted
//! locally from the snapshot and written through the API. Secrets use check-and-set against the
//! version seen during planning.

mod plan;
mod selection;

use std::collections::BTreeMap;

use backup::restore::{
    FailureReason, ItemDifference, ItemOutcome, ItemReport, JournalRecord, PlannedItemView,
    RestoreAction, RestoreRun, RestoreStep, ReviewedState, SafetyCopy, SafetyFile, TargetReport,
    TargetRestore, WriteLog, WriteResult,
};
use futures::future::LocalBoxFuture;
use futures::stream::{self, StreamExt, TryStreamExt};
use serde_json::value::RawValue;
use source_http::{
    BackedUpSource, KEYS, ServerError, ServerPlanEntry, SnapshotSource, WriteFailure,
};
use vault_format::vault::{
    ConfigItem, KvSecret, KvSecretVersion, KvSettings, KvVersionState, VaultMount,
};
use zeroize::Zeroizing;

pub(super) use self::plan::plan;
use self::selection::SelectedSecrets;
use super::config_items::{self, PlannedConfigItem};
use super::connection::{OTHER_NODES, VaultConnection};
use super::decide::{KvWrite, LiveKvSecret, REMOVE_EXPIRY, SecretRestoreDecision};
use super::kv::{KvClient, KvSecretLocation, KvWriteError, is_damaged};
use super::{KIND, list};
use crate::records;

/// File that a safety file contains instead of a snapshot.
pub(super) const FILE: &str = "secrets.json";
const CALLS_AT_ONCE: usize = 8;

struct PlannedSecret {
    secret: KvSecret,
    place: KvSecretLocation,
    live: LiveKvSecret,
    decision: SecretRestoreDecision,
    /// Whether the backup lists a later version, which was destroyed.
    has_lost_version: bool,
    failure: Option<WriteFailure>,
}

pub(super) struct VaultSecretsRestore<'p> {
    source: BackedUpSource<'p>,
    connection: VaultConnection,
    kv: KvClient,
    version: Option<u64>,
    cluster_id: String,
    /// Whether the target is the Vault that was backed up.
    is_own: bool,
    /// Whether the target has the backup's cluster ID, but another address and other nodes.
    is_copy: bool,
    mounts: Vec<VaultMount>,
    /// Plan lines for mounts to create and mounts that cannot be restored individually, each with
    /// the error if creation failed.
    lines: Vec<(ServerPlanEntry, Option<WriteFailure>)>,
    secrets: Vec<PlannedSecret>,
    config_items: Vec<PlannedConfigItem>,
    warning: Option<String>,
    unsearched: Option<String>,
}

impl PlannedSecret {
    /// Returns the path, and a secret with one version and the live metadata.
    fn with_data(&self, data: Option<Box<RawValue>>) -> (String, KvSecret) {
        let number = self.live.current.max(1);
        let state = if data.is_some() { KvVersionState::There } else { KvVersionState::Deleted };
        let is_expiring = self.live.is_expiring;
        let version = KvSecretVersion { number, created_ms: None, state, is_expiring, data };
        let secret = KvSecret {
            mount: self.secret.mount.clone(),
            kv_version: if self.place.is_versioned { 2 } else { 1 },
            current: number,
            versions: vec![version],
            custom_metadata: self.live.custom_metadata.clone(),
            keeping: self.live.keeping.unwrap_or(match self.live.current {
                0 => KvSettings::default(),
                _ => self.secret.keeping,
            }),
            ..KvSecret::default()
        };
        (self.decision.line.path.clone(), secret)
    }
}

impl VaultSecretsRestore<'_> {
    /// Returns the content of a safety file with these items.
    fn safety_source(
        &self,
        secrets: BTreeMap<String, KvSecret>,
        config_items: BTreeMap<String, ConfigItem>,
    ) -> SnapshotSource {
        let about = "secrets of Vault that a restore overwrote".to_owned();
        let mut taken =
            SnapshotSource::new(SafetyFile::SOURCE, &self.connection.origin(None), about);
        for (path, secret) in &secrets {
            taken.add_record(path.as_str(), records::secret_record(secret));
        }
        for (path, item) in &config_items {
            taken.add_record(path.as_str(), records::config_item_record(item));
        }
        let (cluster_id, mounts) = (Some(self.cluster_id.clone()), self.mounts.clone());
        let kept =
            SelectedSecrets { cluster_id, mounts, secrets, config_items, ..Default::default() };
        taken.add_key(FILE, serde_json::to_vec(&kept).unwrap_or_default().into());
        if self.is_own {
            taken.add_key(KEYS, self.connection.backup_keys.bytes());
        }
        taken
    }

    fn all_lines(&self) -> impl Iterator<Item = &ServerPlanEntry> {
        self.lines
            .iter()
            .map(|(line, _)| line)
            .chain(self.secrets.iter().map(|one| &one.decision.line))
            .chain(self.config_items.iter().map(|one| &one.line))
    }

    /// Returns the live secret with the versions that the restore drops, for the safety file.
    async fn replaced(&self, one: &PlannedSecret) -> Result<(String, KvSecret), ServerError> {
        let (path, mut saved) = one.with_data(one.live.data.clone());
        for version in one.decision.dropped.iter().rev() {
            let live = match self.kv.version(&one.place, version.number).await {
                Err(error) if is_damaged(&error) => None,
                read => read?.flatten(),
            };
            let data = live.or_else(|| one.live.copy_in(&one.secret, version.number)?.data.clone());
            match version.number == saved.current {
                true => saved.versions[0].data = data.or_else(|| one.live.data.clone()),
                false => saved.versions.insert(0, KvSecretVersion { data, ..version.clone() }),
            }
        }
        Ok((path, saved))
    }

    async fn write(&self, one: &PlannedSecret, log: &WriteLog) -> Result<(), WriteFailure> {
        let PlannedSecret { secret, place, live, decision, .. } = one;
        let mut mounts = self.lines.iter().filter(|(line, _)| line.path == secret.mount);
        if mounts.any(|(_, failure)| failure.is_some()) {
            let note = format!("the mount {} could not be restored", secret.mount);
            return Err(WriteFailure { reason: FailureReason::MissingDependency, note });
        }
        // An unversioned engine has no check-and-set. Reading again just before the write narrows
        // the race window.
        if !place.is_versioned {
            let now = self.kv.read(place).await?;
            if !now.has_data(live.data.as_deref()) {
                return Err(KvWriteError::Modified.into());
            }
            // Vault reads a secret before it overwrites it.
            if now.is_damaged {
                self.kv.delete_path(&place.api_path("data")).await?;
            }
        }
        let is_replay = decision.oldest.is_some();
        let path = decision.line.path.as_bytes();
        for write in &decision.writes {
            log.begin(path);
            let result = self.kv.write(place, secret, write).await;
            match &result {
                Ok(()) => log.finish(path, WriteResult::Written),
                Err(KvWriteError::Server(error)) if !error.is_rejection() => {}
                Err(_) => log.finish(path, WriteResult::Unchanged),
            }
            match (result, write) {
                (Ok(()), _) => {}
                // A write whose response was lost may have succeeded.
                (Err(KvWriteError::Server(error)), KvWrite::Data { version, .. })
                    if is_replay
                        && secret.current > 1
                        && (*version > 1 || !error.is_forbidden()) =>
                {
                    let operation = format!(
                        "cannot write version {version} of {}, so Vault may now serve an outdated value",
                        secret.current
                    );
                    return Err(WriteFailure::from(error).during(&operation));
                }
                (Err(KvWriteError::Server(error)), KvWrite::Meanwhile(_)) => {
                    return Err(WriteFailure::from(error).during(
                        "cannot write the metadata, so the secret may be missing or outdated",
                    ));
                }
                (Err(error), _) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Returns a mount's report. A recreated mount is read back.
    async fn verify_mount(
        &self,
        (line, failure): &(ServerPlanEntry, Option<WriteFailure>),
    ) -> ItemReport {
        if let Some(failure) = failure {
            return line.report_failure(failure);
        }
        let mount = self.mounts.iter().find(|mount| mount.path == line.path);
        let Some(mount) = mount.filter(|_| line.action.writes()) else { return line.as_planned() };
        match self.kv.mount_differences(mount).await.map(|all| all.join("; ")) {
            Ok(changes) if changes.is_empty() => line.as_planned(),
            Ok(changes) => line.report_with(
                ItemOutcome::NotEqual,
                format!("Vault (-) differs from the backup (+): {changes}"),
            ),
            Err(error) => line.report_with(ItemOutcome::NotCompared, error),
        }
    }

    /// Returns a secret's report, and whether the secret was compared.
    async fn verify_secret(&self, one: &PlannedSecret) -> (ItemReport, bool) {
        let line = &one.decision.line;
        if let Some(failure) = &one.failure {
            return (line.report_failure(failure), false);
        }
        if !line.action.writes() && line.action != RestoreAction::Unchanged {
            return (line.as_planned(), false);
        }
        match self.difference(one).await {
            Ok(None) => (line.as_planned(), true),
            Ok(Some(report)) => (report, true),
            Err(error) => (line.report_with(ItemOutcome::NotCompared, error), false),
        }
    }

    /// Reports how the live secret differs from the expected result, if it does.
    async fn difference(
        &self,
        PlannedSecret { secret, place, decision, .. }: &PlannedSecret,
    ) -> Result<Option<ItemReport>, ServerError> {
        let now = self.kv.read(place).await?;
        let differs = |what: &str| decision.line.report_with(ItemOutcome::NotEqual, what);
        let other =
            if decision.has_metadata { now.metadata_differences(secret) } else { Vec::new() };
        Ok(match decision.oldest {
            _ if !now.has_data(secret.version(self.version).and_then(|of| of.data.as_deref())) => {
                Some(differs("the value differs from the backup"))
            }
            _ if !other.is_empty() => Some(differs(&format!("different {}", other.join(" and ")))),
            _ if secret.kv_version == 2 && now.expires_unlike(secret, self.version) => {
                let reason = FailureReason::Blocked.with_step(REMOVE_EXPIRY);
                Some(differs("Vault will delete the value").because(reason))
            }
            Some(oldest) if self.kv.version(place, oldest).await?.is_none() => {
                Some(differs(&format!(
                    "the latest version was restored, but version {oldest} was not, because the \
                 secrets engine keeps fewer versions"
                )))
            }
            Some(_) | None => None,
        })
    }
}

impl TargetRestore for VaultSecretsRestore<'_> {
    fn target(&self) -> &'static str {
        KIND.name
    }

    fn destination(&self) -> String {
        self.kv.server.address().to_owned()
    }

    fn planned(&self) -> Box<dyn Iterator<Item = PlannedItemView<'_>> + '_> {
        Box::new(self.all_lines().map(ServerPlanEntry::planned))
    }

    fn access_grants(&self) -> Vec<Vec<u8>> {
        // Every configuration item is a policy, role, entity or group.
        let written = self.config_items.iter().filter(|one| one.line.action.writes());
        written.map(|one| one.line.path.clone().into_bytes()).collect()
    }

    fn differences(&self) -> RestoreStep<'_, Vec<ItemDifference>> {
        Box::pin(
            async move { Ok(self.all_lines().filter_map(ServerPlanEntry::difference).collect()) },
        )
    }

    fn warnings(&self) -> Vec<String> {
        let secrets = |text: &str, applies: &dyn Fn(&PlannedSecret) -> bool| {
            let written = self.secrets.iter().filter(|one| one.decision.line.action.writes());
            let paths = written.filter(|one| applies(one)).map(|one| &one.decision.line.path);
            list(paths).map(|all| format!("these secrets {text}: {all}"))
        };
        let secrets = [
            secrets(
                "lose their oldest versions to max_versions, and the safety file keeps those",
                &|one| !one.decision.dropped.is_empty(),
            ),
            secrets(
                "may lose their oldest versions or expire, because the token cannot read their settings",
                &|one| {
                    let is_added = |it: &KvWrite| matches!(it, KvWrite::Data { after: 1.., .. });
                    one.live.current > 0
                        && !one.live.has_known_limit()
                        && one.decision.writes.iter().any(is_added)
                },
            ),
            secrets(
                "get a lower max_versions, so their next write drops their older versions",
                &|one| {
                    let dropped = |settings| one.live.dropped_with(settings).len();
                    one.decision.writes.last() == Some(&KvWrite::Metadata)
                        && dropped(one.secret.keeping)
                            > dropped(one.live.keeping.unwrap_or_default())
                },
            ),
            secrets(
                "keep their newer metadata, until you repeat the restore and overwrite it",
                &|one| {
                    let is_whole = self.version.is_none() && one.secret.kv_version == 2;
                    is_whole && one.place.is_versioned && !one.decision.has_metadata
                },
            ),
            secrets(
                "get an earlier value than their last version, which is deleted or destroyed",
                &|one| {
                    let is_deleted_later =
                        one.live.data.is_none() && one.live.current > one.secret.current;
                    self.version.is_none() && (one.has_lost_version || is_deleted_later)
                },
            ),
        ];
        self.warning
            .iter()
            .chain(&self.unsearched)
            .cloned()
            .chain(self.is_copy.then(|| OTHER_NODES.to_owned()))
            .chain(secrets.into_iter().flatten())
            .collect()
    }

    fn logs_writes(&self) -> bool {
        true
    }

    fn reviewed_state(&self) -> RestoreStep<'_, ReviewedState> {
        let mut state = ReviewedState::default();
        for PlannedSecret { live, decision, .. } in &self.secrets {
            if decision.line.action == RestoreAction::Overwrite {
                let content = (&live.data, &live.custom_metadata, live.keeping);
                let content = Zeroizing::new(serde_json::to_vec(&content).unwrap_or_default());
                state.insert(decision.line.path.as_bytes(), &content);
            }
        }
        for one in &self.config_items {
            if let Some(live) = one.overwritten() {
                let content = serde_json::to_vec(&live.fields).unwrap_or_default();
                state.insert(one.line.path.as_bytes(), &content);
            }
        }
        Box::pin(async { Ok(state) })
    }

    fn save_existing<'a>(
        &'a mut self,
        run: &'a RestoreRun<'_>,
    ) -> RestoreStep<'a, Option<SafetyCopy>> {
        Box::pin(async move {
            let replaced = self.secrets.iter().filter(|one| {
                let SecretRestoreDecision { line, dropped, .. } = &one.decision;
                line.action == RestoreAction::Overwrite
                    || line.action.writes() && !dropped.is_empty()
            });
            let secrets = stream::iter(replaced).map(|one| self.replaced(one));
            let secrets: BTreeMap<_, _> = secrets.buffered(CALLS_AT_ONCE).try_collect().await?;
            let items = self.config_items.iter();
            let items = items.filter_map(|one| Some((one.line.path.clone(), one.overwritten()?)));
            let items = BTreeMap::from_iter(items);
            if secrets.is_empty() && items.is_empty() {
                return Ok(None);
            }
            let taken = self.safety_source(secrets, items);
            self.source.write_safety_file(KIND.name, taken, &run.progress).await
        })
    }

    fn journal_plan(&self) -> RestoreStep<'_, Option<JournalRecord>> {
        let written = self.secrets.iter().filter(|one| one.decision.line.action.writes());
        let secrets = written.map(|one| match one.decision.has_metadata {
            true => (one.decision.line.path.clone(), one.secret.clone()),
            false => one.with_data(one.secret.version(self.version).and_then(|it| it.data.clone())),
        });
        let items = self.config_items.iter().filter(|one| one.line.action.writes());
        let items = items.map(|one| (one.line.path.clone(), one.item.clone()));
        let written = self.safety_source(secrets.collect(), items.collect());
        Box::pin(async { JournalRecord::of_server_items(self, written).map(Some) })
    }

    fn deletion<'a>(&'a self, path: &str) -> Option<LocalBoxFuture<'a, Result<(), String>>> {
        if let Some(one) = self.config_items.iter().find(|one| one.line.path == path) {
            return Some(Box::pin(one.delete(&self.kv)));
        }
        let one = self.secrets.iter().find(|one| one.decision.line.path == path)?;
        Some(Box::pin(async move {
            self.kv.delete(&one.place, &one.live).await.map_err(|error| error.to_string())
        }))
    }

    fn apply<'a>(&'a mut self, run: &'a RestoreRun<'_>) -> RestoreStep<'a, ()> {
        Box::pin(async move {
            if self.all_lines().any(|line| line.action.writes()) {
                self.connection.confirm_leader(&self.kv.server, &self.kv.token).await?;
            }
            for (line, failure) in self.lines.iter_mut().filter(|(line, _)| line.action.writes()) {
                for mount in self.mounts.iter().filter(|mount| mount.path == line.path) {
                    run.writes.begin(line.path.as_bytes());
                    *failure = self.kv.mount(mount).await.err().map(Into::into);
                    if failure.is_none() {
                        run.writes.finish(line.path.as_bytes(), WriteResult::Written);
                    }
                }
            }
            let write = async |one: &PlannedSecret| match one.decision.writes.is_empty() {
                true => None,
                false => self.write(one, &run.writes).await.err(),
            };
            let failures: Vec<_> =
                stream::iter(&self.secrets).map(write).buffered(CALLS_AT_ONCE).collect().await;
            self.secrets.iter_mut().zip(failures).for_each(|(one, failure)| one.failure = failure);
            config_items::apply(&self.kv, &mut self.config_items, &run.writes).await;
            Ok(())
        })
    }

    fn compare<'a>(&'a mut self, _run: &'a RestoreRun<'_>) -> RestoreStep<'a, TargetReport> {
        Box::pin(async move {
            let compared = stream::iter(&self.secrets).map(|one| self.verify_secret(one));
            let mut compared: Vec<_> = compared.buffered(CALLS_AT_ONCE).collect().await;
            compared.extend(config_items::verify(&self.kv, &self.config_items).await);
            let mounts = stream::iter(&self.lines).then(|line| self.verify_mount(line));
            let mounts: Vec<_> = mounts.collect().await;
            let written = self.secrets.iter().filter(|one| one.failure.is_none());
            let written = written.map(|one| &one.decision.line).filter(|line| line.action.writes());
            Ok(TargetReport {
                compared: compared.iter().filter(|(_, is_compared)| *is_compared).count() as u64,
                bytes_written: written.map(|line| line.bytes).sum(),
                notes: self.unsearched.iter().cloned().collect(),
                items: mounts
                    .into_iter()
                    .chain(compared.into_iter().map(|(item, _)| item))
                    .collect(),
                ..TargetReport::default()
            })
        })
    }
}
