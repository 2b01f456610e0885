//! Locates the `strongroom` binary in the target directory of the profile that the tests were built
//! with, and writes other programs.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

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

/// Creates or atomically replaces an executable file.
///
/// Another process writes the file. Children of concurrent tests would briefly inherit a descriptor
/// of this one, and a file that is open for writing cannot be executed.
pub fn write_program(path: &Path, mut contents: impl Read) {
    let mut writer = Command::new("sh")
        .args(["-c", r#"cat > "$0.$$" && chmod 755 "$0.$$" && echo "$0.$$""#])
        .arg(path)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("sh runs");
    let input = writer.stdin.as_mut().expect("stdin is a pipe");
    std::io::copy(&mut contents, input).expect("the program can be copied");
    let written = writer.wait_with_output().expect("sh exits");
    assert!(written.status.success(), "cannot write {}", path.display());
    let partial = String::from_utf8(written.stdout).expect("the path is UTF-8");
    std::fs::rename(partial.trim_end(), path).expect("the program can be renamed");
}
