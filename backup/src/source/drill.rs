//! Drills, which check that a backup can be restored.

use proto_types::Code;

/// Maximum length of the error that the coordinators record for a task or a drill.
const ERROR_BYTES_MAX: usize = 200;

/// Formats the error that the coordinators record for a task or a drill. It names sources, but no
/// items (invariant K1).
pub fn error_text(code: Code, sources: &[&str]) -> String {
    let mut text = match sources {
        [] => code.as_str().to_owned(),
        _ => format!("{}: {}", code.as_str(), sources.join(", ")),
    };
    text.truncate(text.floor_char_boundary(ERROR_BYTES_MAX));
    text
}

/// Returns whether an error shows that a backup cannot be restored. Other errors, such as
/// unreachable coordinators or a full disk, say nothing about the backup and are not recorded.
pub const fn is_backup_defect(code: Code) -> bool {
    matches!(
        code,
        Code::Damaged
            | Code::DigestMismatch
            | Code::BadSignature
            | Code::BundleNotFound
            | Code::WrongCluster
            | Code::Rollback
            | Code::UnsupportedVersion
            | Code::TooLarge
            | Code::WrongKey
            | Code::KeyMissing
            | Code::Partial
            | Code::NotEqual
    )
}
