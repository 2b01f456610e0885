//! Formats a user's report of a restore or a revealed secret for the audit log. The text consists of
//! fixed words and numbers, so it cannot contain an item name (K1).

use std::collections::BTreeSet;

use proto_types::Code;

use crate::ApiError;
use crate::v1::record_backup_use_request::Usage;
use crate::v1::{RecordBackupUseRequest, RestoreResult, RestoreTargetKind, RestoreUse};

/// Maximum number of targets in a report.
const TARGETS_MAX: usize = 16;
/// Counts are capped, so that the text always fits in an audit entry.
const COUNT_MAX: u64 = 999_999_999;

impl RestoreTargetKind {
    /// Returns the kind with a name such as `directory`, or `Unspecified` for an unknown name.
    pub fn of_name(name: &str) -> Self {
        let name = format!("RESTORE_TARGET_KIND_{}", name.to_ascii_uppercase());
        Self::from_str_name(&name).unwrap_or(Self::Unspecified)
    }

    fn name(self) -> String {
        match self {
            Self::Unspecified => "other".to_owned(),
            _ => self.as_str_name().trim_start_matches("RESTORE_TARGET_KIND_").to_ascii_lowercase(),
        }
    }
}

/// Validates a report, and returns the action name and the text of its audit entry.
pub fn describe(request: &RecordBackupUseRequest) -> Result<(&'static str, String), ApiError> {
    // A restore can fail before it has selected a backup.
    let has_failed =
        matches!(&request.usage, Some(Usage::Restore(it)) if it.result() == RestoreResult::Failed);
    if request.sequence == 0 && !has_failed {
        return Err(invalid("sequence: backup numbers start at 1"));
    }
    match &request.usage {
        Some(Usage::Restore(restore)) => {
            Ok((if restore.undo { "undo" } else { "restore" }, describe_restore(restore)?))
        }
        Some(Usage::Reveal(_)) => Ok(("reveal-secret", String::new())),
        None => Err(invalid("usage: missing, or unknown to this coordinator")),
    }
}

fn describe_restore(restore: &RestoreUse) -> Result<String, ApiError> {
    let result = match (restore.result(), restore.error_code.parse::<Code>()) {
        (RestoreResult::Unspecified, _) => {
            return Err(invalid("result: expected started, succeeded or failed"));
        }
        (RestoreResult::Started, _) => "started".to_owned(),
        (RestoreResult::Succeeded, _) => "succeeded".to_owned(),
        (RestoreResult::Failed, Ok(code)) => format!("failed ({code})"),
        (RestoreResult::Failed, Err(())) => "failed".to_owned(),
    };
    if restore.targets.len() > TARGETS_MAX {
        return Err(invalid(&format!("targets: at most {TARGETS_MAX} are allowed")));
    }
    let kind = |number: &i32| RestoreTargetKind::try_from(*number).unwrap_or_default().name();
    let kinds: BTreeSet<String> = restore.targets.iter().map(kind).collect();
    let mut text = if restore.dry_run { format!("dry run {result}") } else { result };
    if !kinds.is_empty() {
        text += &format!(": to {}", Vec::from_iter(kinds).join(","));
    }
    if let Some(counts) = &restore.counts {
        let counts = [
            (counts.created, "created"),
            (counts.overwritten, "overwritten"),
            (counts.unchanged, "unchanged"),
            (counts.skipped, "skipped"),
            (counts.failed, "failed"),
        ];
        let counts = counts.map(|(count, action)| format!("{} {action}", count.min(COUNT_MAX)));
        text += &format!("; {}", counts.join(", "));
    }
    Ok(text)
}

fn invalid(message: &str) -> ApiError {
    ApiError::new(Code::InvalidArgument, message.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::RestoreCounts;

    fn failed(error_code: &str) -> RestoreUse {
        RestoreUse {
            undo: false,
            targets: vec![RestoreTargetKind::of_name("vault").into(), 99],
            dry_run: true,
            counts: None,
            result: RestoreResult::Failed.into(),
            error_code: error_code.to_owned(),
        }
    }

    #[test]
    fn only_known_error_codes_reach_the_text() {
        let text = |code| describe_restore(&failed(code)).unwrap();
        assert_eq!(text("CONFLICT"), "dry run failed (CONFLICT): to other,vault");
        assert_eq!(text("DB_PASSWORD"), "dry run failed: to other,vault");
        assert!(describe_restore(&RestoreUse::default()).is_err());
    }

    #[test]
    fn longest_text_fits_in_an_audit_entry() {
        let code = Code::ALL.iter().map(|code| code.as_str()).max_by_key(|code| code.len());
        let most = u64::MAX;
        let counts = RestoreCounts {
            created: most,
            overwritten: most,
            unchanged: most,
            skipped: most,
            failed: most,
        };
        let targets = (0..16).collect();
        let longest = RestoreUse { targets, counts: Some(counts), ..failed(code.unwrap()) };
        let text = describe_restore(&longest).unwrap();
        assert!(text.len() <= 200, "{}: {text}", text.len());
    }
}
