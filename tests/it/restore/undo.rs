//! Tests of undoing restores into a directory, and of the journal's lifetime.

use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use proto_types::Code;
use serde_json::Value;
use tests::cli::CliOutput;
use tests::host::tree::{Tree, assert_same};
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet, SharedFleet, text};

use crate::access::audit_restores::restore_texts;

/// Writes a file, and creates its directories.
fn write(root: &Path, path: &str, content: &[u8]) {
    let path = root.join(path);
    std::fs::create_dir_all(path.parent().expect("a parent")).expect("made");
    std::fs::write(path, content).expect("written");
}

/// A user with their own home directory.
struct Workstation {
    agent: Agent,
    home: PathBuf,
}

impl Workstation {
    async fn backing_up(fleet: &Fleet, cluster: &str, source: &Path) -> Self {
        let agent = Agent::enroll(fleet, cluster, source, &[]).await;
        agent.backup().await;
        Self { agent, home: fleet.scratch(&format!("{cluster}/home")) }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.agent.cli.command(arguments);
        command
            .arg("--kek")
            .arg(self.agent.kek())
            .env("HOME", &self.home)
            .env_remove("XDG_STATE_HOME");
        command
    }

    fn restore_command(&self, to: &Path) -> Command {
        let backup = format!("{}@1", self.agent.cluster);
        self.command(&["restore", &backup, "--on-conflict", "overwrite", "--to", text(to)])
    }

    async fn restore(&self, to: &Path) -> Value {
        Cli::finish(self.restore_command(to)).await.success().json()
    }

    async fn undo(&self, flags: &[&str]) -> CliOutput {
        Cli::finish(self.command(&[&["undo"], flags].concat())).await
    }
}

