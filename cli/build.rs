//! Sets `VERSION_COMMIT` to the git commit that `strongroom version` prints, or to an empty string.
//!
//! The `BUILD_COMMIT` environment variable overrides git. Without it, only release builds ask git: Cargo recompiles
//! the whole package whenever this script runs again, which would slow down development after every commit.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=BUILD_COMMIT");
    let is_release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = std::env::var("BUILD_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = commit.or_else(|| is_release.then(checked_out_commit).flatten());
    println!("cargo::rustc-env=VERSION_COMMIT={}", commit.unwrap_or_default());
}

fn checked_out_commit() -> Option<String> {
    // A source archive may be unpacked inside an unrelated repository.
    if !Path::new("../.git").exists() {
        return None;
    }
    // A commit changes the branch ref, and a checkout changes HEAD.
    for name in ["HEAD", "refs/heads", "packed-refs", "reftable"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
