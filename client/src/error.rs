//! The error type: a stable code, a message, a remedy and structured details. Errors from other
//! crates are converted to text only here.

use std::path::Path;
use std::{fmt, io};

use backup::export::ExportError;
use backup::opened::BackupReadError;
use backup::restore::{Advice, AdviceReader, Failure, FailureReason, RestoreError, RestoreWrites};
use backup::store::StoreError;
use backup::text::escape;
use proto::{ApiError, cli_flags, detail, input_file};
use proto_types::Code;
use source_neuvector::FileError;

use crate::command_line::{Choice, CommandLine, Program};

/// The result of a client operation.
pub type Result<T> = std::result::Result<T, Error>;

pub(crate) const SSO_LOGIN_REMEDY: &str = "log in again with `strongroom login --sso`";
const SCRUB_REMEDY: &str = "run `strongroom node scrub` to find damaged copies and repair them from the other coordinators";

/// An error with a stable code, a message, an optional remedy and structured details.
///
/// [`message`](Self::message), [`remedy`](Self::remedy) and `Display` are for programs, and leave
/// out the flags of the `strongroom` command. [`cli_message`](Self::cli_message) and
/// [`cli_remedy`](Self::cli_remedy) return the text that the command prints, as does `{:#}`. To
/// act on an error, use [`code`](Self::code) and [`detail`](Self::detail), because the text may
/// change.
#[derive(Debug, Clone)]
pub struct Error {
    inner: ApiError,
    remedy: Option<String>,
    /// Whether the remedy starts with [`SCRUB_REMEDY`].
    suggests_scrub: bool,
    cancelled: bool,
    writes: Option<Box<RestoreWrites>>,
    advice: Option<Box<RenderedAdvice>>,
    choices: Option<Box<[Choice]>>,
}

#[derive(Debug, Clone)]
struct RenderedAdvice {
    advice: Advice,
    /// The length of its text at the start of the remedy, until it is rendered for a particular reader.
    default_length: Option<usize>,
    /// The remedies that need no flag, unless another remedy has replaced them.
    for_programs: Option<String>,
}

