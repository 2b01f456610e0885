//! Label selectors in the Kubernetes syntax, for clusters and for Kubernetes objects.

use std::fmt;
use std::str::FromStr;

use proto::v1::LabelTerm;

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

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use ::kube::core::{Expression, Selector, SelectorExt};

    use super::LabelSelector;

    const KEYS: [&str; 4] = ["env", "in", "notin", "app.kubernetes.io/name"];
    const VALUES: [&str; 4] = ["prod", "in", "v1.2-a_b", "0"];

    /// kube-rs prints the selectors and is the reference for what they match.
    #[test]
    fn random_selectors_match_like_kubernetes() {
        for seed in 0..2000 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut pick = |from: [&str; 4]| from[random.usize(..4)].to_owned();
            let labels: BTreeMap<_, _> = (0..3).map(|_| (pick(KEYS), pick(VALUES))).collect();
            let mut expressions = Vec::new();
            for kind in [seed % 6, seed / 6 % 7, seed / 42 % 12] {
                let values = BTreeSet::from([pick(VALUES), pick(VALUES)]);
                expressions.push(match kind {
                    0 => Expression::Equal(pick(KEYS), pick(VALUES)),
                    1 => Expression::NotEqual(pick(KEYS), pick(VALUES)),
                    2 => Expression::In(pick(KEYS), values),
                    3 => Expression::NotIn(pick(KEYS), values),
                    4 => Expression::Exists(pick(KEYS)),
                    5 => Expression::DoesNotExist(pick(KEYS)),
                    _ => continue,
                });
            }
            let reference: Selector = expressions.into_iter().collect();
            let compact = reference.to_string();
            let spaced = compact.replace(',', " , ").replace('(', "( ").replace("!=", " != ");
            for text in [compact, spaced] {
                let parsed: LabelSelector = text.parse().unwrap();
                let matches = parsed.matches(|key| labels.get(key));
                assert_eq!(matches, reference.matches(&labels), "seed {seed}: {text} {labels:?}");
                assert_eq!(parsed.to_string().parse(), Ok(parsed), "seed {seed}: {text}");
            }
        }
    }

    #[test]
    fn arbitrary_text_never_panics() {
        let pieces = ["a", "é", " ", ",", "=", "!", "(", ")", "in", "notin", "\u{2003}"];
        for seed in 0..5000 {
            let mut random = fastrand::Rng::with_seed(seed);
            let text: String =
                (0..seed % 9).map(|_| pieces[random.usize(..pieces.len())]).collect();
            assert!(!text.parse::<LabelSelector>().is_ok_and(|parsed| parsed.is_empty()), "{text}");
        }
    }

    #[test]
    fn values_may_be_empty_or_contain_spaces() {
        for (text, printed) in
            [("a==1", "a=1"), ("a=", "a="), (" site = New York ", "site=New York")]
        {
            assert_eq!(text.parse::<LabelSelector>().unwrap().to_string(), printed);
        }
    }

    #[test]
    fn malformed_selectors_are_rejected() {
        for text in [
            "",
            "=a",
            "a,",
            "!",
            "!a=1",
            "a b",
            "a>1",
            "a in b",
            "a in ()",
            "a in (b",
            "a in (b) c",
        ] {
            assert!(text.parse::<LabelSelector>().is_err(), "{text}");
        }
    }
}
