//! Tests for the file bundle store, including crashes, failed syncs and full disks.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use proto_types::BundleId;
use storage::bundles::{BundleError, BundleOptions, BundleStore, FileBundleStore, StoredBundle};
use storage::data_dir::DataDir;
use storage::disk::{Disk, RealDisk};
use storage_testing::bundle_conformance::{self, content};
use storage_testing::bundles::{BundleFault, BundleOperation as Call, FaultyBundleStore};
use storage_testing::disk::{CrashLoss, DiskOperation, SimDisk};

use crate::fixtures::identity;

const NO_RESERVE: BundleOptions = BundleOptions { reserve_bytes: 0 };

fn sim_data_dir(disk: &SimDisk) -> DataDir {
    let path = Path::new("/home");
    DataDir::open_or_create(Arc::new(disk.clone()), path, identity()).unwrap()
}

fn on_sim(disk: &SimDisk) -> FileBundleStore {
    FileBundleStore::open(&sim_data_dir(disk), NO_RESERVE).unwrap()
}

/// Returns the path of a bundle on the simulated disk.
fn path_of(id: &BundleId) -> PathBuf {
    let name = id.to_string();
    format!("/home/bundles/{}/{}/{name}", &name[..2], &name[2..4]).into()
}

fn put(store: &dyn BundleStore, seed: u8, bytes: usize) -> (BundleId, Vec<u8>) {
    let (id, content) = content(seed, bytes);
    assert_eq!(store.begin(&id, bytes as u64).unwrap(), 0);
    store.write(&id, 0, &content).unwrap();
    store.finish(&id, bytes as u64).unwrap();
    (id, content)
}

#[test]
fn bundles_on_the_real_disk_conform() {
    // The directory outlives the stores and is removed when the test ends.
    let directory = tempfile::tempdir().unwrap();
    let number = std::cell::Cell::new(0);
    bundle_conformance::run(|| {
        number.set(number.get() + 1);
        let path = directory.path().join(format!("home-{}", number.get()));
        let data_dir = DataDir::create(Arc::new(RealDisk), &path, identity()).unwrap();
        FileBundleStore::open(&data_dir, NO_RESERVE).unwrap()
    });
}

#[test]
fn bundles_on_the_simulated_disk_conform() {
    bundle_conformance::run(|| on_sim(&SimDisk::new()));
}

#[test]
fn bundles_behind_the_faulty_wrapper_conform() {
    bundle_conformance::run(|| FaultyBundleStore::new(Arc::new(on_sim(&SimDisk::new()))));
}

#[test]
fn invariant_b3_flipped_bit_is_detected_and_repaired() {
    let disk = SimDisk::new();
    let store = on_sim(&disk);
    let (id, content) = put(&store, 1, 5_000);
    for (offset, bit) in [(0, 0), (2_500, 3), (4_999, 7)] {
        disk.flip_bit(&path_of(&id), offset, bit).unwrap();
        assert!(matches!(store.read(&id), Err(BundleError::Damaged { .. })), "at {offset}");
        assert!(matches!(store.verify(&id), Err(BundleError::Damaged { .. })), "at {offset}");
        store.quarantine(&id).unwrap();
        put(&store, 1, 5_000);
        assert_eq!(store.read(&id).unwrap(), content);
    }
}

#[test]
fn invariant_b3_truncated_copy_is_detected() {
    let disk = SimDisk::new();
    let store = on_sim(&disk);
    let (id, content) = put(&store, 2, 100);
    disk.overwrite(&path_of(&id), &content[..99]).unwrap();
    assert!(matches!(store.read(&id), Err(BundleError::Damaged { .. })));
    assert!(matches!(store.verify(&id), Err(BundleError::Damaged { .. })));
    assert!(matches!(store.header(&id), Err(BundleError::Header { .. })));
}

#[test]
fn bundles_of_newer_format_verify_and_report_unsupported_version() {
    let store = on_sim(&SimDisk::new());
    let content = [&proto_types::LEAD_MAGIC[..], &[99, 0], &[7; 500]].concat();
    let id = BundleId::of(&content);
    store.put(&id, &content).unwrap();
    store.verify(&id).unwrap();
    assert_eq!(store.header(&id).unwrap_err().code(), proto_types::Code::UnsupportedVersion);
}

