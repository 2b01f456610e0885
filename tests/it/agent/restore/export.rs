//! Integration tests for exporting a backup to one file and restoring from it, including damaged
//! files and older format versions.

use std::path::Path;
use std::sync::Arc;

use backup::OpenedBackup;
use backup::export::{ExportBackupStore, ExportError, write_export};
use backup::keys::pin_store::KnownHeads;
use backup::progress::NoProgress;
use backup::store::BackupSelector;
use proto_types::Code;

use crate::agent::fixture::{AgentFixture, options, restore};
use crate::agent::tree;

async fn exported(story: &AgentFixture, out: &Path) {
    let store = story.store(BackupSelector::Newest).await;
    let report = write_export(&store, out, &story.env, Arc::new(NoProgress)).await.unwrap();
    assert_eq!(report.bytes, std::fs::metadata(out).unwrap().len());
}

/// Creates a small backup whose export has few tar blocks.
async fn small() -> AgentFixture {
    let mut story = AgentFixture::begin().await;
    tree::write(&story.source(), "a.yaml", b"kind: ConfigMap");
    std::fs::create_dir(story.source().join("secrets")).unwrap();
    tree::write(&story.source(), "secrets/key", b"s3cr3t");
    story.backup().await;
    story
}

#[tests::second_tier(flavor = "multi_thread")]
async fn invariant_a1_an_export_restores_with_no_coordinator() {
    let mut story = AgentFixture::begin().await;
    tree::rich(&story.source());
    story.backup().await;
    // Use a delta backup, so that the export must include its base.
    tree::write(&story.source(), "conf/deep/er/b.yaml", b"changed");
    let second = story.backup().await;
    assert!(!second.base_manifest_id.is_empty());
    let file = story.path("point.strongroom");
    exported(&story, &file).await;
    story.fleet.node_mut(1).kill();

    let store = Arc::new(ExportBackupStore::open(&file, &story.env).await.unwrap());
    let mut heads = KnownHeads::in_memory();
    let backup =
        OpenedBackup::open(store, &story.recovery(), &mut heads, &story.env).await.unwrap();
    let to = story.path("to");
    restore(&backup, &options(&to)).await.unwrap();
    tree::assert_equal(&story.source(), &to);
}

#[tests::second_tier(flavor = "multi_thread")]
async fn export_is_a_checksummed_tar_and_never_overwrites() {
    let story = small().await;
    let file = story.path("point.strongroom");
    exported(&story, &file).await;
    let mut names = Vec::new();
    let mut sums = String::new();
    let mut archive = tar::Archive::new(std::fs::File::open(&file).unwrap());
    for entry in archive.entries().unwrap() {
        let mut entry = entry.unwrap();
        let name = entry.path().unwrap().display().to_string();
        let mut bytes = Vec::new();
        std::io::Read::read_to_end(&mut entry, &mut bytes).unwrap();
        if name == "SHA256SUMS" {
            assert_eq!(String::from_utf8(bytes).unwrap(), sums);
        } else {
            sums.push_str(&format!("{}  {name}\n", proto_types::BundleId::of(&bytes)));
        }
        names.push(name);
    }
    assert_eq!(names.len(), 6);
    assert_eq!((names[0].as_str(), names[5].as_str()), ("point.json", "SHA256SUMS"));

    let store = story.store(BackupSelector::Newest).await;
    let again = write_export(&store, &file, &story.env, Arc::new(NoProgress)).await;
    assert!(matches!(again, Err(ExportError::Exists { .. })));
    // A damaged bundle on the coordinators fails the export and leaves no file.
    for bundle in story.catalog_entry(1).await.bundles {
        let mut bytes = story.bundle_file(&bundle.bundle_id).await;
        bytes[30] ^= 1;
        story.proxy.serve_bundle(bundle.bundle_id, bytes);
    }
    let out = story.path("never");
    let error = write_export(&store, &out, &story.env, Arc::new(NoProgress)).await.unwrap_err();
    assert_eq!(error.code(), Code::Damaged, "{error}");
    assert!(!out.exists() && !story.path("never.partial").exists());
}

