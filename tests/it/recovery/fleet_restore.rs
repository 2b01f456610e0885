//! Tests of restoring a coordinator snapshot into an empty fleet. All state returns, no sequence
//! number is reused, and agents resume automatically.

use std::path::{Path, PathBuf};

use coordinator::snapshot_file::{self, SnapshotFileEntry, SnapshotFileError};
use coordinator_core::{
    Command, InitFleet, LogContext, RaiseLevel, RecoveryPublicKey, Request, SetAuthority, State,
    Voters, apply, codec,
};
use proto::identity::Role;
use proto::v1;
use proto::v1::restore_client::RestoreClient;
use proto_types::{Code, Level, LogIndex, LogTime};
use serde_json::Value;
use sha2::{Digest, Sha256};
use tests::host::tree::{Tree, assert_same};
use tests::wait::{until, until_true};
use tests::{Agent, Cli, Fleet, GrpcResultExt, TestFleetSettings, text};

use tests::faults::crash_points::noise;

/// A fleet with one cluster, one backup that is in a snapshot, and one backup made after it.
struct SnapshotFixture {
    fleet: Fleet,
    agent: Agent,
    source: PathBuf,
    snapshot: PathBuf,
    first: Tree,
}

impl SnapshotFixture {
    async fn make(include_bundles: bool) -> Self {
        let fleet = Fleet::start().await;
        let source = fleet.scratch("source");
        std::fs::create_dir_all(source.join("keys")).expect("made");
        std::fs::write(source.join("keys/unseal"), "not for everybody").expect("made");
        std::fs::write(source.join("big"), noise(20 << 20, 5)).expect("made");
        std::fs::write(source.join("app.yaml"), "replicas: 3\n").expect("made");
        let agent = Agent::enroll(&fleet, "harbour", &source, &["keys/**"]).await;
        assert_eq!(agent.backup().await, 1);
        let first = Tree::read(&source);
        let snapshot = fleet.scratch("snapshots").join("fleet.snapshot");
        let mut arguments = vec!["snapshot", "save", text(&snapshot)];
        arguments.extend((!include_bundles).then_some("--no-bundles"));
        agent.cli.json(&arguments).await;
        std::fs::write(source.join("app.yaml"), "replicas: 4\n").expect("made");
        assert_eq!(agent.backup().await, 2);
        Self { fleet, agent, source, snapshot, first }
    }

    /// Replaces every coordinator's data directory with an empty one. Returns the directory that
    /// holds the old ones.
    async fn lose_everything(&mut self) -> PathBuf {
        self.fleet.stop_all().await;
        let kept = self.fleet.scratch("lost");
        for id in tests::fleet::NODES {
            let data = self.fleet.node(id).data().to_owned();
            std::fs::rename(data, kept.join(id.to_string())).expect("moved away");
        }
        self.fleet.start_all();
        self.fleet.ready().await;
        kept
    }

    fn restore<'a>(&'a self, key: &'a Path) -> [&'a str; 5] {
        ["snapshot", "restore", text(&self.snapshot), "--recovery-key", text(key)]
    }

    async fn findings(&self) -> Vec<String> {
        let status = self.agent.cli.json(&["status"]).await;
        let findings = status["findings"].as_array().expect("findings").clone();
        findings
            .iter()
            .map(|finding| finding["kind"].as_str().expect("a kind").to_owned())
            .collect()
    }
}

fn rows(list: &Value) -> Vec<(u64, String)> {
    let backups = list.as_array().or_else(|| list["points"].as_array()).expect("points");
    backups
        .iter()
        .map(|backup| {
            let absent = backup["absent_bundles"].as_u64().expect("a number");
            let word = if absent > 0 { "absent" } else { "there" };
            (backup["sequence"].as_u64().expect("a number"), word.to_owned())
        })
        .collect()
}

