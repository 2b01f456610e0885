//! Prints progress messages to standard error. Standard output is reserved for results.

use std::io::Write;

/// Prints one progress line. Ignores errors, so that a closed standard error does not stop a
/// benchmark.
pub(crate) fn print_progress(text: &str) {
    let _ = writeln!(std::io::stderr(), "benches: {text}");
}