#[test]
fn bundles_header_is_read_from_the_trailer() {
    use proto_types::{
        BundleFormat, BundleKind, ClearHeader, ClusterId, Epoch, Generation, KeyFingerprint,
        LogTime, SUITE_AES256GCM_HKDF_SHA256, Sequence, SignedHeader, SigningPublicKey,
    };
    let store = on_sim(&SimDisk::new());
    let mut file = BundleKind::Config.lead(BundleFormat::V1).to_vec();
    file.extend_from_slice(&[5; 2_000]);
    let header = ClearHeader {
        format: BundleFormat::V1,
        kind: BundleKind::Config,
        suite: SUITE_AES256GCM_HKDF_SHA256,
        fleet: identity().fleet,
        cluster: ClusterId::from_bytes([1; 16]),
        lineage: 0,
        sequence: Sequence::new(1),
        epoch: Epoch::new(1),
        created: LogTime::ZERO,
        body_bytes: file.len() as u64,
        blob_count: 1,
        body_sha256: [0; 32],
        signer: SigningPublicKey::ZERO,
        predecessor: BundleId::ZERO,
        base: BundleId::ZERO,
        recovery_key: KeyFingerprint::ZERO,
        kek_generation: Generation::new(0),
        dek_ids: vec![],
    };
    let signed = SignedHeader::new(header, [9; 64]);
    file.extend_from_slice(&signed.to_trailer());
    let id = BundleId::of(&file);
    store.begin(&id, file.len() as u64).unwrap();
    store.write(&id, 0, &file).unwrap();
    store.finish(&id, file.len() as u64).unwrap();
    assert_eq!(store.header(&id).unwrap(), signed);
}

#[test]
fn bundles_restart_keeps_partial_uploads_and_removes_strays() {
    let disk = SimDisk::new();
    let store = on_sim(&disk);
    let (id, content) = content(3, 1_000);
    store.begin(&id, 1_000).unwrap();
    store.write(&id, 0, &content[..600]).unwrap();
    let stray = Path::new("/home/bundles/partial/stray.tmp");
    disk.create(stray).unwrap();
    drop(store);
    disk.crash(CrashLoss::Nothing);

    let store = on_sim(&disk);
    assert!(!disk.exists(stray).unwrap());
    assert_eq!(store.partials().unwrap(), [StoredBundle { id, bytes: 600 }]);
    assert_eq!(store.begin(&id, 1_000).unwrap(), 600);
    store.write(&id, 600, &content[600..]).unwrap();
    store.finish(&id, 1_000).unwrap();
    assert_eq!(store.read(&id).unwrap(), content);
}

#[test]
fn bundles_oversized_partial_upload_restarts() {
    let store = on_sim(&SimDisk::new());
    let (id, content) = content(4, 100);
    store.begin(&id, 500).unwrap();
    store.write(&id, 0, &[0; 300]).unwrap();
    assert_eq!(store.begin(&id, 100).unwrap(), 0);
    store.write(&id, 0, &content).unwrap();
    store.finish(&id, 100).unwrap();
}

#[test]
fn bundles_are_rejected_until_space_exceeds_the_reserve() {
    let disk = SimDisk::new();
    let data_dir = sim_data_dir(&disk);
    let store = FileBundleStore::open(&data_dir, BundleOptions { reserve_bytes: 10_000 }).unwrap();
    let used: u64 = disk.files().iter().map(|f| disk.content(f).unwrap().len() as u64).sum();
    disk.set_capacity(Some(used + 10_000 + 999));
    let (id, content) = content(5, 1_000);
    match store.begin(&id, 1_000) {
        Err(error @ BundleError::NoSpace { free_bytes: 10_999, reserve_bytes: 10_000, .. }) => {
            assert_eq!(error.code(), proto_types::Code::NoSpace);
        }
        other => panic!("the reserve was touched: {other:?}"),
    }
    assert_eq!(store.partials().unwrap(), []);
    // Enough space for the bundle and for the pending journal's directory records.
    disk.set_capacity(Some(used + 10_000 + 1_000 + 100));
    store.begin(&id, 1_000).unwrap();
    store.write(&id, 0, &content).unwrap();
    store.finish(&id, 1_000).unwrap();
}

