//! Escapes untrusted text for display, such as file names, paths and strings from coordinators or
//! files.
//!
//! The text must not be able to control the terminal, inject lines, or change the text direction so
//! that one name looks like another. All errors in this crate, and the CLI, display paths this way.

use std::path::Path;

/// Returns whether the character affects the display instead of being printed.
const fn needs_escape(c: char) -> bool {
    // Control characters, line and paragraph separators, and bidirectional marks, embeddings,
    // overrides and isolates.
    matches!(
        c,
        '\u{0}'..='\u{1f}'
            | '\u{7f}'..='\u{9f}'
            | '\u{61c}'
            | '\u{200e}'..='\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2066}'..='\u{2069}'
    )
}

/// Returns the text on one line, with unsafe characters escaped.
pub fn plain(text: &str) -> String {
    escaped(text, |c| needs_escape(c).then(|| c.escape_default().to_string()))
}

/// Escapes unsafe characters but keeps newlines.
pub fn plain_lines(text: &str) -> String {
    escaped(text, |c| (needs_escape(c) && c != '\n').then(|| c.escape_default().to_string()))
}

/// Escapes unsafe characters in JSON text without changing its value. The unsafe characters that
/// JSON leaves unescaped can occur only inside strings.
pub fn plain_json(text: &str) -> String {
    escaped(text, |c| (needs_escape(c) && c != '\n').then(|| format!("\\u{:04x}", u32::from(c))))
}

fn escaped(text: &str, escape: impl Fn(char) -> Option<String>) -> String {
    if !text.chars().any(needs_escape) {
        return text.to_owned();
    }
    let mut shown = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        match escape(c) {
            Some(escaped) => shown.push_str(&escaped),
            None => shown.push(c),
        }
    }
    shown
}

/// Formats a path for display. Invalid UTF-8 is replaced.
pub fn path(path: impl AsRef<Path>) -> String {
    plain(&path.as_ref().to_string_lossy())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_unsafe_is_displayed_unescaped() {
        for (text, one_line, lines, json) in [
            ("a b/ü/🗄", "a b/ü/🗄", "a b/ü/🗄", "a b/ü/🗄"),
            ("a\nb", "a\\nb", "a\nb", "a\nb"),
            ("a\r\tb", "a\\r\\tb", "a\\r\\tb", "a\\u000d\\u0009b"),
            ("\u{1b}[2J", "\\u{1b}[2J", "\\u{1b}[2J", "\\u001b[2J"),
            // The single-byte CSI and DEL, which JSON does not escape.
            ("\u{9b}2J\u{7f}", "\\u{9b}2J\\u{7f}", "\\u{9b}2J\\u{7f}", "\\u009b2J\\u007f"),
            ("\u{0}\u{7}", "\\u{0}\\u{7}", "\\u{0}\\u{7}", "\\u0000\\u0007"),
            // A right-to-left override makes this look like "exe.txt".
            ("\u{202e}txt.exe", "\\u{202e}txt.exe", "\\u{202e}txt.exe", "\\u202etxt.exe"),
            ("a\u{2028}b", "a\\u{2028}b", "a\\u{2028}b", "a\\u2028b"),
        ] {
            assert_eq!(plain(text), one_line, "{text:?}");
            assert_eq!(plain(&plain(text)), one_line, "twice is as once: {text:?}");
            assert_eq!(plain_lines(text), lines, "{text:?}");
            assert_eq!(plain_json(text), json, "{text:?}");
        }
        use std::os::unix::ffi::OsStrExt;
        let name = Path::new(std::ffi::OsStr::from_bytes(b"a\xff\x1b[2J/\nb"));
        assert_eq!(path(name), "a\u{fffd}\\u{1b}[2J/\\nb");
    }
}
