//! Tests personal keys as people use them: grants, restores without key flags, revocations, and
//! clusters that are gone.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use proto::identity::{Principal, Role};
use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::{CliOutput, clear_inherited_env};
use tests::wait::until_true;
use tests::{Agent, BootstrappedFleet, Cli, Fleet, TestPrincipal, text};
use tokio::io::AsyncWriteExt;

use crate::access::enroll::{EnrolledAgent, cluster_token, enroll_user, loopback};

/// A user with their own directory and a registered personal key.
pub(crate) struct User {
    pub(crate) name: &'static str,
    pub(crate) cli: Cli,
    pub(crate) directory: PathBuf,
    pub(crate) fingerprint: String,
}

impl User {
    /// Returns a gRPC client with a new certificate for this name.
    pub(crate) fn principal(fleet: &Fleet, name: &str, role: Role) -> TestPrincipal {
        let who = Principal::User { name: name.to_owned(), role };
        TestPrincipal::from_files(&fleet.pki.issue(&format!("{name}-{}", fastrand::u32(..)), who))
    }

    pub(crate) async fn new(fleet: &Fleet, name: &'static str, role: Role) -> Self {
        let (directory, principal) = (fleet.scratch(name), Self::principal(fleet, name, role));
        let _ = Cli::for_fleet(&directory, &fleet.addresses(), principal.files());
        std::fs::write(directory.join("recovery.pub"), fleet.recovery_public().to_text()).unwrap();
        Self::in_directory(name, directory).await
    }

    /// Creates an admin who is the first signer.
    pub(crate) async fn first_signer(fleet: &Fleet) -> Self {
        let admin = Self::new(fleet, "root", Role::Admin).await;
        admin.json(&format!("access init {}", share_flags(&fleet.recovery_shares()))).await;
        admin
    }

    pub(crate) async fn in_directory(name: &'static str, directory: PathBuf) -> Self {
        let cli = Cli::with_user_dir(&directory);
        let key = cli.json(&["access", "fingerprint"]).await;
        assert_eq!(key["user"], name);
        Self { name, cli, directory, fingerprint: tests::agent::text(&key, "fingerprint") }
    }

    pub(crate) async fn run(&self, command: &str) -> CliOutput {
        self.cli.run(&words(command)).await
    }

    #[track_caller]
    pub(crate) fn json(&self, command: &str) -> impl Future<Output = Value> {
        let caller = std::panic::Location::caller();
        async move {
            let output = self.run(command).await;
            assert_eq!(output.exit, 0, "{caller}: {command}: {}{}", output.stderr, output.stdout);
            output.json()
        }
    }

    /// Returns the command that grants access to this user.
    pub(crate) fn grant(&self, flags: &str) -> String {
        format!("access grant {} --user-fingerprint {} {flags}", self.name, self.fingerprint)
    }

    /// Restores a backup without key flags, and returns the content of its `file`.
    pub(crate) async fn restore(&self, backup: &str) -> Result<String, CliOutput> {
        let to = self.directory.join(format!("restored-{}", fastrand::u32(..)));
        let output = self.run(&format!("restore {backup} --to {}", text(&to))).await;
        std::fs::read_to_string(to.join("file")).ok().filter(|_| output.exit == 0).ok_or(output)
    }

    pub(crate) async fn assert_cannot_restore(&self, backup: &str, parts: &[&str]) {
        self.restore(backup).await.expect_err(backup).assert_refused(backup, Code::WrongKey, parts);
    }

