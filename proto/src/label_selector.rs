//! Label selectors in the Kubernetes syntax, for clusters and for Kubernetes objects.

use std::fmt;
use std::str::FromStr;

use crate::v1::LabelTerm;

/// A selector that cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid label selector {text:?}: {reason}")]
pub struct SelectorError {
    text: String,
    reason: String,
}

/// Requirements that must all hold. The empty selector matches everything.
///
/// As in Kubernetes, `!=` and `notin` also match when the key is missing. Unlike in Kubernetes, a value may contain
/// any character except a comma, because cluster labels may.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LabelSelector(Vec<LabelTerm>);

impl LabelSelector {
    /// Returns whether the selector has no requirements.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the requirements in the form that the gRPC API takes.
    pub fn terms(&self) -> &[LabelTerm] {
        &self.0
    }

    /// Returns whether the labels that `value_of` looks up meet every requirement.
    pub fn matches<'l>(&self, value_of: impl Fn(&str) -> Option<&'l String>) -> bool {
        self.0.iter().all(|term| {
            let fits = |value| term.values.is_empty() || term.values.contains(value);
            value_of(&term.key).is_some_and(fits) != term.negated
        })
    }
}

impl FromStr for LabelSelector {
    type Err = SelectorError;

    fn from_str(text: &str) -> Result<Self, SelectorError> {
        let invalid = |reason| SelectorError { text: text.to_owned(), reason };
        let (mut terms, mut rest) = (Vec::new(), text);
        loop {
            let (term, after) = parse_term(rest).map_err(invalid)?;
            terms.push(term);
            rest = match after.trim_start() {
                "" => return Ok(Self(terms)),
                after => after
                    .strip_prefix(',')
                    .ok_or_else(|| invalid(format!("expected a comma before {after:?}")))?,
            };
        }
    }
}

/// Parses the first requirement, and returns the text after it.
fn parse_term(text: &str) -> Result<(LabelTerm, &str), String> {
    let text = text.trim_start();
    let (is_absent, text) =
        text.strip_prefix('!').map_or((false, text), |rest| (true, rest.trim_start()));
    let end = text.find(|c: char| c.is_whitespace() || "=!,()<>".contains(c));
    let (key, rest) = text.split_at(end.unwrap_or(text.len()));
    if key.is_empty() {
        return Err("a label key is missing".to_owned());
    }
    let term = |values, negated| LabelTerm { key: key.to_owned(), values, negated };
    let rest = rest.trim_start();
    if is_absent || rest.is_empty() || rest.starts_with(',') {
        return Ok((term(Vec::new(), is_absent), rest));
    }
    for (operator, negated) in [("!=", true), ("==", false), ("=", false)] {
        if let Some(rest) = rest.strip_prefix(operator) {
            let (value, rest) = rest.split_at(rest.find(',').unwrap_or(rest.len()));
            return Ok((term(vec![value.trim().to_owned()], negated), rest));
        }
    }
    for (operator, negated) in [("notin", true), ("in", false)] {
        if let Some(rest) = rest.strip_prefix(operator) {
            let list = rest.trim_start().strip_prefix('(').and_then(|rest| rest.split_once(')'));
            let (list, rest) = list
                .filter(|(list, _)| !list.trim().is_empty() && !list.contains('('))
                .ok_or_else(|| {
                    format!("expected values in parentheses after \"{key} {operator}\"")
                })?;
            let values = list.split(',').map(|value| value.trim().to_owned()).collect();
            return Ok((term(values, negated), rest));
        }
    }
    Err(format!("expected =, ==, !=, in or notin after {key:?}"))
}

impl fmt::Display for LabelSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, LabelTerm { key, values, negated }) in self.0.iter().enumerate() {
            f.write_str(if index == 0 { "" } else { "," })?;
            let (bang, not) = if *negated { ("!", "not") } else { ("", "") };
            match values.as_slice() {
                [] => write!(f, "{bang}{key}")?,
                [value] => write!(f, "{key}{bang}={value}")?,
                values => write!(f, "{key} {not}in ({})", values.join(","))?,
            }
        }
        Ok(())
    }
}
