//! Binaries of released versions and the data that they stored.
//!
//! Functions that return binaries take the name of the calling test. If one is missing, they report that
//! test as skipped and return nothing.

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

/// Returns the releases that run together with this build: the newest, or every one if
/// `STRONGROOM_RELEASES=all` is set. The test's path must contain `compatibility::` or
/// `_of_a_release`, because `tests/prove releases` sets the variable for those tests.
pub fn for_mixed_fleets(test: &str) -> &'static [ReleasedVersion] {
    let all = all(test);
    match std::env::var("STRONGROOM_RELEASES").unwrap_or_default().as_str() {
        "" | "newest" => &all[all.len().saturating_sub(1)..],
        "all" => all,
        other => panic!("STRONGROOM_RELEASES must be `newest` or `all`, not `{other}`"),
    }
}

/// Like [`for_mixed_fleets`], for a test that needs at least `level` and is about the differences of
/// that level. The releases with exactly that level are always included.
pub fn for_mixed_fleets_from(test: &str, level: Level) -> Vec<&'static ReleasedVersion> {
    let usual = for_mixed_fleets(test);
    if usual.is_empty() {
        return Vec::new();
    }
    let is_usual = |release: &ReleasedVersion| usual.iter().any(|it| it.commit == release.commit);
    let selected = |it: &&ReleasedVersion| it.level == level || (it.level > level && is_usual(it));
    all(test).iter().filter(selected).collect()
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

fn discover() -> Result<Vec<ReleasedVersion>, String> {
    let mut found = Vec::new();
    for commit in commits() {
        let program = find_program(&commit).ok_or_else(|| {
            format!("../shared/released lacks {commit}, and `tests/peers/build-releases` has not built it")
        })?;
        let (level, version) = read_version(&program);
        found.push(ReleasedVersion { commit, program, level, version });
    }
    let order = |release: &ReleasedVersion| (release.level, release.version.clone());
    found.sort_by_key(order);
    assert!(
        found.is_sorted_by(|older, newer| order(older) < order(newer)),
        "two releases have the same feature level and version: {found:?}"
    );
    Ok(found)
}

/// Returns a release's binary in `target/tmp/released`. If it is not there, unpacks the published one.
fn find_program(commit: &str) -> Option<PathBuf> {
    let current = strongroom();
    let target = current.ancestors().nth(2).expect("the binary is in target/PROFILE");
    let cache = target.join("tmp/released");
    let program = cache.join(format!("strongroom-{commit}"));
    if !program.is_file() {
        let name = format!("released/{commit}/strongroom-{}-linux.zst", std::env::consts::ARCH);
        let packed = File::open(workspace().with_file_name("shared").join(name)).ok()?;
        std::fs::create_dir_all(&cache).expect("the target directory is writable");
        write_program(&program, zstd::Decoder::new(packed).expect("a decoder"));
    }
    Some(program)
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
