//! Splits text into styled spans, for syntax highlighting and side-by-side diffs. The result is not
//! HTML, so the templates escape it like any other text.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use similar::{ChangeTag, TextDiff};
use syntect::easy::ScopeRegionIterator;
use syntect::parsing::{ParseState, Scope, ScopeStack, SyntaxSet};

/// Longer lines, and the lines that remain after the timeout, are not highlighted.
const HIGHLIGHT_LINE_BYTES_MAX: usize = 1000;
const HIGHLIGHT_TIMEOUT: Duration = Duration::from_millis(150);
/// After this time, the diff is less precise but still correct.
const DIFF_TIMEOUT: Duration = Duration::from_secs(1);
const CONTEXT_LINES: usize = 8;

static SYNTAXES: LazyLock<SyntaxSet> = LazyLock::new(SyntaxSet::load_defaults_nonewlines);
/// The CSS class of each scope. The first match wins.
static CLASSES: LazyLock<Vec<(Scope, &str)>> = LazyLock::new(|| {
    let classes = [
        ("comment", "comment"),
        ("entity.name", "name"),
        ("constant", "constant"),
        ("string", "string"),
        ("keyword", "name"),
    ];
    classes
        .into_iter()
        .filter_map(|(scope, class)| Some((Scope::new(scope).ok()?, class)))
        .collect()
});

/// A line of text.
#[derive(Debug, Clone)]
pub(crate) struct CodeLine {
    /// Starts at 1.
    pub(crate) number: usize,
    /// The CSS class, which may be empty, and the text of each part.
    pub(crate) spans: Vec<(&'static str, String)>,
}

/// Highlights `lines`, of which the first has the number `first`.
pub(crate) fn highlight(lines: &[&str], first: usize, extension: &str) -> Vec<CodeLine> {
    let mut parser = SYNTAXES.find_syntax_by_extension(extension).map(ParseState::new);
    let (mut scopes, mut started) = (ScopeStack::new(), Instant::now());
    let mut parse = |line: &str, number: usize| {
        // The first lines are exempt, because they compile the syntax's patterns.
        if number < first + 100 {
            started = Instant::now();
        }
        let is_affordable =
            line.len() <= HIGHLIGHT_LINE_BYTES_MAX && started.elapsed() < HIGHLIGHT_TIMEOUT;
        let operations =
            parser.as_mut().filter(|_| is_affordable)?.parse_line(line, &SYNTAXES).ok()?;
        let mut spans = Vec::new();
        for (text, operation) in ScopeRegionIterator::new(&operations, line) {
            scopes.apply(operation).ok()?;
            let class = CLASSES
                .iter()
                .find(|(prefix, _)| scopes.as_slice().iter().any(|it| prefix.is_prefix_of(*it)));
            spans
                .extend((!text.is_empty()).then(|| (class.map_or("", |it| it.1), text.to_owned())));
        }
        Some(spans)
    };
    let numbered = lines.iter().zip(first..).map(|(line, number)| CodeLine {
        number,
        spans: parse(line, number).unwrap_or_else(|| vec![("", (*line).to_owned())]),
    });
    numbered.collect()
}

/// A row of a side-by-side diff. A row without either line represents omitted lines.
#[derive(Debug, Default)]
pub(crate) struct DiffRow {
    pub(crate) old: Option<CodeLine>,
    pub(crate) new: Option<CodeLine>,
    pub(crate) is_changed: bool,
}

/// Compares two texts. The result is empty if they are equal.
pub(crate) fn side_by_side(old: &str, new: &str) -> Vec<DiffRow> {
    let deadline = Instant::now() + DIFF_TIMEOUT;
    let diff = TextDiff::configure().deadline(deadline).diff_lines(old, new);
    let mut rows = Vec::new();
    for hunk in diff.grouped_ops(CONTEXT_LINES) {
        rows.extend((!rows.is_empty()).then(DiffRow::default));
        for operation in &hunk {
            let (mut old, mut new, mut is_changed) = (Vec::new(), Vec::new(), false);
            for change in diff.iter_inline_changes_deadline(operation, Some(deadline)) {
                let line = |index: usize| {
                    let spans = change.values().iter().map(|(differs, text)| {
                        (
                            if *differs { "differs" } else { "" },
                            text.trim_end_matches('\n').to_owned(),
                        )
                    });
                    CodeLine { number: index + 1, spans: spans.collect() }
                };
                old.extend(change.old_index().map(line));
                new.extend(change.new_index().map(line));
                is_changed |= change.tag() != ChangeTag::Equal;
            }
            let (length, mut old, mut new) =
                (old.len().max(new.len()), old.into_iter(), new.into_iter());
            rows.extend((0..length).map(|_| DiffRow {
                old: old.next(),
                new: new.next(),
                is_changed,
            }));
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(line: &CodeLine) -> String {
        line.spans.iter().map(|(_, text)| text.as_str()).collect()
    }

    #[test]
    fn highlighting_keeps_the_text() {
        let long = "ü".repeat(2000);
        let lines = ["replicas: 2 # <b>", "", "a: \"unclosed", &long];
        let highlighted = highlight(&lines, 1, "yaml");
        assert_eq!(highlighted.iter().map(text).collect::<Vec<_>>(), lines);
        assert!(highlighted[0].spans.contains(&("constant", "2".to_owned())));
    }

    #[test]
    fn replaced_lines_share_a_row() {
        let rows = side_by_side("a\nb 1\n", "a\nb 2\nc\n");
        let describe = |row: &DiffRow| {
            let [old, new] =
                [&row.old, &row.new].map(|it| it.as_ref().map(text).unwrap_or_default());
            format!("{old}|{new}|{}", row.is_changed)
        };
        assert_eq!(
            rows.iter().map(describe).collect::<Vec<_>>(),
            ["a|a|false", "b 1|b 2|true", "|c|true"]
        );
        assert!(side_by_side("a", "a").is_empty());
    }
}