/// Simulates a restore whose client is killed after sending all bundles and a small part of the
/// state.
async fn interrupt_restore(fleet: &Fleet, snapshot: &Path) {
    let open = || std::fs::File::open(snapshot).expect("the file");
    let found = snapshot_file::inspect(open()).expect("it is good").summary;
    let address = fleet.address(fleet.leader().await);
    let admin = fleet.user(Role::Admin);
    let mut client = RestoreClient::new(admin.channel(&address));
    let begin = v1::BeginRestoreRequest {
        write_id: Some(admin.write_id()),
        fleet_id: found.meta.fleet.as_bytes().to_vec().into(),
        fleet_name: found.meta.fleet_name,
        force: false,
        state_sha256: found.state_sha256.to_vec().into(),
        state_bytes: found.state_bytes,
        node_ids: vec![found.meta.leader],
    };
    let begun = client.begin(begin).await.answer().expect("it begins");
    let mut contents = Vec::new();
    let read = snapshot_file::entries::<SnapshotFileError>(open(), |entry, _, content| {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes).expect("it was good");
        contents.push((entry, bytes));
        Ok(())
    });
    read.expect("it was good");
    let mut sent = 0;
    for (entry, bytes) in &contents {
        let SnapshotFileEntry::Bundle(id) = entry else { continue };
        use v1::upload_bundle_request::Part;
        let begin = v1::UploadBundleBegin {
            lease_id: begun.restore_id.clone(),
            lease_log_index: begun.log_index,
            bundle_id: id.as_bytes().to_vec().into(),
            bytes: bytes.len() as u64,
            ..v1::UploadBundleBegin::default()
        };
        let data = bytes.chunks(1 << 20).map(|piece| Part::Data(piece.to_vec().into()));
        let parts: Vec<_> = std::iter::once(Part::Begin(begin))
            .chain(data)
            .map(|part| v1::UploadBundleRequest { part: Some(part) })
            .collect();
        client.send_bundle(futures::stream::iter(parts)).await.answer().expect("it is taken");
        sent += 1;
    }
    assert_eq!(sent, found.bundles);
    use v1::send_state_request::Part;
    let state =
        contents.iter().find(|(entry, _)| *entry == SnapshotFileEntry::State).expect("the state");
    let begin = v1::SendStateBegin { restore_id: begun.restore_id, offset: 0 };
    let parts = [Part::Begin(begin), Part::Data(state.1[..100].to_vec().into())];
    let parts = parts.map(|part| v1::SendStateRequest { part: Some(part) });
    let answer = client.send_state(futures::stream::iter(parts)).await.answer().expect("taken");
    assert_eq!(answer.received, 100);
}

#[tests::simulated(second_tier)]
async fn snapshot_restore_recovers_fleet_and_agents_resume() {
    let mut before = SnapshotFixture::make(true).await;
    let key = before.fleet.recovery_files();
    // A restore never overwrites existing data.
    let refused = before.agent.cli.run(&before.restore(&key)).await;
    refused.assert_refused("a fleet that has clusters", Code::Conflict, &["has clusters"]);
    before.lose_everything().await;

    let other = before.fleet.scratch("other");
    let wrong = other.join("recovery.key");
    let made = ["key", "init", "--out", text(&other), "--seed-file", text(&wrong)];
    before.agent.cli.json(&made).await;
    let refused = before.agent.cli.run(&before.restore(&wrong)).await;
    refused.assert_refused("another key", Code::WrongKey, &[text(&wrong)]);
    // A damaged file is detected before anything is sent to the fleet.
    let mut bytes = std::fs::read(&before.snapshot).expect("the file");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    let bad = before.fleet.scratch("snapshots").join("bad.snapshot");
    std::fs::write(&bad, bytes).expect("written");
    let arguments = ["snapshot", "restore", text(&bad), "--recovery-key", text(&key)];
    let refused = before.agent.cli.run(&arguments).await;
    refused.assert_refused("a flipped bit", Code::Damaged, &["bad.snapshot"]);

    // Rerunning the command resumes an interrupted restore, and is harmless after a complete one.
    interrupt_restore(&before.fleet, &before.snapshot).await;
    let restored = before.agent.cli.json(&before.restore(&key)).await;
    assert_eq!((&restored["generation"], &restored["restored_before"]), (&1.into(), &false.into()));
    let again = before.agent.cli.json(&before.restore(&key)).await;
    assert_eq!((&again["generation"], &again["restored_before"]), (&1.into(), &true.into()));
    assert_eq!((&again["points"], &again["bundles_absent"]), (&1.into(), &0.into()));
    assert_eq!((&restored["points"], &restored["bundles_absent"]), (&1.into(), &0.into()));
    let listed = before.agent.cli.json(&["backup", "list"]).await;
    assert_eq!(rows(&listed), [(1, "there".to_owned())]);

    // The agent kept running, but its session ended with the old fleet.
    assert_eq!(before.agent.backup().await, 1_000_001, "numbers move past any given out");
    let findings = before.findings().await;
    for kind in ["restored", "head-rolled-back"] {
        assert!(findings.iter().any(|found| found == kind), "{kind} in {findings:?}");
    }
    let findings_json = before.agent.cli.json(&["finding", "list"]).await.to_string();
    assert!(
        findings_json.contains("from a snapshot of 20") && !findings_json.contains("log time 1"),
        "{findings_json}"
    );
    let second = Tree::read(&before.source);
    for (at, tree) in [("1", &before.first), ("1000001", &second)] {
        let out = before.fleet.scratch("out").join(at);
        let backup = format!("harbour@{at}");
        let arguments =
            ["restore", "--backup", &backup, "--to", text(&out), "--recovery-key", text(&key)];
        before.agent.cli.run(&arguments).await.success().json();
        assert_same(tree, &Tree::read(&out));
    }
    // The restored state survives a restart of all coordinators.
    before.fleet.stop_all().await;
    before.fleet.start_all();
    before.fleet.ready().await;
    assert_eq!(before.agent.backup().await, 1_000_002);
    before.fleet.assert_no_logged_errors(&[]);
}

