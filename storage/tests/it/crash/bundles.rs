//! Crash tests for bundle files, with power cuts and dropped syncs. Finished bundles stay intact,
//! deleted or quarantined ones do not reappear, and partial ones are never listed.

use std::collections::BTreeSet;

use proto_types::BundleId;
use storage::bundles::{BundleOptions, BundleStore, FileBundleStore};
use storage_testing::disk::{CrashLoss, DiskOperation, SimDisk};

use crate::crash::{
    Scenario, SyncRequirement, assert_every_sync_is_required, crash_at_every_operation,
};
use crate::fixtures::data_dir;

pub(crate) struct BundleScenario;

#[derive(Default)]
pub(crate) struct AcknowledgedBundles {
    held: BTreeSet<u8>,
    gone: BTreeSet<u8>,
}

fn content(seed: u8) -> Vec<u8> {
    (0..500_u32).map(|i| (i * u32::from(seed)) as u8).collect()
}

fn open(disk: &SimDisk) -> Result<FileBundleStore, String> {
    let dir = data_dir(disk).map_err(|e| e.to_string())?;
    disk.label("open");
    let options = BundleOptions { reserve_bytes: 0 };
    FileBundleStore::open(&dir, options).map_err(|e| e.to_string())
}

fn put(store: &FileBundleStore, seed: u8) -> Result<(), String> {
    let content = content(seed);
    let id = BundleId::of(&content);
    let upload = || {
        let from = store.begin(&id, 500)?;
        if from == 500 {
            return Ok(());
        }
        for (i, piece) in content.chunks(200).enumerate().skip(from as usize / 200) {
            store.write(&id, i as u64 * 200, piece)?;
        }
        store.finish(&id, 500)
    };
    upload().map_err(|e| e.to_string())
}

impl Scenario for BundleScenario {
    type Acknowledged = AcknowledgedBundles;

    fn run(&self, disk: &SimDisk, acknowledged: &mut AcknowledgedBundles) -> Result<(), String> {
        let mut store = open(disk)?;
        disk.label("work");
        for seed in [1, 2, 3] {
            put(&store, seed)?;
            acknowledged.held.insert(seed);
        }
        for seed in [1, 2] {
            acknowledged.held.remove(&seed);
            let id = BundleId::of(&content(seed));
            let result = if seed == 1 { store.delete(&id) } else { store.quarantine(&id) };
            result.map_err(|e| e.to_string())?;
            acknowledged.gone.insert(seed);
        }
        // Kill the process between renaming a bundle and syncing its directory. If the next process
        // reports the bundle as stored, that counts as an acknowledgment.
        let name = BundleId::of(&content(4)).to_string();
        let dir = format!("{}/{}", &name[..2], &name[2..4]);
        disk.label("killed");
        disk.kill_at(DiskOperation::SyncDir, &dir);
        if put(&store, 4).is_err() {
            drop(store);
            disk.crash(CrashLoss::Nothing);
            store = open(disk)?;
            if store.contains(&BundleId::of(&content(4))).map_err(|e| e.to_string())? {
                acknowledged.held.insert(4);
            }
        }
        // Do the same for a deletion. If the next process reports the bundle as absent, it must
        // stay absent.
        acknowledged.held.remove(&3);
        disk.kill_at(DiskOperation::SyncDir, "/home/bundles/");
        if store.delete(&BundleId::of(&content(3))).is_err() {
            drop(store);
            disk.crash(CrashLoss::Nothing);
            store = open(disk)?;
        }
        if !store.contains(&BundleId::of(&content(3))).map_err(|e| e.to_string())? {
            acknowledged.gone.insert(3);
        }
        disk.label("work");
        put(&store, 5)?;
        acknowledged.held.insert(5);
        Ok(())
    }

    fn check(&self, disk: &SimDisk, acknowledged: &AcknowledgedBundles) -> Result<(), String> {
        let store = open(disk)?;
        for bundle in store.list().map_err(|e| e.to_string())? {
            store.verify(&bundle.id).map_err(|e| e.to_string())?;
        }
        for (seeds, expected) in [(&acknowledged.held, true), (&acknowledged.gone, false)] {
            for seed in seeds {
                let id = BundleId::of(&content(*seed));
                if store.contains(&id).map_err(|e| e.to_string())? != expected {
                    return Err(format!("bundle {seed} should be held: {expected}"));
                }
            }
        }
        // Interrupted uploads can be resumed or restarted.
        for seed in 1..=5 {
            if put(&store, seed).is_err() {
                // A partial file that lost bytes is rejected once, and then the upload restarts.
                put(&store, seed)?;
            }
        }
        Ok(())
    }
}

#[test]
fn invariant_r2_bundles_survive_any_power_cut() {
    crash_at_every_operation(&BundleScenario);
}

#[test]
fn invariant_r2_every_bundle_sync_is_required() {
    assert_every_sync_is_required(&BundleScenario, |sync, _| match sync.during {
        _ if !sync.path.starts_with("/home/bundles") => {
            SyncRequirement::Excused("the home's and the log's, which have suites of their own")
        }
        "open" => SyncRequirement::Once("the file system at open"),
        "killed" => SyncRequirement::Excused("made up for by the open that follows"),
        _ => SyncRequirement::Always,
    });
}
