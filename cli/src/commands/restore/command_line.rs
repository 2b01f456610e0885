//! Removes the backup from the user's command line, for the commands that messages suggest.

/// The flags without a value that can precede a positional argument.
const SWITCHES: [&str; 11] = [
    "--deleted",
    "--all-groups",
    "--prune",
    "--yes",
    "-y",
    "--allow-data-loss",
    "--reattach-volumes",
    "--dry-run",
    "--diff",
    "--shares",
    "--to-kubernetes",
];

/// Removes the positional cluster or backup ID. The same word may also be a flag's value, as in `-n harbour`.
pub(super) fn without_operand(mut args: Vec<String>, operand: Option<&String>) -> Vec<String> {
    let follows_flag =
        |at: usize| at > 0 && args[at - 1].starts_with('-') && !args[at - 1].contains('=');
    let found = (0..args.len()).filter(|at| Some(&args[*at]) == operand);
    let may_be_value = |at: &usize| follows_flag(*at) && !SWITCHES.contains(&args[at - 1].as_str());
    if let Some(at) = found.min_by_key(may_be_value) {
        args.remove(at);
    }
    args
}
