//! Why a restore did not happen, or not as it should.

use std::path::PathBuf;

use proto::env::BlockingPanicked;
use proto_types::Code;

use super::plan::Policy;
use super::report::Kept;
use crate::backup::BackupError;
use crate::export::ExportError;
use crate::opened::PointError;
use crate::shown;

/// Why a restore did not happen, or did not end.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The point could not be read.
    #[error(transparent)]
    Point(#[from] PointError),
    /// A target does not know what to do.
    #[error("the {target} target does not support --on-conflict {}; nothing was changed", policy.as_str())]
    UnknownPolicy {
        /// What was asked for.
        policy: Policy,
        /// The kind of the target.
        target: &'static str,
    },
    /// Nothing is chosen.
    #[error("nothing in the backup matches the selection")]
    NothingMatches,
    /// One of several targets gets nothing.
    #[error(
        "no selected item belongs to the {target} target, so nothing was changed; remove that target, or \
         select more items"
    )]
    NothingFor {
        /// The kind of the target.
        target: &'static str,
    },
    /// The plan has conflicts.
    #[error(
        "the target differs from the backup in {}, for example {example}; nothing was changed. {}",
        proto_types::count(*count, "item"), advice(*is_fixed)
    )]
    Conflicts {
        /// How many.
        count: u64,
        /// One of them, and why.
        example: String,
        /// Whether it is never overwritten.
        is_fixed: bool,
    },
    /// What only one kind of target knows.
    #[error("{source}")]
    Target {
        /// Its stable code.
        code: Code,
        /// What to do, where the sentence does not say it.
        remedy: Option<&'static str>,
        /// What is wrong.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// Another one took over.
    #[error("{0}; the items restored so far remain, and running the restore again resumes it")]
    Fenced(String),
    /// It ended after some of it was done.
    #[error("{source}{}", so_far(kept, equal))]
    Unfinished {
        /// Where what was overwritten is kept.
        kept: Vec<Kept>,
        /// Targets that are as the point says by now.
        equal: Vec<String>,
        /// What ended it.
        source: Box<RestoreError>,
    },
    /// The safety file could not be made, so nothing was overwritten.
    #[error("cannot create the safety file, so nothing was changed: {0}")]
    SafetySeal(#[source] BackupError),
    /// The safety file could not be written, so nothing was overwritten.
    #[error("cannot write the safety file, so nothing was changed: {0}")]
    SafetyWrite(#[source] ExportError),
    /// A bug.
    #[error(transparent)]
    Panicked(#[from] BlockingPanicked),
}

const fn advice(is_fixed: bool) -> &'static str {
    match is_fixed {
        true => {
            "A restore never replaces such an item: move it away, choose another directory, or pass \
             --on-conflict skip"
        }
        false => {
            "Review the differences with --diff, then choose another target or pass --on-conflict skip, \
             overwrite or recreate (Kubernetes only)"
        }
    }
}

fn so_far(kept: &[Kept], equal: &[String]) -> String {
    let kept = kept.iter().map(|kept| match kept {
        Kept::File(file) => {
            format!("; the data overwritten so far is saved in {}", shown::path(file))
        }
        Kept::Point(point) => {
            format!("; the data overwritten so far is saved in backup {}", shown::plain(point))
        }
    });
    let equal = equal.iter().map(|to| format!("; {} was restored", shown::plain(to)));
    kept.chain(equal).collect()
}

impl RestoreError {
    /// The stable code of this error.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            Self::Point(error) => error.code(),
            Self::UnknownPolicy { .. } => Code::InvalidArgument,
            Self::NothingMatches | Self::NothingFor { .. } => Code::NothingMatches,
            Self::Conflicts { .. } => Code::Conflict,
            Self::Target { code, .. } => *code,
            Self::Fenced(_) => Code::StaleEpoch,
            Self::Unfinished { source, .. } => source.code(),
            Self::SafetySeal(error) => error.code(),
            Self::SafetyWrite(error) => error.code(),
            Self::Panicked(_) => Code::Internal,
        }
    }

    /// What to do, where the sentence does not say it.
    #[must_use]
    pub fn remedy(&self) -> Option<&'static str> {
        match self {
            Self::UnknownPolicy { .. } => {
                Some("use --on-conflict overwrite, or restore each target separately")
            }
            Self::NothingMatches => {
                Some("list the backup's contents with `strongroom backup show BACKUP --kek FILE`")
            }
            Self::Target { remedy, .. } => *remedy,
            Self::Unfinished { source, .. } => source.remedy(),
            _ => None,
        }
    }

    /// The safety files that were made before it ended.
    #[must_use]
    pub fn safety_files(&self) -> Vec<PathBuf> {
        let Self::Unfinished { kept, .. } = self else { return Vec::new() };
        let file = |kept: &Kept| match kept {
            Kept::File(file) => Some(file.clone()),
            Kept::Point(_) => None,
        };
        kept.iter().filter_map(file).collect()
    }
}
