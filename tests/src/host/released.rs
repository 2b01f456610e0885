//! The binary of the previous release, and the data that every release stored.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use crate::host::binary::{strongroom, workspace, write_program};
use crate::skip::skip;

/// The commit of release 0.5.0. `tests/peers/build-releases` names it too.
const PREVIOUS: &str = "0b0ac08";

static PROGRAM: LazyLock<Option<PathBuf>> = LazyLock::new(find_program);

/// Returns the binary of the previous release, which all tests share. If it is missing, reports
/// `test` as skipped.
pub fn previous(test: &str) -> Option<&'static Path> {
    let program = PROGRAM.as_deref();
    if program.is_none() {
        let reason = format!(
            "../shared/released lacks {PREVIOUS}, and `tests/peers/build-releases` has not built it"
        );
        skip(test, &reason);
    }
    program
}

/// Returns the directory with the stored data of each release, and the script that checks it.
pub fn fixtures() -> PathBuf {
    workspace().join("tests/fixtures/releases")
}

/// Returns the commit of each release whose data is in [`fixtures`].
pub fn commits() -> Vec<String> {
    let entries = std::fs::read_dir(fixtures()).expect("the fixtures exist");
    let entries = entries.map(|entry| entry.expect("an entry")).filter(|it| it.path().is_dir());
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

/// Returns the binary in `target/tmp/released`. If it is not there, unpacks the published one.
fn find_program() -> Option<PathBuf> {
    let current = strongroom();
    let target = current.ancestors().nth(2).expect("the binary is in target/PROFILE");
    let cache = target.join("tmp/released");
    let program = cache.join(format!("strongroom-{PREVIOUS}"));
    if !program.is_file() {
        let name = format!("released/{PREVIOUS}/strongroom-{}-linux.zst", std::env::consts::ARCH);
        let packed = File::open(workspace().with_file_name("shared").join(name)).ok()?;
        std::fs::create_dir_all(&cache).expect("the target directory is writable");
        write_program(&program, zstd::Decoder::new(packed).expect("a decoder"));
    }
    Some(program)
}