#[tests::simulated(second_tier)]
async fn snapshot_restore_survives_leader_loss() {
    let mut before = SnapshotFixture::make(true).await;
    let key = before.fleet.recovery_files();
    before.lose_everything().await;
    let leader = before.fleet.leader().await;
    let cli = &before.agent.cli;
    let command = cli.command(&before.restore(&key));
    let restoring = tokio::spawn(Cli::finish(command));
    let asked = Fleet::others(leader)[0];
    until_true("the first bundle has arrived", async || {
        let status = before.fleet.status(asked).await;
        status.generation > 0 || status.nodes.iter().any(|node| node.bundle_count > 0)
    })
    .await;
    before.fleet.node_mut(leader).kill();
    let done = restoring.await.expect("it ends");
    let restored = done.success().json();
    assert_eq!((&restored["generation"], &restored["bundles_absent"]), (&1.into(), &0.into()));
    before.fleet.start_node(leader).await;
    let out = before.fleet.scratch("out").join("restored");
    let arguments =
        ["restore", "--backup", "harbour@1", "--to", text(&out), "--recovery-key", text(&key)];
    before.agent.cli.run(&arguments).await.success().json();
    assert_same(&before.first, &Tree::read(&out));
    assert_eq!(before.agent.backup().await, 1_000_001);
}

