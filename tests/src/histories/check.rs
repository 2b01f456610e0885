//! Builds and runs the linearizability checker, a small Go program that wraps Porcupine.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use crate::binary::{strongroom, workspace};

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

/// Returns the path of the checker, or the reason why it cannot be built. Each process builds it
/// once, which Go's build cache makes cheap.
pub fn checker() -> Result<&'static Path, String> {
    static BUILT: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    BUILT.get_or_init(build).as_deref().map_err(Clone::clone)
}

fn build() -> Result<PathBuf, String> {
    let program = strongroom().with_file_name("histories-checker");
    // Another process may be building or running the checker concurrently.
    let new = program.with_extension(std::process::id().to_string());
    let done = Command::new("go")
        .args(["build", "-trimpath", "-o"])
        .arg(&new)
        .arg(".")
        .current_dir(workspace().join("tests/checker"))
        .output()
        .map_err(|error| format!("go cannot be run: {error}"))?;
    if !done.status.success() {
        return Err(String::from_utf8_lossy(&done.stderr).trim().to_owned());
    }
    std::fs::rename(new, &program).map_err(|error| error.to_string())?;
    Ok(program)
}

/// Checks a history file. If it is not linearizable, writes a visualization to `picture`.
///
/// Panics if the checker cannot be built or cannot read the history.
pub fn check(history: &Path, picture: Option<&Path>) -> LinearizabilityVerdict {
    let done = Command::new(checker().expect("the checker can be built"))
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
