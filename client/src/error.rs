//! The error type: a stable code, a message and a remedy. Errors from other crates are converted
//! to text only here.

use std::path::Path;
use std::{fmt, io};

use point::escape;
use point::opened::PointError;
use point::point_store::StoreError;
use point::restore::{RestoreError, RestoreWrites};
use proto::{ApiError, input_file};
use proto_types::Code;
use source_neuvector::FileError;

/// The result of a client operation.
pub type Result<T> = std::result::Result<T, Error>;

const SCRUB_REMEDY: &str = "run `strongroom node scrub` to find damaged copies and repair them from the other coordinators";

/// An error with a stable code, a message and an optional remedy.
#[derive(Debug, Clone)]
pub struct Error {
    code: Code,
    message: String,
    remedy: Option<String>,
    cancelled: bool,
    writes: Option<Box<RestoreWrites>>,
}

impl Error {
    /// Creates an error with the default remedy for `code`.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), remedy: None, cancelled: false, writes: None }
    }

    /// Creates an `INVALID_ARGUMENT` error.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, message)
    }

    /// Creates an error for a failed local file operation.
    pub fn io(doing: &str, path: &Path, error: &io::Error) -> Self {
        Self::new(
            input_file::error_code(error),
            format!("cannot {doing} {}: {error}", escape::path(path)),
        )
    }

    /// Creates an error that stops a workflow because the caller no longer needs its output.
    pub fn cancelled(message: impl Into<String>) -> Self {
        Self { cancelled: true, ..Self::new(Code::LocalIo, message) }
    }

    /// Replaces the code's default remedy.
    #[must_use]
    pub fn with_remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = Some(remedy.into());
        self
    }

    /// Appends to the current or default remedy.
    #[must_use]
    pub fn and_remedy(mut self, more: &str) -> Self {
        let first = self.remedy.take().or_else(|| default_remedy(self.code).map(str::to_owned));
        self.remedy = Some(match first {
            Some(first) => format!("{first}; {more}"),
            None => more.to_owned(),
        });
        self
    }

    /// Adds the items that a restore changed before it failed.
    #[must_use]
    pub fn with_writes(mut self, writes: RestoreWrites) -> Self {
        self.writes = Some(Box::new(writes));
        self
    }

    /// Returns the items that a failed restore changed. It is `None` if the restore failed before
    /// its plan was shown, in which case nothing was changed.
    pub fn writes(&self) -> Option<&RestoreWrites> {
        self.writes.as_deref()
    }

    /// Prefixes the message with the operation that failed.
    #[must_use]
    pub fn during(mut self, what: &str) -> Self {
        self.message = format!("{what}: {}", self.message);
        self
    }

    /// Adjusts an error about data on the coordinators. Only that data can be repaired by
    /// `node scrub`.
    fn found_in_fleet(mut self) -> Self {
        match self.code {
            Code::Damaged | Code::DigestMismatch => self.with_remedy(SCRUB_REMEDY),
            // Coordinators put the remedy in the message for API clients. Strip it, because the CLI
            // prints it separately.
            Code::ClusterNotFound | Code::PointNotFound => {
                let lists = [" `strongroom cluster list`", " `strongroom backup list`"];
                if let Some(at) = lists.iter().find_map(|list| self.message.find(list))
                    && let Some(before) =
                        self.message[..at].trim_end_matches(" run").strip_suffix([';', ':'])
                {
                    self.message.truncate(before.len());
                }
                self
            }
            _ => self,
        }
    }

    /// Replaces the `node scrub` remedy when the damage is in a local file.
    pub fn found_in_file(mut self) -> Self {
        let instead = "use another copy of the file, or an older one";
        self.remedy = self.remedy.map(|remedy| remedy.replace(SCRUB_REMEDY, instead));
        self
    }

    /// Adapts a remedy that assumes coordinators to a command that reads the bucket at `url`.
    pub fn found_in_bucket(self, url: &str) -> Self {
        let other = "select another backup from `strongroom backup list`";
        let remedy = match (self.remedy.as_deref(), self.code) {
            (Some(remedy), _) => remedy.replace(SCRUB_REMEDY, other),
            (None, Code::BundleNotFound) => other.to_owned(),
            (None, Code::Unavailable) if self.message.contains(url) => {
                format!("fix the access to the bucket and try again, or {other}")
            }
            (None, Code::Rollback) => format!(
                "the bucket's catalog lacks a backup that this machine has seen; to continue \
                 without it, {other} and pass its ID"
            ),
            (None, Code::ClusterNotFound | Code::PointNotFound) => {
                Code::PointNotFound.remedy().to_owned()
            }
            (None, _) => return self,
        };
        self.with_remedy(crate::shell::with_bucket(&remedy, url))
    }

    /// Suggests the closest valid key if the message reports an unknown config key.
    pub(crate) fn with_key_suggestion(self) -> Self {
        let Some((_, details)) = self.message.split_once("unknown field ") else { return self };
        let mut quoted = details.split('`').skip(1).step_by(2);
        let meant = quoted.next().and_then(|key| point::closest_match(key, quoted));
        match meant.map(|meant| format!("did you mean `{meant}`?")) {
            Some(remedy) => self.with_remedy(remedy),
            None => self,
        }
    }

    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        self.code
    }

    /// Returns the message without the code and remedy.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns whether the error was created by [`Error::cancelled`].
    pub const fn is_cancelled(&self) -> bool {
        self.cancelled
    }

    /// Returns the suggested next step, unless the message already includes it.
    pub fn remedy(&self) -> Option<&str> {
        self.remedy.as_deref().or_else(|| match self.code {
            // An OS error is not a bug in strongroom.
            Code::Internal if self.message.contains("(os error ") => Some(
                "check free disk space, the open file limit and file permissions, then try again",
            ),
            Code::Unavailable if self.message.contains("[bucket]") => Some(
                "check `url`, `endpoint`, `region` and `credentials` in the [bucket] section of every coordinator's \
                 config, and that the object store is reachable: docs/buckets.md",
            ),
            Code::Unavailable if self.message.contains("[snapshots]") => Some(
                "check `to`, `endpoint`, `region` and `credentials` in the [snapshots] section of the config, and \
                 that the object store is reachable: docs/buckets.md",
            ),
            code => default_remedy(code),
        })
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error[{}]: {}", self.code, self.message)
    }
}