impl Error {
    /// Creates an error with the default remedy for `code`.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self::with_inner(ApiError::new(code, message))
    }

    /// Converts an API error. Unlike `From`, it does not assume that coordinators are running.
    pub fn from_api(error: ApiError) -> Self {
        Self::with_inner(error.with_os_error_from_text())
    }

    fn with_inner(inner: ApiError) -> Self {
        Self {
            inner,
            remedy: None,
            suggests_scrub: false,
            cancelled: false,
            writes: None,
            advice: None,
            choices: None,
        }
    }

    /// Converts another crate's error, keeping the details of the API error that caused it.
    fn from_chain(
        code: Code,
        error: &(dyn std::error::Error + 'static),
        cause: Option<ApiError>,
    ) -> Self {
        match cause {
            Some(cause) => Self::from_api(cause.wrapped(code, format_chain(error))),
            None => Self::new(code, format_chain(error)).caused_by(error),
        }
    }

    /// Creates an `INVALID_ARGUMENT` error.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, message)
    }

    /// Creates an error for a failed local file operation.
    pub fn io(action: &str, path: &Path, error: &io::Error) -> Self {
        Self::new(
            input_file::error_code(error),
            format!("cannot {action} {}: {error}", escape::path(path)),
        )
        .caused_by(error)
    }

    /// Creates an error that stops a workflow because the caller no longer needs its output.
    pub fn cancelled(message: impl Into<String>) -> Self {
        Self { cancelled: true, ..Self::new(Code::LocalIo, message) }
    }

    /// Replaces the code's default remedy.
    #[must_use]
    pub fn with_remedy(mut self, remedy: impl Into<String>) -> Self {
        (self.remedy, self.suggests_scrub) = (Some(remedy.into()), false);
        if let Some(advice) = &mut self.advice {
            (advice.default_length, advice.for_programs) = (None, None);
        }
        self
    }

    /// Gives the error its reasons, and replaces the remedy with the one that follows from them.
    #[must_use]
    pub fn with_advice(self, advice: impl Into<Advice>) -> Self {
        let advice = advice.into();
        let text = advice.render(&CommandLine::default());
        let (default_length, for_programs) = (Some(text.len()), Some(advice.render(&Program)));
        let advice = Some(Box::new(RenderedAdvice { advice, default_length, for_programs }));
        Self { advice, ..self.with_remedy(text) }
    }

    /// Makes the error one after which the same command continues, once the cause has passed or the
    /// user has taken the step in its remedy.
    pub(crate) fn resumable(self) -> Self {
        if self.advice.is_some() {
            return self;
        }
        let failure =
            Failure { reason: FailureReason::of_code(self.code()), step: self.remedy.clone() };
        self.with_advice(failure)
    }

    /// Renders the advice for a reader. Only the first call has an effect.
    #[must_use]
    pub fn for_reader(mut self, reader: &dyn AdviceReader) -> Self {
        if let (Some(rendered), Some(remedy)) = (&mut self.advice, &mut self.remedy)
            && let Some(length) = rendered.default_length.take()
        {
            remedy.replace_range(..length, &rendered.advice.render(reader));
        }
        self
    }

    /// Returns why a restore, an undo or a recovery failed. It is empty if the code says it all.
    pub fn reasons(&self) -> Vec<FailureReason> {
        self.advice.as_ref().map(|rendered| rendered.advice.reasons()).unwrap_or_default()
    }

    pub(crate) fn with_detail(self, key: &'static str, value: &str) -> Self {
        Self { inner: self.inner.with_metadata(key, value), ..self }
    }

    /// Adds the details of `cause`, which the message quotes. See [`ApiError::caused_by`].
    #[must_use]
    pub fn caused_by(self, cause: &(dyn std::error::Error + 'static)) -> Self {
        Self { inner: self.inner.caused_by(cause), ..self }
    }

    /// Declares the CLI flags in the message. See [`ApiError::with_flags`].
    pub(crate) fn with_flags(self) -> Self {
        Self { inner: self.inner.with_flags(), ..self }
    }

    /// Declares the CLI flags in `part` of the message. See [`ApiError::with_flags_in`].
    pub(crate) fn with_flags_in(self, part: &str) -> Self {
        Self { inner: self.inner.with_flags_in(part), ..self }
    }

    /// Appends to the current or default remedy.
    #[must_use]
    pub fn and_remedy(self, more: &str) -> Self {
        // Advice can end with a command.
        let separator = if self.advice.is_some() { "\n" } else { "; " };
        self.append_remedy(separator, more)
    }

    /// Appends an instruction that has a command, on a line of its own so that it can be copied.
    pub(crate) fn and_command(self, instruction: &str) -> Self {
        self.append_remedy("\n", instruction)
    }

    fn append_remedy(mut self, separator: &str, more: &str) -> Self {
        let first = self.remedy.take().or_else(|| default_remedy(self.code()).map(str::to_owned));
        self.remedy = Some(first.map(|first| first + separator).unwrap_or_default() + more);
        self
    }

    /// Creates the error of a restore that has written nothing, because the user has to choose.
    pub(crate) fn choice_needed(problem: &str, choices: Vec<Choice>) -> Self {
        let error = Self::new(Code::ChoiceNeeded, escape::plain(problem));
        error.with_writes(RestoreWrites::default()).with_choices(choices)
    }

    /// Adds the commands that the user can choose from to the remedy.
    pub(crate) fn with_choices(self, choices: Vec<Choice>) -> Self {
        let Some(first) = choices.first() else { return self };
        let error = self.with_detail(detail::SUGGESTED_BACKUP, &first.point);
        let error = choices.iter().fold(error, |error, it| error.and_command(&it.instruction()));
        Self { choices: Some(choices.into()), ..error }
    }

    /// Returns the commands that a restore offers in place of the one that failed.
    pub fn choices(&self) -> &[Choice] {
        self.choices.as_deref().unwrap_or_default()
    }

    /// Removes the choices and their commands, for a reader that presents them in its own way.
    #[must_use]
    pub fn without_choices(mut self) -> Self {
        let choices = self.choices.take().unwrap_or_default();
        let remove = |text: String| {
            choices.iter().fold(text, |text, it| text.replace(&it.instruction(), ""))
        };
        self.remedy =
            self.remedy.map(|it| remove(it).trim_end().to_owned()).filter(|it| !it.is_empty());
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

    pub(crate) fn with_code(self, code: Code) -> Self {
        Self { inner: self.inner.wrapped(code, self.cli_message()), ..self }
    }

    /// Prefixes the message with the operation that failed.
    #[must_use]
    pub fn during(self, what: &str) -> Self {
        Self { inner: self.inner.during(what), ..self }
    }

    /// Replaces text in the message.
    pub(crate) fn replacing(self, old: &str, new: &str) -> Self {
        let mut inner = self.inner.wrapped(self.code(), self.cli_message().replace(old, new));
        if let Some(cause) = self.inner.metadata(detail::CAUSE) {
            inner = inner.with_metadata(detail::CAUSE, cause.replace(old, new));
        }
        Self { inner, ..self }
    }

    /// Adjusts an error about data on the coordinators. Only that data can be repaired by
    /// `node scrub`.
    fn found_in_fleet(self) -> Self {
        match self.code() {
            Code::Damaged | Code::DigestMismatch => {
                Self { suggests_scrub: true, ..self.with_remedy(SCRUB_REMEDY) }
            }
            // Coordinators put the remedy in the message, but the CLI prints it separately.
            code @ (Code::ClusterNotFound | Code::PointNotFound) => {
                let message = self.cli_message();
                let cause =
                    [Code::LIST_CLUSTERS, Code::LIST_BACKUPS].into_iter().find_map(|list| {
                        let before = message.split_once(list)?.0.trim_end();
                        before.trim_end_matches(" run").strip_suffix([';', ':'])
                    });
                Self::with_inner(self.inner.wrapped(code, cause.unwrap_or(message)))
            }
            _ => self,
        }
    }

    fn instead_of_scrub(mut self, instead: &str) -> Self {
        if let Some(remedy) = self.remedy.as_mut().filter(|_| self.suggests_scrub) {
            remedy.replace_range(..SCRUB_REMEDY.len(), instead);
        }
        Self { suggests_scrub: false, ..self }
    }

    /// Replaces the `node scrub` remedy when the damage is in a local file.
    pub fn found_in_file(self) -> Self {
        self.instead_of_scrub("use another copy of the file, or an older one")
    }

    /// Adapts a remedy that assumes coordinators to a command that reads the bucket at `url`.
    pub fn found_in_bucket(self, url: &str) -> Self {
        self.found_in_bucket_at(url, None)
    }

    /// Like [`Error::found_in_bucket`], for a command that reads the bucket's state at `time`.
    pub fn found_in_bucket_at(self, url: &str, time: Option<proto_types::LogTime>) -> Self {
        let other = "select another backup from `strongroom backup list`";
        let error = self.instead_of_scrub(other);
        let remedy = match (error.remedy.as_deref(), error.code()) {
            (Some(remedy), _) => remedy.to_owned(),
            (None, Code::BundleNotFound) => other.to_owned(),
            (None, Code::Unavailable) if error.detail(detail::BUCKET_URL).is_some() => {
                format!("fix the access to the bucket and try again, or {other}")
            }
            (None, Code::Rollback) => format!(
                "the bucket's catalog lacks a backup that this machine has seen; to continue \
                 without it, {other} and pass its ID"
            ),
            (None, Code::ClusterNotFound | Code::PointNotFound) => {
                Code::PointNotFound.remedy().to_owned()
            }
            (None, _) => return error,
        };
        error.with_remedy(crate::shell::with_bucket_at(&remedy, url, time))
    }

    /// Suggests the closest valid key if serde reports an unknown config key.
    pub(crate) fn with_key_suggestion(self) -> Self {
        let Some((_, details)) = self.message().split_once("unknown field ") else { return self };
        let mut quoted = details.split('`').skip(1).step_by(2);
        let meant = quoted.next().and_then(|key| backup::closest_match(key, quoted));
        match meant.map(|meant| format!("did you mean `{meant}`?")) {
            Some(remedy) => self.with_remedy(remedy),
            None => self,
        }
    }

    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        self.inner.code()
    }

    /// Returns a structured detail, if the error has it. [`detail`] lists the keys.
    pub fn detail(&self, key: &str) -> Option<&str> {
        self.inner.metadata(key)
    }

    /// Returns the message without the code and remedy.
    pub fn message(&self) -> &str {
        self.inner.cause()
    }

    /// Returns the message for users of the `strongroom` command, which may name its flags.
    pub fn cli_message(&self) -> &str {
        self.inner.message()
    }

    /// Returns whether the error was created by [`Error::cancelled`].
    pub const fn is_cancelled(&self) -> bool {
        self.cancelled
    }

    /// Returns the suggested next step, unless the message already includes it.
    pub fn remedy(&self) -> Option<&str> {
        let advice = self.advice.as_ref().and_then(|it| it.for_programs.as_deref());
        advice
            .or(self.cli_remedy())
            .and_then(cli_flags::steps_without_flags)
            .filter(|it| !it.is_empty())
    }

    /// Returns the remedy for users of the `strongroom` command, including the steps with flags.
    pub fn cli_remedy(&self) -> Option<&str> {
        let section = self.detail(detail::CONFIG_SECTION);
        self.remedy.as_deref().or_else(|| match self.code() {
            _ if self.detail(detail::SSO_SESSION_ENDED).is_some() => Some(SSO_LOGIN_REMEDY),
            // An OS error is not a bug in strongroom.
            Code::Internal if self.detail(detail::OS_ERROR).is_some() => Some(
                "check free disk space, the open file limit and file permissions, then try again",
            ),
            Code::Unavailable if section == Some("bucket") => Some(
                "check `url`, `endpoint`, `region` and `credentials` in the [bucket] section of every coordinator's \
                 config, and that the object store is reachable: docs/buckets.md",
            ),
            Code::Unavailable if section == Some("snapshots") => Some(
                "check `to`, `endpoint`, `region` and `credentials` in the [snapshots] section of the config, and \
                 that the object store is reachable: docs/buckets.md",
            ),
            code => default_remedy(code),
        })
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = if f.alternate() { self.cli_message() } else { self.message() };
        write!(f, "error[{}]: {message}", self.code())
    }
}

