//! Builds a suggested `restore` command from the user's own command line, with a different backup
//! in place of the selected one.

use client::shell::quoted;

/// The flags that choose a backup. Each takes a value.
const SELECTORS: [&str; 4] = ["--cluster", "--at", "--point", "--backup"];
/// The flags without a value that can precede a positional argument.
const SWITCHES: [&str; 5] = ["--prune", "--dry-run", "--diff", "--shares", "--to-kubernetes"];

/// Removes the positional cluster or backup ID. The same word may also be a flag's value, as in `-n harbour`.
pub(super) fn without_operand(mut words: Vec<String>, operand: Option<&String>) -> Vec<String> {
    let follows_flag =
        |at: usize| at > 0 && words[at - 1].starts_with('-') && !words[at - 1].contains('=');
    let found = (0..words.len()).filter(|at| Some(&words[*at]) == operand);
    let may_be_value =
        |at: &usize| follows_flag(*at) && !SWITCHES.contains(&words[at - 1].as_str());
    if let Some(at) = found.min_by_key(may_be_value) {
        words.remove(at);
    }
    words
}

/// Returns the user's command line with the flags in `selector` in place of the selected backup.
pub(super) fn command(mut arguments: impl Iterator<Item = String>, selector: &str) -> String {
    let mut words = vec!["strongroom".to_owned()];
    while let Some(argument) = arguments.next() {
        if SELECTORS.contains(&argument.as_str()) {
            arguments.next();
        } else if argument != "--"
            && !argument.split_once('=').is_some_and(|(flag, _)| SELECTORS.contains(&flag))
        {
            words.push(quoted(&argument));
        }
    }
    format!("{} {selector}", words.join(" "))
}
