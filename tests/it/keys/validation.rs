//! Tests that coordinators reject a backup with missing keys, a bad signature or a superseded agent
//! (invariants B4, K3, E1), and that no plaintext or key ever reaches a coordinator (K1).

use std::path::{Path, PathBuf};

use bundle::{Keyring, SigningKey};
use proto::identity::Role;
use proto::v1;
use proto_types::Code;
use proto_types::env::SystemRandom;
use tests::fleet::metrics::scrape;
use tests::protocol::client::assert_refused;
use tests::protocol::raw_cluster::{RawUploadLease, read_bundle};
use tests::protocol::test_bundles::{BackupFiles, TestBundle, TestFileContent};
use tests::{Agent, Fleet, GrpcResultExt, RawCluster, Runbook, text};

use crate::raft::restart::bundles_of;

const SAMPLE_CONTENTS: fn() -> [TestFileContent; 1] =
    || [TestFileContent::file("a", b"something worth keeping")];

async fn upload_all(cluster: &RawCluster, address: &str, files: &[&TestBundle]) -> RawUploadLease {
    let lease = cluster.open_upload(address).await.expect("a lease");
    for encrypted in files {
        cluster.upload(address, &lease, encrypted).await.expect("taken");
    }
    lease
}

async fn commit(
    cluster: &RawCluster,
    address: &str,
    lease: &RawUploadLease,
    changed: v1::ChangedPoint,
) -> Result<v1::CommitPointResponse, proto::ApiError> {
    let request = cluster.commit_request(lease, changed);
    cluster.party.backup(address).commit_point(request).await.answer()
}

async fn backups(fleet: &Fleet) -> usize {
    let request = v1::ListPointsRequest::default();
    let mut catalog = fleet.user(Role::Viewer).catalog(&fleet.address(1));
    catalog.list_points(request).await.answer().expect("a read").points.len()
}

fn without(files: &BackupFiles, changed: &v1::ChangedPoint, kinds: &[&str]) -> v1::ChangedPoint {
    let gone: Vec<_> = files
        .all()
        .into_iter()
        .filter(|encrypted| kinds.contains(&encrypted.kind()))
        .map(TestBundle::id_bytes)
        .collect();
    let mut changed = changed.clone();
    changed.added.retain(|id| !gone.contains(id));
    changed
}

