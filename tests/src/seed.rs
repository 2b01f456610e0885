//! The seed of randomized tests.
//!
//! Every run of a commit uses the same seed, so it gives the same answer, and each new commit
//! explores new cases.

use std::process::Command;

use crate::host::binary::workspace;

/// Returns `STRONGROOM_SEED`, or else the first 48 bits of the commit ID, or 1 outside a checkout.
///
/// Prints the seed, which the test runner shows if the test fails.
pub fn seed() -> u64 {
    let seed = match std::env::var("STRONGROOM_SEED") {
        Ok(text) => text.parse().expect("STRONGROOM_SEED is a decimal number"),
        Err(_) => commit_prefix().unwrap_or(1),
    };
    eprintln!("to repeat this run, set STRONGROOM_SEED={seed}");
    seed
}

fn commit_prefix() -> Option<u64> {
    let output = Command::new("git").args(["rev-parse", "HEAD"]).current_dir(workspace()).output();
    let commit = String::from_utf8(output.ok()?.stdout).ok()?;
    u64::from_str_radix(commit.get(..12)?, 16).ok()
}