#[tests::second_tier(flavor = "multi_thread")]
async fn export_cut_short_at_any_block_is_refused() {
    let story = small().await;
    let file = story.path("point.strongroom");
    exported(&story, &file).await;
    let whole = std::fs::read(&file).unwrap();
    assert_eq!(whole.len() % 512, 0);
    let cut = story.path("cut");
    for blocks in 0..whole.len() / 512 {
        for extra in [0, 100] {
            std::fs::write(&cut, &whole[..blocks * 512 + extra]).unwrap();
            let error = ExportBackupStore::open(&cut, &story.env).await.err().unwrap();
            assert_eq!(error.code(), Code::Damaged, "{blocks} blocks and {extra}: {error}");
            if blocks >= 1 {
                let short = matches!(error, ExportError::CutShort { .. });
                assert!(short, "{blocks} blocks and {extra}: {error}");
            }
        }
    }
    for (begin, expected) in [
        (&b""[..], "empty"),
        (b"\x1f\x8b\x08\x00", "gunzip"),
        (b"\x28\xb5\x2f\xfd\x04", "unzstd"),
        (b"srshare1", "point.json"),
    ] {
        std::fs::write(&cut, begin).unwrap();
        let foreign = ExportBackupStore::open(&cut, &story.env).await.err().unwrap();
        assert!(
            matches!(&foreign, ExportError::NotAnExport { what, .. } if what.contains(expected)),
            "{foreign}"
        );
        let partial = ExportBackupStore::open_partial(&cut, &story.env).await.err().unwrap();
        assert_eq!(partial.to_string(), foreign.to_string());
    }
    std::fs::write(&cut, [&whole[..], &[0; 512]].concat()).unwrap();
    let longer = ExportBackupStore::open(&cut, &story.env).await.err().unwrap();
    assert_eq!(longer.code(), Code::Damaged);
}

#[tests::second_tier(flavor = "multi_thread")]
async fn export_with_flipped_bit_is_rejected_or_unaffected() {
    let story = small().await;
    let file = story.path("point.strongroom");
    exported(&story, &file).await;
    let whole = std::fs::read(&file).unwrap();
    let backup = ExportBackupStore::open(&file, &story.env).await.unwrap();
    let original = backup::store::BackupStore::backup(&backup).clone();
    let bad = story.path("bad");
    // Every seventh byte covers all fields and keeps the test fast.
    for at in (0..whole.len()).step_by(7) {
        let mut bytes = whole.clone();
        bytes[at] ^= 1;
        std::fs::write(&bad, &bytes).unwrap();
        match ExportBackupStore::open(&bad, &story.env).await {
            Err(error) => {
                let code = error.code();
                let expected =
                    matches!(code, Code::Damaged | Code::BadSignature | Code::UnsupportedVersion);
                assert!(expected, "byte {at}: {error}");
            }
            // Tar padding and file modes are ignored.
            Ok(store) => {
                assert_eq!(*backup::store::BackupStore::backup(&store), original, "byte {at}");
            }
        }
    }
}