#[tests::simulated(second_tier)]
async fn invariant_b4_e1_k3_invalid_commits_are_rejected() {
    let fleet = Fleet::start().await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    let address = fleet.address(2);
    let files = cluster.encrypt(&SAMPLE_CONTENTS());
    let lease = upload_all(&cluster, &address, &files.all()).await;
    let whole = cluster.changed(&files);

    // B4: omit the key bundle, its wrapped keys, or any reference to them.
    for kinds in [&["key"][..], &["wraps"], &["key", "wraps"]] {
        let refused = commit(&cluster, &address, &lease, without(&files, &whole, kinds)).await;
        assert_refused(
            &format!("without {kinds:?}"),
            refused,
            Code::KeyBundleIncomplete,
            &["missing", "upload"],
        );
    }
    let mut unnamed = without(&files, &whole, &["key", "wraps"]);
    (unnamed.key_bundle_id, unnamed.wraps_id) = Default::default();
    let refused = commit(&cluster, &address, &lease, unnamed).await;
    assert_refused("naming no key bundle", refused, Code::KeyBundleIncomplete, &["key bundle"]);

    // B4: the key bundle lacks the key that encrypts the config bundle and manifest.
    let random = &SystemRandom;
    let other_keys =
        Keyring::create(0, &cluster.kek, &cluster.signing, tests::env().clock.now(), random);
    let foreign = cluster.encrypt_under(&other_keys, &SAMPLE_CONTENTS());
    for encrypted in [&foreign.config, &foreign.manifest] {
        cluster.upload(&address, &lease, encrypted).await.expect("taken");
    }
    let mixed = BackupFiles {
        config: foreign.config.clone(),
        manifest: foreign.manifest.clone(),
        ..files.clone()
    };
    let refused = commit(&cluster, &address, &lease, cluster.changed(&mixed)).await;
    assert_refused("a key bundle without the key", refused, Code::KeyBundleIncomplete, &[" 1 key"]);

    // K3: everything is valid, but signed with an unknown key.
    let stranger = SigningKey::generate(random);
    let strangers = Keyring::create(0, &cluster.kek, &stranger, tests::env().clock.now(), random);
    let forged = cluster.encrypt_under(&strangers, &SAMPLE_CONTENTS());
    for encrypted in forged.all() {
        cluster.upload(&address, &lease, encrypted).await.expect("sealed bytes like any other");
    }
    let refused = commit(&cluster, &address, &lease, cluster.changed(&forged)).await;
    assert_refused("signed by a stranger", refused, Code::BadSignature, &["registered"]);
    // Only the manifest is signed with the unknown key.
    let swapped = BackupFiles { manifest: forged.manifest.clone(), ..files.clone() };
    let refused = commit(&cluster, &address, &lease, cluster.changed(&swapped)).await;
    let manifest = forged.manifest.id().to_string();
    assert_refused("a stranger's manifest", refused, Code::BadSignature, &[&manifest[..8]]);

    // K3: encrypted with the same keys, but for another cluster.
    let mut elsewhere = cluster.identity();
    elsewhere.cluster = proto_types::ClusterId::from_bytes([9; 16]);
    let recovery = fleet.recovery_public();
    let moved = BackupFiles::encrypt(
        &cluster.keyring,
        elsewhere,
        cluster.parent(),
        &SAMPLE_CONTENTS(),
        &recovery,
    );
    for encrypted in moved.all() {
        cluster.upload(&address, &lease, encrypted).await.expect("sealed bytes like any other");
    }
    let refused = commit(&cluster, &address, &lease, cluster.changed(&moved)).await;
    assert_refused("of another cluster", refused, Code::WrongCluster, &[]);

    // K3: encrypted for a recovery key other than the fleet's.
    let recovery = bundle::RecoverySecret::generate(random).public();
    let lost = BackupFiles::encrypt(
        &cluster.keyring,
        cluster.identity(),
        cluster.parent(),
        &SAMPLE_CONTENTS(),
        &recovery,
    );
    for encrypted in lost.all() {
        cluster.upload(&address, &lease, encrypted).await.expect("sealed bytes like any other");
    }
    let refused = commit(&cluster, &address, &lease, cluster.changed(&lost)).await;
    assert_refused("sealed to another recovery key", refused, Code::WrongKey, &["recovery key"]);
    assert_eq!(backups(&fleet).await, 0);

    // E1: once a newer agent is active, all requests from the older one are rejected.
    let old_epoch = cluster.epoch;
    cluster.new_instance();
    cluster.open_session(&fleet.address(3)).await.expect("a newer agent");
    assert!(cluster.epoch > old_epoch);
    let new_epoch = std::mem::replace(&mut cluster.epoch, old_epoch);
    let refused = commit(&cluster, &address, &lease, whole).await;
    assert_refused("an older epoch's commit", refused, Code::StaleEpoch, &[]);
    let refused = cluster.open_upload(&address).await;
    assert_refused("an older epoch's upload", refused, Code::StaleEpoch, &[]);
    assert_eq!(backups(&fleet).await, 0);

    // The newer agent commits the first backup.
    cluster.epoch = new_epoch;
    cluster.backup(&address, &SAMPLE_CONTENTS()).await;
    assert_eq!(backups(&fleet).await, 1);

    // K3: a manifest whose parent is not the current head is rejected.
    let mut stale = cluster.parent();
    stale.manifest = files.manifest.id();
    let fork = BackupFiles::encrypt(
        &cluster.keyring,
        cluster.identity(),
        stale,
        &SAMPLE_CONTENTS(),
        &fleet.recovery_public(),
    );
    let lease = upload_all(&cluster, &address, &fork.all()).await;
    let refused = commit(&cluster, &address, &lease, cluster.changed(&fork)).await;
    assert_refused("a fork", refused, Code::Rollback, &["predecessor"]);
    assert_eq!(backups(&fleet).await, 1);
    fleet.assert_no_logged_errors(&[]);
}

#[tests::simulated(second_tier)]
async fn invariant_e1_overtaken_commit_gets_stale_epoch() {
    let fleet = Fleet::start().await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    let address = fleet.address(2);
    let mut overtaken = 0;
    for round in 0..40_u8 {
        let files = cluster.encrypt(&SAMPLE_CONTENTS());
        let lease = upload_all(&cluster, &address, &files.all()).await;
        let late = commit(&cluster, &address, &lease, cluster.changed(&files));
        let newer = v1::OpenAgentSessionRequest {
            write_id: Some(cluster.party.write_id()),
            instance_id: vec![round; 16].into(),
            agent: None,
        };
        let mut other = cluster.party.backup(&fleet.address(3));
        let (late, newer) = tokio::join!(late, other.open_agent_session(newer));
        newer.answer().expect("a newer agent");
        // Either request may win the race. No other error is allowed.
        if late.is_err() {
            assert_refused("overtaken", late, Code::StaleEpoch, &[]);
            overtaken += 1;
        }
        cluster.new_instance();
        cluster.open_session(&address).await.expect("the newest agent");
    }
    assert!(overtaken > 0, "no commit was overtaken");
    assert_eq!(backups(&fleet).await, 40 - overtaken);
    fleet.assert_no_logged_errors(&[]);
}

