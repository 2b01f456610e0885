//! A command as a source in `agent.toml`. It stands nowhere else: nothing that comes from a coordinator
//! can name a program.

use std::path::PathBuf;
use std::sync::Arc;

use serde::Deserialize;
use tokio::runtime::Handle;
use toml::de::Error;

use super::{CommandSource, Traces};
use crate::sources::loss::{FILE_RULES, LossRules};
use crate::sources::{Kind, Opening, Said, Settings, Source, SourceError, Table};

/// The output of a command.
pub(crate) const KIND: Kind = Kind {
    name: "command",
    read,
    troubles: &[],
    items: None,
    telling: None,
    parts: None,
    identity: None,
    loss: LossRules { is_stream: true, ..FILE_RULES },
    findings: &[],
};

/// Stands for the path of a file that the program is to write.
pub(super) const OUTPUT: &str = "{output}";

/// No other source is backed up while a command runs.
const TIMEOUT_SECONDS_MAX: u64 = 7 * 24 * 3600;
/// What has a longer name could be backed up, and not restored.
const NAME_BYTES_MAX: usize = 255;

/// A command as a source.
#[derive(Debug, Clone)]
pub struct CommandConfig {
    /// The program and its arguments. No shell looks at them.
    pub command: Vec<String>,
    /// What its output is called in a point.
    pub file: String,
    /// An output with fewer bytes is none.
    pub min_bytes: u64,
    /// After so long the program is ended, and has failed.
    pub timeout_seconds: u64,
    /// Whether its output goes into the key bundle.
    pub is_key: bool,
    /// Where it is run.
    pub directory: PathBuf,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    command: Written,
    #[serde(default = "file")]
    file: String,
    #[serde(default = "min_bytes")]
    min_bytes: u64,
    #[serde(default = "timeout_seconds")]
    timeout_seconds: u64,
    #[serde(default)]
    key: bool,
}

/// A command as people write it.
#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a list of strings: the program and its arguments")]
enum Written {
    List(Vec<String>),
    /// As for a shell.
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

fn read(table: &mut Table<'_>) -> Result<Arc<dyn Settings>, Error> {
    let Keys { command, file, min_bytes, timeout_seconds, key } = table.keys()?;
    let (command, is_line) = match command {
        Written::List(list) => {
            let is_line = matches!(&list[..], [one] if one.contains(' ') && !one.contains('/'));
            (list, is_line)
        }
        Written::Line(line) => (vec![line], true),
    };
    if command.first().is_none_or(String::is_empty) {
        table.problem("command", "must not be empty: list the program and its arguments");
    } else if is_line {
        let words = "the command does not run in a shell: use [\"program\", \"argument\"] or [\"sh\", \"-c\", \"…\"]";
        table.problem("command", format!("{:?}: {words}", command[0]));
    }
    let parts = || file.split('/');
    if parts().any(|part| matches!(part, "" | "." | "..")) || file.contains('\0') {
        table
            .problem("file", format!("{file:?}: use a file name, or a relative path without `..`"));
    } else if parts().any(|part| part.len() > NAME_BYTES_MAX) {
        table.problem("file", format!("a file name must not exceed {NAME_BYTES_MAX} bytes"));
    }
    if !(1..=TIMEOUT_SECONDS_MAX).contains(&timeout_seconds) {
        let words = format!("{timeout_seconds}: use 1 to {TIMEOUT_SECONDS_MAX} (one week)");
        table.problem("timeout_seconds", words);
    }
    let directory = table.base.to_owned();
    let config =
        CommandConfig { command, file, min_bytes, timeout_seconds, is_key: key, directory };
    Ok(Arc::new(config))
}

impl Settings for CommandConfig {
    fn say(&self, said: &mut Said) {
        // How much it has to give, and how soon, changes nothing in a point.
        let Self { command, file, min_bytes: _, timeout_seconds: _, is_key, directory: _ } = self;
        command.iter().for_each(|part| said.is("command", part));
        said.is("file", file);
        said.is("key", if *is_key { "true" } else { "" });
    }

    fn is_costly(&self) -> bool {
        true
    }

    fn open(&self, name: &str, opening: &Opening<'_>) -> Result<Arc<dyn Source>, SourceError> {
        Ok(Arc::new(CommandSource {
            name: name.to_owned(),
            config: self.clone(),
            directory: opening.spool.to_owned(),
            runtime: Handle::current(),
            traces: Traces::default(),
            failure: std::sync::OnceLock::new(),
        }))
    }
}