#[tests::simulated(second_tier)]
async fn snapshot_restore_recovers_missing_bundles_from_old_disks() {
    let mut before = SnapshotFixture::make(false).await;
    let key = before.fleet.recovery_files();
    let kept = before.lose_everything().await;
    let done = before.agent.cli.run(&before.restore(&key)).await;
    done.assert_refused("no bundles", Code::Damaged, &["harbour@1", "--bundles-from"]);
    let restored = done.json();
    assert!(restored["bundles_absent"].as_u64() > Some(0), "{restored}");
    assert_eq!(restored["damaged_points"], serde_json::json!(["harbour@1"]));
    let listed = before.agent.cli.json(&["backup", "list"]).await;
    assert_eq!(rows(&listed), [(1, "absent".to_owned())]);
    until("the finding stands", async || {
        before.findings().await.iter().any(|kind| kind == "bundles-absent").then_some(())
    })
    .await;
    // The agent never builds on missing bundles. It encrypts and uploads everything again, even
    // without the cached bundles needed to read the backup that the fleet was restored to.
    for kept in
        std::fs::read_dir(before.agent.directory().join("cache/bundles")).expect("it is there")
    {
        std::fs::remove_file(kept.expect("an entry").path()).expect("removed");
    }
    assert_eq!(before.agent.backup().await, 1_000_001);
    let listed = before.agent.cli.json(&["backup", "list"]).await;
    let expected = [(1_000_001, "there".to_owned()), (1, "absent".to_owned())];
    assert_eq!(rows(&listed), expected);
    let out = before.fleet.scratch("out").join("new");
    let kek = before.agent.kek();
    let arguments = ["restore", "--cluster", "harbour", "--to", text(&out), "--kek", text(&kek)];
    before.agent.cli.run(&arguments).await.success().json();
    assert_same(&Tree::read(&before.source), &Tree::read(&out));

    // Missing bundles do not prevent saving a snapshot with the rest, and the snapshot reports
    // them.
    let gone = restored["bundles_absent"].clone();
    before.snapshot.set_file_name("lacking.snapshot");
    let file = text(&before.snapshot);
    let saved = before.agent.cli.json(&["snapshot", "save", file, "--include-bundles"]).await;
    assert_eq!((&saved["verdict"], &saved["absent_bundles"]), (&"good".into(), &gone));
    assert!(saved["bundles"].as_u64() > Some(0), "{saved}");
    let inspecting = Cli::without_user().table_command(&["snapshot", "inspect", file]);
    let shown = Cli::finish(inspecting).await.success().stdout;
    let message = format!("intact, but missing {gone} bundle");
    assert!(shown.contains(&message), "{message} in {shown}");

    // Restoring with a surviving bundle directory leaves nothing missing.
    before.lose_everything_again().await;
    let bundles = kept.join("2/bundles");
    let mut arguments = before.restore(&key).to_vec();
    // Damaged copies before and after the intact ones do not hide them.
    let damaged = before.fleet.scratch("damaged");
    for entry in walkdir::WalkDir::new(&bundles) {
        let entry = entry.expect("a readable directory");
        if entry.file_type().is_file() {
            let bytes = std::fs::read(entry.path()).expect("a readable bundle");
            let inverted: Vec<u8> = bytes.iter().map(|byte| !byte).collect();
            std::fs::write(damaged.join(entry.file_name()), inverted).expect("a writable file");
        }
    }
    for directory in [&damaged, &bundles, &damaged] {
        arguments.extend(["--bundles-from", text(directory)]);
    }
    let restored = before.agent.cli.json(&arguments).await;
    assert_eq!(restored["bundles_absent"], 0, "{restored}");
    let listed = before.agent.cli.json(&["backup", "list"]).await;
    assert_eq!(rows(&listed), [(1_000_001, "there".to_owned()), (1, "there".to_owned())]);

    // Damage the last copy, first in one byte and then across the middle of the large file.
    // Everything else is restored, and the lost backup is named.
    before.lose_everything_again().await;
    let mut bytes = std::fs::read(&before.snapshot).expect("the file");
    let whole = bytes.clone();
    let middle = bytes.len() / 2;
    for (damage, expected_text) in
        [(1, "nothing was lost from its 2 backups"), (3 << 20, "harbour@1000001")]
    {
        bytes[middle..middle + damage].iter_mut().for_each(|byte| *byte = !*byte);
        std::fs::write(&before.snapshot, &bytes).expect("written");
        let refused = before.agent.cli.run(&before.restore(&key)).await;
        let parts = ["lacking.snapshot"];
        refused.assert_refused("without a word of a person", Code::Damaged, &parts);
        let stderr = &refused.stderr;
        assert!(
            stderr.contains("--partial") && stderr.contains(expected_text),
            "{expected_text}: {stderr}"
        );
    }
    let arguments = [&before.restore(&key)[..], &["--partial"]].concat();
    let done = before.agent.cli.run(&arguments).await;
    done.assert_refused("a part", Code::Partial, &["harbour@1000001"]);
    let restored: Value = serde_json::from_str(&done.stdout).expect("what came back");
    assert_eq!(restored["damage"]["lost_points"], serde_json::json!(["harbour@1000001"]));
    let listed = before.agent.cli.json(&["backup", "list"]).await;
    assert_eq!(rows(&listed), [(1_000_001, "absent".to_owned()), (1, "absent".to_owned())]);
    // An intact copy turns up, and then an old disk. Each adds the missing bundles and changes
    // nothing else.
    std::fs::write(&before.snapshot, &whole).expect("written");
    let done = before.agent.cli.run(&before.restore(&key)).await;
    done.assert_refused("one backup is still damaged", Code::Damaged, &[]);
    let brought = done.json();
    assert_eq!(brought["restored_before"], true, "{brought}");
    assert_eq!(brought["damaged_points"], serde_json::json!(["harbour@1"]));
    let listed = before.agent.cli.json(&["backup", "list"]).await;
    assert_eq!(rows(&listed), [(1_000_001, "there".to_owned()), (1, "absent".to_owned())]);
    let arguments = [&before.restore(&key)[..], &["--bundles-from", text(&bundles)]].concat();
    let brought = before.agent.cli.json(&arguments).await;
    assert_eq!((&brought["bundles_sent"], &brought["bundles_absent"]), (&gone, &0.into()));
    let listed = before.agent.cli.json(&["backup", "list"]).await;
    assert_eq!(rows(&listed), [(1_000_001, "there".to_owned()), (1, "there".to_owned())]);
}

