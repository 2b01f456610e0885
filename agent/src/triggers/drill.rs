//! Runs a drill: downloads a backup from the coordinators, checks it, and records the signed result.
//!
//! It reads no cached bundle, holds no lock that a backup needs, and contacts no source.

use std::collections::BTreeSet;
use std::sync::Arc;

use backup::keys::pin_store::KnownHeads;
use backup::progress::NoProgress;
use backup::restore::{incomplete_sources, is_empty_backup};
use backup::source::drill::{error_text, is_backup_defect};
use backup::source::{
    AgentBackupAccess, GuardHost, ValidationError, ValidationInput, ValidationResult,
};
use backup::store::{BackupSelector, BackupStore, FleetBackupStore, SharedStore};
use backup::{DecryptionKey, OpenedBackup, inspect};
use bytes::Bytes;
use proto::env::Env;
use proto::v1::tasks_client::TasksClient;
use proto::{ApiError, v1};
use proto_types::{Code, DrillDepth, DrillResult, Sequence};

use crate::config::Config;
use crate::local_api::LocalAgentService;

/// The outcome of the checks.
struct CheckOutcome {
    depth: DrillDepth,
    /// Number of items in the sources that were checked without an error.
    items: u64,
    /// Empty if the drill passed.
    error: String,
}

/// Runs the drill of a task. Fails only if no result was recorded.
pub(crate) async fn run(
    service: &LocalAgentService,
    config: &Config,
    task: &v1::AssignedTask,
    env: &Env,
) -> Result<(), ApiError> {
    // Read the known head first. A head from a later backup would look like a rollback.
    let access = service.access().await;
    let started = env.clock.elapsed_millis();
    let selector = match task.sequence {
        0 => BackupSelector::Newest,
        sequence => BackupSelector::Sequence(Sequence::new(sequence)),
    };
    let (client, purpose) = (service.client().clone(), v1::ReadPurpose::Drill);
    let store = FleetBackupStore::open(client, &config.cluster, selector, purpose).await;
    let store = Arc::new(store.map_err(|error| ApiError::new(error.code(), error.to_string()))?);
    let checked = match open(service, access.as_ref(), store.clone(), env).await {
        Ok(backup) => check(&backup, config).await,
        Err(error) => Err(error),
    };
    let CheckOutcome { depth, items, error } = match checked {
        Ok(outcome) => outcome,
        Err(error) if is_backup_defect(error.code) => {
            tracing::warn!(task = task.id, %error, "the drill cannot read the backup");
            let error = error_text(error.code, &[]);
            CheckOutcome { depth: DrillDepth::Decrypt, items: 0, error }
        }
        Err(error) => return Err(ApiError::new(error.code, error.message)),
    };
    let (sequence, manifest) = (store.backup().sequence, store.backup().manifest);
    let duration_ms = env.clock.elapsed_millis().saturating_sub(started);
    let finished = env.clock.now();
    let result = DrillResult { sequence, manifest, depth, items, duration_ms, finished, error };
    record(service, access.as_ref(), &store, task.id, &result).await
}

/// Decrypts the backup's keys and manifest with the agent's current keys.
async fn open(
    service: &LocalAgentService,
    access: Option<&AgentBackupAccess>,
    store: SharedStore,
    env: &Env,
) -> Result<OpenedBackup, ValidationError> {
    let mut heads = access.map_or_else(KnownHeads::in_memory, |access| access.heads.clone());
    if let Some(access) = access {
        let key = DecryptionKey::Keyring(access.keyring.clone());
        match OpenedBackup::open(store.clone(), &key, &mut heads, env).await {
            Err(error) if error.code() == Code::WrongKey => {}
            opened => return Ok(opened?),
        }
    }
    // The keys were not loaded yet, or have just been rotated.
    service.ensure_session().await.map_err(|error| ValidationError::new(error.code(), error))?;
    let access = service.access().await.ok_or_else(|| {
        ValidationError::new(Code::KeyMissing, "the agent's cluster key decrypts no backup")
    })?;
    Ok(OpenedBackup::open(store, &DecryptionKey::Keyring(access.keyring), &mut heads, env).await?)
}

