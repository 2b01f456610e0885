//! Tests that the real agent and CLI detect a malicious coordinator (K3). A proxy with a valid
//! coordinator certificate tampers with the responses of an honest fleet.

use prost::Message;
use proto::identity::{Principal as Who, Role};
use proto::v1;
use proto_types::env::SystemRandom;
use proto_types::{Code, Epoch, NodeId, Sequence};
use tests::agent::text;
use tests::cli::Cli;
use tests::faults::malicious_coordinator::MaliciousCoordinator;
use tests::host::process::Process;
use tests::protocol::test_bundles::{BackupFiles, ParentBundles, TestFileContent};
use tests::wait::until_true;
use tests::{Agent, Fleet, GrpcResultExt, TestPrincipal, text as path_str};

const OPEN_BACKUP: &str = "/strongroom.v1.Catalog/OpenBackup";
const OPEN_SESSION: &str = "/strongroom.v1.Backup/OpenAgentSession";

async fn newest(fleet: &Fleet, cluster: &str, sequence: u64) -> v1::GetPointResponse {
    let request = v1::GetPointRequest {
        cluster_name: cluster.to_owned(),
        which: Some(v1::get_point_request::Which::Sequence(sequence)),
        stale: false,
    };
    let viewer = fleet.user(Role::Viewer);
    viewer.catalog(&fleet.address(1)).get_point(request).await.answer().expect("a point")
}

/// Forges a backup as a coordinator could: it knows the IDs and the public recovery key, and uses
/// its own keys.
fn forge(fleet: &Fleet, agent: &Agent, second: &v1::Point) -> BackupFiles {
    let random = &SystemRandom;
    let (kek, signing) = (bundle::Kek::generate(random), bundle::SigningKey::generate(random));
    let keyring = bundle::Keyring::create(0, &kek, &signing, tests::env().clock.now(), random);
    let identity = bundle::BundleIdentity {
        fleet: fleet.id,
        cluster: agent.id,
        lineage: second.lineage,
        sequence: Sequence::new(second.sequence),
        epoch: Epoch::new(second.epoch),
        created: tests::env().clock.now(),
    };
    let contents = [TestFileContent::file("conf", b"what the coordinator wants\n")];
    BackupFiles::encrypt(
        &keyring,
        identity,
        ParentBundles::NONE,
        &contents,
        &fleet.recovery_public(),
    )
}

/// Returns the catalog entry for a forged backup.
fn forged_catalog_entry(second: &v1::Point, files: &BackupFiles) -> v1::Point {
    let bundles = files.all().map(|encrypted| v1::BundleInfo {
        bundle_id: encrypted.id_bytes(),
        kind: encrypted.kind().to_owned(),
        bytes: encrypted.file.len() as u64,
        holders: vec![1, 2, 3],
        ..Default::default()
    });
    v1::Point {
        manifest_id: files.manifest.id_bytes(),
        base_manifest_id: Default::default(),
        key_bundle_id: files.key.id_bytes(),
        wraps_id: files.wraps.id_bytes(),
        bundles: bundles.into(),
        unchanged: false,
        statement_signature: Default::default(),
        ..second.clone()
    }
}

/// Inserts a malicious proxy between a stopped agent and the first coordinator.
pub(crate) async fn insert_proxy(fleet: &Fleet, agent: &Agent) -> MaliciousCoordinator {
    let certificate = fleet.pki.issue("between", Who::Coordinator(NodeId::new(1)));
    let config = std::fs::read_to_string(agent.config()).expect("agent.toml");
    let files = fleet.pki.issue("harbour-again", Who::Agent(agent.id));
    let liar = MaliciousCoordinator::start(
        &certificate,
        &fleet.address(1),
        &TestPrincipal::from_files(&files),
    )
    .await;
    let from = config.find("coordinators = [").expect("coordinators");
    let to = from + config[from..].find('\n').expect("a line");
    let misled =
        format!("{}coordinators = [{:?}]{}", &config[..from], liar.address(), &config[to..]);
    std::fs::write(agent.config(), misled).expect("agent.toml");
    liar
}

