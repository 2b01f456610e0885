//! Restores selected KV entries to a running Consul, with their flags, using check-and-set.

use backup::restore::{
    FailureReason, ItemDifference, ItemOutcome, ItemReport, JournalRecord, PlannedItemView,
    RestoreAction, RestoreError, RestoreRun, RestoreStep, ReviewedState, SafetyCopy, SafetyFile,
    TargetReport, TargetRestore, UndoItem, WriteLog, WriteResult,
};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures::future::LocalBoxFuture;
use futures::stream::{self, StreamExt, TryStreamExt};
use http::Method;
use proto_types::Code;
use serde::{Deserialize, Serialize};
use source_http::{
    BackedUpSource, KEYS, ServerError, ServerPlanEntry, SnapshotOrigin, SnapshotSource, Token,
    WriteFailure, blocking, refusal, unusable_snapshot,
};
use vault_format::Snapshot;
use vault_format::consul::{ConsulCatalog, ConsulSnapshotKvEntry};
use zeroize::Zeroizing;

use super::super::keys::{ConsulKeyFile, FOLDER, path_of, record_of};
use super::safety_checks::{VAULT_KEYRING, VAULT_LOCK, vault_prefix};
use super::{ConsulConnection, KIND, identity};

/// The file that a safety file contains instead of a snapshot: KV entries in the format of Consul's
/// API.
pub(super) const KV_FILE: &str = "kv.json";
const MAX_CONCURRENT_REQUESTS: usize = 8;
/// Consul's locks are advisory: it would accept the write or deletion without telling the holder.
const LOCKED: &str = "a session holds a lock on this key; stop the lock's holder first";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ConsulKvEntry {
    key: String,
    /// Base64-encoded.
    value: Option<String>,
    flags: u64,
    modify_index: u64,
    /// The session that holds a lock on the key.
    #[serde(default, skip_serializing)]
    session: String,
}

impl ConsulKvEntry {
    fn of(key: &ConsulSnapshotKvEntry) -> Self {
        let (name, value) =
            (String::from_utf8_lossy(&key.name), BASE64_STANDARD.encode(&key.value));
        Self {
            key: name.into_owned(),
            value: Some(value),
            flags: key.flags,
            modify_index: key.modify_index,
            session: String::new(),
        }
    }

    fn into_key(self) -> Option<ConsulSnapshotKvEntry> {
        let value = Zeroizing::new(BASE64_STANDARD.decode(self.value.unwrap_or_default()).ok()?);
        Some(ConsulSnapshotKvEntry {
            name: self.key.into_bytes(),
            value,
            flags: self.flags,
            modify_index: self.modify_index,
            is_locked: !self.session.is_empty(),
        })
    }
}

struct PlannedConsulKey {
    key: ConsulSnapshotKvEntry,
    live: Option<ConsulSnapshotKvEntry>,
    line: ServerPlanEntry,
    failure: Option<WriteFailure>,
}

pub(super) struct ConsulKeysRestore<'p> {
    source: BackedUpSource<'p>,
    consul: ConsulConnection,
    keys: Vec<PlannedConsulKey>,
    /// The folders that hold a Vault's storage.
    vault_prefixes: Vec<String>,
}

/// Returns whether the key's name can be used in a URL path without being normalized.
fn is_url_safe(key: &ConsulSnapshotKvEntry) -> bool {
    let name = std::str::from_utf8(&key.name).unwrap_or_default();
    name.strip_suffix('/').unwrap_or(name).split('/').all(|part| !["", ".", ".."].contains(&part))
}

pub(super) async fn read(
    consul: &ConsulConnection,
    path: &str,
) -> Result<Option<ConsulSnapshotKvEntry>, ServerError> {
    let request = consul.server.request(Method::GET, path, consul.token.as_ref());
    let answer = request.query("consistent", "").send().await?;
    if answer.is_not_found() {
        return Ok(None);
    }
    Ok(answer.json::<Vec<ConsulKvEntry>>()?.into_iter().find_map(ConsulKvEntry::into_key))
}

