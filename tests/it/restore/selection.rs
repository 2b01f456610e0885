//! Tests of restore selection: which items are included, excluded or skipped, and how that is
//! reported.

use std::path::{Path, PathBuf};

use proto_types::Code;
use tests::{Agent, Cli, SharedFleet};

/// Takes a backup with directories, files and a symlink to a directory. Returns the agent and a
/// restore target.
async fn sample_backup(fleet: &SharedFleet) -> (Agent, PathBuf) {
    let source = fleet.scratch("source");
    for directory in ["d/e", "wide"] {
        std::fs::create_dir_all(source.join(directory)).expect("made");
    }
    for file in ["d/f1", "d/e/f3", "wide/below", "was-directory", "top"] {
        std::fs::write(source.join(file), file).expect("written");
    }
    std::os::unix::fs::symlink("d", source.join("link")).expect("made");
    let agent = Agent::enroll(fleet, fleet.cluster(), &source, &[]).await;
    let _ = agent.backup().await;
    (agent, fleet.scratch("out"))
}

/// Runs a restore and returns its human-readable stdout and stderr.
async fn restore_output(agent: &Agent, to: &Path, more: &[&str]) -> String {
    let (kek, to) = (agent.kek(), to.to_str().expect("UTF-8"));
    let kek = kek.to_str().expect("UTF-8");
    let restore = ["restore", "--cluster", &agent.cluster, "--to", to, "--kek", kek];
    let command = agent.cli.table_command(&[&restore[..], more].concat());
    let done = Cli::finish(command).await.success();
    done.stdout + &done.stderr
}

#[tests::simulated]
async fn excluding_directories_keeps_sibling_files() {
    let fleet = SharedFleet::fleet().await;
    let (agent, out) = sample_backup(&fleet).await;
    for (exclude, there, gone) in [
        ("w*/", &["was-directory", "top", "d/f1"][..], &["wide"][..]),
        ("*/", &["was-directory", "top"], &["wide", "d"]),
        ("w*", &["top", "d/f1"], &["wide", "was-directory"]),
    ] {
        let to = out.join(exclude.replace('/', "+"));
        let _ = agent.restore(&["--exclude", exclude], &to).await.success();
        for path in there {
            assert!(to.join(path).exists(), "--exclude {exclude}: {path} is missing");
        }
        for path in gone {
            assert!(!to.join(path).exists(), "--exclude {exclude}: {path} is there");
        }
    }
}

#[tests::simulated]
async fn skipping_conflicts_reports_differences() {
    const SAME: &str = "already matches";
    let fleet = SharedFleet::fleet().await;
    let (agent, out) = sample_backup(&fleet).await;
    let to = out.join("there");
    let _ = agent.restore(&[], &to).await.success();
    assert!(restore_output(&agent, &to, &["--on-conflict", "skip"]).await.contains(SAME));
    std::fs::write(to.join("top"), "mine").expect("written");
    for more in [&[][..], &["--dry-run"], &["--diff"]] {
        let output =
            restore_output(&agent, &to, &[&["--on-conflict", "skip"], more].concat()).await;
        assert!(!output.contains(SAME) && !output.contains("all equal"), "{more:?}: {output}");
        assert!(output.contains("1 item is different"), "{more:?}: {output}");
    }
    assert_eq!(std::fs::read(to.join("top")).expect("read"), b"mine");
}

#[tests::simulated]
async fn selecting_an_excluded_path_names_the_exclude_flag() {
    let fleet = SharedFleet::fleet().await;
    let (agent, out) = sample_backup(&fleet).await;
    let hidden = agent.restore(&["--include", "/d/e/f3", "--exclude", "d/*"], &out).await;
    let parts = ["d/e/f3", "--exclude d/*"];
    hidden.assert_refused("what is left out", Code::NothingMatches, &parts);
    assert!(!hidden.error().1.contains("--include"), "{hidden:?}");
}

#[tests::simulated]
async fn selecting_through_a_symlink_suggests_the_real_path() {
    let fleet = SharedFleet::fleet().await;
    let (agent, out) = sample_backup(&fleet).await;
    for include in ["link/f1", "./link/f1", "/link/e/../f1"] {
        let behind = agent.restore(&["--include", include], &out).await;
        let parts = ["contains d/f1", "--include /d/f1"];
        behind.assert_refused(include, Code::NothingMatches, &parts);
    }
}

#[tests::simulated]
async fn overwriting_nonempty_directory_gets_advice() {
    let fleet = SharedFleet::fleet().await;
    let (agent, out) = sample_backup(&fleet).await;
    let to = out.join("there");
    // A non-empty directory is never replaced by a file.
    std::fs::create_dir_all(to.join("top/mine")).expect("made");
    for policy in ["overwrite", "fail"] {
        let done = agent.restore(&["--on-conflict", policy], &to).await;
        let parts = ["there/top", "--exclude /top"];
        done.assert_refused(policy, Code::Conflict, &parts);
        assert!(!done.error().1.contains("anyway"), "{done:?}");
    }
    let _ = agent.restore(&["--on-conflict", "skip"], &to).await.success();
    assert!(to.join("top/mine").is_dir() && to.join("d/f1").is_file());
}