    /// Runs a command in a pseudo-terminal, and returns its exit code and screen.
    pub(crate) async fn answer(&self, command: &str, answers: &str) -> (Option<i32>, String) {
        let command = self.cli.table_command(&words(command));
        let line = std::iter::once(command.get_program()).chain(command.get_args());
        let line: Vec<String> = line.map(|word| format!("'{}'", word.display())).collect();
        let mut script = std::process::Command::new("script");
        script.args(["-qec", &line.join(" "), "/dev/null"]).env("SHELL", "/bin/sh");
        clear_inherited_env(&mut script);
        let output = with_input(script, answers).await;
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

async fn with_input(command: std::process::Command, input: &str) -> std::process::Output {
    let mut command = tokio::process::Command::from(command);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(input.as_bytes()).await.unwrap();
    child.wait_with_output().await.unwrap()
}

fn words(command: &str) -> Vec<&str> {
    command.split_whitespace().collect()
}

pub(crate) fn share_flags(shares: &[PathBuf]) -> String {
    shares.iter().map(|share| format!("--share {} ", text(share))).collect()
}

fn shares_in(directory: &Path) -> String {
    share_flags(&[1, 2, 3].map(|number| directory.join(format!("share-{number}-of-5.txt"))))
}

/// Enrolls a cluster whose first backup has a `file` with the cluster's name.
pub(crate) async fn enroll(fleet: &Fleet, cluster: &str, label: &str) -> Agent {
    let agent = Agent::enroll_labeled(fleet, cluster, &fleet.scratch(cluster), &[label]).await;
    back_up(&agent, cluster).await;
    agent
}

/// Backs up a `file` with this content, and returns the backup's ID.
pub(crate) async fn back_up(agent: &Agent, content: &str) -> String {
    std::fs::write(agent.source.join("file"), content).unwrap();
    format!("{}@{}", agent.cluster, agent.backup().await)
}

async fn grant_of(admin: &User, user: &str) -> Value {
    let listed = admin.json("access list").await;
    let grants = listed["grants"].as_array().unwrap();
    grants.iter().find(|grant| grant["user"] == user).cloned().unwrap_or_default()
}

#[tests::second_tier]
async fn enrolled_user_restores_without_key_flags() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let mut agent = EnrolledAgent::in_directory(&fleet, "harbour");
    let token = cluster_token(&fleet, &["harbour", "--label", "env=prod"]).await;
    let _ = agent.enroll(&token, &[]).await.success();
    agent.start().await;
    let _ = agent.backup().await.success();
    let admin = User::in_directory("admin", fleet.user_dir()).await;
    let alice = enroll_user(&fleet, "alice", "operator", &["-l", "env=prod"]).await;
    let alice = User::in_directory("alice", alice).await;

    let early = admin.run(&alice.grant("-l env=prod")).await;
    early.assert_refused("no signer", Code::NothingMatches, &["access init"]);
    admin.json(&format!("access init {}", shares_in(&fleet.directory().join("keys")))).await;
    alice
        .assert_cannot_restore(
            "harbour",
            &[&format!(
                "strongroom access grant alice --cluster harbour --user-fingerprint {}",
                alice.fingerprint
            )],
        )
        .await;

    // The signer must confirm the key, and the clusters that the selector matches.
    let command = "access grant alice -l env=prod";
    admin.run(command).await.assert_refused(
        "no terminal",
        Code::InvalidArgument,
        &["--user-fingerprint"],
    );
    let other = admin.run(&format!("{command} --user-fingerprint {}", admin.fingerprint)).await;
    other.assert_refused("another key", Code::WrongKey, &[&alice.fingerprint]);
    let (exit, screen) = admin.answer(command, "y\nn\n").await;
    assert!(exit == Some(2) && screen.contains(&alice.fingerprint), "{screen}");
    assert_eq!(grant_of(&admin, "alice").await, Value::Null);
    let (exit, screen) = admin.answer(command, "y\ny\n").await;
    assert!(
        exit == Some(0) && screen.contains("alice will be able to decrypt: harbour"),
        "{screen}"
    );
    assert!(!screen.contains("warning"), "{screen}");

    assert_eq!(alice.restore("harbour@1").await.unwrap(), "content");
    let file = agent.directory.with_extension("source").join("file");
    std::fs::write(&file, "changed").unwrap();
    let newest = agent.backup().await.success().json()["sequence"].clone();
    assert_eq!(alice.restore("harbour").await.unwrap(), "changed");
    for command in [
        "changes --cluster harbour",
        "history file --cluster harbour",
        "backup show harbour@1",
        &format!("backup diff harbour@1 harbour@{newest}"),
    ] {
        let output = alice.json(command).await.to_string();
        assert!(output.contains("file\""), "{command}: {output}");
    }
    assert_eq!(grant_of(&alice, "alice").await["clusters"], json!(["harbour"]));

    // The safety file of an overwriting restore needs no other key either.
    std::fs::write(&file, "newer than any backup").unwrap();
    let (source, safety) = (text(file.parent().unwrap()), fleet.directory().join("safety"));
    std::fs::create_dir(&safety).unwrap();
    let overwrite = format!("--to {source} --on-conflict overwrite --safety-dir");
    alice.json(&format!("restore harbour@1 {overwrite} {}", text(&safety))).await;
    let safety = std::fs::read_dir(safety).unwrap().next().unwrap().unwrap().path();
    let undo = alice.restore(&format!("--from {}", text(&safety))).await;
    assert_eq!(undo.unwrap(), "newer than any backup");

    let set = with_input(alice.cli.command(&["access", "passphrase"]), "correct horse\n").await;
    assert!(set.status.success());
    let locked = alice.restore("harbour").await.unwrap_err();
    locked.assert_refused("no passphrase", Code::KeyMissing, &["STRONGROOM_PASSPHRASE"]);
    for (passphrase, is_correct) in [("wrong", false), ("correct horse", true)] {
        let mut command = alice.cli.command(&["changes", "--cluster", "harbour"]);
        command.env("STRONGROOM_PASSPHRASE", passphrase);
        assert_eq!(Cli::finish(command).await.exit == 0, is_correct);
    }
    assert_eq!(alice.json("access fingerprint").await["fingerprint"], alice.fingerprint);
}

#[tests::simulated]
async fn selector_adds_no_cluster_until_it_is_signed() {
    let fleet = Fleet::start_single().await;
    let (_harbour, _lab, admin, alice) = tokio::join!(
        enroll(&fleet, "harbour", "env=prod"),
        enroll(&fleet, "lab", "env=test"),
        User::first_signer(&fleet),
        User::new(&fleet, "alice", Role::Viewer)
    );
    let granted = admin.json(&alice.grant("-l env=prod")).await;
    assert_eq!(granted["granted"], json!({"alice": ["harbour"]}));
    admin.json("cluster label lab env=prod").await;
    assert_eq!(grant_of(&admin, "alice").await["unsigned"], json!(["lab"]));
    alice.assert_cannot_restore("lab", &["no grant"]).await;

    let unconfirmed = admin.run("access sync").await;
    unconfirmed.assert_refused("no --yes", Code::InvalidArgument, &["decrypt: lab", "--yes"]);

    // The grant of a replaced key does not grow.
    let (key, saved) = (alice.directory.join("personal.key"), alice.directory.join("saved.key"));
    std::fs::rename(&key, &saved).unwrap();
    alice.json("access fingerprint").await;
    let skipped = admin.json("access sync --yes").await;
    assert!(skipped["granted"] == json!({}) && skipped.to_string().contains("skipping alice"));
    std::fs::rename(&saved, &key).unwrap();
    alice.json("access fingerprint").await;
    assert_eq!(admin.json("access sync --yes").await["granted"], json!({"alice": ["lab"]}));
    assert_eq!(alice.restore("lab@1").await.unwrap(), "lab");

    // A revoked cluster does not return with the next sync.
    admin.json("access revoke alice --cluster lab").await;
    admin.json("access sync --yes").await;
    alice.assert_cannot_restore("lab", &["no grant"]).await;
    assert_eq!(alice.restore("harbour").await.unwrap(), "harbour");
}

#[tests::second_tier]
async fn login_with_shares_makes_only_an_admin_a_signer() {
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let shares = shares_in(&fleet.directory().join("keys"));
    let login = async |name: &str, role: &str, shares: &str| {
        let invited = fleet.json(0, &["user", "add", name, "--role", role]).await;
        let command = format!("login {} {shares}", tests::agent::text(&invited, "token"));
        Cli::with_user_dir(&fleet.directory().join(name)).run(&words(&command)).await
    };
    let viewer = login("eve", "viewer", &shares).await;
    viewer.assert_refused("a viewer", Code::PermissionDenied, &["access init"]);

    // The login works even if the shares are another fleet's, and can be repeated.
    let other = fleet.directory().join("other");
    Cli::without_user().json(&["key", "init", "--out", text(&other)]).await;
    let wrong = login("ann", "admin", &shares_in(&other)).await;
    wrong.assert_refused("other shares", Code::WrongKey, &["access init"]);
    let ann = Cli::with_user_dir(&fleet.directory().join("ann"));
    let repeated = ann.json(&words(&format!("login {shares}"))).await;
    assert_eq!(repeated["signers"][0]["user"], "ann", "{repeated}");

    let logged_in = login("bob", "admin", &shares).await.success().json();
    assert_eq!(logged_in["already_logged_in"], false, "{logged_in}");
    assert_eq!(logged_in["signers"].as_array().map(Vec::len), Some(2), "{logged_in}");

    // Coordinators could present a key of their own as the predecessor of the real one.
    let new = fleet.directory().join("new");
    ann.json(&words(&format!("key rotate --out {} {shares}", text(&new)))).await;
    let bob = Cli::with_user_dir(&fleet.directory().join("bob"));
    let successor = bob.run(&words(&format!("login {}", shares_in(&new)))).await;
    successor.assert_refused("a successor of the saved key", Code::WrongKey, &["recovery.pub"]);
}

#[tests::simulated]
async fn grant_to_replacement_key_reports_all_clusters() {
    let fleet = Fleet::start_single().await;
    let (_harbour, _quay, admin, ann) = tokio::join!(
        enroll(&fleet, "harbour", "env=prod"),
        enroll(&fleet, "quay", "env=prod"),
        User::first_signer(&fleet),
        User::new(&fleet, "ann", Role::Viewer)
    );
    admin.json(&ann.grant("--all")).await;
    std::fs::remove_file(ann.directory.join("personal.key")).unwrap();
    let ann = User::in_directory("ann", ann.directory).await;
    assert_eq!(grant_of(&admin, "ann").await["has_new_key"], true);
    let listed = Cli::finish(admin.cli.table_command(&["access", "list"])).await.success().stdout;
    let advice = "`strongroom access grant ann --cluster harbour`";
    assert!(listed.contains(advice) && !listed.contains("access revoke"), "{listed}");

    let moved = admin.json(&ann.grant("--cluster harbour")).await;
    assert_eq!(moved["granted"], json!({"ann": ["harbour", "quay"]}));
    assert_eq!((&moved["revoked"], &moved["replaced_keys"]), (&moved["granted"], &json!(["ann"])));
    assert_eq!(ann.restore("quay@1").await.unwrap(), "quay");
}

#[tests::simulated(second_tier)]
async fn readers_and_shares_grant_a_cluster_that_is_gone() {
    let fleet = Fleet::start_single().await;
    let (mut harbour, mut quay, admin, alice, bob) = tokio::join!(
        enroll(&fleet, "harbour", "env=prod"),
        enroll(&fleet, "quay", "env=prod"),
        User::first_signer(&fleet),
        User::new(&fleet, "alice", Role::Viewer),
        User::new(&fleet, "bob", Role::Viewer)
    );
    quay.kill();
    admin.json(&alice.grant("--cluster harbour")).await;
    let last = back_up(&harbour, "last").await;
    harbour.kill();
    for agent in [&harbour, &quay] {
        std::fs::remove_dir_all(agent.directory()).unwrap();
    }
    assert_eq!(alice.restore(&last).await.unwrap(), "last");

    // The signer is not a reader, so Alice passes on the keys.
    let signed = admin.run(&bob.grant("--cluster harbour --timeout 1s")).await;
    signed.assert_refused("no agent", Code::Partial, &["harbour", "access sync"]);
    bob.assert_cannot_restore("harbour", &["have not received"]).await;
    assert_eq!(grant_of(&admin, "bob").await["without_keys"], json!(["harbour"]));
    assert_eq!(alice.json("access sync").await["shared"], json!(["harbour"]));
    assert_eq!(bob.restore("harbour@1").await.unwrap(), "harbour");
    assert_eq!(bob.restore(&last).await.unwrap(), "last");

    // This cluster never had a reader.
    let shares = share_flags(&fleet.recovery_shares());
    assert_eq!(
        admin.json(&bob.grant(&format!("--cluster quay {shares}"))).await["shared"],
        json!(["quay"])
    );
    assert_eq!(bob.restore("quay").await.unwrap(), "quay");
    alice.assert_cannot_restore("quay", &["no grant"]).await;
    let completed = admin.json(&format!("access sync {shares}")).await;
    assert_eq!(completed["shared"], json!(["harbour", "quay"]));
    assert_eq!(admin.restore(&format!("quay {shares}")).await.unwrap(), "quay");
}

#[tests::simulated]
async fn signers_change_and_survive_a_recovery_key_rotation() {
    let fleet = Fleet::start_single().await;
    let (mut harbour, root, bob, alice) = tokio::join!(
        enroll(&fleet, "harbour", "env=prod"),
        User::first_signer(&fleet),
        User::new(&fleet, "bob", Role::Admin),
        User::new(&fleet, "alice", Role::Viewer)
    );
    let unsigned = bob.run(&alice.grant("--all")).await;
    unsigned.assert_refused("an admin who is no signer", Code::PermissionDenied, &["root"]);
    root.json(&format!("access signer add bob --user-fingerprint {}", bob.fingerprint)).await;
    bob.json("access signer remove root").await;
    let removed = root.run(&alice.grant("--all")).await;
    removed.assert_refused("a removed signer", Code::PermissionDenied, &["bob"]);
    let last = bob.run("access signer remove bob").await;
    last.assert_refused("the last signer", Code::InvalidArgument, &["last signer"]);
    bob.json(&alice.grant("--all")).await;

    let (old, new) = (share_flags(&fleet.recovery_shares()), fleet.scratch("new-shares"));
    let rotated = root.json(&format!("key rotate --out {} {old}", text(&new))).await;
    assert!(!rotated.to_string().contains("has not signed"), "{rotated}");
    until_true("the agent has rewrapped its keys", async || {
        root.json("key status").await["owed"] == json!([])
    })
    .await;
    let after = back_up(&harbour, "after").await;
    assert_eq!(alice.restore("harbour@1").await.unwrap(), "harbour");
    assert_eq!(alice.restore(&after).await.unwrap(), "after");
    let stale = root.run(&format!("access init {old}")).await;
    stale.assert_refused("the old shares", Code::WrongKey, &[]);

    // A user who has only ever known the new key verifies the same log.
    let carol = User::new(&fleet, "carol", Role::Viewer).await;
    std::fs::copy(new.join("recovery.pub"), carol.directory.join("recovery.pub")).unwrap();
    bob.json(&carol.grant("--cluster harbour")).await;
    assert_eq!(carol.restore("harbour@1").await.unwrap(), "harbour");

    root.json(&format!("access init --reset {}", shares_in(&new))).await;
    root.json(&carol.grant("--all")).await;
    alice.assert_cannot_restore("harbour", &["no grant"]).await;
    assert_eq!(carol.restore(&after).await.unwrap(), "after");

    // A signer can grant any cluster, so their revocation needs every agent's acknowledgement.
    root.json(&format!("access signer add bob --user-fingerprint {}", bob.fingerprint)).await;
    harbour.kill();
    let revoked = root.run("access revoke bob --timeout 1s").await;
    revoked.assert_refused("an offline agent", Code::Partial, &["harbour"]);
}