/// Whatever the damage, restored items are correct and all other items are reported as lost.
#[tests::second_tier(flavor = "multi_thread")]
async fn export_damage_loses_only_the_reported_items() {
    let mut story = AgentFixture::begin().await;
    let noise = |seed: u8| -> Vec<u8> {
        let block =
            |at: u32| proto_types::Sha256::digest([&[seed][..], &at.to_le_bytes()].concat());
        (0..6000).flat_map(block).collect()
    };
    for name in ["a", "b", "c", "d"] {
        tree::write(&story.source(), name, &noise(name.as_bytes()[0]));
    }
    std::fs::create_dir(story.source().join("secrets")).unwrap();
    tree::write(&story.source(), "secrets/key", b"s3cr3t");
    story.backup().await;
    let file = story.path("point.strongroom");
    exported(&story, &file).await;
    let whole = std::fs::read(&file).unwrap();
    let bad = story.path("bad");
    let mut round = 0;
    let mut try_it = async |bytes: &[u8], lost_max: usize| {
        std::fs::write(&bad, bytes).unwrap();
        // Tar padding and file modes are ignored.
        if ExportBackupStore::open(&bad, &story.env).await.is_ok() {
            return 0;
        }
        let store = Arc::new(ExportBackupStore::open_partial(&bad, &story.env).await.unwrap());
        let mut heads = KnownHeads::in_memory();
        let backup =
            OpenedBackup::open(store, &story.recovery(), &mut heads, &story.env).await.unwrap();
        assert!(backup.lost().len() <= lost_max, "{:?}", backup.lost());
        round += 1;
        let to = story.path(&format!("to-{round}"));
        restore(&backup, &options(&to)).await.unwrap();
        for name in ["a", "b", "c", "d", "secrets/key"] {
            let is_lost = backup.lost().iter().any(|lost| lost == name);
            assert_eq!(to.join(name).exists(), !is_lost, "{name}");
            if !is_lost {
                assert!(
                    std::fs::read(to.join(name)).unwrap()
                        == std::fs::read(story.source().join(name)).unwrap()
                );
            }
        }
        backup.lost().len()
    };
    // The data needed to open the backup is in the first kilobytes, where a single wrong byte is
    // corrected.
    let (mut lost, step) = (0, whole.len() / 12);
    for at in (600..whole.len() - 1024).step_by(step) {
        let mut bytes = whole.clone();
        bytes[at] ^= 0x20;
        lost += try_it(&bytes, 1).await;
    }
    assert!(lost > 4, "{lost}");
    assert!(try_it(&whole[..whole.len() * 3 / 5], 3).await > 0);
    assert_eq!(try_it(&whole[..whole.len() - 512], 0).await, 0, "only its end is missing");
}

#[tests::second_tier(flavor = "multi_thread")]
async fn export_that_is_some_other_file_is_refused() {
    let (directory, env) = (tempfile::tempdir().unwrap(), tests::env());
    let file = directory.path().join("some");
    for bytes in [vec![], b"text".to_vec(), vec![7; 4096], vec![0; 4096]] {
        std::fs::write(&file, &bytes).unwrap();
        let error = ExportBackupStore::open(&file, &env).await.err().unwrap();
        assert_eq!(error.code(), Code::Damaged, "{error}");
        assert!(error.to_string().contains("some"), "{error}");
    }
    let missing =
        ExportBackupStore::open(&directory.path().join("none"), &env).await.err().unwrap();
    assert_eq!(missing.code(), Code::LocalIo);
}

/// The fixture was written with format version 1 from a cluster's third backup: a full backup, a
/// delta, and an unchanged backup. Never modify it; see docs/formats-export.md.
#[tests::second_tier(flavor = "multi_thread")]
async fn export_of_version_1_stays_readable() {
    proto::tls::install_crypto_provider();
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/export");
    let env = proto::env::Env::system();
    let opener = backup::DecryptionKey::from_recovery_file(&fixtures.join("recovery.key")).unwrap();
    let store = ExportBackupStore::open(&fixtures.join("export-v1.tar"), &env).await.unwrap();
    let mut heads = KnownHeads::in_memory();
    let backup = OpenedBackup::open(Arc::new(store), &opener, &mut heads, &env).await.unwrap();
    assert_eq!(backup.info().sequence.get(), 3);
    assert_eq!(backup.manifest_sequence().get(), 2);
    assert!(backup.info().is_unchanged() && backup.info().base.is_some());
    let out = tempfile::tempdir().unwrap();
    let to = out.path().join("to");
    restore(&backup, &options(&to)).await.unwrap();
    let read = |name: &str| std::fs::read_to_string(to.join(name)).unwrap();
    assert_eq!(read("a.yaml"), "kind: ConfigMap\n");
    assert_eq!(read("b.yaml"), "changed\n");
    assert_eq!(read("secrets/key"), "s3cr3t\n");
    assert_eq!(std::fs::read_link(to.join("link")).unwrap(), Path::new("a.yaml"));
}