#[tests::second_tier]
async fn operations_recovery_key_runbook_works() {
    let fleet = Fleet::start_single().await;
    let source = fleet.scratch("source");
    std::fs::write(source.join("app.yaml"), "replicas: 3\n").expect("made");
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    assert_eq!(agent.backup().await, 1);
    let export = fleet.scratch("export").join("harbour-1.srx");
    agent.cli.json(&["backup", "export", "--backup", "harbour@1", "--out", text(&export)]).await;

    let sections = ["Create the recovery key", "Check the shares", "Manage cluster keys"];
    let mut page = Runbook::for_sections(&fleet.scratch("runbook"), "keys.md", &sections);
    let new = fleet.scratch("new").join("keys");
    let made = page.run(&[("KEYS", text(&new))]).await;
    assert!(made.contains("any 3 of them reconstruct the key"), "{made}");
    assert!(made.contains("share-5-of-5.txt") && !made.contains("srshare1"), "{made}");

    let [one, two, three] = fleet.recovery_shares();
    let keys = one.parent().expect("its directory");
    let out = fleet.scratch("recovered");
    let variables = [
        ("KEYS", text(keys)),
        ("EXPORT", text(&export)),
        ("OUT", text(&out)),
        ("SHARE_1", text(&one)),
        ("SHARE_2", text(&two)),
        ("SHARE_3", text(&three)),
    ];
    let attested = page.run(&variables).await;
    assert!(attested.contains("Share 1 of 5 is intact"), "{attested}");
    let verified = page.run(&variables).await;
    assert!(verified.contains("decrypt harbour@1"), "{verified}");
    page.run(&variables).await;
    page.finish();

    // The recovered keys match the cluster's.
    let recovered = out.join("harbour@1");
    let keys = |file: &Path| keys_in(file).into_iter().map(|(_, key)| key).collect::<Vec<_>>();
    assert_eq!(keys(&recovered.join("kek.key")), keys(&agent.kek()));
    let signing = agent.directory().join("signing.key");
    assert_eq!(keys(&recovered.join("signing.key")), keys(&signing));
    fleet.assert_no_logged_errors(&[]);
}

/// Reads all files under a directory.
pub(crate) fn files_below(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    walkdir::WalkDir::new(directory)
        .into_iter()
        .filter_map(Result::ok)
        .filter(|entry| entry.file_type().is_file())
        .map(|entry| {
            let mut bytes = std::fs::read(entry.path()).unwrap_or_default();
            // Log files are preallocated, so drop the unwritten zeros.
            while bytes.ends_with(&[0; 4096]) {
                bytes.truncate(bytes.len() - 4096);
            }
            (entry.into_path(), bytes)
        })
        .collect()
}

pub(crate) fn contains(hay: &[u8], needle: &[u8]) -> bool {
    memchr::memmem::find(hay, needle).is_some()
}

/// Extracts the raw keys from a key file: the lines with 64 hexadecimal digits.
pub(crate) fn keys_in(file: &Path) -> Vec<(String, Vec<u8>)> {
    let text = std::fs::read_to_string(file).expect("a key file is text");
    text.lines()
        .filter_map(|line| {
            let (name, digits) = line.split_once(' ')?;
            let bytes = hex::decode(digits).ok().filter(|bytes| bytes.len() == 32)?;
            Some((format!("{} of {}", name, file.display()), bytes))
        })
        .collect()
}