/// Returns whether `error` concerns only the requested key name, rather than the whole server.
/// Some Consul versions respond with 500 in both cases.
async fn is_name_rejected(consul: &ConsulConnection, error: &ServerError) -> bool {
    matches!(error, ServerError::Refused { status, .. } if matches!(status.as_u16(), 400 | 500))
        && read(consul, "kv/strongroom").await.err().is_none_or(|error| error.is_forbidden())
}

/// Plans the restore of the selected keys of a safety file.
pub(super) async fn plan_saved<'p>(
    source: BackedUpSource<'p>,
    consul: ConsulConnection,
    saved: &[u8],
) -> Result<ConsulKeysRestore<'p>, RestoreError> {
    let entries: Vec<ConsulKvEntry> = serde_json::from_slice(saved).map_err(|_| {
        refusal(
            Code::UnsupportedVersion,
            "the saved Consul keys have an unsupported format",
            "upgrade strongroom",
        )
    })?;
    let (keys, is_chosen) =
        (entries.into_iter().filter_map(ConsulKvEntry::into_key), source.path_filter());
    let chosen = keys.filter(|key| is_chosen(&path_of(key))).collect();
    plan_keys(source, consul, chosen, Vec::new(), &[]).await
}

/// Plans the restore of the selected keys of a snapshot.
pub(super) async fn plan<'p>(
    source: BackedUpSource<'p>,
    consul: ConsulConnection,
    snapshot: Snapshot,
    catalog: &ConsulCatalog,
) -> Result<ConsulKeysRestore<'p>, RestoreError> {
    let (read, is_chosen) = (snapshot.clone(), source.path_filter());
    let globs = source.request.choice.include.globs().to_vec();
    let (chosen, prefixes, objects) = blocking(move || {
        let (mut chosen, mut prefixes) = (Vec::new(), Vec::new());
        read.consul(&mut |key| {
            prefixes.extend(vault_prefix(&key.name, VAULT_KEYRING));
            chosen.extend(Some(key).filter(|key| is_chosen(&path_of(key))));
        })?;
        // Beside keys, only a pattern that spells out its folder selects another object.
        let is_named = |path: &str| {
            let folder = path.split_inclusive('/').next().unwrap_or_default();
            globs.iter().any(|glob| glob.trim_start_matches('/').starts_with(folder))
        };
        let mut objects = Vec::from_iter(read.consul_objects()?.into_keys());
        objects.retain(|path| is_chosen(path.as_bytes()) && (chosen.is_empty() || is_named(path)));
        Ok((chosen, prefixes, objects))
    })
    .await
    .map_err(unusable_snapshot)?;
    let live = identity::live_nodes(&consul).await?;
    identity::require_same_cluster(&consul, (&snapshot, catalog), &live, false).await?;
    plan_keys(source, consul, chosen, prefixes, &objects).await
}

