//! Binaries of released versions and the data that they stored, kept next to the repository.
//!
//! Each function takes the name of the calling test. If no release is available, it reports that
//! test as skipped and returns nothing.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use proto_types::Level;
use serde_json::Value;

use crate::cli::clear_inherited_env;
use crate::host::binary::{strongroom, workspace, write_program};
use crate::skip::skip;

/// The feature level of release 0.2.0. Releases below it lack tasks, personal keys, compression
/// dictionaries and the detection of mass overwrites.
pub const LEVEL_0_2_0: Level = Level::new(8);
/// The feature level of the first release, which is the only one without `strongroom version`.
const FIRST_LEVEL: Level = Level::new(6);

static RELEASES: LazyLock<Result<Vec<ReleasedVersion>, String>> = LazyLock::new(discover);

/// A released version.
#[derive(Debug)]
pub struct ReleasedVersion {
    /// The commit that the release was built from.
    pub commit: String,
    /// Directory that holds the release's stored data.
    pub directory: PathBuf,
    /// The release's binary, which all tests share.
    pub program: PathBuf,
    /// The highest feature level that the release supports.
    pub level: Level,
    /// The components of the version number.
    version: Vec<u64>,
}

/// Returns all releases, oldest first.
pub fn all(test: &str) -> &'static [ReleasedVersion] {
    RELEASES.as_deref().unwrap_or_else(|reason| {
        skip(test, reason);
        &[]
    })
}

/// Returns the releases that do not support `level`, oldest first.
pub fn below(test: &str, level: Level) -> &'static [ReleasedVersion] {
    let all = all(test);
    &all[..all.partition_point(|release| release.level < level)]
}

/// Returns the releases whose coordinators run in mixed-version fleets: the last one with a lower
/// feature level than this build and all later ones, or every one if `STRONGROOM_RELEASES=all` is
/// set. Call it only from `tests/it/compatibility`, because the long proofs set the variable for
/// those tests.
pub fn for_mixed_fleets(test: &str) -> &'static [ReleasedVersion] {
    let all = all(test);
    match std::env::var("STRONGROOM_RELEASES").unwrap_or_default().as_str() {
        "" | "newest" => &all[all.iter().rposition(|it| it.level < Level::NEWEST).unwrap_or(0)..],
        "all" => all,
        other => panic!("STRONGROOM_RELEASES must be `newest` or `all`, not `{other}`"),
    }
}

/// Returns the path of the script that uses a newer binary to read all data stored by a release.
pub fn check() -> PathBuf {
    releases_directory().join("check")
}

fn releases_directory() -> PathBuf {
    workspace().with_file_name("shared").join("released")
}

fn discover() -> Result<Vec<ReleasedVersion>, String> {
    let name = format!("strongroom-{}-linux.zst", std::env::consts::ARCH);
    let Ok(entries) = std::fs::read_dir(releases_directory()) else {
        return Err("../shared/released is missing".to_owned());
    };
    let mut found: Vec<ReleasedVersion> = entries
        .map(|entry| entry.expect("an entry"))
        .filter(|entry| entry.path().join(&name).is_file())
        .map(|entry| {
            let commit = entry.file_name().to_string_lossy().into_owned();
            let program = unpack(&entry.path().join(&name), &commit);
            let (level, version) = read_version(&program);
            ReleasedVersion { commit, directory: entry.path(), program, level, version }
        })
        .collect();
    let order = |release: &ReleasedVersion| (release.level, release.version.clone());
    found.sort_by_key(order);
    assert!(
        found.is_sorted_by(|older, newer| order(older) < order(newer)),
        "two releases have the same feature level and version: {found:?}"
    );
    if found.is_empty() { Err(format!("../shared/released has no {name}")) } else { Ok(found) }
}

/// Unpacks a binary into `target/tmp/released`, unless an earlier run has done so.
fn unpack(packed: &Path, commit: &str) -> PathBuf {
    let current = strongroom();
    let target = current.ancestors().nth(2).expect("the binary is in target/PROFILE");
    let cache = target.join("tmp/released");
    let program = cache.join(format!("strongroom-{commit}"));
    if program.is_file() {
        return program;
    }
    std::fs::create_dir_all(&cache).expect("the target directory is writable");
    let packed = File::open(packed).expect("the release is readable");
    write_program(&program, zstd::Decoder::new(packed).expect("a decoder"));
    program
}

/// Returns a binary's feature level and version number.
fn read_version(program: &Path) -> (Level, Vec<u64>) {
    let mut command = Command::new(program);
    clear_inherited_env(&mut command);
    let output = command.args(["version", "--output", "json"]).output().expect("the release runs");
    if String::from_utf8_lossy(&output.stderr).contains("unrecognized subcommand") {
        return (FIRST_LEVEL, Vec::new());
    }
    let reported: Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|_| panic!("{} reports no version: {output:?}", program.display()));
    let level = reported["level"].as_u64().and_then(|level| level.try_into().ok());
    let version = reported["version"].as_str().expect("a version").split('.');
    (Level::new(level.expect("a level")), version.map_while(|part| part.parse().ok()).collect())
}
