//! Re-exports the label selector, and compares it with the selectors of kube-rs.

pub use proto::label_selector::{LabelSelector, SelectorError};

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