#[test]
fn bundles_on_full_disk_fail_without_leftovers() {
    let disk = SimDisk::new();
    let store = on_sim(&disk);
    let (id, content) = content(6, 1_000);
    store.begin(&id, 1_000).unwrap();
    store.write(&id, 0, &content[..500]).unwrap();
    // The write itself fails, as it does when another process fills the disk after the space check.
    disk.fail_path(DiskOperation::Write, "partial", io::ErrorKind::StorageFull, 1);
    let full = store.write(&id, 500, &content[500..]);
    assert!(matches!(full, Err(BundleError::NoSpace { .. })), "{full:?}");
    assert_eq!(store.partials().unwrap(), []);
    assert!(matches!(store.write(&id, 500, &[0]), Err(BundleError::NotBegun { .. })));

    assert_eq!(store.begin(&id, 1_000).unwrap(), 0);
    store.write(&id, 0, &content).unwrap();
    disk.fail_path(DiskOperation::SyncFile, "partial", io::ErrorKind::StorageFull, 1);
    let full = store.finish(&id, 1_000);
    assert!(matches!(full, Err(BundleError::NoSpace { .. })), "{full:?}");
    assert_eq!(store.partials().unwrap(), []);
    assert!(!store.contains(&id).unwrap());
}

#[test]
fn bundles_are_not_stored_after_failed_directory_sync() {
    let disk = SimDisk::new();
    let store = on_sim(&disk);
    let (id, content) = content(7, 100);
    let dir = path_of(&id).parent().unwrap().to_owned();
    store.begin(&id, 100).unwrap();
    store.write(&id, 0, &content).unwrap();
    let fragment = dir.to_string_lossy().into_owned();
    disk.fail_path(DiskOperation::SyncDir, &fragment, io::ErrorKind::Other, 1);
    assert!(matches!(store.finish(&id, 100), Err(BundleError::Io { action: "sync", .. })));
    assert!(!store.contains(&id).unwrap());
    put(&store, 7, 100);
}

#[test]
fn bundles_upload_restarts_after_failed_sync() {
    let disk = SimDisk::new();
    let store = on_sim(&disk);
    let (id, content) = content(9, 100);
    store.begin(&id, 100).unwrap();
    store.write(&id, 0, &content).unwrap();
    disk.fail_path(DiskOperation::SyncFile, "partial", io::ErrorKind::Other, 1);
    assert!(matches!(store.finish(&id, 100), Err(BundleError::Io { action: "sync", .. })));
    assert!(matches!(store.finish(&id, 100), Err(BundleError::NotBegun { .. })));
    assert_eq!(store.begin(&id, 100).unwrap(), 0, "all bytes are sent again");
}

/// Uploads a bundle whose sync `fault` fails, and makes the cleanup fail too, so that its file
/// remains.
fn fail_to_finish(
    disk: &SimDisk,
    store: &FileBundleStore,
    seed: u8,
    fault: DiskOperation,
    at: &str,
) {
    let (id, content) = content(seed, 100);
    store.begin(&id, 100).unwrap();
    store.write(&id, 0, &content).unwrap();
    disk.fail_path(fault, at, io::ErrorKind::Other, 1);
    disk.fail_path(DiskOperation::Remove, &id.to_string(), io::ErrorKind::Other, 2);
    assert!(matches!(store.finish(&id, 100), Err(BundleError::Io { action: "sync", .. })));
    disk.clear_faults();
}

fn dir_of(seed: u8) -> String {
    let path = path_of(&content(seed, 100).0);
    path.parent().unwrap().to_string_lossy().into_owned()
}

/// Completes the upload, simulates a power loss and checks that the bundle survived.
fn resume_and_lose_power(disk: &SimDisk, store: FileBundleStore, seed: u8) {
    let (id, content) = content(seed, 100);
    let from = usize::try_from(store.begin(&id, 100).unwrap()).unwrap();
    if from < 100 {
        store.write(&id, from as u64, &content[from..]).unwrap();
    }
    store.finish(&id, 100).unwrap();
    drop(store);
    disk.crash(CrashLoss::Unsynced);
    assert_eq!(on_sim(disk).read(&id).unwrap(), content, "it was acknowledged");
}

