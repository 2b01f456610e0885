//! Runs the linearizability checker, a small Go program that wraps Porcupine.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::servers::peers::checker;

/// Checker timeout in seconds. This is far more than a valid history needs: without commits that
/// certainly failed, a check takes milliseconds.
const CHECKER_TIMEOUT_SECONDS: &str = "60";

/// The checker's result for a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinearizabilityVerdict {
    /// Some order of the calls explains all responses.
    Linearizable,
    /// No order of the calls explains the responses.
    NotLinearizable,
    /// The checker timed out. This proves nothing and counts as a failure.
    NoAnswerInTime,
}

/// Checks a history file. If it is not linearizable, writes a visualization to `picture`.
///
/// Panics if the checker is missing or cannot read the history.
pub fn check(history: &Path, picture: Option<&Path>) -> LinearizabilityVerdict {
    let done = Command::new(checker().expect("the checker is installed"))
        .arg(history)
        .arg(CHECKER_TIMEOUT_SECONDS)
        .args(picture)
        .stdin(Stdio::null())
        .output()
        .expect("the checker can be run");
    match done.status.code() {
        Some(0) => LinearizabilityVerdict::Linearizable,
        Some(1) => LinearizabilityVerdict::NotLinearizable,
        Some(2) => LinearizabilityVerdict::NoAnswerInTime,
        _ => panic!("the checker ended with {}: {:?}", done.status, done),
    }
}