#[tests::simulated(second_tier)]
async fn invariant_k3_clients_detect_tampered_responses() {
    let fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("conf"), "first\n").expect("a file");
    let mut agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    let other = Agent::enroll(&fleet, "quay", &source, &[]).await;
    assert_eq!((agent.backup().await, other.backup().await), (1, 1));
    std::fs::write(source.join("conf"), "second\n").expect("a file");
    assert_eq!((agent.backup().await, other.backup().await), (2, 2));
    let [first, second, quays] = [("harbour", 1), ("harbour", 2), ("quay", 2)];
    let first = newest(&fleet, first.0, first.1).await;
    let second = newest(&fleet, second.0, second.1).await;
    let quays = newest(&fleet, quays.0, quays.1).await;
    let [first, second, quays] = [first, second, quays].map(|answer| answer.point.expect("one"));

    // Start with the CLI, which has seen the newest backup and has pinned the cluster's signing
    // key.
    let certificate = fleet.pki.issue("liar", Who::Coordinator(NodeId::new(1)));
    let admin = fleet.user(Role::Admin);
    let liar = MaliciousCoordinator::start(&certificate, &fleet.address(1), &admin).await;
    let directory = fleet.scratch("misled");
    let misled = Cli::for_fleet(&directory, &[liar.address()], admin.files());
    std::fs::copy(
        fleet.directory().join("operator-harbour/pins.json"),
        directory.join("pins.json"),
    )
    .expect("what the operator knows");
    let kek = agent.kek();
    let restore = async |name: &str| {
        let to = fleet.scratch("out").join(name);
        let arguments =
            ["restore", "--cluster", "harbour", "--to", path_str(&to), "--kek", path_str(&kek)];
        (misled.run(&arguments).await, to)
    };
    let (done, to) = restore("honest").await;
    let _ = done.success();
    assert_eq!(std::fs::read_to_string(to.join("conf")).expect("restored"), "second\n");
    let lies: [(&str, v1::Point); 4] = [
        ("an older point as the newest", first.clone()),
        (
            "an older manifest in the newest point",
            v1::Point { sequence: second.sequence, ..first.clone() },
        ),
        (
            "another cluster's bundles",
            v1::Point {
                cluster_id: second.cluster_id.clone(),
                cluster_name: second.cluster_name.clone(),
                ..quays.clone()
            },
        ),
        (
            "another cluster's key bundle",
            v1::Point {
                key_bundle_id: quays.key_bundle_id.clone(),
                wraps_id: quays.wraps_id.clone(),
                bundles: [&second.bundles[..], &quays.bundles[..]].concat(),
                ..second.clone()
            },
        ),
    ];
    // It does not matter which check fails first.
    let noticed = [Code::Rollback, Code::WrongCluster, Code::BadSignature, Code::WrongKey];
    for (what, backup) in lies {
        liar.rewrite_responses(move |path, message| {
            let mut answer = v1::OpenBackupResponse::decode(message).ok()?;
            answer.backup.as_mut()?.point = Some(backup.clone());
            (path == OPEN_BACKUP).then(|| answer.encode_to_vec())
        });
        let (done, to) = restore("lied").await;
        let is_noticed = noticed.iter().any(|code| done.check_refused(what, *code, &[]).is_ok());
        assert!(is_noticed, "{what}: {done:?}");
        assert!(!to.exists(), "{what}: nothing was restored");
    }
    // A fully forged backup, encrypted with the real recovery key. Only its signature exposes it.
    let forged = forge(&fleet, &agent, &second);
    liar.forge(&forged.all());
    let forged = forged_catalog_entry(&second, &forged);
    let served = forged.clone();
    liar.rewrite_responses(move |path, message| {
        let mut answer = v1::OpenBackupResponse::decode(message).ok()?;
        answer.backup.as_mut()?.point = Some(served.clone());
        (path == OPEN_BACKUP).then(|| answer.encode_to_vec())
    });
    let (to, recovery) = (fleet.scratch("out").join("forged"), fleet.recovery_files());
    let by_recovery = ["--to", path_str(&to), "--recovery-key", path_str(&recovery)];
    let done = misled.run(&[&["restore", "--cluster", "harbour"][..], &by_recovery].concat()).await;
    let is_noticed = noticed.iter().any(|code| done.check_refused("forged", *code, &[]).is_ok());
    assert!(is_noticed && !to.exists(), "{done:?}");

    // Substitute the recovery key that a token would pin.
    let stranger = bundle::RecoverySecret::generate(&SystemRandom).public();
    let fingerprint = stranger.fingerprint();
    liar.rewrite_responses(move |path, message| {
        let mut answer = v1::GetStatusResponse::decode(message).ok()?;
        answer.recovery_key_fingerprint = fingerprint.as_bytes().to_vec().into();
        path.ends_with("/GetStatus").then(|| answer.encode_to_vec())
    });
    let trusted = fleet.recovery_files().with_file_name("recovery.pub");
    let enroll = ["cluster", "enroll", "new", "--recovery-pub", path_str(&trusted)];
    misled.run(&enroll).await.assert_refused(
        "a recovery key",
        Code::WrongKey,
        &[path_str(&trusted)],
    );

    // Now test the agent through its own proxy. It records acknowledgments after a short delay.
    let notes = agent.directory().join("head.json");
    until_true("the agent noted its newest point", async || {
        std::fs::read_to_string(&notes).is_ok_and(|noted| noted.contains("\"sequence\": 2"))
    })
    .await;
    agent.kill();
    let liar = insert_proxy(&fleet, &agent).await;
    liar.rewrite_responses(move |path, message| {
        let mut answer = v1::OpenAgentSessionResponse::decode(message).ok()?;
        answer.recovery_hpke = stranger.hpke.to_vec().into();
        answer.recovery_signing = stranger.signing.to_vec().into();
        (path == OPEN_SESSION).then(|| answer.encode_to_vec())
    });
    std::fs::write(source.join("conf"), "third\n").expect("a file");
    let file = fleet.scratch("noticed").join("recovery-key.json");
    let process = Process::start("agent", &mut agent.run_command(), &file);
    until_true("the agent notices a recovery key that it does not pin", async || {
        std::fs::read_to_string(&file).is_ok_and(|contents| contents.contains("`recovery_key`"))
    })
    .await;
    process.kill();
    // The agent must not build on an older manifest, another cluster's bundles, or forged keys in
    // the newest backup.
    liar.forge(&forge(&fleet, &agent, &second).all());
    let of_quay = v1::Point { cluster_id: second.cluster_id.clone(), ..quays.clone() };
    for (what, backup) in [
        ("an older manifest", v1::Point { sequence: second.sequence, ..first.clone() }),
        ("another cluster's bundles", of_quay),
        ("a key bundle of its own", forged),
    ] {
        liar.rewrite_responses(move |path, message| {
            let mut answer = v1::OpenAgentSessionResponse::decode(message).ok()?;
            answer.head = Some(backup.clone());
            (path == OPEN_SESSION).then(|| answer.encode_to_vec())
        });
        let file = fleet.scratch("noticed").join(format!("{}.json", what.replace(' ', "-")));
        let process = Process::start("agent", &mut agent.run_command(), &file);
        // The agent may exit or retry, as long as it reports the problem and commits nothing.
        until_true(&format!("the agent notices {what}"), async || {
            let contents = std::fs::read_to_string(&file).unwrap_or_default();
            contents.contains("\"code\":\"")
        })
        .await;
        process.kill();
        let after = newest(&fleet, "harbour", 2).await.cluster.expect("a cluster");
        assert_eq!(after.head_sequence, 2, "{what}: nothing was added to it");
    }
    // Hide the newest backup. The agent has its acknowledgment, so it reports the rollback and
    // continues.
    let dropped = first.clone();
    liar.rewrite_responses(move |path, message| {
        let mut answer = v1::OpenAgentSessionResponse::decode(message).ok()?;
        answer.head = Some(dropped.clone());
        (path == OPEN_SESSION).then(|| answer.encode_to_vec())
    });
    agent.start().await;
    until_true("the agent noticed that its newest point is gone", async || {
        agent.log().events().iter().any(|event| {
            event.field("code") == Code::Rollback.as_str()
                && !event.field("acknowledged").is_empty()
        })
    })
    .await;
    // With honest responses, backups resume and the finding is visible.
    liar.rewrite_responses(|_, _| None);
    assert!(agent.backup().await >= 3);
    let found = other.cli.json(&["finding", "list"]).await;
    let found = found.as_array().expect("a list").clone();
    let kinds: Vec<String> = found.iter().map(|finding| text(finding, "kind")).collect();
    assert!(kinds.contains(&"head-rolled-back".to_owned()), "{kinds:?}");
}

