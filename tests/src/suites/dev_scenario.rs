//! Runs the unattended backup and restore scenario of `strongroom dev --once`, and verifies its
//! result with independent code.

use std::path::Path;

use tempfile::TempDir;

use crate::cli::Cli;
use crate::faults::crash_points::noise;
use crate::host::tree::{Tree, assert_same};

/// Runs the scenario on a directory, and asserts that the restored files equal the source.
pub async fn run_and_verify(source: &Path) {
    let directory = TempDir::new().expect("a directory can be made");
    let (out, state) = (directory.path().join("out"), directory.path().join("state"));
    let before = Tree::read(source);
    let text = |path: &Path| path.to_str().expect("test paths are UTF-8").to_owned();
    let arguments: [String; 8] = [
        "dev".to_owned(),
        "--once".to_owned(),
        "--source-dir".to_owned(),
        text(source),
        "--restore-to".to_owned(),
        text(&out),
        "--data".to_owned(),
        text(&state),
    ];
    let done = Cli::without_user().run(&arguments).await;
    if done.exit != 0 {
        let kept = directory.keep();
        panic!("exit {}, kept in {}:\n{}{}", done.exit, kept.display(), done.stdout, done.stderr);
    }
    assert_same(&before, &Tree::read(source));
    assert_same(&before, &Tree::read(&out));
    // These restores are of the backup that the failover interrupted.
    let [from_fleet, from_file] =
        ["after-the-loss", "from-the-file"].map(|name| state.join("restored").join(name));
    assert_same(&before, &Tree::read(&from_fleet.join("files")));
    assert_same(&before, &Tree::read(&from_file.join("files")));
    assert!(from_fleet.join("demo/incompressible.bin").is_file());
    assert_same(&Tree::read(&from_fleet.join("demo")), &Tree::read(&from_file.join("demo")));
    for name in ["coordinator-1", "coordinator-2", "coordinator-3", "agent", "operator"] {
        let is_destroyed = name == "agent";
        assert!(is_destroyed || state.join(name).is_dir(), "STATE has no {name}");
    }
}

/// Creates `count` small files under a directory, a hundred per subdirectory.
pub fn many_files(directory: &Path, count: usize) {
    for number in 0..count {
        let folder = directory.join(format!("{:03}", number / 100));
        if number % 100 == 0 {
            std::fs::create_dir_all(&folder).expect("made");
        }
        let content = format!("kind: ConfigMap\nnumber: {number}\nvalue: {:x}\n", number * 7919);
        std::fs::write(folder.join(format!("{number}.yaml")), content).expect("made");
    }
}

/// Creates a file of length `bytes` whose second half repeats the first.
pub fn big_file(path: &Path, bytes: usize) {
    let mut content = noise(bytes / 2, 44);
    content.extend_from_within(..);
    std::fs::write(path, content).expect("made");
}