impl std::error::Error for Error {}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Self {
        Self::new(error.code(), error.message()).found_in_fleet()
    }
}

impl From<PointError> for Error {
    fn from(error: PointError) -> Self {
        let converted = Self::new(error.code(), format_chain(&error));
        match error {
            // These errors concern local files.
            PointError::Heads(_) => converted,
            PointError::Store(error) if matches!(*error, StoreError::Export(_)) => converted,
            _ => converted.found_in_fleet(),
        }
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        PointError::from(error).into()
    }
}

/// Implements `From` for other crates' errors, keeping the code and joining the causes into one
/// message.
macro_rules! from_errors {
    ($($error:ty),* $(,)?) => {
        $(impl From<$error> for Error {
            fn from(error: $error) -> Self {
                Self::new(error.code(), format_chain(&error))
            }
        })*
    };
}

#[cfg(feature = "server")]
from_errors!(agent::AgentError, agent::config::ConfigError);
from_errors!(point::export::ExportError, point::pin_store::HeadsError, point::files::HomeError,);

#[cfg(feature = "server")]
impl From<coordinator::config::ConfigError> for Error {
    fn from(error: coordinator::config::ConfigError) -> Self {
        Self::new(error.code(), format_chain(&error)).with_key_suggestion()
    }
}

impl From<source_kubernetes::ApiFailure> for Error {
    fn from(error: source_kubernetes::ApiFailure) -> Self {
        let converted = Self::new(error.code(), format_chain(&error));
        match error.remedy() {
            Some(remedy) => converted.with_remedy(remedy),
            None => converted,
        }
    }
}

impl From<FileError> for Error {
    fn from(error: FileError) -> Self {
        let converted = Self::new(error.code(), error.to_string());
        match error {
            FileError::Flawed { flaw, .. } => converted.with_remedy(flaw.remedy()),
            FileError::Unreadable { .. } | FileError::NoCredential { .. } => converted,
        }
    }
}

impl From<RestoreError> for Error {
    fn from(error: RestoreError) -> Self {
        let converted = Self::new(error.code(), format_chain(&error)).found_in_fleet();
        match (error.remedy(), converted.code) {
            (Some(remedy), _) => converted.with_remedy(remedy),
            (None, Code::NoSpace) => {
                converted.with_remedy("free up space at the target, then run the restore again")
            }
            (None, _) => converted,
        }
    }
}

/// Joins an error's message with those of its causes, skipping duplicates.
fn format_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let more = cause.to_string();
        if !text.contains(&more) {
            text.push_str(": ");
            text.push_str(&more);
        }
        source = cause.source();
    }
    text
}

/// Returns the default remedy for codes whose messages originate in lower layers, which cannot know
/// the user's options. Other errors include the remedy in the message.
const fn default_remedy(code: Code) -> Option<&'static str> {
    let has_remedy = matches!(
        code,
        Code::Internal
            | Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Busy
            | Code::ResourceExhausted
            | Code::StaleEpoch
            | Code::ClusterNotFound
            | Code::PointNotFound
            | Code::WrongKey
            | Code::Rollback
            | Code::NoSpace
    );
    if has_remedy { Some(code.remedy()) } else { None }
}