/// Compares keys with the live ones. `vault_prefixes` are the folders that hold a Vault's storage, and
/// `objects` the selected paths that are not keys.
async fn plan_keys<'p>(
    source: BackedUpSource<'p>,
    consul: ConsulConnection,
    chosen: Vec<ConsulSnapshotKvEntry>,
    vault_prefixes: Vec<String>,
    objects: &[String],
) -> Result<ConsulKeysRestore<'p>, RestoreError> {
    if chosen.is_empty() && objects.is_empty() {
        return Err(RestoreError::NothingMatches);
    }
    for prefix in &vault_prefixes {
        if chosen.iter().any(|key| key.name.starts_with(prefix.as_bytes())) {
            let lock = read(&consul, &format!("{FOLDER}{prefix}{VAULT_LOCK}")).await?;
            let is_running = lock.is_some_and(|lock| lock.is_locked);
            consul.overrides.require_no_vault(is_running.then_some(prefix.as_str()))?;
        }
    }
    let on_conflict = ServerPlanEntry::by_policy(source.request.on_conflict);
    let look = async |key: ConsulSnapshotKvEntry| {
        let path = format!("{FOLDER}{}", String::from_utf8_lossy(&key.name));
        let line = |action, reason: &str| ServerPlanEntry {
            bytes: key.value.len() as u64,
            ..ServerPlanEntry::new(&path, "key", action, reason)
        };
        let live = if is_url_safe(&key) { read(&consul, &path).await } else { Ok(None) };
        let line = match &live {
            _ if !is_url_safe(&key) => line(
                RestoreAction::Refused,
                "the key name cannot be used in a URL; only a full snapshot restore can restore it",
            )
            .because(FailureReason::Unrestorable),
            Ok(None) => line(RestoreAction::Create, "missing"),
            Ok(Some(live)) if live.fingerprint() == key.fingerprint() => {
                line(RestoreAction::Unchanged, "matches the backup")
            }
            // A lock that is acquired later fails the check-and-set.
            Ok(Some(live)) if live.is_locked && on_conflict != RestoreAction::Skip => {
                line(RestoreAction::Refused, LOCKED)
            }
            Ok(Some(live)) => {
                let parts =
                    [("value", live.value != key.value), ("flags", live.flags != key.flags)];
                let changes = parts
                    .iter()
                    .filter(|(_, differs)| *differs)
                    .map(|(part, _)| (*part).to_owned());
                ServerPlanEntry { changes: changes.collect(), ..line(on_conflict, "differs") }
            }
            Err(error) if error.is_forbidden() => line(
                RestoreAction::Refused,
                match consul.token {
                    Some(_) => "the token lacks read permission, or is unknown",
                    None => "a token is needed: set CONSUL_HTTP_TOKEN or pass --consul-token-file",
                },
            )
            .because(FailureReason::Forbidden),
            Err(error) if is_name_rejected(&consul, error).await => {
                line(RestoreAction::Refused, &format!("Consul rejects the key name: {error}"))
                    .because(FailureReason::Unrestorable)
            }
            Err(_) => return live.map(|_| None),
        };
        Ok(Some(PlannedConsulKey { key, live: live.ok().flatten(), line, failure: None }))
    };
    let keys: Vec<Option<PlannedConsulKey>> =
        stream::iter(chosen).map(look).buffered(MAX_CONCURRENT_REQUESTS).try_collect().await?;
    let reason = format!(
        "only a full restore of {} returns it, into this or a spare Consul; see docs/consul.md#restore-the-full-state",
        source.selector()
    );
    let refused = objects.iter().map(|path| {
        let line = ServerPlanEntry::new(path, "entry", RestoreAction::Refused, &reason)
            .because(FailureReason::Unrestorable);
        PlannedConsulKey { key: Default::default(), live: None, line, failure: None }
    });
    Ok(ConsulKeysRestore {
        source,
        consul,
        keys: keys.into_iter().flatten().chain(refused).collect(),
        vault_prefixes,
    })
}

