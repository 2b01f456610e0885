//! Converts errors to text and exit codes.

use backup::text::escape::{plain, plain_json, plain_lines};
use client::Error;
use serde_json::json;

use crate::global_args::Format;

/// Signals that standard output was closed, for example by `head`. The process exits silently and
/// successfully.
pub(crate) fn stdout_closed() -> Error {
    Error::cancelled("standard output was closed")
}

/// Labels each alternative in the advice.
pub(crate) fn help_lines(advice: &str) -> String {
    let label = |line: &str| if line.starts_with(' ') { "" } else { "  help: " };
    advice
        .lines()
        .filter(|line| !line.is_empty())
        .map(|line| format!("{}{line}\n", label(line)))
        .collect()
}

/// Presents an [`Error`] on the command line.
pub trait ErrorExt {
    /// Returns the process exit code.
    fn exit_code(&self) -> u8;

    /// Renders the error for standard error. Returns `None` if the command was cancelled.
    fn render(&self, format: Format) -> Option<String>;
}

impl ErrorExt for Error {
    fn exit_code(&self) -> u8 {
        if self.is_cancelled() { 0 } else { self.code().exit_code() }
    }

    fn render(&self, format: Format) -> Option<String> {
        if self.is_cancelled() {
            return None;
        }
        let (code, message, remedy) = (self.code(), self.cli_message(), self.cli_remedy());
        // Many errors of a restore already state that it changed nothing.
        let is_stated = self.detail(proto::detail::UNCHANGED).is_some();
        let writes = self.writes().filter(|it| !it.is_empty() || !is_stated);
        let writes = writes.map(|it| format!("  {}\n", it.summary())).unwrap_or_default();
        let first = format!("error[{}]: {}\n{writes}", code, plain(message));
        let shown = match format {
            Format::Table | Format::Wide | Format::Html => match remedy {
                // A full help page is printed without the `help:` label.
                Some(remedy) if remedy.starts_with('\n') => format!("{first}{remedy}"),
                // Advice has one alternative on each line, and its commands are indented.
                Some(remedy) if !self.reasons().is_empty() || !self.choices().is_empty() => {
                    first + &help_lines(remedy)
                }
                Some(remedy) => format!("{first}  help: {remedy}\n"),
                None => first,
            },
            // `Screen::final_report` converts it to YAML after adding the warnings.
            Format::Json | Format::Yaml => {
                let mut error = json!({ "code": code.as_str(), "message": message });
                if let Some(remedy) = remedy {
                    error["remedy"] = remedy.trim().into();
                }
                if !self.reasons().is_empty() {
                    error["reasons"] =
                        self.reasons().iter().map(|reason| reason.as_str()).collect();
                }
                if let Some(first) = self.choices().first() {
                    error["choices"] = json!(self.choices());
                    if code == proto_types::Code::ChoiceNeeded {
                        error["reasons"] = json!([first.reason]);
                    }
                }
                if let Some(writes) = self.writes() {
                    error["writes"] = json!(writes);
                }
                return Some(plain_json(&format!("{}\n", json!({ "error": error }))));
            }
        };
        // The remedy may span several lines, as usage text does. The message may not.
        Some(plain_lines(&shown))
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use backup::opened::BackupReadError;
    use backup::restore::{RestoreError, SafetyCopy};
    use backup::store::StoreError;
    use proto::ApiError;
    use proto_types::Code;
    use source_directory::restore::DirectoryError;

    use super::*;

    #[test]
    fn errors_render_as_text_and_json() {
        let error = Error::new(Code::Conflict, "3 files are in the way")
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
        let full = Error::new(Code::Internal, "cannot write x: full")
            .caused_by(&io::Error::from_raw_os_error(28));
        let text = full.render(Format::Table).unwrap();
        assert!(text.contains("help: check free disk") && !text.contains("report"), "{text}");
        let plain = Error::new(Code::NotEqual, "one file differs");
        assert_eq!(plain.render(Format::Table).unwrap(), "error[NOT_EQUAL]: one file differs\n");
        assert_eq!(
            plain.render(Format::Json).unwrap(),
            "{\"error\":{\"code\":\"NOT_EQUAL\",\"message\":\"one file differs\"}}\n"
        );
    }

    #[test]
    fn an_unreachable_api_server_does_not_blame_coordinators() {
        use source_kubernetes::ApiFailure;
        let away = || ApiFailure::OutOfReach("refused".to_owned());
        let (code, remedy) = (away().code(), away().remedy());
        let restoring = RestoreError::Target { code, remedy, source: Box::new(away()) };
        for error in [Error::from(away()), restoring.into()] {
            let text = error.render(Format::Table).unwrap();
            assert!(text.contains("help: ") && !text.contains("coordinator"), "{text}");
        }
    }

    #[test]
    fn names_in_errors_have_control_characters_escaped() {
        let path = || std::path::PathBuf::from("a\u{1b}[2Jb\u{9b}1m\nerror[NONE]: c");
        let shown = "a\\u{1b}[2Jb\\u{9b}1m\\nerror[NONE]: c";
        let gone = || io::Error::from(io::ErrorKind::NotFound);
        let in_directory = |error: DirectoryError| Error::from(RestoreError::from(error));
        for (error, expected) in [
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
            (backup::export::ExportError::Exists { path: path() }.into(), shown),
            (backup::files::HomeError::KeyMissing { path: path() }.into(), shown),
            (Error::io("read", &path(), &gone()), shown),
            // An arbitrary message that was not escaped beforehand.
            (Error::usage("a\u{1b}[2Jb\u{9b}1m\nerror[NONE]: c"), shown),
        ] {
            let error: Error = error;
            let text = error.render(Format::Table).unwrap();
            assert!(text.contains(expected), "{text:?}");
            let lines = text.lines().count();
            assert!(lines == 1 || (lines == 2 && text.contains("\n  help: ")), "{text:?}");
            assert!(!text.chars().any(|c| c.is_control() && c != '\n'), "{text:?}");
            let json = error.render(Format::Json).unwrap();
            assert!(!json.trim_end().chars().any(char::is_control), "{json:?}");
            let read: serde_json::Value = serde_json::from_str(&json).unwrap();
            assert_eq!(read["error"]["message"], error.cli_message());
        }
    }

    #[test]
    fn only_coordinator_damage_suggests_a_scrub() {
        let path = || std::path::PathBuf::from("x");
        let foreign = || backup::export::ExportError::NotAnExport { path: path(), what: "empty" };
        let pins = serde_json::from_str::<u8>("").unwrap_err();
        let pins = backup::keys::pin_store::HeadsError::Damaged { path: path(), source: pins };
        let contradiction = || BackupReadError::Contradiction { what: "sequence" };
        for (error, is_theirs) in [
            (Error::from(ApiError::new(Code::Damaged, "no good copy")), true),
            (contradiction().into(), true),
            (RestoreError::Backup(contradiction()).into(), true),
            (BackupReadError::from(StoreError::Export(foreign())).into(), false),
            (foreign().into(), false),
            (BackupReadError::Heads(pins).into(), false),
            (Error::new(Code::Damaged, "x is no key file"), false),
        ] {
            let text = error.render(Format::Table).unwrap();
            assert!(text.starts_with("error[DAMAGED]"), "{text}");
            assert_eq!(text.contains("node scrub"), is_theirs, "{text}");
        }
    }

    #[test]
    fn a_closed_stdout_is_not_a_failure() {
        let error = stdout_closed();
        assert_eq!(error.render(Format::Table), None);
        assert_eq!(error.exit_code(), 0);
    }
}
