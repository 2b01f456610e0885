//! The period that `restore --deleted` selects.

use proto_types::LogTime;

use crate::command_line::CommandLine;
use crate::datetime;

/// The period whose deletions a restore reverses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeletionWindow {
    pub since: LogTime,
    pub until: Option<LogTime>,
    /// Whether to restore several groups of deletions together, instead of requiring a choice.
    pub takes_all_groups: bool,
}

impl DeletionWindow {
    /// Removes the flags that select a window or a loss from a `restore` command.
    pub fn remove_from(line: CommandLine) -> CommandLine {
        let line = ["--loss", "--since", "--until"].into_iter().fold(line, CommandLine::without);
        line.without_switch("--deleted").without_switch("--all-groups")
    }

    /// Makes a `restore` command select this window, instead of another one or a loss.
    pub fn apply_to(self, line: CommandLine) -> CommandLine {
        self.to_args().iter().fold(Self::remove_from(line), |line, word| line.with(&[word]))
    }

    /// Returns the arguments of `strongroom restore` that select this window.
    pub fn to_args(self) -> Vec<String> {
        let mut args =
            vec!["--deleted".to_owned(), "--since".to_owned(), datetime::rfc3339(self.since)];
        args.extend(
            self.until.into_iter().flat_map(|it| ["--until".to_owned(), datetime::rfc3339(it)]),
        );
        args.extend(self.takes_all_groups.then(|| "--all-groups".to_owned()));
        args
    }
}