impl std::error::Error for Error {}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Self {
        Self::from_api(error).found_in_fleet()
    }
}

impl From<BackupReadError> for Error {
    fn from(error: BackupReadError) -> Self {
        let cause =
            if let BackupReadError::Store(error) = &error { error.api_error() } else { None };
        let converted = Self::from_chain(error.code(), &error, cause);
        match error {
            // These errors concern local files.
            BackupReadError::Heads(_) => converted,
            BackupReadError::Store(error) if matches!(*error, StoreError::Export(_)) => converted,
            _ => converted.found_in_fleet(),
        }
    }
}

impl From<ExportError> for Error {
    fn from(error: ExportError) -> Self {
        let cause = if let ExportError::Store(error) = &error { error.api_error() } else { None };
        Self::from_chain(error.code(), &error, cause)
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        BackupReadError::from(error).into()
    }
}

/// Implements `From` for other crates' errors, keeping the code and joining the causes into one
/// message.
macro_rules! from_errors {
    ($($error:ty),* $(,)?) => {
        $(impl From<$error> for Error {
            fn from(error: $error) -> Self {
                Self::from_chain(error.code(), &error, None)
            }
        })*
    };
}

#[cfg(feature = "server")]
from_errors!(agent::config::ConfigError);
from_errors!(backup::keys::pin_store::HeadsError, backup::files::HomeError,);

