//! Checks the store Secret and the admin API key, and returns the issues to report. Performs no
//! I/O.

use std::collections::BTreeMap;

use backup::source::SourceIssue;
use neuvector_format::{ApiKeyStatus, ExportValidation, FieldDecryptError, StoreSecret};

use super::issues;
use super::items::NeuVectorInstallation;

/// Minimum remaining lifetime of the admin key. Backups stay useful for longer than this, so the
/// key should too.
const MIN_KEY_LIFETIME_SECONDS: u64 = 30 * 24 * 60 * 60;

/// Result of reading the store Secret during a backup.
pub(super) enum StoreSecretState {
    Forbidden,
    /// The Secret does not exist or has no keys.
    Absent,
    Read(StoreSecret),
}

/// Result of checking the store Secret.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StoreSecretCheck {
    pub(super) source_issues: Vec<SourceIssue>,
    /// Whether to keep the previous backup's Secret instead, because it may decrypt fields that the
    /// live one cannot.
    pub(super) keeps_last: bool,
}

/// Checks the store Secret. `last` holds the key fingerprints from the previous backup, and
/// `is_needed` is whether this NeuVector version uses a store Secret.
pub(super) fn check_store_secret(
    secret_state: &StoreSecretState,
    last: &BTreeMap<String, String>,
    verdict: &ExportValidation,
    is_needed: bool,
) -> StoreSecretCheck {
    let has = |wanted: FieldDecryptError| {
        verdict.undecryptable_fields().any(|(_, failure)| failure == wanted)
    };
    let now = match secret_state {
        StoreSecretState::Read(secret) => NeuVectorInstallation::marks_of(secret),
        StoreSecretState::Forbidden | StoreSecretState::Absent => BTreeMap::new(),
    };
    let is_replaced =
        |number: &String| last.get(number).zip(now.get(number)).is_some_and(|(was, is)| was != is);
    // A new key also decrypts the fields that were saved since, so the others only look damaged.
    let needs_old_key = verdict.undecryptable_fields().any(|(_, failure)| {
        matches!(failure, FieldDecryptError::WrongKey(number) if is_replaced(&number.to_string()))
    });
    let is_unusable = has(FieldDecryptError::Wrapped) || has(FieldDecryptError::Malformed);
    let mut all = vec![
        (is_unusable || verdict.is_damaged() && !needs_old_key, issues::DAMAGED),
        (has(FieldDecryptError::OtherBuild), issues::OTHER_BUILD),
        (!is_needed, issues::OLD),
    ];
    let is_missed = is_needed || verdict.lacks_a_key();
    let keeps_last = match secret_state {
        StoreSecretState::Forbidden => {
            all.push((is_missed, issues::SECRET_UNREAD));
            true
        }
        StoreSecretState::Absent => {
            let gone =
                if last.is_empty() { issues::SECRET_MISSING } else { issues::SECRET_DELETED };
            all.push((is_missed, gone));
            true
        }
        StoreSecretState::Read(secret) => {
            let is_wrong = verdict.lacks_a_key() || needs_old_key;
            let has_all = last.iter().all(|(number, mark)| now.get(number) == Some(mark));
            all.extend([
                (secret.is_too_short(), issues::SECRET_SHORT),
                (last.keys().any(is_replaced), issues::SECRET_REPLACED),
                (is_wrong, issues::SECRET_WRONG),
                (has_all && !last.is_empty() && now.len() > last.len(), issues::SECRET_ROTATED),
                (secret.is_made_by_vendor, issues::SECRET_ALERT),
            ]);
            !has_all && is_wrong
        }
    };
    let source_issues = all.into_iter().filter(|(is, _)| *is).map(|(_, trouble)| trouble).collect();
    StoreSecretCheck { source_issues, keeps_last: keeps_last && !last.is_empty() }
}

/// Returns the issue with the best available admin key and its cause, if any. `now` is in seconds
/// since the Unix epoch.
pub(super) fn check_admin_key(
    key_status: Option<ApiKeyStatus>,
    now: u64,
) -> Option<(SourceIssue, &'static str)> {
    Some(match key_status {
        Some(ApiKeyStatus::Admin(end)) if end.saturating_sub(now) > MIN_KEY_LIFETIME_SECONDS => {
            return None;
        }
        Some(ApiKeyStatus::Admin(_)) => (issues::ADMIN_KEY_ENDS, "the key expires within 30 days"),
        Some(ApiKeyStatus::Ended) => {
            (issues::NO_ADMIN_KEY, "the key in admin_key_file has expired")
        }
        Some(ApiKeyStatus::Lesser) => (
            issues::NO_ADMIN_KEY,
            "the key in admin_key_file does not have the admin role (fedAdmin on a primary \
             cluster)",
        ),
        Some(ApiKeyStatus::Unknown) => {
            (issues::NO_ADMIN_KEY, "NeuVector does not recognize the key in admin_key_file")
        }
        None => (issues::NO_ADMIN_KEY, "admin_key_file is not set in agent.toml"),
    })
}