#[tests::simulated]
async fn invariant_k1_logs_and_metrics_hold_no_plaintext() {
    let fleet = Fleet::start().await;
    let source = fleet.scratch("source");
    // These words occur nowhere else. Compression cannot hide them, because zstd stores short
    // literals verbatim.
    let words = ["zqnameconfig", "zqcontentplain", "zqnamesecret", "zqcontentsecret", "zqlinkgoal"];
    std::fs::create_dir(source.join("keys")).expect("made");
    std::fs::write(source.join("zqnameconfig.yaml"), "zqcontentplain").expect("made");
    std::fs::write(source.join("keys/zqnamesecret"), "zqcontentsecret").expect("made");
    std::os::unix::fs::symlink("zqlinkgoal", source.join("link")).expect("made");
    // A FIFO causes a warning, which must not include the path.
    rustix::fs::mkfifoat(rustix::fs::CWD, source.join("zqnamefifo"), 0o600.into()).expect("made");
    let agent = Agent::enroll(&fleet, "harbour", &source, &["keys/**"]).await;
    assert_eq!(agent.backup().await, 1);
    std::fs::write(source.join("zqnameconfig.yaml"), "zqcontentplain again").expect("made");
    assert_eq!(agent.backup().await, 2);
    let out = fleet.scratch("out").join("restored");
    agent.restore(&[], &out).await.success().json();
    let shares = fleet.recovery_shares();
    let out = fleet.scratch("out").join("by-shares");
    let mut arguments = vec!["restore", "--cluster", "harbour", "--to", text(&out)];
    arguments.extend(shares.iter().flat_map(|share| ["--share", text(share)]));
    agent.cli.json(&arguments).await;
    tests::protocol::raw_cluster::scrub(&fleet.user(Role::Operator), &fleet.address(1))
        .await
        .expect("a report");

    let mut needles: Vec<(String, Vec<u8>)> =
        words.iter().map(|word| ((*word).to_owned(), word.as_bytes().to_vec())).collect();
    needles.push(("zqnamefifo".to_owned(), b"zqnamefifo".to_vec()));
    let mut keys = keys_in(&agent.kek());
    keys.extend(keys_in(&agent.directory().join("signing.key")));
    keys.extend(keys_in(&fleet.recovery_files()));
    assert!(keys.len() >= 3, "the key files were understood: {}", keys.len());
    for share in &shares {
        let written = std::fs::read_to_string(share).expect("a share is text");
        let groups = written.lines().last().expect("its text").split(' ').skip(1);
        // The last groups of the value, and the checksum.
        let end: String = groups.skip(5).collect();
        assert_eq!(end.len(), 48, "{}", share.display());
        needles.push((format!("the end of {}", share.display()), end.into_bytes()));
    }
    for (name, key) in keys {
        needles.push((format!("{name} in hexadecimal"), hex::encode(&key).into_bytes()));
        needles.push((name, key));
    }

    let mut seen = 0;
    // This applies to all logs, including the agent's.
    for (name, needle) in &needles {
        assert!(!contains(agent.log().text().as_bytes(), needle), "the agent's log holds {name}");
    }
    for node in tests::fleet::NODES {
        let directory = fleet.node(node).data().parent().expect("the node's directory").to_owned();
        let mut places = files_below(&directory);
        let page = scrape(&fleet.node(node).metrics_address()).await;
        places.push((PathBuf::from("/metrics"), page.into_bytes()));
        let status = format!("{:?}", fleet.status(node).await);
        places.push((PathBuf::from("status"), status.into_bytes()));
        for (path, bytes) in places {
            seen += bytes.len();
            for (name, needle) in &needles {
                // The config file holds only the fleet's public keys, and is searched like every
                // other file.
                assert!(
                    !contains(&bytes, needle),
                    "node {node} holds {name} in {}",
                    path.display()
                );
            }
        }
    }
    assert!(seen > 100_000, "the search saw {seen} bytes");
    // Check that the search works by finding the key in its own file.
    let kek = std::fs::read(agent.kek()).expect("read");
    assert!(needles.iter().any(|(_, needle)| contains(&kek, needle)));
    fleet.assert_no_logged_errors(&[]);
}

#[tests::simulated]
async fn invariant_k3_bundles_are_served_unmodified() {
    let fleet = Fleet::start().await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    let files = cluster.encrypt(&SAMPLE_CONTENTS());
    let address = fleet.address(1);
    let lease = upload_all(&cluster, &address, &files.all()).await;
    let request = cluster.commit_request(&lease, cluster.changed(&files));
    let backup = cluster.commit(&address, request).await.expect("committed");
    let viewer = fleet.user(Role::Viewer);
    let expect =
        bundle::BundleExpectation::of(fleet.id, cluster.id).signed_by(cluster.signing.public());
    for encrypted in files.all() {
        let read = read_bundle(&viewer, &fleet.address(3), encrypted.id()).await.expect("read");
        assert_eq!(read, encrypted.file);
        let verified = bundle::verify_bytes(&read, &expect).expect("signed by the cluster");
        assert_eq!(verified.id, encrypted.id());
    }
    assert_eq!(bundles_of(&backup).len(), 4);
    // Both the cluster key and the recovery key decrypt the key bundle.
    let wraps = read_bundle(&viewer, &address, files.wraps.id()).await.expect("read");
    let key_file = read_bundle(&viewer, &address, files.key.id()).await.expect("read");
    for opened in [
        bundle::open_wraps_with_kek(&wraps, &cluster.kek, &expect),
        bundle::open_wraps_with_recovery(&wraps, &fleet.recovery, &expect),
    ] {
        let content_key = opened.unwrap_or_else(|e| panic!("{e}")).content_key;
        let keys = bundle::open_key_bundle(&key_file, &content_key, &expect);
        assert!(keys.is_ok_and(|keys| keys.keyring.has_dek(&cluster.keyring.current_dek())));
    }
}
