//! Shell quoting for the commands that messages suggest.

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