impl ConsulKeysRestore<'_> {
    /// Returns the content of a safety file with these keys.
    fn safety_source(&self, keys: Vec<&ConsulSnapshotKvEntry>) -> SnapshotSource {
        let consul = vec![self.consul.server.endpoint.clone()];
        let origin = SnapshotOrigin { consul, ..SnapshotOrigin::default() };
        let about = "Consul's keys that a restore overwrote".to_owned();
        let mut taken = SnapshotSource::new(SafetyFile::SOURCE, &origin, about);
        keys.iter().for_each(|key| taken.add_record(path_of(key), record_of(key)));
        let entries: Vec<ConsulKvEntry> = keys.into_iter().map(ConsulKvEntry::of).collect();
        taken.add_key(KV_FILE, serde_json::to_vec(&entries).unwrap_or_default().into());
        // An undo sends this token without an identity check, so it must be one that the server knows.
        let ConsulConnection { backup_tokens, has_backed_up_acls, token, .. } = &self.consul;
        let is_known = |it: &&Token| *has_backed_up_acls || token.as_ref() == Some(it);
        let acl_bootstrap_token = backup_tokens.iter().find(is_known).map(|it| it.to_string());
        taken.add_key(KEYS, ConsulKeyFile { acl_bootstrap_token, gossip_keys: Vec::new() }.bytes());
        taken
    }

    async fn write(
        &self,
        PlannedConsulKey { key, live, line, .. }: &PlannedConsulKey,
        log: &WriteLog,
    ) -> Result<(), WriteFailure> {
        let path = line.path.as_bytes();
        log.begin(path);
        let request =
            self.consul.server.request(Method::PUT, &line.path, self.consul.token.as_ref());
        let seen = live.as_ref().map_or(0, |live| live.modify_index);
        let answer = request
            .query("flags", key.flags)
            .query("cas", seen)
            .bytes(key.value.to_vec())
            .send()
            .await;
        let answer: Result<bool, ServerError> = answer.and_then(source_http::ServerResponse::json);
        match &answer {
            Ok(true) => log.finish(path, WriteResult::Written),
            Err(error) if !error.is_rejection() => {}
            Ok(false) | Err(_) => log.finish(path, WriteResult::Unchanged),
        }
        match answer {
            Ok(true) => Ok(()),
            Ok(false) => Err(WriteFailure {
                reason: FailureReason::Changed,
                note: "modified after the restore was planned; not overwritten".to_owned(),
            }),
            Err(error) => Err(error.into()),
        }
    }

    /// Compares one key with the backup. Also returns whether the comparison took place.
    async fn compare_key(
        &self,
        PlannedConsulKey { key, line, failure, .. }: &PlannedConsulKey,
    ) -> (ItemReport, bool) {
        if let Some(failure) = failure {
            return (line.report_failure(failure), false);
        }
        if !line.action.writes() && line.action != RestoreAction::Unchanged {
            return (line.as_planned(), false);
        }
        match read(&self.consul, &line.path).await {
            Ok(Some(now)) if now.fingerprint() == key.fingerprint() => (line.as_planned(), true),
            Ok(_) => (
                line.report_with(ItemOutcome::NotEqual, "the live key differs from the backup"),
                true,
            ),
            Err(error) => (line.report_with(ItemOutcome::NotCompared, error), false),
        }
    }
}

