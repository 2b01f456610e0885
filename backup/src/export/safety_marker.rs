//! Recognizes the signed manifest of a safety file (the copy of data that a restore overwrote), so
//! that it is not mistaken for a regular backup.

use bundle::{Completeness, Manifest, SourceStatus};

/// The name of a safety file's only source.
pub(crate) const SOURCE: &str = "safety";
/// The reason why that source is incomplete. It is part of the stored format.
pub(crate) const REASON: &str = "what a restore overwrote; not a recovery point";

/// Returns whether a signed manifest belongs to a safety file. Regular backups never have this
/// form.
pub(crate) fn is_safety_manifest(manifest: &Manifest) -> bool {
    matches!(
        &manifest.source_statuses[..],
        [SourceStatus { source, state: Completeness::Incomplete(reason) }]
            if source == SOURCE && reason == REASON
    )
}
