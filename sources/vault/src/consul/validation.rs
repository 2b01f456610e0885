//! Validates a backed-up Consul in a drill: the snapshot's checksums and records must be intact.

use backup::source::{ValidationInput, ValidationResult};
use proto_types::DrillDepth;
use source_http::{BackedUpSource, SnapshotOrigin};

pub(super) async fn validate(input: &ValidationInput<'_>) -> ValidationResult {
    // The Vault source validates a Consul snapshot that holds a Vault.
    let is_consul = |origin: &SnapshotOrigin| !origin.consul.is_empty() && origin.vault.is_empty();
    if let Some(source) = BackedUpSource::for_drill(input, is_consul) {
        source.drill_snapshot(input.spool).await?;
    }
    Ok(DrillDepth::Validate)
}