#[cfg(feature = "server")]
impl From<agent::AgentError> for Error {
    fn from(error: agent::AgentError) -> Self {
        let cause = if let agent::AgentError::Api(it) = &error { Some(it.clone()) } else { None };
        Self::from_chain(error.code(), &error, cause)
    }
}

#[cfg(feature = "server")]
impl From<coordinator::config::ConfigError> for Error {
    fn from(error: coordinator::config::ConfigError) -> Self {
        Self::new(error.code(), format_chain(&error)).with_key_suggestion()
    }
}

impl From<source_kubernetes::ApiFailure> for Error {
    fn from(error: source_kubernetes::ApiFailure) -> Self {
        let converted = Self::from_chain(error.code(), &error, None);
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
            FileError::Flawed { flaw, .. } => {
                converted.with_flags_in(&flaw.to_string()).with_remedy(flaw.remedy())
            }
            FileError::Unreadable { .. } | FileError::NoCredential { .. } => converted,
        }
    }
}

impl From<RestoreError> for Error {
    fn from(error: RestoreError) -> Self {
        let converted = Self::from_chain(error.code(), &error, error.api_error()).found_in_fleet();
        if let Some(advice) = error.advice() {
            return error
                .remedy()
                .into_iter()
                .fold(converted.with_advice(advice), Self::and_remedy);
        }
        match (error.remedy(), converted.code()) {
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
            | Code::SsoNotConfigured
            | Code::SsoUnavailable
    );
    if has_remedy { Some(code.remedy()) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn over_grpc(error: ApiError) -> Error {
        ApiError::from(tonic::Status::from(error)).into()
    }

    #[test]
    fn remedies_for_programs_end_before_the_first_flag() {
        for code in Code::ALL {
            let error = Error::new(*code, "failed").with_remedy(code.remedy());
            assert_eq!(error.cli_remedy(), Some(code.remedy()));
            assert!(!error.remedy().unwrap_or_default().contains("--"), "{code}");
        }
        for (remedy, expected) in [
            ("check the address. To restore anyway, pass --force", Some("check the address")),
            ("wait, or run `strongroom cluster show a -o wide`", Some("wait")),
            ("to restore a@1, run: strongroom restore --backup a@1", None),
            ("check `kubectl get pods -n a`", Some("check `kubectl get pods -n a`")),
        ] {
            assert_eq!(Error::usage("failed").with_remedy(remedy).remedy(), expected);
        }
    }

    #[test]
    fn a_message_names_its_option_and_omits_advice() {
        let text = "--into-cluster is \"a --b\", not c: correct --into-cluster";
        let code = Code::WrongCluster;
        let source = RestoreError::Target { code, remedy: None, source: text.into() }.with_flags();
        let (source, equal) = (Box::new(source), vec!["d".to_owned()]);
        let error = Error::from(RestoreError::Unfinished { kept: Vec::new(), equal, source });
        let error = error.during("restoring");
        assert_eq!(error.cli_message(), format!("restoring: {text}; d was restored"));
        assert_eq!(
            error.to_string(),
            "error[WRONG_CLUSTER]: restoring: `into_cluster` is \"a --b\", not c; d was restored"
        );
        assert_eq!(error.detail(detail::OPTIONS), Some("into_cluster"));
    }

    #[test]
    fn a_file_named_like_a_flag_stays_in_messages() {
        let error = Error::io("read", Path::new("--force"), &io::ErrorKind::NotFound.into());
        assert!(error.message().starts_with("cannot read --force: "), "{error}");
        let example = "--diff".to_owned();
        let error = Error::from(RestoreError::Conflicts { count: 1, example, is_fixed: false });
        assert!(error.message().ends_with("for example --diff; nothing was changed"), "{error}");
        assert!(error.cli_remedy().is_some_and(|it| it.ends_with("pass --on-conflict overwrite")));
        assert_eq!(error.remedy(), None);
        let example = "a (differs; to replace it, pass --force)".to_owned();
        let error = Error::from(RestoreError::Conflicts { count: 1, example, is_fixed: false });
        assert!(error.message().ends_with("a (differs); nothing was changed"), "{error}");
    }

    #[test]
    fn errors_without_details_get_their_advice_once() {
        let unknown = "there is no cluster \"a\"; run `strongroom cluster list` to list them";
        let error = over_grpc(ApiError::new(Code::ClusterNotFound, unknown));
        assert_eq!(error.cli_message(), "there is no cluster \"a\"");
        assert_eq!(error.cli_remedy(), Some(Code::ClusterNotFound.remedy()));
    }

    #[test]
    fn a_missing_backup_keeps_its_flags_for_the_cli() {
        let text = "a@1 was pruned; run `strongroom backup list --cluster a`";
        let error = Error::from(ApiError::new(Code::PointNotFound, text).with_flags());
        assert_eq!((error.message(), error.cli_message()), ("a@1 was pruned", text));
        assert_eq!(format!("{error:#}"), format!("error[POINT_NOT_FOUND]: {text}"));
    }

    #[test]
    fn details_choose_the_remedy_and_words_do_not() {
        let unavailable = || ApiError::new(Code::Unavailable, "check the [bucket] section");
        assert_eq!(over_grpc(unavailable()).cli_remedy(), Some(Code::Unavailable.remedy()));
        let detailed = unavailable().with_metadata(detail::CONFIG_SECTION, "snapshots");
        let in_restore = RestoreError::Backup(StoreError::Api(detailed.clone()).into());
        for error in [over_grpc(detailed), in_restore.into()] {
            assert!(error.remedy().unwrap().contains("in the [snapshots] section"), "{error}");
        }
    }
}
