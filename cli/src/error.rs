//! The CLI's user-facing error: a stable code, a message and a remedy. Errors from other crates are
//! converted to text and an exit code only here.

use std::fmt;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use agent::escape::{self, plain, plain_json, plain_lines};
use agent::opened::PointError;
use agent::point_store::StoreError;
use agent::restore::RestoreError;
use proto::ApiError;
use proto::input_file;
use proto_types::Code;
use serde_json::json;

use crate::args::Format;

/// The result of a command.
pub type Result<T> = std::result::Result<T, CliError>;

const SCRUB_REMEDY: &str = "run `strongroom node scrub` to find damaged copies and repair them from the other coordinators";

/// An error that ends a command.
#[derive(Debug)]
pub struct CliError {
    code: Code,
    message: String,
    remedy: Option<String>,
    silent: bool,
}

impl CliError {
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), remedy: None, silent: false }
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

    /// Signals that standard output was closed, for example by `head`. The process exits silently
    /// and successfully.
    pub fn stdout_closed() -> Self {
        Self { silent: true, ..Self::new(Code::LocalIo, "standard output was closed") }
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

    /// Converts the error with which a coordinator exits. `node scrub` cannot repair a stopped
    /// coordinator, and the message already has the next step.
    pub(crate) fn from_coordinator_exit(error: &ApiError) -> Self {
        Self::new(error.code(), error.message())
    }

    /// Replaces the `node scrub` remedy when the damage is in a local file.
    pub(crate) fn found_in_file(mut self) -> Self {
        let instead = "use another copy of the file, or an older one";
        self.remedy = self.remedy.map(|remedy| remedy.replace(SCRUB_REMEDY, instead));
        self
    }

    /// Suggests the closest valid key if the message reports an unknown config key.
    pub(crate) fn with_key_suggestion(self) -> Self {
        let Some((_, said)) = self.message.split_once("unknown field ") else { return self };
        let mut quoted = said.split('`').skip(1).step_by(2);
        let meant = quoted.next().and_then(|key| agent::closest_match(key, quoted));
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

    /// Returns the process exit code.
    pub fn exit_code(&self) -> ExitCode {
        if self.silent { ExitCode::SUCCESS } else { ExitCode::from(self.code.exit_code()) }
    }

    /// Renders the error for standard error. Returns `None` for a silent error.
    pub fn render(&self, format: Format) -> Option<String> {
        if self.silent {
            return None;
        }
        let remedy = self.remedy.as_deref().or_else(|| match self.code {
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
        });
        let shown = match format {
            Format::Table | Format::Wide => match remedy {
                // A full help page is printed without the `help:` label.
                Some(remedy) if remedy.starts_with('\n') => {
                    format!("error[{}]: {}\n{remedy}", self.code, plain(&self.message))
                }
                Some(remedy) => {
                    format!("error[{}]: {}\n  help: {remedy}\n", self.code, plain(&self.message))
                }
                None => format!("error[{}]: {}\n", self.code, plain(&self.message)),
            },
            // `output::final_report` converts it to YAML after adding the warnings.
            Format::Json | Format::Yaml => {
                let mut error = json!({ "code": self.code.as_str(), "message": self.message });
                if let Some(remedy) = remedy {
                    error["remedy"] = remedy.trim().into();
                }
                return Some(plain_json(&format!("{}\n", json!({ "error": error }))));
            }
        };
        // The remedy may span several lines, as usage text does. The message may not.
        Some(plain_lines(&shown))
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error[{}]: {}", self.code, self.message)
    }
}

impl std::error::Error for CliError {}

impl From<ApiError> for CliError {
    fn from(error: ApiError) -> Self {
        Self::new(error.code(), error.message()).found_in_fleet()
    }
}

impl From<PointError> for CliError {
    fn from(error: PointError) -> Self {
        let said = Self::new(error.code(), format_chain(&error));
        match error {
            // These errors concern local files.
            PointError::Heads(_) => said,
            PointError::Store(error) if matches!(*error, StoreError::Export(_)) => said,
            _ => said.found_in_fleet(),
        }
    }
}

impl From<StoreError> for CliError {
    fn from(error: StoreError) -> Self {
        PointError::from(error).into()
    }
}

/// Implements `From` for other crates' errors, keeping the code and joining the causes into one
/// message.
macro_rules! from_errors {
    ($($error:ty),* $(,)?) => {
        $(impl From<$error> for CliError {
            fn from(error: $error) -> Self {
                Self::new(error.code(), format_chain(&error))
            }
        })*
    };
}

from_errors!(
    agent::AgentError,
    agent::config::ConfigError,
    agent::export::ExportError,
    agent::pin_store::HeadsError,
    agent::home::HomeError,
);

impl From<coordinator::config::ConfigError> for CliError {
    fn from(error: coordinator::config::ConfigError) -> Self {
        Self::new(error.code(), format_chain(&error)).with_key_suggestion()
    }
}

impl From<agent::kubernetes::ApiFailure> for CliError {
    fn from(error: agent::kubernetes::ApiFailure) -> Self {
        let said = Self::new(error.code(), format_chain(&error));
        match error.remedy() {
            Some(remedy) => said.with_remedy(remedy),
            None => said,
        }
    }
}

impl From<RestoreError> for CliError {
    fn from(error: RestoreError) -> Self {
        let said = Self::new(error.code(), format_chain(&error)).found_in_fleet();
        match (error.remedy(), said.code) {
            (Some(remedy), _) => said.with_remedy(remedy),
            (None, Code::NoSpace) => {
                said.with_remedy("free up space at the target, then run the restore again")
            }
            (None, _) => said,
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
    let is_told = matches!(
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
    if is_told { Some(code.remedy()) } else { None }
}

#[cfg(test)]
mod tests {
    use agent::restore::SafetyCopy;
    use agent::sources::directory::restore::DirectoryError;

    use super::*;

    #[test]
    fn errors_render_as_text_and_json() {
        let error = CliError::new(Code::Conflict, "3 files are in the way")
            .with_remedy("choose --on-conflict");
        assert_eq!(
            error.render(Format::Table).unwrap(),
            "error[CONFLICT]: 3 files are in the way\n  help: choose --on-conflict\n"
        );
        assert_eq!(
            error.render(Format::Json).unwrap(),
            "{\"error\":{\"code\":\"CONFLICT\",\"message\":\"3 files are in the way\",\
             \"remedy\":\"choose --on-conflict\"}}\n"
        );
        let full = CliError::new(Code::Internal, "cannot write x: full (os error 28)");
        let text = full.render(Format::Table).unwrap();
        assert!(text.contains("help: check free disk") && !text.contains("report"), "{text}");
        let plain = CliError::new(Code::NotEqual, "one file differs");
        assert_eq!(plain.render(Format::Table).unwrap(), "error[NOT_EQUAL]: one file differs\n");
        assert_eq!(
            plain.render(Format::Json).unwrap(),
            "{\"error\":{\"code\":\"NOT_EQUAL\",\"message\":\"one file differs\"}}\n"
        );
    }

    #[test]
    fn an_unreachable_api_server_does_not_blame_coordinators() {
        use agent::kubernetes::ApiFailure;
        let away = || ApiFailure::OutOfReach("refused".to_owned());
        let (code, remedy) = (away().code(), away().remedy());
        let restoring = RestoreError::Target { code, remedy, source: Box::new(away()) };
        for error in [CliError::from(away()), restoring.into()] {
            let text = error.render(Format::Table).unwrap();
            assert!(text.contains("help: ") && !text.contains("coordinator"), "{text}");
        }
    }

    #[test]
    fn names_in_errors_have_control_characters_escaped() {
        let path = || std::path::PathBuf::from("a\u{1b}[2Jb\u{9b}1m\nerror[NONE]: c");
        let shown = "a\\u{1b}[2Jb\\u{9b}1m\\nerror[NONE]: c";
        let gone = || io::Error::from(io::ErrorKind::NotFound);
        let in_directory = |error: DirectoryError| CliError::from(RestoreError::from(error));
        for (error, said) in [
            (in_directory(DirectoryError::Observe { path: path(), source: gone() }), shown),
            (
                in_directory(DirectoryError::Write { what: "make", path: path(), source: gone() }),
                shown,
            ),
            (in_directory(DirectoryError::TargetChanged { path: path() }), shown),
            (in_directory(DirectoryError::Busy { path: path() }), shown),
            (
                RestoreError::Unfinished {
                    kept: vec![SafetyCopy::File(path())],
                    equal: Vec::new(),
                    source: Box::new(RestoreError::NothingMatches),
                }
                .into(),
                shown,
            ),
            (agent::export::ExportError::Exists { path: path() }.into(), shown),
            (agent::home::HomeError::KeyMissing { path: path() }.into(), shown),
            (CliError::io("read", &path(), &gone()), shown),
            // An arbitrary message that was not escaped beforehand.
            (CliError::usage("a\u{1b}[2Jb\u{9b}1m\nerror[NONE]: c"), shown),
        ] {
            let error: CliError = error;
            let text = error.render(Format::Table).unwrap();
            assert!(text.contains(said), "{text:?}");
            let lines = text.lines().count();
            assert!(lines == 1 || (lines == 2 && text.contains("\n  help: ")), "{text:?}");
            assert!(!text.chars().any(|c| c.is_control() && c != '\n'), "{text:?}");
            let json = error.render(Format::Json).unwrap();
            assert!(!json.trim_end().chars().any(char::is_control), "{json:?}");
            let read: serde_json::Value = serde_json::from_str(&json).unwrap();
            assert_eq!(read["error"]["message"], error.message());
        }
    }

    #[test]
    fn only_coordinator_damage_suggests_a_scrub() {
        let path = || std::path::PathBuf::from("x");
        let foreign = || agent::export::ExportError::NotAnExport { path: path(), what: "empty" };
        let pins = serde_json::from_str::<u8>("").unwrap_err();
        let pins = agent::pin_store::HeadsError::Damaged { path: path(), source: pins };
        let contradiction = || PointError::Contradiction { what: "sequence" };
        for (error, is_theirs) in [
            (CliError::from(ApiError::new(Code::Damaged, "no good copy")), true),
            (contradiction().into(), true),
            (RestoreError::Point(contradiction()).into(), true),
            (PointError::from(StoreError::Export(foreign())).into(), false),
            (foreign().into(), false),
            (PointError::Heads(pins).into(), false),
            (CliError::new(Code::Damaged, "x is no key file"), false),
        ] {
            let text = error.render(Format::Table).unwrap();
            assert!(text.starts_with("error[DAMAGED]"), "{text}");
            assert_eq!(text.contains("node scrub"), is_theirs, "{text}");
        }
    }

    #[test]
    fn a_closed_stdout_is_not_a_failure() {
        let error = CliError::stdout_closed();
        assert_eq!(error.render(Format::Table), None);
        assert_eq!(error.exit_code(), ExitCode::SUCCESS);
    }
}
