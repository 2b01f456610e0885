//! Shell quoting for the commands that messages suggest.

/// Quotes a word so that bash, zsh and fish all read it unchanged.
pub fn quoted(arg: &str) -> String {
    let quoted = shlex::Quoter::new().allow_nul(true).quote(arg);
    quoted.expect("only a NUL byte can be rejected").into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_for_a_shell() {
        assert_eq!(quoted("/a/b@1"), "/a/b@1");
        assert_eq!(quoted("with space"), "'with space'");
        assert_eq!(quoted("it's"), r#""it's""#);
        assert_eq!(quoted("=$a\0"), "'=$a\0'");
        assert_eq!(quoted(""), "''");
    }
}
