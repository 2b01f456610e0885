//! Corrects the tips in clap's usage errors.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command};

/// Words that users try for removing something. The commands with these names differ in what they keep.
const REMOVAL_WORDS: [&str; 8] =
    ["revoke", "delete", "remove", "cancel", "clear", "rm", "del", "retire"];

/// Returns whether a command or one of its subcommands has this flag.
fn has_flag(command: &Command, flag: &str) -> bool {
    let is_flag = |it: &Arg| {
        it.get_short().is_some_and(|short| flag == format!("-{short}"))
            || it.get_long().is_some_and(|long| flag == format!("--{long}"))
    };
    command.get_arguments().any(is_flag) || command.get_subcommands().any(|it| has_flag(it, flag))
}

/// Replaces the tips that would mislead the user.
pub(super) fn correct(mut error: clap::Error, root: &Command, words: &[OsString]) -> clap::Error {
    let verb = words.iter().fold(root, |it, word| it.find_subcommand(word).unwrap_or(it));
    let [tip, flag, word] =
        [ContextKind::SuggestedArg, ContextKind::InvalidArg, ContextKind::InvalidSubcommand]
            .map(|kind| error.get(kind).map(ToString::to_string).unwrap_or_default());
    // A hidden spelling is not suggested.
    let flags = root.get_arguments().chain(verb.get_arguments());
    if flags.filter_map(Arg::get_all_aliases).flatten().any(|alias| tip == format!("--{alias}")) {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::Usage);
    }
    // The flag of another command was not meant as a value.
    if error.get(ContextKind::Suggested).is_some() && has_flag(root, &flag) {
        let tip = format!("'{flag}' is a flag of other commands, but not of '{}'", verb.get_name());
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    let removals = REMOVAL_WORDS.into_iter().filter_map(|it| verb.find_subcommand(it));
    let removals =
        Vec::from_iter(removals.map(|it| {
            format!("'{}': {}", it.get_name(), it.get_about().unwrap_or_default()).into()
        }));
    if REMOVAL_WORDS.contains(&word.as_str()) && !removals.is_empty() {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(removals));
    }
    error
}
