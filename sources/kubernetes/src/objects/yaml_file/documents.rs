//! Parses a stream of manifests as leniently as Helm and kubectl do.

use serde_json::Value;
use serde_saphyr::granit_parser::{ErrorKind, Parser};

/// Limits the work for one document, which is parsed again after each correction.
const CORRECTIONS_MAX: usize = 1000;
/// More indentation than any enclosing block has.
const DEEP_INDENT: usize = 256;

/// Returns the documents of a stream, or `None` if one is invalid.
pub(crate) fn parse_documents(stream: &str) -> Option<Vec<Value>> {
    let mut documents = vec![String::new()];
    for line in stream.split_inclusive('\n') {
        if line.strip_prefix("---").is_some_and(|rest| rest.starts_with(char::is_whitespace)) {
            documents.push(String::new());
        }
        documents.last_mut()?.push_str(line);
    }
    let parsed: Option<Vec<_>> = documents.into_iter().map(parse_leniently).collect();
    Some(parsed?.concat())
}

fn parse_leniently(mut text: String) -> Option<Vec<Value>> {
    for _ in 0..CORRECTIONS_MAX {
        let options = serde_saphyr::options! {
            legacy_octal_numbers: true,
            // Charts often emit a label twice, which Helm accepts.
            duplicate_keys: serde_saphyr::DuplicateKeyPolicy::LastWins,
        };
        if let Ok(documents) = serde_saphyr::from_multiple_with_options(&text, options) {
            return Some(documents);
        }
        let (offset, spaces) = missing_spaces(&text)?;
        text.insert_str(offset, &" ".repeat(spaces));
    }
    None
}

/// Returns the position and the number of spaces that correct the first syntax error, if go-yaml
/// tolerates that error. The spaces do not change any value.
fn missing_spaces(text: &str) -> Option<(usize, usize)> {
    let error = Parser::new_from_str(text).find_map(Result::err)?;
    let earlier_lines = text.split_inclusive('\n').take(error.marker().line().checked_sub(1)?);
    let start: usize = earlier_lines.map(str::len).sum();
    match error.kind() {
        // A continuation line of a quoted string.
        ErrorKind::InvalidQuotedScalarIndent | ErrorKind::TabInIndentation => {
            Some((start, DEEP_INDENT))
        }
        ErrorKind::CommentNotSeparated => {
            let (offset, c) = text[start..].char_indices().nth(error.marker().col())?;
            (c == '#').then_some((start + offset, 1))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_manifests_that_helm_accepts_are_parsed() {
        for (text, value) in [
            ("\"one\ntwo\n\nthree\"", json!("one two\nthree")),
            ("'one\n\ttwo\n'", json!("one two ")),
            ("\"é\"# comment", json!("é")),
            ("[1]# comment", json!([1])),
            ("|# comment\n    text", json!("text\n")),
        ] {
            let stream = format!("---\n# Source: a\na:\n  b: {text}\n--- # next\nc: 1\nc: 2\n");
            let expected = vec![json!({"a": {"b": value}}), json!({"c": 2})];
            assert_eq!(parse_documents(&stream), Some(expected), "{text}");
        }
        assert_eq!(parse_documents("a: \"unclosed\nb: 1\n"), None);
        assert_eq!(parse_documents(&"---\na: 1\n".repeat(2000)).map(|it| it.len()), Some(2000));
    }
}
