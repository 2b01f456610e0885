//! Shell quoting for the commands that messages and reports suggest.

use proto_types::LogTime;
pub use proto_types::shell::quoted;

/// Returns the `strongroom restore` command line with these arguments.
pub fn restore_command(args: &[String], key_args: &[String]) -> String {
    let all_args = args.iter().chain(key_args);
    all_args.fold("strongroom restore".to_owned(), |line, arg| line + " " + &quoted(arg))
}

/// Returns the arguments that select a bucket, or its state at `time`.
pub fn bucket_args(url: &str, time: Option<LogTime>) -> Vec<String> {
    let time =
        time.and_then(|it| jiff::Timestamp::from_millisecond(it.as_millis().cast_signed()).ok());
    let time = time.map(|time| ["--bucket-at".to_owned(), format!("{time:.3}")]);
    ["--from".to_owned(), url.to_owned()].into_iter().chain(time.into_iter().flatten()).collect()
}

/// Returns [`bucket_args`] as part of a command line.
pub(crate) fn bucket_flags(url: &str, time: Option<LogTime>) -> String {
    bucket_args(&quoted(url), time).join(" ")
}

/// Adds [`bucket_flags`] to each command in `text` that reads backups.
pub(crate) fn with_bucket_at(text: &str, url: &str, time: Option<LogTime>) -> String {
    ["list", "show", "diff"].iter().fold(text.to_owned(), |text, verb| {
        let command = format!("`strongroom backup {verb}");
        text.replace(&command, &format!("{command} {}", bucket_flags(url, time)))
    })
}

/// Removes `--on-conflict fail`, the default, so that another policy can be appended.
pub fn without_default_policy(args: &[String]) -> Vec<String> {
    let mut args = args.to_vec();
    args.retain(|arg| arg != "--on-conflict=fail");
    if let Some(at) = args.windows(2).position(|pair| pair == ["--on-conflict", "fail"]) {
        args.drain(at..at + 2);
    }
    args
}

/// Removes the flags with which the user accepted deletions, which another backup would extend.
pub fn without_deletions(mut args: Vec<String>) -> Vec<String> {
    args.retain(|arg| {
        !["--prune", "--yes", "-y", "--allow-data-loss", "--reattach-volumes"]
            .contains(&arg.as_str())
    });
    args
}