#[tests::simulated]
async fn undo_returns_a_directory_to_its_previous_state() {
    let fleet = Fleet::start_single().await;
    let (source, targets) = (fleet.scratch("source"), fleet.scratch("targets"));
    for path in
        ["config", "was-a-file/inner", "was-a-directory", "locked/file", "new/deep/file", "same"]
    {
        write(&source, path, b"backup");
    }
    symlink("config", source.join("link")).expect("a link");
    let set_mode = |path: PathBuf, mode| {
        std::fs::set_permissions(path, Permissions::from_mode(mode)).expect("set")
    };
    set_mode(source.join("locked"), 0o555);
    let mut user = Workstation::backing_up(&fleet, "harbour", &source).await;
    set_mode(source.join("locked"), 0o755);
    let to = targets.join("live");
    for path in ["config", "was-a-file", "link", "unrelated"] {
        write(&to, path, b"live");
    }
    write(&to, "same", b"backup");
    std::fs::create_dir(to.join("was-a-directory")).expect("made");
    let before = Tree::read(&to);
    user.undo(&["--yes"]).await.assert_refused("no restore", Code::NothingMatches, &[]);

    // A restore that changes nothing does not become the last one, and the key rotates meanwhile.
    let first = user.restore(&to).await;
    let restored = Tree::read(&to);
    assert!(user.restore(&to).await["undo"].is_null());
    let old_key = std::fs::read(user.agent.kek()).expect("a key");
    user.agent.cli.json(&["cluster", "rotate-kek", "harbour"]).await;
    user.agent.backup().await;
    user.agent.backup().await;
    assert_ne!(std::fs::read(user.agent.kek()).expect("a key"), old_key);
    user.undo(&[]).await.assert_refused("no terminal", Code::InvalidArgument, &["--yes"]);
    assert_eq!(user.undo(&["--dry-run"]).await.success().json()["id"], first["undo"]["id"]);
    let safety = first["report"]["safety_file"].as_str().expect("a safety file");
    std::fs::rename(safety, targets.join("moved")).expect("moved");
    user.undo(&["--yes"]).await.assert_refused("no safety file", Code::NothingMatches, &[safety]);
    std::fs::rename(targets.join("moved"), safety).expect("moved");
    assert_same(&restored, &Tree::read(&to));
    assert_eq!(user.undo(&["--yes"]).await.success().json()["state"], "undone");
    assert_same(&before, &Tree::read(&to));
    let audited = restore_texts(&user.agent).await;
    assert!(
        audited.last().is_some_and(|it| it.starts_with("succeeded: to directory; 0 created")),
        "{audited:?}"
    );

    // A named restore is undone although a later one exists. Changed and added files stay.
    let second = user.restore(&to).await;
    let second = second["undo"]["id"].as_str().expect("an ID");
    user.restore(&targets.join("a/b")).await;
    for path in ["config", "new/deep/file", "new/added"] {
        write(&to, path, b"edited");
    }
    let edited = Tree::read(&to);
    user.undo(&[second, "--yes"]).await.assert_refused(
        "edits",
        Code::Conflict,
        &["2 items", "config"],
    );
    assert_same(&edited, &Tree::read(&to));
    let _ = user.undo(&["--yes"]).await.success();
    assert!(!targets.join("a").exists());
    user.undo(&["--yes"]).await.assert_refused("already undone", Code::NothingMatches, &[]);
    let _ = user.undo(&[second, "--yes", "--on-conflict", "skip"]).await.success();
    let read = |path: &str| std::fs::read_to_string(to.join(path)).unwrap_or_default();
    let contents = ["config", "new/deep/file", "new/added", "was-a-file", "locked/file"].map(read);
    assert_eq!(contents, ["edited", "edited", "edited", "live", ""]);

    // With `overwrite`, a changed file is saved before it is deleted.
    let other = targets.join("other");
    user.restore(&other).await;
    write(&other, "config", b"only copy");
    let done = user.undo(&["--yes", "--on-conflict", "overwrite"]).await.success().json();
    assert!(!other.exists());
    let saved = done["targets"][0]["safety_files"][0].as_str().expect("a safety file");
    // Like every safety file, it has the keys of the restored backup.
    let key = targets.join("old.key");
    std::fs::write(&key, old_key).expect("written");
    user.agent
        .cli
        .json(&["restore", "--from", saved, "--to", text(&other), "--kek", text(&key)])
        .await;
    assert_eq!(std::fs::read(other.join("config")).expect("restored"), b"only copy");

    // Any later command removes the expired journals.
    let journals = user.home.join(".local/state/strongroom/undo");
    for (hours, left) in [("+167h", 4), ("+169h", 0)] {
        let mut later = user.agent.cli.command(&["version"]);
        later.env("HOME", &user.home).env("FAKETIME", hours);
        let _ = Cli::finish(later).await.success();
        assert_eq!(std::fs::read_dir(&journals).expect("listed").count(), left, "{hours}");
        let listed = user.undo(&["--list"]).await.success().json();
        assert_eq!(listed.as_array().map(Vec::len), Some(left), "{listed}");
    }

    // No journal can be created in this home directory.
    user.home = to.join("unrelated");
    let report = user.restore(&targets.join("pod")).await;
    assert!(report["changed"] == true && report["undo"].is_null(), "{report}");
    assert!(report["warnings"].to_string().contains("strongroom undo"), "{report}");
    set_mode(targets.join("pod/locked"), 0o755);
}

#[tests::second_tier]
async fn undo_reverses_a_killed_restore_and_resumes() {
    let fleet = SharedFleet::fleet().await;
    let cluster = fleet.cluster();
    let (source, to) = (fleet.scratch("source"), fleet.scratch("live"));
    for number in 0..2000 {
        write(&source, &format!("many/{number}"), number.to_string().as_bytes());
    }
    for number in (0..2000).step_by(10) {
        write(&to, &format!("many/{number}"), b"live");
    }
    let user = Workstation::backing_up(&fleet, cluster, &source).await;
    let before = Tree::read(&to);
    let files = || std::fs::read_dir(to.join("many")).expect("listed").count();
    let kill_when = async |mut command: Command, is_due: &dyn Fn() -> bool| {
        let mut child = command.stdout(Stdio::null()).spawn().expect("it starts");
        until_true("it writes", async || is_due()).await;
        child.kill().expect("it is killed");
        child.wait().expect("it exits");
    };
    kill_when(user.restore_command(&to), &|| files() > 600).await;
    let written = files();
    kill_when(user.command(&["undo", "--yes"]), &|| files() < written).await;
    // On a fast machine, the first undo may have finished.
    if user.undo(&["--list"]).await.success().json()[0]["state"] != "undone" {
        let _ = user.undo(&["--yes"]).await.success();
    }
    assert_same(&before, &Tree::read(&to));
}
