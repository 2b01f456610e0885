//! Tests the full backup and restore round trip on real input and on edge cases. For large inputs,
//! run `cargo run --release -p tests -- stories`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use tests::faults::crash_points::noise;
use tests::host::binary::workspace;
use tests::skip::{kube_prometheus, print_uncaptured, skip};
use tests::suites::dev_scenario::{big_file, many_files, run_and_verify};

#[tests::second_tier]
async fn dev_once_restores_kube_prometheus() {
    let source = kube_prometheus().unwrap_or_else(|| {
        skip("dev_once_restores_kube_prometheus", "../shared/data/kube-prometheus is missing");
        print_uncaptured("dev_once_restores_kube_prometheus runs on deploy/examples instead");
        workspace().join("deploy/examples")
    });
    run_and_verify(&source).await;
}

fn file(directory: &Path, name: &[u8], content: &[u8], mode: u32) -> PathBuf {
    let path = directory.join(OsString::from_vec(name.to_vec()));
    std::fs::write(&path, content).expect("made");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).expect("a mode is set");
    path
}

#[tests::second_tier]
async fn dev_once_restores_unusual_files() {
    let directory = TempDir::new().expect("a directory can be made");
    let root = directory.path().join("nasty");
    std::fs::create_dir(&root).expect("made");
    std::fs::create_dir_all(root.join("empty/very/empty")).expect("made");
    file(&root, b"zero", b"", 0o644);
    file(&root, b"not utf-8 \xff\xfe\x80", b"bytes are bytes", 0o600);
    file(&root, b"new\nline and \ttab", b"odd", 0o644);
    file(&root, b"-rf *", b"odd", 0o644);
    file(&root, &[b'n'; 255], b"a long name", 0o644);
    file(&root, b"set-id", b"", 0o6755);
    // Only root can read a file without permissions.
    let least = if rustix::process::geteuid().is_root() { 0o000 } else { 0o400 };
    file(&root, b"nobody", b"fewest permissions", least);
    big_file(&root.join("20 mebibytes"), 20 << 20);
    many_files(&root.join("many"), 1000);
    file(&root, b"exactly one piece", &noise(1 << 20, 42), 0o640);
    file(&root, b"one byte more", &noise((1 << 20) + 1, 43), 0o640);
    let sparse = std::fs::File::create(root.join("sparse")).expect("made");
    sparse.write_all_at(b"island", 9 << 20).expect("written");
    sparse.set_len(30 << 20).expect("made longer");
    drop(sparse);
    let link = file(&root, b"linked", b"one file, three names", 0o644);
    std::fs::hard_link(&link, root.join("empty/also linked")).expect("linked");
    std::fs::hard_link(&link, root.join("a third name")).expect("linked");
    symlink("nowhere/at/all", root.join("dangling")).expect("linked");
    symlink("/etc/passwd", root.join("absolute")).expect("linked");
    symlink("../../..", root.join("empty/up")).expect("linked");
    symlink("loop", root.join("loop")).expect("linked");
    symlink(OsString::from_vec(vec![0xff, b'x']), root.join("odd target")).expect("linked");
    let marked = file(&root, b"marked", b"with attributes", 0o644);
    if xattr::set(&marked, "user.colour", b"blue\0\xff").is_err() {
        print_uncaptured(
            "dev_once_restores_unusual_files: this file system keeps no extended attributes",
        );
    }
    let old = std::time::UNIX_EPOCH + std::time::Duration::new(1, 999_999_999);
    let times = std::fs::FileTimes::new().set_modified(old);
    std::fs::File::options()
        .write(true)
        .open(root.join("zero"))
        .and_then(|file| file.set_times(times))
        .expect("a time is set");
    std::fs::set_permissions(root.join("empty/very"), std::fs::Permissions::from_mode(0o1777))
        .expect("a mode is set");
    run_and_verify(&root).await;
}

#[tests::second_tier]
async fn dev_once_rejects_an_empty_directory() {
    let directory = TempDir::new().expect("a directory can be made");
    let path = |name: &str| directory.path().join(name).display().to_string();
    let (source, out, data) = (path("source"), path("out"), path("state"));
    std::fs::create_dir(&source).expect("made");
    let arguments =
        ["dev", "--once", "--source-dir", &source, "--restore-to", &out, "--data", &data];
    let done = tests::Cli::without_user().run(&arguments).await;
    done.assert_refused("an empty source", proto_types::Code::NothingMatches, &[]);
}
