//! Restore errors.

use std::path::PathBuf;

use proto::env::BlockingPanicked;
use proto::{ApiError, detail};
use proto_types::Code;

use super::plan::ConflictPolicy;
use super::report::SafetyCopy;
use super::{Advice, Failure, FailureReason};
use crate::encrypt::EncryptError;
use crate::export::ExportError;
use crate::opened::BackupReadError;
use crate::source::ValidationError;
use crate::text::escape;

/// An error that prevented or interrupted a restore.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup could not be read.
    #[error(transparent)]
    Backup(#[from] BackupReadError),
    #[error("the {target} target does not support --on-conflict {}; nothing was changed", policy.as_str())]
    UnknownPolicy {
        /// The requested conflict policy.
        policy: ConflictPolicy,
        /// The kind of the target.
        target: &'static str,
    },
    #[error("nothing in the backup matches the selection: check the filters that you passed")]
    NothingMatches,
    /// One of several targets has no selected items.
    #[error(
        "none of the selected items can be restored to the {target} target, so nothing was \
         changed; omit that target, or select more items"
    )]
    NothingFor {
        /// The kind of the target.
        target: &'static str,
    },
    /// The plan has conflicts.
    #[error(
        "the target already has a different version of {}, for example {example}; nothing was \
         changed", proto_types::count(*count, "item")
    )]
    Conflicts {
        /// Number of conflicts.
        count: u64,
        /// One conflicting item and the reason for the conflict.
        example: String,
        /// Whether no conflict policy can overwrite that item.
        is_fixed: bool,
    },
    /// The plan has writes after which the target would delete data.
    #[error(
        "restoring {} would make the cluster delete data, for example {example}; nothing was \
         changed",
        proto_types::count(*count, "item")
    )]
    DataLoss { count: u64, example: String },
    /// The items at these paths are no longer as the user reviewed them.
    #[error("the target has changed since the preview: {}; nothing was changed", examples(.0))]
    ChangedSinceReview(Vec<String>),
    /// A target-specific error.
    #[error("{source}")]
    Target {
        /// The stable error code.
        code: Code,
        /// A suggested fix, if the message does not include one.
        remedy: Option<&'static str>,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// Another instance took over the restore.
    #[error("{0}; running the restore again resumes it")]
    Fenced(String),
    /// The restore failed after it was partly applied.
    #[error("{source}{}", describe_progress(kept, equal))]
    Unfinished {
        /// Locations of the saved copies of overwritten data.
        kept: Vec<SafetyCopy>,
        /// Targets that already match the backup.
        equal: Vec<String>,
        source: Box<RestoreError>,
    },
    #[error(
        "cannot create the safety file (a copy of the data that the restore would overwrite), so \
         nothing was changed: {0}"
    )]
    SafetyEncrypt(#[source] EncryptError),
    #[error(
        "cannot write the safety file (a copy of the data that the restore would overwrite), so \
         nothing was changed: {0}"
    )]
    SafetyWrite(#[source] ExportError),
    /// A blocking task panicked.
    #[error(transparent)]
    Panicked(#[from] BlockingPanicked),
}

impl From<RestoreError> for ValidationError {
    fn from(error: RestoreError) -> Self {
        Self::new(error.code(), error)
    }
}

fn unchanged(error: ApiError) -> ApiError {
    error.with_metadata(detail::UNCHANGED, true)
}

/// The step for an existing item that no conflict policy replaces.
pub(super) const MOVE_AWAY: &str =
    "move the existing item away, because a restore never replaces it";

/// The source of a target's error that has a reason.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
struct ReasonedError {
    error: ApiError,
    failure: Failure,
}

/// Lists the first few paths.
fn examples(paths: &[String]) -> String {
    const LISTED_MAX: usize = 5;
    let listed = escape::plain(&paths[..paths.len().min(LISTED_MAX)].join(", "));
    match paths.len().saturating_sub(LISTED_MAX) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}

fn describe_progress(kept: &[SafetyCopy], equal: &[String]) -> String {
    let kept = kept.iter().map(|kept| match kept {
        SafetyCopy::File(file) => {
            format!("; the previous data is saved in {}", escape::path(file))
        }
        SafetyCopy::Backup(backup) => {
            format!("; the previous data is saved in backup {}", escape::plain(backup))
        }
    });
    let equal = equal.iter().map(|to| format!("; {} was restored", escape::plain(to)));
    kept.chain(equal).collect()
}

impl RestoreError {
    /// The remedy of a target's error for which no specific fix is known.
    pub const GENERIC_REMEDY: &str = "fix the reported problem first; `strongroom restore \
                                      --help` lists the flags for each target";

    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::Backup(error) => error.code(),
            Self::UnknownPolicy { .. } => Code::InvalidArgument,
            Self::NothingMatches | Self::NothingFor { .. } => Code::NothingMatches,
            Self::Conflicts { .. } | Self::DataLoss { .. } | Self::ChangedSinceReview(_) => {
                Code::Conflict
            }
            Self::Target { code, .. } => *code,
            Self::Fenced(_) => Code::StaleEpoch,
            Self::Unfinished { source, .. } => source.code(),
            Self::SafetyEncrypt(error) => error.code(),
            Self::SafetyWrite(error) => error.code(),
            Self::Panicked(_) => Code::Internal,
        }
    }

    /// Declares the CLI flags in `part` of a target's message. See [`ApiError::with_flags_in`].
    #[must_use]
    pub fn with_flags_in(self, part: &str) -> Self {
        self.with_details(|error| error.with_flags_in(part))
    }

    /// Declares that a target's message states that the restore changed nothing.
    #[must_use]
    pub fn unchanged(self) -> Self {
        self.with_details(unchanged)
    }

    /// Gives a target's error its reason. Call it last. Its remedy, if any, is a further alternative.
    #[must_use]
    pub fn because(self, failure: impl Into<Failure>) -> Self {
        let Self::Target { code, remedy, source } = self else { return self };
        let error = ApiError::new(code, source.to_string()).caused_by(&*source);
        let source = Box::new(ReasonedError { error, failure: failure.into() });
        Self::Target { code, remedy, source }
    }

    /// Returns the advice for the error's reason, if it has one besides its code.
    pub fn advice(&self) -> Option<Advice> {
        Some(match self {
            Self::Conflicts { is_fixed: true, .. } => {
                FailureReason::Blocked.with_step(MOVE_AWAY).into()
            }
            Self::Conflicts { .. } => FailureReason::Conflict.into(),
            Self::DataLoss { .. } => FailureReason::DataLoss.into(),
            Self::Target { source, .. } => {
                source.downcast_ref::<ReasonedError>()?.failure.clone().into()
            }
            Self::Unfinished { source, .. } => source.advice()?,
            _ => return None,
        })
    }

    fn with_details(self, add: impl FnOnce(ApiError) -> ApiError) -> Self {
        let Self::Target { code, remedy, source } = self else { return self };
        let error = ApiError::new(code, source.to_string()).caused_by(&*source);
        Self::Target { code, remedy, source: Box::new(add(error)) }
    }

    /// Declares the CLI flags in a target's message. See [`ApiError::with_flags`].
    #[must_use]
    pub fn with_flags(self) -> Self {
        self.with_details(ApiError::with_flags)
    }

    /// Returns the error or cause that has structured details.
    pub fn api_error(&self) -> Option<ApiError> {
        let error = ApiError::new(self.code(), self.to_string());
        match self {
            Self::Backup(BackupReadError::Store(error)) => error.api_error(),
            Self::UnknownPolicy { .. } => Some(unchanged(error).with_flags()),
            Self::Conflicts { example, .. } => {
                let reason = example.strip_suffix(')').and_then(|it| it.split_once(" ("));
                Some(unchanged(error.with_flags_in(reason.map_or("", |(_, reason)| reason))))
            }
            Self::DataLoss { .. }
            | Self::ChangedSinceReview(_)
            | Self::SafetyEncrypt(_)
            | Self::SafetyWrite(_) => Some(unchanged(error)),
            Self::Target { source, .. } => {
                let reasoned = source.downcast_ref::<ReasonedError>().map(|it| &it.error);
                reasoned.or_else(|| source.downcast_ref()).cloned()
            }
            Self::Unfinished { source, .. } => source.api_error(),
            _ => None,
        }
    }

    /// Returns a suggested fix, if the message does not include one.
    pub fn remedy(&self) -> Option<&'static str> {
        match self {
            Self::UnknownPolicy { .. } => {
                Some("use --on-conflict overwrite, or restore each target separately")
            }
            Self::NothingMatches => {
                Some("list the backup's contents with `strongroom backup show BACKUP --kek FILE`")
            }
            Self::ChangedSinceReview(_) => {
                Some("preview the restore again, and review the new plan")
            }
            Self::Target { remedy, .. } => *remedy,
            Self::Unfinished { source, .. } => source.remedy(),
            _ => None,
        }
    }

    /// Returns the safety files that were written before the failure.
    pub fn safety_files(&self) -> Vec<PathBuf> {
        let Self::Unfinished { kept, .. } = self else { return Vec::new() };
        let file = |kept: &SafetyCopy| match kept {
            SafetyCopy::File(file) => Some(file.clone()),
            SafetyCopy::Backup(_) => None,
        };
        kept.iter().filter_map(file).collect()
    }
}
