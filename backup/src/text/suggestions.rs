//! "Did you mean" suggestions for unknown words.

/// Minimum similarity for a suggestion, in percent.
const SIMILARITY_MIN: u32 = 60;

/// Returns the most similar known word, if it is similar enough.
pub fn closest_match<'k>(word: &str, known: impl IntoIterator<Item = &'k str>) -> Option<&'k str> {
    // The Jaro similarity breaks ties. It prefers swapped characters to a different character.
    let best = known.into_iter().max_by(|a, b| {
        let order = similarity(word, a).cmp(&similarity(word, b));
        order.then_with(|| strsim::jaro(word, a).total_cmp(&strsim::jaro(word, b)))
    });
    best.filter(|known| similarity(word, known) >= SIMILARITY_MIN)
}

/// Returns the similarity of two words, in percent.
fn similarity(a: &str, b: &str) -> u32 {
    let ratio = similar::TextDiff::from_chars(a, b).ratio();
    // A ratio is between 0 and 1.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    {
        (ratio * 100.0) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typo_gets_suggestion_but_unrelated_word_none() {
        for (word, found) in [("bobb", Some("bob")), ("bop", Some("bob")), ("zoe", None)] {
            assert_eq!(closest_match(word, ["ann", "bob"]), found, "{word}");
        }
        assert_eq!(closest_match("bob", []), None);
    }

    #[test]
    fn swapped_characters_are_closer_than_a_different_one() {
        for known in [["prod-eu", "prod-us"], ["prod-us", "prod-eu"]] {
            assert_eq!(closest_match("prod-ue", known), Some("prod-eu"));
        }
    }
}
