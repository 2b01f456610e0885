//! Lists the groups of tests that `tests/second-tier` skipped because prerequisites are missing.
//!
//! Cargo runs test binaries one at a time, ordered by package and name, so this one runs after all
//! tests that can be skipped.

use std::collections::{BTreeMap, BTreeSet};

use tests::skip::{print_uncaptured, skip_log};

/// The number of reasons that are shown for a group.
const REASONS_MAX: usize = 2;

#[derive(Default)]
struct SkippedGroup<'a> {
    tests: BTreeSet<&'a str>,
    reasons: BTreeSet<&'a str>,
}

/// Splits the reason for a skip into its group and the remaining text.
fn classify(cause: &str) -> (&str, &str) {
    match cause.split_once(": ") {
        _ if cause.starts_with("../shared") => ("data", "../shared is not part of the repository"),
        _ if cause.contains("not permitted") => {
            ("root", "they need root, for mounts or namespaces")
        }
        Some((group, reason)) if install_groups().any(|known| known == group) => (group, reason),
        _ => ("other", cause),
    }
}

fn install_groups() -> impl Iterator<Item = &'static str> {
    let mut lines = include_str!("peers/install").lines();
    let groups = lines.find_map(|line| line.strip_prefix("# Groups (default: all): "));
    groups.expect("the installer lists its groups").split(' ')
}

fn summarize(log: &str) -> Vec<String> {
    let mut groups: BTreeMap<&str, SkippedGroup<'_>> = BTreeMap::new();
    for (cause, test) in log.lines().filter_map(|line| line.split_once('\t')) {
        let (name, reason) = classify(cause);
        let group = groups.entry(name).or_default();
        group.tests.insert(test);
        group.reasons.insert(reason);
    }
    if groups.is_empty() {
        return vec!["no tests were skipped".to_owned()];
    }
    let mut lines = vec!["these groups count as passed, but were skipped".to_owned()];
    for (name, group) in &groups {
        let mut reasons: Vec<&str> = group.reasons.iter().copied().take(REASONS_MAX).collect();
        reasons.extend((group.reasons.len() > REASONS_MAX).then_some("..."));
        lines.push(format!(
            "  {name:<10} {:>3} skipped: {}",
            group.tests.len(),
            reasons.join("; ")
        ));
    }
    if install_groups().any(|name| groups.contains_key(name)) {
        lines.push("to install the missing programs, run: tests/peers/install".to_owned());
    }
    lines
}

#[test]
fn skipped_groups_are_listed() {
    let log = std::fs::read_to_string(skip_log()).unwrap_or_default();
    // The file does not exist if nothing was skipped.
    let _ = std::fs::remove_file(skip_log());
    print_uncaptured(&format!("\nsummary: {}", summarize(&log).join("\nsummary: ")));
}
