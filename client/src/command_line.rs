//! Renders advice as commands, by changing the flags of the user's own command line.

use backup::restore::{AdviceReader, ConflictPolicy, RequestChange};
use backup::store::BackupInfo;
use backup::text::escape::plain;
use serde::Serialize;

use crate::shell::quoted;

/// A `strongroom` command line. It is empty for a program's request.
#[derive(Debug, Clone, Default)]
pub struct CommandLine {
    /// The arguments, without the program name.
    words: Vec<String>,
}

impl CommandLine {
    pub fn new(words: impl IntoIterator<Item = String>) -> Self {
        Self { words: words.into_iter().filter(|word| word != "--").collect() }
    }

    /// Removes a flag that takes a value.
    #[must_use]
    pub fn without(mut self, flag: &str) -> Self {
        self.words.retain(|word| word.split_once('=').is_none_or(|(name, _)| name != flag));
        while let Some(at) = self.words.iter().position(|word| word == flag) {
            self.words.drain(at..self.words.len().min(at + 2));
        }
        self
    }

    /// Appends arguments.
    #[must_use]
    pub fn with(mut self, words: &[&str]) -> Self {
        self.words.extend(words.iter().map(|word| (*word).to_owned()));
        self
    }

    /// Inserts the first arguments of `restore`.
    #[must_use]
    pub fn with_first(mut self, words: Vec<String>) -> Self {
        let at = self.words.iter().position(|word| word == "restore").map_or(0, |it| it + 1);
        self.words.splice(at..at, words);
        self
    }

    pub(crate) fn into_words(self) -> Vec<String> {
        self.words
    }

    /// Removes a flag that takes no value.
    #[must_use]
    pub fn without_switch(mut self, flag: &str) -> Self {
        self.words.retain(|word| word != flag);
        self
    }

    /// Makes a restore write nothing.
    pub(crate) fn previewed(self) -> Self {
        let line = self.without_switch("--wait").without("--wait-timeout");
        if line.has("--diff") { line } else { line.with_switch("--dry-run") }
    }

    fn has(&self, flag: &str) -> bool {
        self.words.iter().any(|word| word.split('=').next() == Some(flag))
    }

    /// Returns whether the command already has this conflict policy.
    fn has_policy(&self, policy: ConflictPolicy) -> bool {
        self.words.windows(2).any(|pair| pair == ["--on-conflict", policy.as_str()])
            || self.words.contains(&format!("--on-conflict={}", policy.as_str()))
    }

    /// Returns the changed command, or `None` if no flag makes the change.
    fn changed(&self, change: &RequestChange) -> Option<Self> {
        let mut line = self.clone();
        Some(match change {
            RequestChange::None => line,
            RequestChange::Compare if self.has("--diff") => return None,
            RequestChange::Compare => {
                line.words.retain(|word| word != "--wait" && word != "--dry-run");
                // With `overwrite`, a Vault is never reported as equal, because its tokens are replaced too.
                if self.has("--to-vault") {
                    line = line.without("--on-conflict");
                }
                // Manifests have no diff.
                let preview = if self.has("--format") { "--dry-run" } else { "--diff" };
                line.without("--wait-timeout").with(&[preview])
            }
            RequestChange::OnConflict(policy) if self.has_policy(*policy) => return None,
            RequestChange::OnConflict(policy) => {
                line.without("--on-conflict").with(&["--on-conflict", policy.as_str()])
            }
            RequestChange::Omit(rest) => {
                rest.patterns.iter().fold(line, |line, pattern| line.with(&["--exclude", pattern]))
            }
            RequestChange::Only(patterns) => {
                patterns.iter().fold(line, |line, pattern| line.with(&["--include", pattern]))
            }
            RequestChange::IntoCluster(name) => line.with(&["--into-cluster", name]),
            RequestChange::AllowDataLoss => line.with_switch("--allow-data-loss"),
            RequestChange::ReattachVolumes { overwrites, .. } => {
                let overwriting =
                    line.changed(&RequestChange::OnConflict(ConflictPolicy::Overwrite));
                overwriting
                    .filter(|_| *overwrites)
                    .unwrap_or(line)
                    .with_switch("--reattach-volumes")
            }
            RequestChange::IncludeSecrets => line.with_switch("--include-secrets"),
            RequestChange::OldFleetIsOff => line.with_switch("--old-fleet-is-off"),
            RequestChange::Partial => line.with_switch("--partial"),
            _ => return None,
        })
    }

    fn with_switch(self, flag: &str) -> Self {
        if self.has(flag) { self } else { self.with(&[flag]) }
    }

    fn arguments(&self) -> String {
        self.words.iter().map(|word| format!(" {}", quoted(word))).collect()
    }
}

impl std::fmt::Display for CommandLine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "strongroom{}", self.arguments())
    }
}

impl AdviceReader for CommandLine {
    fn prunes(&self) -> bool {
        self.has("--prune")
    }

    fn allows_data_loss(&self) -> bool {
        self.has("--allow-data-loss")
    }

    fn repeat(&self, change: &RequestChange) -> Option<String> {
        if *change == RequestChange::Transform {
            return Some("write a file for --transform; see docs/kubernetes-restore.md".to_owned());
        }
        let line = self.changed(change)?;
        Some(match (self.words.is_empty(), line.words.is_empty()) {
            (true, true) => "repeat the operation".to_owned(),
            (true, false) => format!("pass{}", plain(&line.arguments())),
            (false, _) => format!("run:\n    {}", plain(&line.to_string())),
        })
    }
}

/// Why a restore offers a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ChoiceReason {
    /// The command reverses one deletion, or reads a backup that has the selection.
    Deletion,
    /// An item may have had another version at the requested time.
    Gap,
    /// The newest backup follows a loss or a teardown.
    Loss,
    /// The restore would give access back.
    GrantsAccess,
}

/// One way to continue a restore.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct Choice {
    #[serde(skip)]
    pub reason: ChoiceReason,
    /// The backup that the command reads, or the newest of them.
    pub point: String,
    /// The object of the verb "restore".
    pub description: String,
    pub command: String,
    /// The words of the command, without the program's name.
    #[serde(skip)]
    pub args: Vec<String>,
}

impl Choice {
    pub(crate) fn new(
        reason: ChoiceReason,
        backup: &BackupInfo,
        description: &str,
        command: CommandLine,
    ) -> Self {
        let (point, description) = (backup.id().to_string(), plain(description));
        Self {
            reason,
            point,
            description,
            command: plain(&command.to_string()),
            args: command.into_words(),
        }
    }

    /// Returns the advice, with the command on a line of its own.
    pub fn instruction(&self) -> String {
        format!("to restore {}, run:\n    {}", self.description, self.command)
    }
}

/// A program that uses the SDK, and has no flags.
pub(crate) struct Program;

impl AdviceReader for Program {
    fn repeat(&self, change: &RequestChange) -> Option<String> {
        (*change == RequestChange::None).then(|| "repeat the operation".to_owned())
    }
}
