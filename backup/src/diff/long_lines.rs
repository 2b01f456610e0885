//! Collapses long lines for display, and states how much of each was omitted. Performs no I/O.

use proto_types::count;

/// Maximum characters that remain of a line.
pub(super) const CHARS_MAX: usize = 200;
/// Characters kept from the start of a long line, and before its first difference.
const CHARS_KEPT: usize = 60;

/// Shortens a line to about 200 characters.
pub fn collapse(line: &str) -> String {
    collapse_around(line, 0)
}

/// Collapses one line of a diff. If it replaces another line, keeps the part where they start to
/// differ.
pub(super) fn collapse_in_diff(lines: &[String], index: usize) -> String {
    let line = &lines[index];
    let both = line.chars().zip(counterpart(lines, index).unwrap_or("").chars()).skip(1);
    collapse_around(line, both.take_while(|(one, other)| one == other).count())
}

/// Returns the line that replaces a removed line, or that an added line replaces.
fn counterpart(lines: &[String], index: usize) -> Option<&str> {
    let before = |end: usize, sign: char| {
        lines[..end].iter().rev().take_while(|line| line.starts_with(sign)).count()
    };
    let sign = lines[index].chars().next()?;
    let offset = before(index, sign);
    let start = index - offset;
    let (other, other_sign) = match sign {
        '-' => (index + lines[start..].iter().take_while(|it| it.starts_with('-')).count(), '+'),
        '+' => (index - before(start, '-'), '-'),
        _ => return None,
    };
    lines.get(other).map(String::as_str).filter(|line| line.starts_with(other_sign))
}

/// Keeps the start of a line, and the characters around `position`.
fn collapse_around(line: &str, position: usize) -> String {
    let length = line.chars().count();
    if length <= CHARS_MAX {
        return line.to_owned();
    }
    let part = |from: usize, most: usize| line.chars().skip(from).take(most).collect::<String>();
    let omitted = |chars: usize| format!("[... {} omitted]", count(chars as u64, "character"));
    let from = position.saturating_sub(CHARS_KEPT);
    let (text, end) = match from > CHARS_KEPT {
        true => {
            let (gap, rest) = (omitted(from - CHARS_KEPT), CHARS_MAX - CHARS_KEPT);
            (format!("{}{gap}{}", part(0, CHARS_KEPT), part(from, rest)), from + rest)
        }
        false => (part(0, CHARS_MAX), CHARS_MAX),
    };
    if end < length { text + &omitted(length - end) } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_characters_are_counted() {
        let kept = "ü".repeat(CHARS_MAX);
        assert_eq!(collapse(&kept), kept);
        assert_eq!(collapse(&(kept.clone() + "abc")), kept + "[... 3 characters omitted]");
    }

    #[test]
    fn each_replaced_line_shows_its_own_difference() {
        let line = |sign: char, at: usize, word: &str| {
            format!("{sign} {}{word}{}", "x".repeat(at), "x".repeat(900))
        };
        let cases =
            [('-', 300, "soup"), ('-', 700, "fish"), ('+', 300, "STEW"), ('+', 700, "MEAT")];
        let lines = cases.map(|(sign, at, word)| line(sign, at, word));
        for (index, (.., word)) in cases.into_iter().enumerate() {
            let shown = collapse_in_diff(&lines, index);
            assert!(shown.contains(word) && shown.len() < 300, "{shown}");
        }
    }
}
