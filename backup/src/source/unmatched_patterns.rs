//! Finds patterns in a source's configuration that match nothing, because of a typo or a deleted
//! item. Performs no I/O.

use std::collections::BTreeSet;

use super::{Entry, SourceIssue, SourceIssues, StorageClass};
use crate::patterns::{Patterns, Selection};

/// Returns an issue for each pattern that matches nothing. Patterns that may be precautions (all of
/// `exclude`, and wildcards in `keys`) get a lower severity. `left_out` holds the indices of the
/// `exclude` patterns that matched.
pub fn unmatched(
    entries: &[Entry],
    selection: &Selection,
    keys: &Patterns,
    left_out: &BTreeSet<usize>,
) -> SourceIssues {
    let Selection { include, exclude } = selection;
    let taken = entries.iter().map(|entry| &entry.path[..]);
    let in_keys = entries.iter().filter(|entry| entry.place == StorageClass::KeyBundle);
    let pattern_issue = |issue, key: &str, patterns: &Patterns, number: usize| {
        let glob = patterns.globs().get(number).map_or("", String::as_str);
        (issue, format!("{key}: {glob}").into_bytes())
    };
    let mut source_issues = Vec::new();
    for number in include.unmatched(taken) {
        source_issues.push(pattern_issue(
            SourceIssue::PATTERN_UNMATCHED,
            "include",
            include,
            number,
        ));
    }
    for number in keys.unmatched(in_keys.map(|entry| &entry.path[..])) {
        let issue = match keys.may_be_a_name(number) {
            true => SourceIssue::PATTERN_UNMATCHED,
            false => SourceIssue::PATTERN_UNUSED,
        };
        source_issues.push(pattern_issue(issue, "keys", keys, number));
    }
    for number in (0..exclude.globs().len()).filter(|number| !left_out.contains(number)) {
        source_issues.push(pattern_issue(SourceIssue::PATTERN_UNUSED, "exclude", exclude, number));
    }
    source_issues
}