impl TargetRestore for ConsulKeysRestore<'_> {
    fn target(&self) -> &'static str {
        KIND.name
    }

    fn destination(&self) -> String {
        self.consul.server.address().to_owned()
    }

    fn planned(&self) -> Box<dyn Iterator<Item = PlannedItemView<'_>> + '_> {
        Box::new(self.keys.iter().map(|one| one.line.planned()))
    }

    fn differences(&self) -> RestoreStep<'_, Vec<ItemDifference>> {
        Box::pin(
            async move { Ok(self.keys.iter().filter_map(|one| one.line.difference()).collect()) },
        )
    }

    fn warnings(&self) -> Vec<String> {
        let written = || self.keys.iter().filter(|one| one.line.action.writes());
        let prefixes = self.vault_prefixes.iter();
        let prefixes =
            prefixes.filter(|it| written().any(|one| one.key.name.starts_with(it.as_bytes())));
        let folders = crate::name_list::list(prefixes.map(|it| format!("{FOLDER}{it}")));
        Vec::from_iter(folders.map(|all| {
            format!(
                "this restore writes to Vault's storage, so revoked tokens and deleted users may become \
                 valid again. Unless Vault has lost its data, pass these folders to --exclude: {all}"
            )
        }))
    }

    fn logs_writes(&self) -> bool {
        true
    }

    fn reviewed_state(&self) -> RestoreStep<'_, ReviewedState> {
        let mut state = ReviewedState::default();
        for PlannedConsulKey { live, line, .. } in &self.keys {
            if let (RestoreAction::Overwrite, Some(live)) = (line.action, live) {
                state.insert(line.path.as_bytes(), &live.fingerprint());
            }
        }
        Box::pin(async { Ok(state) })
    }

    fn save_existing<'a>(
        &'a mut self,
        run: &'a RestoreRun<'_>,
    ) -> RestoreStep<'a, Option<SafetyCopy>> {
        Box::pin(async move {
            let overwritten =
                self.keys.iter().filter(|one| one.line.action == RestoreAction::Overwrite);
            let lost: Vec<&ConsulSnapshotKvEntry> =
                overwritten.filter_map(|one| one.live.as_ref()).collect();
            if lost.is_empty() {
                return Ok(None);
            }
            self.source.write_safety_file(KIND.name, self.safety_source(lost), &run.progress).await
        })
    }

    fn journal_plan(&self) -> RestoreStep<'_, Option<JournalRecord>> {
        let written = self.keys.iter().filter(|one| one.line.action.writes());
        let written = self.safety_source(written.map(|one| &one.key).collect());
        Box::pin(async { JournalRecord::of_server_items(self, written).map(Some) })
    }

    fn deletion<'a>(&'a self, path: &str) -> Option<LocalBoxFuture<'a, Result<(), String>>> {
        let one = self.keys.iter().find(|one| one.line.path == path)?;
        let seen = one.live.as_ref()?.modify_index;
        Some(Box::pin(async move {
            let ConsulConnection { server, token, .. } = &self.consul;
            let request = server.request(Method::DELETE, &one.line.path, token.as_ref());
            let answer = request.query("cas", seen).send().await;
            match answer.and_then(source_http::ServerResponse::json) {
                Ok(true) => Ok(()),
                Ok(false) => Err("modified after the undo was planned; not deleted".to_owned()),
                Err(error) => Err(error.to_string()),
            }
        }))
    }

    fn review_deletions(&self, created: Vec<&mut UndoItem>, _reverted: &[String]) {
        for item in created {
            let one = self.keys.iter().find(|one| one.line.path == item.path);
            match one.and_then(|one| one.live.as_ref()) {
                Some(live) if live.is_locked => item.remain(FailureReason::Blocked, LOCKED),
                Some(_) => {}
                None => item.remain(FailureReason::NotDeleted, "the live key cannot be read"),
            }
        }
    }

    fn apply<'a>(&'a mut self, run: &'a RestoreRun<'_>) -> RestoreStep<'a, ()> {
        Box::pin(async move {
            let write = async |one: &PlannedConsulKey| match one.line.action.writes() {
                true => self.write(one, &run.writes).await.err(),
                false => None,
            };
            let failures: Vec<_> = stream::iter(&self.keys)
                .map(write)
                .buffered(MAX_CONCURRENT_REQUESTS)
                .collect()
                .await;
            self.keys.iter_mut().zip(failures).for_each(|(one, failure)| one.failure = failure);
            Ok(())
        })
    }

    fn compare<'a>(&'a mut self, _run: &'a RestoreRun<'_>) -> RestoreStep<'a, TargetReport> {
        Box::pin(async move {
            let compared = stream::iter(&self.keys).map(|one| self.compare_key(one));
            let compared: Vec<_> = compared.buffered(MAX_CONCURRENT_REQUESTS).collect().await;
            let written =
                self.keys.iter().filter(|one| one.failure.is_none() && one.line.action.writes());
            Ok(TargetReport {
                compared: compared.iter().filter(|(_, is_compared)| *is_compared).count() as u64,
                bytes_written: written.map(|one| one.line.bytes).sum(),
                items: compared.into_iter().map(|(item, _)| item).collect(),
                ..TargetReport::default()
            })
        })
    }
}