/// Starts the agent with these coordinator addresses in its config.
async fn start_with(agent: &mut Agent, addresses: &[String]) {
    let config = std::fs::read_to_string(agent.config()).expect("agent.toml");
    let line =
        config.lines().find(|line| line.starts_with("coordinators = ")).expect("coordinators");
    let config = config.replace(line, &format!("coordinators = {addresses:?}"));
    std::fs::write(agent.config(), config).expect("agent.toml");
    agent.start().await;
}

/// Returns whether the agent logged a disputed backup with `address` in `field`.
fn has_logged_dispute(agent: &Agent, field: &str, address: &str) -> bool {
    agent.log().named("point_disputed").iter().any(|event| event.field(field) == address)
}

async fn dispute(agent: &Agent) -> Option<String> {
    let found = agent.findings().await;
    let mut found = found.as_array().expect("a list").iter();
    found.find(|finding| finding["kind"] == "point-disputed").map(|it| text(it, "message"))
}

#[tests::simulated(second_tier)]
async fn invariant_k3_falsely_acknowledged_backup_is_repeated() {
    let fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("conf"), "first\n").expect("a file");
    let mut agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    agent.backup().await;
    agent.kill();
    let liar = insert_proxy(&fleet, &agent).await;
    liar.swallow_commits();
    // Test an inline backup, an uploaded one, and an unchanged one.
    let large = tests::faults::crash_points::noise(50_000, 1);
    for (round, content) in [&b"second\n"[..], &large, &large].into_iter().enumerate() {
        if round < 2 {
            std::fs::write(source.join("conf"), content).expect("a file");
        }
        start_with(&mut agent, &[liar.address(), fleet.address(2), fleet.address(3)]).await;
        let backup = agent.backup().await.to_string();
        let to = fleet.scratch("out").join(round.to_string());
        let _ = agent.restore(&["--backup", &backup], &to).await.success();
        assert!(std::fs::read(to.join("conf")).expect("restored") == content, "{round}");
        let message = dispute(&agent).await.expect("a finding");
        assert!(message.contains(&liar.address()), "{message}");
        assert!(has_logged_dispute(&agent, "by", &liar.address()), "{message}");
        agent.kill();
    }
}

