//! Finds patterns in a source's configuration that match nothing, because of a typo or a deleted
//! item. Performs no I/O.

use std::collections::BTreeSet;

use super::{Entry, SourceIssue, SourceIssues, StorageClass};
use crate::patterns::{Patterns, Selection};

/// Returns an issue for each pattern that matches nothing. Patterns that may be precautions (all of
/// `exclude`, and wildcards in `keys`) get a lower severity. `left_out` holds the indices of the
/// `exclude` patterns that matched.
pub(crate) fn unmatched(
    entries: &[Entry],
    selection: &Selection,
    keys: &Patterns,
    left_out: &BTreeSet<usize>,
) -> SourceIssues {
    let Selection { include, exclude } = selection;
    let taken = entries.iter().map(|entry| &entry.path[..]);
    let in_keys = entries.iter().filter(|entry| entry.place == StorageClass::KeyBundle);
    let told = |trouble, key: &str, patterns: &Patterns, number: usize| {
        let glob = patterns.globs().get(number).map_or("", String::as_str);
        (trouble, format!("{key}: {glob}").into_bytes())
    };
    let mut troubles = Vec::new();
    for number in include.unmatched(taken) {
        troubles.push(told(SourceIssue::PATTERN_UNMATCHED, "include", include, number));
    }
    for number in keys.unmatched(in_keys.map(|entry| &entry.path[..])) {
        let trouble = match keys.may_be_a_name(number) {
            true => SourceIssue::PATTERN_UNMATCHED,
            false => SourceIssue::PATTERN_UNUSED,
        };
        troubles.push(told(trouble, "keys", keys, number));
    }
    for number in (0..exclude.globs().len()).filter(|number| !left_out.contains(number)) {
        troubles.push(told(SourceIssue::PATTERN_UNUSED, "exclude", exclude, number));
    }
    troubles
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sources::directory::DirectoryConfig;
    use crate::sources::{DirectorySource, Source};

    #[test]
    fn every_pattern_without_a_match_is_reported() {
        let temp = tempfile::tempdir().unwrap();
        for name in ["site [eu].conf", "prod [eu].key", "left [out]"] {
            std::fs::write(temp.path().join(name), "x").unwrap();
        }
        let patterns = |globs: &[&str]| Patterns::new(globs).unwrap();
        let selection = Selection {
            include: patterns(&["site [eu].conf", "*.key", "site.conf", "left*"]),
            exclude: patterns(&["left [out]", "*.tmp", "temp"]),
        };
        // `left [out]` exists but is excluded.
        let keys = patterns(&["prod [eu].key", "left [out]", "*.pem"]);
        let Selection { include, exclude } = selection;
        let config = DirectoryConfig { path: temp.path().to_owned(), include, exclude, keys };
        let found = |config: &DirectoryConfig| {
            let listing = DirectorySource::open("conf", config).unwrap().list(&mut drop).unwrap();
            let text = |text: &Vec<u8>| String::from_utf8(text.clone()).unwrap();
            listing.troubles.iter().map(|(t, path)| (*t, text(path))).collect::<Vec<_>>()
        };
        let expected = [
            (SourceIssue::PATTERN_UNMATCHED, "include: site.conf"),
            (SourceIssue::PATTERN_UNMATCHED, "include: left*"),
            (SourceIssue::PATTERN_UNMATCHED, "keys: left [out]"),
            (SourceIssue::PATTERN_UNUSED, "keys: *.pem"),
            (SourceIssue::PATTERN_UNUSED, "exclude: *.tmp"),
            (SourceIssue::PATTERN_UNUSED, "exclude: temp"),
        ];
        assert_eq!(found(&config), expected.map(|(trouble, text)| (trouble, text.to_owned())));
    }
}