#[test]
fn invariant_r2_unsynced_leftover_partial_is_rewritten() {
    for process in ["the same process", "the next process"] {
        let disk = SimDisk::new();
        let mut store = on_sim(&disk);
        fail_to_finish(&disk, &store, 10, DiskOperation::SyncFile, "partial");
        if process == "the next process" {
            drop(store);
            disk.crash(CrashLoss::Nothing);
            store = on_sim(&disk);
        }
        assert_eq!(store.partials().unwrap().len(), 1, "{process}: it is there still");
        resume_and_lose_power(&disk, store, 10);
    }
}

#[test]
fn invariant_r2_unsynced_leftover_entry_is_not_trusted() {
    let disk = SimDisk::new();
    let store = on_sim(&disk);
    let id = content(11, 100).0;
    let dir = dir_of(11);
    fail_to_finish(&disk, &store, 11, DiskOperation::SyncDir, &dir);
    assert!(disk.exists(&path_of(&id)).unwrap(), "it is there still");
    assert!(!store.contains(&id).unwrap());
    assert_eq!(store.list().unwrap(), []);
    assert!(matches!(store.read(&id), Err(BundleError::NotFound { .. })));
    assert!(matches!(store.quarantine(&id), Err(BundleError::NotFound { .. })));
    resume_and_lose_power(&disk, store, 11);
}

#[test]
fn invariant_r2_unsynced_directory_accepts_no_bundles() {
    let disk = SimDisk::new();
    let store = on_sim(&disk);
    let (old, _) = put(&store, 12, 100);
    let (id, _) = content(13, 100);
    let outer = Path::new(&dir_of(13)).parent().unwrap().to_owned();
    // Fail this bundle's first directory sync: that of `bundles` after `ab` is created.
    disk.fail_path(DiskOperation::SyncDir, "/home/bundles", io::ErrorKind::Other, 1);
    store.begin(&id, 100).unwrap_err();
    assert!(!disk.exists(&outer).unwrap(), "the next process must not take its name for durable");
    for _ in 0..2 {
        let error = store.begin(&id, 100).unwrap_err();
        let text = std::error::Error::source(&error).unwrap().to_string();
        assert!(text.contains("restart"), "{text}");
    }
    // Directories that are known to be durable still work.
    store.delete(&old).unwrap();
    put(&store, 12, 100);
    // The next process recreates the directory.
    drop(store);
    disk.crash(CrashLoss::Nothing);
    resume_and_lose_power(&disk, on_sim(&disk), 13);
}

/// A failed directory sync also drops entries that other writers have just created. Those entries
/// were never reported as durable, but the next process sees them and treats the bundles as stored.
#[test]
fn invariant_r2_restart_recreates_entries_dropped_by_sync() {
    let disk = SimDisk::new();
    let store = on_sim(&disk);
    let (first, bytes) = content(20, 100);
    store.put(&first, &bytes).unwrap();
    let (removed, _) = put(&store, 21, 100);
    disk.kill_at(DiskOperation::SyncDir, &dir_of(21));
    store.delete(&removed).unwrap_err();
    disk.clear_faults();
    drop(store);
    // The process is killed, the next one fails its initial sync, and only the third one starts.
    disk.crash(CrashLoss::Nothing);
    disk.fail_path(DiskOperation::SyncAll, "/home/bundles", io::ErrorKind::Other, 1);
    FileBundleStore::open(&sim_data_dir(&disk), NO_RESERVE).unwrap_err();
    let store = on_sim(&disk);
    // Another upload's sync fails on the parent of the directory just created for the second
    // bundle.
    let (second, bytes_of_second) = content(22, 100);
    store.put(&second, &bytes_of_second).unwrap();
    disk.fail_path(DiskOperation::SyncDir, "/home/bundles", io::ErrorKind::Other, 1);
    let (third, _) = content(23, 100);
    store.begin(&third, 100).unwrap_err();
    drop(store);
    disk.crash(CrashLoss::Nothing);
    drop(on_sim(&disk));
    disk.crash(CrashLoss::Unsynced);
    let store = on_sim(&disk);
    assert_eq!(store.read(&first).unwrap(), bytes);
    assert_eq!(store.read(&second).unwrap(), bytes_of_second);
    assert!(!store.contains(&removed).unwrap(), "a removed bundle reappeared");
}

