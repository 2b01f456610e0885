//! The full corruption sweep: a real fleet and agent produce the files, and then each kind of file
//! is damaged.

use std::collections::BTreeSet;
use std::path::Path;

use storage_testing::steps;

use super::coordinator::{DataDirectory, sweep_ledger};
use super::{SweepRow, agent, archives, files_below};
use crate::faults::crash_points::{copy_tree, noise};
use crate::wait::until_true;
use crate::{Agent, Fleet, TestFleetSettings};

/// Coordinator files that this sweep skips because readers do not depend on them.
///
/// They include the lock, the preallocated next segment, the disk space reserve and the disk usage
/// samples. Pending names are recreated at startup, so a missing or wrong one is harmless (`nodes`
/// damages them). The leader resends marks, and their own test corrupts every byte.
const SKIPPED_COORDINATOR_FILES: [&str; 7] =
    ["LOCK", "history", "marks", "next segment", "pending names", "reserve", "space samples"];
/// All entries that an agent's directory may contain. Those that [`agent::sweep_directory`] does
/// not cover are caches or state that is rebuilt, lists for users, or files that the product does
/// not own.
const KNOWN_AGENT_FILES: [&str; 20] = [
    ".gitignore",
    "access.json",
    "kek.key",
    "signing.key",
    "instance",
    "head.json",
    "head.json.lock",
    "cache",
    "controllers.json",
    "crashes",
    "emptied.json",
    "losses.json",
    "tables.json",
    "policy.json",
    "spool",
    "lock",
    "agent.toml",
    "agent.sock",
    "log.json",
    "notices",
];

/// Results of the full sweep.
#[derive(Debug)]
pub struct SweepReport {
    /// One row per kind of file.
    pub rows: Vec<SweepRow>,
    /// Kinds of file that exist but that no sweep covers.
    pub unknown: Vec<String>,
}

/// Creates every kind of file and injects every fault. Only every `step`-th single-byte fault is
/// included.
pub async fn run(step: usize) -> SweepReport {
    let settings = TestFleetSettings {
        snapshot_every_entries: 15,
        snapshot_keep_entries: 3,
        ..TestFleetSettings::default()
    };
    let mut fleet = Fleet::start_with(settings).await;
    let source = fleet.scratch("source");
    std::fs::create_dir_all(source.join("keys")).expect("made");
    std::fs::write(source.join("keys/unseal"), "not for everybody").expect("made");
    let agent = Agent::enroll(&fleet, "harbour", &source, &["keys/**"]).await;
    let data = fleet.node(3).data().to_owned();
    let snapshots = || {
        let names = std::fs::read_dir(data.join("snapshots")).expect("a directory").flatten();
        names.filter(|file| file.path().extension().is_some_and(|e| e == "snap")).count()
    };
    let mut round = 0;
    let mut backups = async |times: u64| {
        for _ in 0..times {
            round += 1;
            std::fs::write(source.join("file"), noise(20_000, round)).expect("written");
            agent.backup().await;
        }
    };
    backups(6).await;
    let (admin, secret) = (fleet.admin_cli(), fleet.recovery_files());
    let text = |path: &Path| path.to_str().expect("test paths are UTF-8").to_owned();
    let personal = fleet.scratch("admin").join("personal.key");
    std::fs::write(personal.with_file_name("recovery.pub"), fleet.recovery_public().to_text())
        .expect("written");
    admin.json(&["access", "init", "--recovery-key", &text(&secret)]).await;
    admin.json(&["access", "grant", "test", "--cluster", "harbour"]).await;
    until_true("node 3 has a snapshot", async || snapshots() > 0).await;
    assert!(fleet.node_mut(3).stop().await.success());
    let earlier = fleet.scratch("earlier").join("data");
    copy_tree(&data, &earlier);
    fleet.start_node(3).await;
    backups(8).await;
    fleet.caught_up(3).await;
    until_true("node 3 has two snapshots", async || snapshots() > 1).await;

    let export = fleet.scratch("export").join("harbour.srx");
    let saved = fleet.scratch("saved").join("fleet.snapshot");
    admin.json(&["backup", "export", "--backup", "harbour@2", "--out", &text(&export)]).await;
    admin.json(&["snapshot", "save", &text(&saved)]).await;
    let (cluster, state) = (agent.id, agent.directory().to_owned());
    drop(agent);
    fleet.stop_all().await;

    let scratch = fleet.scratch("changed");
    let directory = DataDirectory::load(&data);
    let mut rows = directory.sweep_state(&DataDirectory::load(&earlier), step);
    rows.push(directory.sweep_bundles(step));
    rows.push(directory.sweep_audit(step));
    rows.push(sweep_ledger(&data, &scratch, step));
    rows.extend(agent::sweep_directory(&state, cluster, &scratch, step));
    let [share, ..] = fleet.recovery_shares();
    let public = share.with_file_name("recovery.pub");
    rows.extend(agent::sweep_user_keys([&secret, &public, &share, &personal], step));
    rows.push(archives::sweep_export(&export, &scratch, step).await);
    rows.push(archives::sweep_snapshot(&saved, step));
    // The first audit log segment is only closed after a thousand audit events.
    rows.retain(|row| row.kind != "audit segment" || row.files > 0);

    let swept: BTreeSet<&str> = rows.iter().map(|row| row.kind.as_str()).collect();
    let mut unknown = BTreeSet::new();
    for (path, _) in files_below(&data) {
        let inside = path.strip_prefix(&data).expect("below it");
        let kind = steps::kind(&path);
        let is_known = inside.starts_with("ledger") || SKIPPED_COORDINATOR_FILES.contains(&&*kind);
        if !is_known && !swept.contains(&*kind) {
            unknown.insert(format!("coordinator: {kind}"));
        }
    }
    for entry in std::fs::read_dir(&state).expect("the agent's directory").flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if !KNOWN_AGENT_FILES.contains(&&*name) {
            unknown.insert(format!("agent: {name}"));
        }
    }
    SweepReport { rows, unknown: unknown.into_iter().collect() }
}
