//! Decides whether an auto-unsealed Vault can decrypt a snapshot's root key at its next restart,
//! without access to the seal key. Performs no I/O.
//!
//! Vault decrypts only the checksums of an uploaded snapshot. They use the seal key version that
//! was current during the backup, but the root key keeps its version until Vault restarts.

use backup::restore::RestoreError;
use backup::text::escape::plain;
use proto_types::Code;
use source_http::refusal;
use vault_format::vault::VaultOutline;

const REMEDY: &str = "pass --seal-config, --seal-key or --seal-command, so that strongroom can \
     check that the seal still decrypts the root key; see docs/vault.md#rotate-the-seal-key";

#[derive(Debug, PartialEq, Eq)]
enum RootKeyRisk {
    /// Vault checks the root key's version during the upload, although it uses another one now.
    CheckedByUpload,
    /// The version is not checked, but no Vault that is known to restart is replaced.
    Unchecked,
    /// The version is not checked, and the live Vault does not depend on it.
    NewDependency,
}

/// Compares seal key IDs: those of the snapshot's root key and checksums, and of the live root key.
fn risk(root: &str, checksums: Option<&str>, live: Option<&str>) -> Option<RootKeyRisk> {
    match (checksums == Some(root), live.is_some_and(|live| live != root)) {
        (true, false) => None,
        (true, true) => Some(RootKeyRisk::CheckedByUpload),
        (false, false) => Some(RootKeyRisk::Unchecked),
        (false, true) => Some(RootKeyRisk::NewDependency),
    }
}

/// Returns a warning if the root key of `backup` needs an older seal key version. If `writes` is
/// set, fails if the restore could leave the `live` Vault unable to unseal.
pub(super) fn check(
    backup: &VaultOutline,
    live: Option<&VaultOutline>,
    writes: bool,
) -> Result<Option<String>, RestoreError> {
    let Some(root) = backup.seal.key_id.as_deref().filter(|_| !backup.seal.is_shamir()) else {
        return Ok(None);
    };
    let live = live.and_then(|live| live.seal.key_id.as_deref());
    let Some(risk) = risk(root, backup.checksums_key_id().as_deref(), live) else {
        return Ok(None);
    };
    let current = live.filter(|live| *live != root);
    let needs = format!(
        "the backup's root key is encrypted with seal key version {}{}",
        plain(root),
        current.map(|id| format!(", but the live Vault uses {}", plain(id))).unwrap_or_default()
    );
    let danger = "If that version has been retired, Vault stays sealed after its next restart";
    match risk {
        RootKeyRisk::CheckedByUpload => Ok(Some(format!(
            "{needs}. Vault will reject the snapshot if that version has been retired. Keep it \
             until Vault has restarted"
        ))),
        RootKeyRisk::NewDependency if writes => {
            Err(refusal(Code::KeyMissing, format!("{needs}. {danger}"), REMEDY))
        }
        _ => Ok(Some(format!("{needs}. {danger}: {REMEDY}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vault_seal_upload_checks_only_the_checksums_version() {
        use RootKeyRisk::{CheckedByUpload, NewDependency, Unchecked};
        for (checksums, live, expected) in [
            (Some("v1"), None, None),
            (Some("v1"), Some("v1"), None),
            (Some("v1"), Some("v2"), Some(CheckedByUpload)),
            (Some("v2"), None, Some(Unchecked)),
            (Some("v2"), Some("v1"), Some(Unchecked)),
            (Some("v2"), Some("v2"), Some(NewDependency)),
            (None, Some("v2"), Some(NewDependency)),
        ] {
            assert_eq!(risk("v1", checksums, live), expected, "{checksums:?} {live:?}");
        }
    }
}