#[test]
fn bundles_unlinked_without_directory_syncs_stay_deleted_after_sync() {
    let disk = SimDisk::new();
    let store = on_sim(&disk);
    let (unlinked, kept) = (put(&store, 32, 100).0, put(&store, 33, 100).0);
    disk.fail_path(DiskOperation::SyncDir, &dir_of(32), io::ErrorKind::Other, 1);
    store.unlink(&unlinked).unwrap();
    store.unlink(&unlinked).unwrap();
    disk.clear_faults();
    store.sync().unwrap();
    drop(store);
    disk.crash(CrashLoss::Unsynced);
    assert_eq!(on_sim(&disk).list().unwrap(), [StoredBundle { id: kept, bytes: 100 }]);
}

#[test]
fn bundles_are_deleted_from_a_full_disk() {
    let disk = SimDisk::new();
    let store = on_sim(&disk);
    let (deleted, aside) = (put(&store, 30, 5000).0, put(&store, 31, 5000).0);
    disk.set_capacity(Some(0));
    store.quarantine(&aside).unwrap();
    store.delete(&deleted).unwrap();
    store.delete(&deleted).unwrap();
    assert_eq!(store.list().unwrap(), []);
}

#[test]
fn bundles_injected_faults_behave_as_documented() {
    let store = FaultyBundleStore::new(Arc::new(on_sim(&SimDisk::new())));
    let (id, content) = put(&store, 8, 100);
    store.inject(BundleFault::Error(Call::Read));
    assert!(matches!(store.read(&id), Err(BundleError::Io { .. })));
    store.inject(BundleFault::NoSpace(Call::Begin));
    let other = BundleId::of(b"other");
    assert!(matches!(store.begin(&other, 5), Err(BundleError::NoSpace { .. })));

    store.inject(BundleFault::FlipBit { id, offset: 50 });
    assert!(matches!(store.read(&id), Err(BundleError::Damaged { .. })));
    assert!(matches!(store.verify(&id), Err(BundleError::Damaged { .. })));
    assert_eq!(store.read_range(&id, 50, 1).unwrap(), [content[50] ^ 1]);
    store.quarantine(&id).unwrap();
    put(&store, 8, 100);
    assert_eq!(store.read(&id).unwrap(), content);

    store.inject(BundleFault::LoseBundle(id));
    assert!(!store.contains(&id).unwrap());
    assert_eq!(store.list().unwrap(), []);
    put(&store, 8, 100);
    assert_eq!(store.read(&id).unwrap(), content);

    store.begin(&other, 5).unwrap();
    store.inject(BundleFault::LoseWrite);
    store.write(&other, 0, b"other").unwrap();
    assert!(matches!(store.finish(&other, 5), Err(BundleError::WrongDigest { .. })));
}

#[test]
fn bundles_concurrent_uploads_of_same_bundle_succeed() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("home");
    let data_dir = DataDir::create(Arc::new(RealDisk), &path, identity()).unwrap();
    let store = FileBundleStore::open(&data_dir, NO_RESERVE).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    std::thread::scope(|scope| {
        for thread in 0..4_u8 {
            let store = &store;
            scope.spawn(move || {
                // All threads upload the same bundle half of the time, so a late thread resumes
                // another's upload.
                for n in 0..10_u8 {
                    let seed = if n % 2 == 0 { n } else { 100 + thread * 10 + n };
                    let (id, content) = content(seed, 30_000);
                    while !store.contains(&id).unwrap() {
                        assert!(Instant::now() < deadline, "no upload got through");
                        let Ok(from) = store.begin(&id, 30_000) else { continue };
                        let from = usize::try_from(from).unwrap();
                        let end = (from + 7_000).min(30_000);
                        let _ = store.write(&id, from as u64, &content[from..end]);
                        let _ = store.finish(&id, 30_000);
                    }
                    assert_eq!(store.read(&id).unwrap(), content);
                }
            });
        }
    });
    assert_eq!(store.partials().unwrap(), []);
}
