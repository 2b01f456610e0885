//! Configuration of the command source. Commands come only from `agent.toml`, so a coordinator can
//! never choose a program to run.

use std::path::PathBuf;
use std::sync::Arc;

use backup::source::loss::{FILE_RULES, LossRules};
use backup::source::{
    SettingsFingerprint, Source, SourceError, SourceKind, SourceOpenContext, SourceSettings,
    SourceTable,
};
use serde::Deserialize;
use tokio::runtime::Handle;
use toml::de::Error;

use super::{CommandSource, ProcessCleanup};

/// The registry entry for command sources.
pub const KIND: SourceKind = SourceKind {
    name: "command",
    read,
    source_issues: &[],
    items: None,
    document_renderer: None,
    diff_renderer: None,
    identity: None,
    loss: LossRules { is_stream: true, ..FILE_RULES },
    findings: &[],
    validator: None,
};

/// Placeholder for the path of the file that the program writes.
pub(super) const OUTPUT_PLACEHOLDER: &str = "{output}";

/// Maximum timeout. No other source is backed up while a command runs.
const TIMEOUT_SECONDS_MAX: u64 = 7 * 24 * 3600;
/// Maximum file name length. A longer name could be backed up but not restored.
const NAME_BYTES_MAX: usize = 255;

/// Settings of a command source.
#[derive(Debug, Clone)]
pub struct CommandConfig {
    /// The program and its arguments. They are not interpreted by a shell.
    pub command: Vec<String>,
    /// The name of the output file in the backup.
    pub file: String,
    /// Minimum output size. Smaller output is treated as a failure.
    pub min_bytes: u64,
    /// Time after which the program is killed and treated as failed.
    pub timeout_seconds: u64,
    /// Whether the output is stored in the key bundle.
    pub is_key: bool,
    /// The working directory.
    pub directory: PathBuf,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawCommandConfig {
    command: RawCommand,
    #[serde(default = "file")]
    file: String,
    #[serde(default = "min_bytes")]
    min_bytes: u64,
    #[serde(default = "timeout_seconds")]
    timeout_seconds: u64,
    #[serde(default)]
    key: bool,
}

/// The `command` value as written in the configuration.
#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a list of strings: the program and its arguments")]
enum RawCommand {
    List(Vec<String>),
    /// A shell-style command line, which is rejected with an explanation.
    Line(String),
}

fn file() -> String {
    "output".to_owned()
}

const fn min_bytes() -> u64 {
    1
}

const fn timeout_seconds() -> u64 {
    3600
}

fn read(table: &mut SourceTable<'_>) -> Result<Arc<dyn SourceSettings>, Error> {
    let RawCommandConfig { command, file, min_bytes, timeout_seconds, key } =
        table.deserialize()?;
    let (command, is_line) = match command {
        RawCommand::List(list) => {
            let is_line = matches!(&list[..], [one] if one.contains(' ') && !one.contains('/'));
            (list, is_line)
        }
        RawCommand::Line(line) => (vec![line], true),
    };
    if command.first().is_none_or(String::is_empty) {
        table.problem("command", "must not be empty: list the program and its arguments");
    } else if is_line {
        let message = "the command does not run in a shell: use [\"program\", \"argument\"] or [\"sh\", \"-c\", \"…\"]";
        table.problem("command", format!("{:?}: {message}", command[0]));
    }
    let parts = || file.split('/');
    if parts().any(|part| matches!(part, "" | "." | "..")) || file.contains('\0') {
        table
            .problem("file", format!("{file:?}: use a file name, or a relative path without `..`"));
    } else if parts().any(|part| part.len() > NAME_BYTES_MAX) {
        table.problem("file", format!("a file name must not exceed {NAME_BYTES_MAX} bytes"));
    }
    if !(1..=TIMEOUT_SECONDS_MAX).contains(&timeout_seconds) {
        let message = format!("{timeout_seconds}: use 1 to {TIMEOUT_SECONDS_MAX} (one week)");
        table.problem("timeout_seconds", message);
    }
    let directory = table.base.to_owned();
    let config =
        CommandConfig { command, file, min_bytes, timeout_seconds, is_key: key, directory };
    Ok(Arc::new(config))
}

impl SourceSettings for CommandConfig {
    fn fingerprint(&self, settings_hash: &mut SettingsFingerprint) {
        // The minimum size and the timeout do not affect the backup's content.
        let Self { command, file, min_bytes: _, timeout_seconds: _, is_key, directory: _ } = self;
        command.iter().for_each(|part| settings_hash.add("command", part));
        settings_hash.add("file", file);
        settings_hash.add("key", if *is_key { "true" } else { "" });
    }

    fn is_costly(&self) -> bool {
        true
    }

    fn open(
        &self,
        name: &str,
        opening: &SourceOpenContext<'_>,
    ) -> Result<Arc<dyn Source>, SourceError> {
        Ok(Arc::new(CommandSource {
            name: name.to_owned(),
            config: self.clone(),
            directory: opening.spool.to_owned(),
            runtime: Handle::current(),
            traces: ProcessCleanup::default(),
            failure: std::sync::OnceLock::new(),
        }))
    }
}