#[tests::simulated]
async fn invariant_k3_failed_confirmation_never_blocks_backups() {
    let fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("conf"), "first\n").expect("a file");
    let mut agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    agent.backup().await;

    // If the other configured coordinators do not respond, the backup is reported as unconfirmed.
    agent.kill();
    let nobody = tests::host::ports::Port::reserve();
    start_with(&mut agent, &[fleet.address(1), nobody.address()]).await;
    let done = agent.try_backup().await.success();
    assert_eq!(done.json()["unconfirmed"], true);
    // With a single address, such as a load balancer, no second confirmation is expected.
    agent.kill();
    start_with(&mut agent, &[fleet.address(1)]).await;
    let done = agent.try_backup().await.success();
    assert!(done.json()["unconfirmed"].is_null(), "{done:?}");
    assert_eq!(dispute(&agent).await, None);

    // One coordinator denies a backup that the other two have.
    agent.kill();
    let liar = insert_proxy(&fleet, &agent).await;
    liar.rewrite_responses(|path, message| {
        let mut answer = v1::GetKeyStatusResponse::decode(message).ok()?;
        answer.clusters.first_mut()?.cluster.as_mut()?.head_sequence = 1;
        path.ends_with("/GetKeyStatus").then(|| answer.encode_to_vec())
    });
    start_with(&mut agent, &[fleet.address(1), liar.address(), fleet.address(3)]).await;
    // Retry, because the third coordinator may respond before the proxy.
    let finding_text = tests::until("the lie is told", async || {
        let _ = agent.try_backup().await.success();
        let finding_text = dispute(&agent).await;
        agent.kill();
        agent.start().await;
        finding_text
    })
    .await;
    assert!(finding_text.contains(&liar.address()), "{finding_text}");
    assert!(has_logged_dispute(&agent, "against", &liar.address()), "{finding_text}");
    assert!(finding_text.contains("confirmed"), "{finding_text}");
}
