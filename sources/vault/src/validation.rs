//! Validates a backed-up Vault in a drill: the keys in the backup must decrypt its snapshot.

use point::source::{ValidationError, ValidationInput, ValidationResult};
use proto_types::{Code, DrillDepth};
use source_http::{BackedUpSource, KEYS, blocking};
use vault_format::vault::VaultDecryptError;

use super::config::VaultConfig;
use super::key_file::KeyFile;

pub(super) async fn validate(input: &ValidationInput<'_>) -> ValidationResult {
    let Some(source) = BackedUpSource::for_drill(input, |origin| !origin.vault.is_empty()) else {
        return Ok(DrillDepth::Validate);
    };
    let snapshot = source.drill_snapshot(input.spool).await?;
    let outline = snapshot.vault(source.origin.folder.as_deref());
    let outline = outline.map_err(|flaw| ValidationError::new(Code::Damaged, flaw))?;
    let file = source.file(KEYS).await?;
    let file: KeyFile =
        file.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
    let mut keys = file.keys("the backup");
    if !outline.seal.is_shamir() {
        let config = input.config.and_then(|config| config.settings::<VaultConfig>());
        let Some(seal) = config.and_then(|config| config.seal.as_ref()) else {
            return Ok(DrillDepth::Decrypt);
        };
        let seal = seal.load();
        keys.seal = Some(seal.map_err(|it| ValidationError::new(Code::KeyMissing, it.message))?);
    }
    match blocking(move || outline.open(&keys).map(|opened| opened.catalog.unopened)).await {
        Ok(0) => Ok(DrillDepth::Validate),
        // A namespace has its own seal, and the backup does not have its keys.
        Ok(_) => Ok(DrillDepth::Decrypt),
        // Whatever keeps the configured seal from answering would also prevent a restore.
        Err(error @ VaultDecryptError::Seal { .. }) if error.code() != Code::WrongKey => {
            Err(ValidationError::new(Code::KeyMissing, error))
        }
        Err(error) => Err(ValidationError::new(error.code(), error)),
    }
}
