//! Locates the `strongroom` binary in the target directory of the profile that the tests were built
//! with.

use std::path::{Path, PathBuf};

/// Returns the path of this build's `strongroom` binary. Panics if it has not been built.
pub fn strongroom() -> PathBuf {
    let test = std::env::current_exe().expect("a test knows its own path");
    // The current executable is `target/PROFILE/deps/it-HASH`, or one of this package's binaries in
    // `target/PROFILE`.
    let beside = test.parent().expect("a binary lies in a directory");
    let profile = if beside.ends_with("deps") { beside.parent() } else { Some(beside) };
    let profile = profile.expect("a test's binary lies in target/PROFILE/deps");
    let binary = profile.join("strongroom");
    assert!(
        binary.is_file(),
        "{} is missing: run the tests with `--workspace`, or build it with `cargo build` and the same \
         profile",
        binary.display()
    );
    binary
}

/// Returns the workspace root.
pub fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ is in the workspace").to_owned()
}
