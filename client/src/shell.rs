//! Shell quoting for the commands that messages and reports suggest.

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

/// Quotes a word so that bash, zsh and fish all read it unchanged.
pub fn quoted(arg: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:@=,+".contains(c);
    // zsh expands a leading `=`.
    if !arg.is_empty() && !arg.starts_with('=') && arg.chars().all(plain) {
        return arg.to_owned();
    }
    let (mut text, mut chars) = (String::from("'"), arg.chars().peekable());
    while let Some(c) = chars.next() {
        match (c, chars.peek()) {
            ('\'', _) => text.push_str(r"'\''"),
            // Inside single quotes, fish reads `\\` and `\'` as escapes.
            ('\\', None | Some('\\' | '\'')) => text.push_str(r"'\\'"),
            _ => text.push(c),
        }
    }
    text + "'"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_for_a_shell() {
        assert_eq!(quoted("/a/b@1"), "/a/b@1");
        assert_eq!(quoted("with space"), "'with space'");
        assert_eq!(quoted("it's"), r"'it'\''s'");
        assert_eq!(quoted(""), "''");
    }
}
