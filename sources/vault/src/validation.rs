//! Checks that a backed-up Vault snapshot decrypts, in a drill or when a backup is verified.

use std::sync::Arc;

use backup::OpenedBackup;
use backup::source::{ValidationError, ValidationInput, ValidationResult};
use proto_types::{Code, DrillDepth};
use source_http::{BackedUpSource, KEYS, blocking};
use vault_format::vault::{DamagedEntry, SealKey, UnsealKeySet, VaultDecryptError, VaultOutline};

use super::config::VaultConfig;
use super::key_file::KeyFile;

/// Returns the snapshot and keys of a source, or `None` if the source is not a Vault.
async fn read_source(
    input: &ValidationInput<'_>,
) -> Result<Option<(VaultOutline, UnsealKeySet)>, ValidationError> {
    let Some(source) = BackedUpSource::for_drill(input, |origin| !origin.vault.is_empty()) else {
        return Ok(None);
    };
    let snapshot = source.drill_snapshot(input.spool).await?;
    let outline = snapshot.vault(source.origin.folder.as_deref());
    let outline = outline.map_err(|flaw| ValidationError::new(Code::Damaged, flaw))?;
    let file = source.file(KEYS).await?;
    let file: KeyFile =
        file.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
    Ok(Some((outline, file.keys("the backup"))))
}

/// Decrypts the snapshots of auto-unsealed Vaults in a backup with the seal key that the user
/// supplied. Returns their number, or `None` if there is no seal key.
#[proto::boxed]
pub async fn verify_with_seal(backup: &OpenedBackup) -> Result<Option<u64>, ValidationError> {
    let Some(seal) = backup.external_keys().get::<Arc<dyn SealKey>>().cloned() else {
        return Ok(None);
    };
    let (spool, mut decrypted) = (std::env::temp_dir(), 0);
    for status in &backup.manifest().source_statuses {
        let input = ValidationInput { backup, source: &status.source, config: None, spool: &spool };
        let Some((outline, mut keys)) = read_source(&input).await? else { continue };
        if outline.seal.is_shamir() {
            continue;
        }
        keys.seal = Some(seal.clone());
        let opened = blocking(move || outline.open(&keys).map(|it| it.catalog.damaged)).await;
        let damaged = opened.map_err(|error| {
            ValidationError::new(error.code(), format!("{error}; {}", error.remedy()))
        })?;
        if !damaged.is_empty() {
            let names = backup::text::escape::plain(&DamagedEntry::list(&damaged));
            let message = format!("these entries of the Vault snapshot are damaged: {names}");
            return Err(ValidationError::new(Code::Damaged, message));
        }
        decrypted += 1;
    }
    Ok(Some(decrypted))
}

pub(super) async fn validate(input: &ValidationInput<'_>) -> ValidationResult {
    let Some((outline, mut keys)) = read_source(input).await? else {
        return Ok(DrillDepth::Validate);
    };
    if !outline.seal.is_shamir() {
        let config = input.config.and_then(|config| config.settings::<VaultConfig>());
        let Some(seal) = config.and_then(|config| config.seal.as_ref()) else {
            return Ok(DrillDepth::Decrypt);
        };
        let seal = seal.load();
        keys.seal = Some(seal.map_err(|it| ValidationError::new(Code::KeyMissing, it.message))?);
    }
    let open =
        move || outline.open(&keys).map(|it| (it.catalog.damaged.len(), it.catalog.unopened));
    match blocking(open).await {
        Ok((damaged @ 1.., _)) => Err(ValidationError::new(
            Code::Damaged,
            format!("the Vault snapshot has damaged entries: {damaged}"),
        )),
        Ok((_, 0)) => Ok(DrillDepth::Validate),
        // A namespace has its own seal, and the backup does not have its keys.
        Ok(_) => Ok(DrillDepth::Decrypt),
        // Whatever keeps the configured seal from answering would also prevent a restore.
        Err(error @ VaultDecryptError::Seal { .. }) if error.code() != Code::WrongKey => {
            Err(ValidationError::new(Code::KeyMissing, error))
        }
        Err(error) => Err(ValidationError::new(error.code(), error)),
    }
}