/// Decrypts every item, then validates each source.
async fn check(backup: &OpenedBackup, config: &Config) -> Result<CheckOutcome, ValidationError> {
    if !backup.lost().is_empty() {
        let message = format!("the data of {} items is lost", backup.lost().len());
        return Err(ValidationError::new(Code::Damaged, message));
    }
    inspect::decrypt_all(backup, Arc::new(NoProgress)).await?;
    let manifest = backup.manifest();
    let names: BTreeSet<&str> = manifest.items.iter().map(|item| &*item.key.source).collect();
    let (mut depth, mut items) = (DrillDepth::Validate, 0);
    let mut failures: Vec<(Code, &str)> = Vec::new();
    for source in names {
        let settings = config.sources.iter().find(|configured| configured.name == source);
        let input = ValidationInput { backup, source, config: settings, spool: &config.state_dir };
        match validate(&input).await {
            Ok(reached) => {
                if reached < DrillDepth::Validate {
                    tracing::info!(source, "the drill lacks a key to validate the source");
                }
                depth = depth.min(reached);
                items += input.items().len() as u64;
            }
            Err(error) if is_backup_defect(error.code) => {
                tracing::warn!(source, %error, "the source failed the drill");
                failures.push((error.code, source));
            }
            Err(error) => return Err(error),
        }
    }
    // A restore of an incomplete or empty backup fails too.
    let incomplete = incomplete_sources(backup);
    failures.extend(incomplete.iter().map(|status| (Code::Partial, status.source.as_str())));
    let error = match failures.first() {
        Some((code, _)) => {
            let alike = failures.iter().filter(|failure| failure.0 == *code);
            let sources: BTreeSet<&str> = alike.map(|failure| failure.1).collect();
            error_text(*code, &Vec::from_iter(sources))
        }
        None if is_empty_backup(backup, |_| true) => error_text(Code::NothingMatches, &[]),
        None => String::new(),
    };
    Ok(CheckOutcome { depth, items, error })
}

async fn validate(input: &ValidationInput<'_>) -> ValidationResult {
    let mut depth = DrillDepth::Validate;
    for kind in sources::KINDS {
        if let Some(validator) = kind.validator {
            depth = depth.min(validator(input).await?);
        }
    }
    Ok(depth)
}

/// Signs and records the result. The caller's read lease keeps the backup from being pruned.
async fn record(
    service: &LocalAgentService,
    access: Option<&AgentBackupAccess>,
    store: &FleetBackupStore,
    task: u64,
    result: &DrillResult,
) -> Result<(), ApiError> {
    let (client, info) = (service.client(), store.backup());
    let key = access.and_then(|access| access.keyring.signing_key().ok());
    let signature = match key.filter(|key| key.public() == *store.claimed_signing_key()) {
        Some(key) => key.sign_drill(info.fleet, info.cluster, result),
        // The agent has no keyring, or its signing key was replaced after the last backup.
        None => service.signing_key().await.sign_drill(info.fleet, info.cluster, result),
    };
    let request = v1::RecordDrillRequest {
        write_id: Some(client.next_write_id()),
        cluster: info.cluster_name.clone(),
        result: Some(result.into()),
        signature: Bytes::copy_from_slice(&signature),
        task,
    };
    let recorded = client.call("recording the drill", |channel| {
        let request = request.clone();
        async move { TasksClient::new(channel).record_drill(request).await }
    });
    recorded.await?;
    let (sequence, depth) = (result.sequence.get(), result.depth.as_str());
    tracing::info!(
        task,
        sequence,
        depth,
        items = result.items,
        error = result.error,
        "drill recorded"
    );
    Ok(())
}
