//! Shell quoting for the commands that messages and reports suggest.

pub use proto_types::shell::quoted;

/// Returns the `strongroom restore` command line with these arguments.
pub fn restore_command(args: &[String], key_args: &[String]) -> String {
    let all_args = args.iter().chain(key_args);
    all_args.fold("strongroom restore".to_owned(), |line, arg| line + " " + &quoted(arg))
}

/// Adds `--from URL` to each command in `text` that reads backups.
pub(crate) fn with_bucket(text: &str, url: &str) -> String {
    ["list", "show", "history", "diff"].iter().fold(text.to_owned(), |text, verb| {
        let command = format!("`strongroom backup {verb}");
        text.replace(&command, &format!("{command} --from {}", quoted(url)))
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