impl SnapshotFixture {
    async fn lose_everything_again(&mut self) {
        self.fleet.stop_all().await;
        for id in tests::fleet::NODES {
            std::fs::remove_dir_all(self.fleet.node(id).data()).expect("removed");
        }
        self.fleet.start_all();
        self.fleet.ready().await;
    }
}

/// Builds a well-formed snapshot whose encrypted root CA key is invalid.
fn with_a_damaged_authority(fleet: &Fleet) -> Vec<u8> {
    let public = fleet.recovery.public();
    let recovery = RecoveryPublicKey { hpke: public.hpke, signing: public.signing };
    let commands = [
        Command::InitFleet(InitFleet { fleet: fleet.id, name: "home".to_owned(), recovery }),
        Command::RaiseLevel(RaiseLevel { to: Level::new(2) }),
        Command::SetAuthority(SetAuthority {
            root_certificate: b"certificate".to_vec(),
            sealed_root_key: b"nothing that opens".to_vec(),
        }),
    ];
    let (mut state, voters) = (State::new(), Voters::default());
    for (index, command) in (1..).zip(commands) {
        let request = Request {
            session: None,
            digest: 0,
            time: LogTime::from_millis(5),
            sender: None,
            command,
        };
        let log = LogContext { index: LogIndex::new(index), voters: &voters };
        assert_eq!(apply(&mut state, &request, &log).outcome.refusal(), None);
    }
    let mut encoded = Vec::new();
    codec::write_state(&state, &mut encoded).expect("encoded");
    let meta = serde_json::json!({
        "format": "strongroom snapshot", "version": 2, "fleet": fleet.id.to_string(),
        "fleet_name": "home", "leader": 1, "term": 1, "confirmed_index": 3, "index": 3,
        "log_time_ms": 5, "includes_bundles": false, "program": "0.1.0", "nodes": [1],
    });
    let mut writer = snapshot_file::VerifyingSnapshotWriter::new(Vec::new()).expect("begun");
    let mut sums = String::new();
    for (name, bytes) in [("meta.json", meta.to_string().into_bytes()), ("state.bin", encoded)] {
        writer.entry(name, bytes.len() as u64).expect("an entry");
        writer.data(&bytes).expect("written");
        sums.push_str(&format!("{}  {name}\n", hex::encode(Sha256::digest(&bytes))));
    }
    let seal = snapshot_file::SnapshotFileSeal {
        leader: 1,
        term: 1,
        sealed_index: 4,
        nonce: "07".repeat(16),
        sums_sha256: hex::encode(Sha256::digest(&sums)),
    };
    writer.finish(&seal).expect("a snapshot").0
}

/// No coordinator is running, so the error must be detected before the fleet is contacted.
#[tests::simulated]
async fn snapshot_restore_decrypts_ca_first() {
    let fleet = Fleet::prepare(TestFleetSettings::default());
    let file = fleet.scratch("snapshots").join("bad.snapshot");
    std::fs::write(&file, with_a_damaged_authority(&fleet)).expect("written");
    let alone = Cli::without_user().json(&["snapshot", "inspect", text(&file)]).await;
    assert_eq!(alone["verdict"], "good");
    let key = fleet.recovery_files();
    let arguments = ["snapshot", "restore", text(&file), "--recovery-key", text(&key)];
    let admin = fleet.user(Role::Admin);
    let admin = Cli::for_fleet(&fleet.scratch("admin"), &fleet.addresses(), admin.files());
    let refused = admin.run(&arguments).await;
    let parts = ["CA"];
    refused.assert_refused("no authority", Code::Damaged, &parts);
}
