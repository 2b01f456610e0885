//! Tests that restores are recorded in the audit log without item names, and that they work when
//! they cannot be recorded.

use std::sync::{Arc, Mutex};

use backup::restore::RestoreOutcome;
use client::backup::{BackupKey, BackupLocation};
use client::restore::{RestoreObserver, RestoreReport, RestoreRequest, restore};
use client::{Observer, Session};
use proto::identity::Role;
use proto_types::Code;
use serde_json::Value;
use tests::wait::until_true;
use tests::{Agent, Cli, Fleet, SharedFleet, text};

const ITEM: &str = "very-secret-item-name";

/// Returns the `restore` entries of the agent's cluster, oldest first.
async fn restore_entries(agent: &Agent) -> Vec<Value> {
    let listed = agent.cli.json(&["audit", "list", &agent.cluster, "--limit", "0"]).await;
    assert!(!listed.to_string().contains(ITEM), "{listed}");
    let entries = listed.as_array().expect("a list").iter().rev();
    entries.filter(|entry| entry["act"] == "restore").cloned().collect()
}

pub(crate) async fn restore_texts(agent: &Agent) -> Vec<String> {
    let entries = restore_entries(agent).await;
    entries.iter().map(|entry| tests::agent::text(&entry["subject"], "text")).collect()
}

async fn backed_up_agent(fleet: &Fleet, cluster: &str, files: u32) -> Agent {
    let source = fleet.scratch(&format!("{cluster}/source"));
    for number in 0..files {
        std::fs::write(source.join(format!("{ITEM}-{number}")), number.to_string())
            .expect("written");
    }
    let agent = Agent::enroll(fleet, cluster, &source, &[]).await;
    agent.backup().await;
    agent
}

#[tests::simulated(second_tier)]
async fn audit_log_records_each_restore_without_item_names() {
    let fleet = SharedFleet::fleet().await;
    let agent = backed_up_agent(&fleet, fleet.cluster(), 2).await;
    let (to, kek) = (fleet.scratch("targets").join("files"), agent.kek());
    let _ = agent.restore(&["--dry-run"], &to).await.success();
    let viewer = fleet.user(Role::Viewer);
    let viewer = Cli::for_fleet(&fleet.scratch("viewer"), &fleet.addresses(), viewer.files());
    let as_viewer = ["restore", &agent.cluster, "--to", text(&to), "--kek", text(&kek)];
    let done = viewer.run(&as_viewer).await.success();
    assert!(!(done.stdout + &done.stderr).contains("audit log"));
    std::fs::write(to.join(format!("{ITEM}-0")), "edited").expect("written");
    agent.restore(&[], &to).await.assert_refused("a conflict", Code::Conflict, &[]);
    let no_match = agent.restore(&["--include", &format!("{ITEM}-9")], &to).await;
    no_match.assert_refused("no match", Code::NothingMatches, &[]);
    let _ = agent.restore(&["--on-conflict", "skip"], &to).await.success();

    // A restore from an export contacts no coordinator.
    let (export, copy) = (to.with_file_name("export.srx"), to.with_file_name("copy"));
    let id = format!("{}@1", agent.cluster);
    agent.cli.json(&["backup", "export", &id, "--out", text(&export)]).await;
    let offline = ["restore", "--from", text(&export), "--to", text(&copy), "--kek", text(&kek)];
    let notes = Cli::finish(agent.cli.table_command(&offline)).await.success().stderr;
    assert!(notes.contains("not recorded in the audit log"), "{notes}");

    let created = "to directory; 3 created, 0 overwritten, 0 unchanged, 0 skipped, 0 failed";
    let texts = restore_texts(&agent).await;
    assert_eq!(
        texts[..5],
        [
            &format!("dry run succeeded: {created}"),
            &format!("started: {created}"),
            &format!("succeeded: {created}"),
            "failed (CONFLICT): to directory; 0 created, 0 overwritten, 0 unchanged, 0 skipped, 1 failed",
            "failed (NOTHING_MATCHES): to directory",
        ]
    );
    assert!(texts.len() == 7 && texts[6].starts_with("succeeded: "), "{texts:?}");
    assert!(texts[6].ends_with(" 1 skipped, 0 failed"), "{texts:?}");
    let entry = &restore_entries(&agent).await[2];
    assert!(entry["actor"]["name"].as_str().is_some_and(|name| !name.is_empty()), "{entry}");
    assert_eq!(
        (&entry["actor"]["role"], &entry["subject"]["sequence"]),
        (&"viewer".into(), &1.into())
    );
    let table = Cli::finish(agent.cli.table_command(&["audit", "list", &agent.cluster])).await;
    let table = table.success().stdout;
    let is_shown = |subject: &str, outcome: &str| {
        table.lines().any(|line| line.contains(subject) && line.ends_with(outcome))
    };
    assert!(is_shown(&format!("{id} to directory: 3 created"), " succeeded"), "{table}");
    assert!(is_shown(&format!("{id} to directory: 1 failed"), " failed (CONFLICT)"), "{table}");
}

#[tests::second_tier]
async fn audit_log_shows_the_start_of_a_killed_restore() {
    let fleet = SharedFleet::fleet().await;
    let agent = backed_up_agent(&fleet, fleet.cluster(), 3000).await;
    let (to, kek) = (fleet.scratch("targets").join("files"), agent.kek());
    let arguments = ["restore", &agent.cluster, "--to", text(&to), "--kek", text(&kek)];
    let mut child = agent.cli.command(&arguments).spawn().expect("it starts");
    until_true("the restore writes", async || to.exists()).await;
    child.kill().expect("it is killed");
    child.wait().expect("it exits");
    let texts = restore_texts(&agent).await;
    assert!(texts[0].starts_with("started: to directory; 3001 created"), "{texts:?}");
}

#[derive(Default)]
struct Warnings(Mutex<Vec<String>>);

impl Observer for Warnings {
    fn warn(&self, message: &str) {
        self.0.lock().expect("not poisoned").push(message.to_owned());
    }
}

/// Kills two of three coordinators once the files are restored.
struct QuorumLoss<'a>(Mutex<&'a mut Fleet>);

impl RestoreObserver for QuorumLoss<'_> {
    fn finished(&self, _: &RestoreReport, _: &RestoreOutcome<'_>) -> client::Result<()> {
        let mut fleet = self.0.lock().expect("not poisoned");
        [1, 2].into_iter().for_each(|id| fleet.node_mut(id).kill());
        Ok(())
    }
}

#[tests::simulated(second_tier)]
async fn restore_warns_but_succeeds_if_audit_entry_fails() {
    let mut fleet = Fleet::start().await;
    let agent = backed_up_agent(&fleet, "harbour", 1).await;
    let (user, to) = (fleet.scratch("user"), fleet.scratch("targets").join("files"));
    let _ = Cli::for_fleet(&user, &fleet.addresses(), fleet.user(Role::Viewer).files());
    let warnings = Arc::new(Warnings::default());
    let session = Session::new(Some(user), tests::env(), warnings.clone());
    let key = BackupKey::from_cluster_key_file(agent.kek()).expect("a key");
    let (backup, request) = (BackupLocation::newest("harbour"), RestoreRequest::to_directory(&to));
    let observer = QuorumLoss(Mutex::new(&mut fleet));
    restore(&session, &backup, &key, request, &observer).await.expect("the restore succeeds");
    let warnings = warnings.0.lock().expect("not poisoned").join("\n");
    assert!(
        warnings.contains("the result of this restore may be missing from the audit log"),
        "{warnings}"
    );
}
