//! Prints a summary of the tests that were skipped or reduced because prerequisites are missing.

use tests::skip::{conditions, print_uncaptured};

#[test]
fn zz_summary() {
    let missing: Vec<String> = conditions().into_iter().filter_map(Result::err).collect();
    if missing.is_empty() {
        print_uncaptured("summary: every test of this binary could run here");
    }
    for what in missing {
        print_uncaptured(&format!("summary: did not run, or on less than meant: {what}"));
    }
}
