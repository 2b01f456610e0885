//! Lists the tests that this `cargo test` run skipped because prerequisites are missing.
//!
//! Cargo runs test binaries one at a time, ordered by package and name, so this one runs after all
//! tests that can be skipped.

use std::collections::{BTreeMap, BTreeSet};

use tests::skip::{print_uncaptured, skip_log};

#[test]
fn skipped_tests_are_listed() {
    let Ok(log) = std::fs::read_to_string(skip_log()) else {
        return print_uncaptured("\nsummary: no tests were skipped");
    };
    std::fs::remove_file(skip_log()).expect("the skip log can be removed");
    let mut by_reason: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (why, test) in log.lines().filter_map(|line| line.split_once('\t')) {
        by_reason.entry(why).or_default().insert(test);
    }
    print_uncaptured(
        "\nsummary: these tests count as passed, but were skipped in whole or in part",
    );
    for (why, names) in by_reason {
        print_uncaptured(&format!("summary:   {why}"));
        for name in names {
            print_uncaptured(&format!("summary:     {name}"));
        }
    }
}
