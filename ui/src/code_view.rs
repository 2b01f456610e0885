//! Splits text into styled spans, for syntax highlighting. The result is not HTML, so the templates
//! escape it like any other text.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use syntect::easy::ScopeRegionIterator;
use syntect::parsing::{ParseState, Scope, ScopeStack, SyntaxSet};

/// Longer lines, and the lines that remain after the timeout, are not highlighted.
const HIGHLIGHT_LINE_BYTES_MAX: usize = 1000;
const HIGHLIGHT_TIMEOUT: Duration = Duration::from_millis(150);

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
}
