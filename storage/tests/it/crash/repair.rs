//! Crash tests for a coordinator's file repairs: quarantining and replacing damaged copies,
//! restarting uploads, and storing inline bundles and audit log segments. Intact files must stay
//! intact, and replacements must persist.

use std::collections::BTreeMap;
use std::path::Path;

use proto_types::BundleId;
use storage::audit::AuditFiles;
use storage::bundles::{BundleOptions, BundleStore, FileBundleStore};
use storage::data_dir::DataDir;
use storage::disk::Disk;
use storage::raft::log_store::LogBounds;
use storage::raft::types::log_id;
use storage::snapshots::SnapshotStore;
use storage_testing::disk::SimDisk;

use crate::crash::snapshots::{build, content as snapshot_content};
use crate::crash::{Scenario, crash_at_every_operation};
use crate::fixtures::data_dir;

pub(crate) struct RepairScenario;

#[derive(Default)]
pub(crate) struct AcknowledgedRepairs {
    /// The contents of the stored bundles.
    held: Vec<Vec<u8>>,
    /// The stored audit log segments.
    audit: BTreeMap<u64, Vec<u8>>,
    /// Minimum index that the newest snapshot must cover.
    snapshot: Option<u64>,
}

fn error_text(error: &dyn std::error::Error) -> String {
    error.to_string()
}

fn bundles(dir: &DataDir) -> Result<FileBundleStore, String> {
    FileBundleStore::open(dir, BundleOptions { reserve_bytes: 0 }).map_err(|e| error_text(&e))
}

fn upload(store: &FileBundleStore, bytes: &[u8]) -> Result<(), String> {
    let id = BundleId::of(bytes);
    let sent = (|| {
        let from = store.begin(&id, bytes.len() as u64)?;
        let rest = &bytes[usize::try_from(from).expect("short")..];
        if !rest.is_empty() {
            store.write(&id, from, rest)?;
        }
        store.finish(&id, bytes.len() as u64)
    })();
    sent.map_err(|e| error_text(&e))
}

/// Returns the bounds of an unpurged log, which still has every entry that a damaged snapshot
/// covered.
fn unpurged_log() -> LogBounds {
    LogBounds { purged: None, last: Some(log_id(1, 1, 99)) }
}

impl Scenario for RepairScenario {
    type Acknowledged = AcknowledgedRepairs;

    fn run(&self, disk: &SimDisk, acknowledged: &mut AcknowledgedRepairs) -> Result<(), String> {
        let dir = data_dir(disk).map_err(|e| error_text(&e))?;
        let store = bundles(&dir)?;

        // An upload with the wrong length leaves a partial file that is longer than the bundle.
        let first = vec![7_u8; 300];
        let id = BundleId::of(&first);
        store.begin(&id, 900).map_err(|e| error_text(&e))?;
        store.write(&id, 0, &[9; 800]).map_err(|e| error_text(&e))?;
        upload(&store, &first)?;
        acknowledged.held.push(first.clone());
        // Quarantine a damaged copy and upload it again.
        acknowledged.held.clear();
        store.quarantine(&id).map_err(|e| error_text(&e))?;
        upload(&store, &first)?;
        acknowledged.held.push(first);
        // A bundle carried inline in the log is durable only after the sync.
        let inline = vec![3_u8; 200];
        store.put(&BundleId::of(&inline), &inline).map_err(|e| error_text(&e))?;
        store.sync().map_err(|e| error_text(&e))?;
        acknowledged.held.push(inline);
        // A dead process left a temporary file, which the next startup removes.
        let left = Path::new("/home/bundles/partial/left.put");
        disk.create(left).and_then(|file| file.write_at(0, b"half")).map_err(|e| error_text(&e))?;
        drop(store);
        let store = bundles(&dir)?;
        let given_up = vec![5_u8; 100];
        store.begin(&BundleId::of(&given_up), 100).map_err(|e| error_text(&e))?;
        store.abandon(&BundleId::of(&given_up)).map_err(|e| error_text(&e))?;

        let audit = AuditFiles::new(dir.clone());
        for number in [0, 1] {
            let bytes = vec![number as u8 + 1; 700];
            audit.put(number, &bytes).map_err(|e| error_text(&e))?;
            acknowledged.audit.insert(number, bytes);
        }
        acknowledged.audit.remove(&0);
        audit.quarantine(0).map_err(|e| error_text(&e))?;
        audit.put(0, &[1; 700]).map_err(|e| error_text(&e))?;
        acknowledged.audit.insert(0, vec![1; 700]);

        let open = |dir| SnapshotStore::open(dir, unpurged_log()).map_err(|e| error_text(&e));
        let (snapshots, _) = open(&dir)?;
        for index in [10, 20] {
            let built = build(&snapshots, index).map_err(|e| error_text(&e))?;
            snapshots.publish(&built).map_err(|e| error_text(&e))?;
            acknowledged.snapshot = Some(index);
        }
        // Drop a snapshot without publishing it.
        drop(build(&snapshots, 30).map_err(|e| error_text(&e))?);
        drop(snapshots);
        // Corrupt the newest snapshot. The previous one and the log together replace it.
        let newest =
            disk.files().into_iter().rfind(|path| path.extension().is_some_and(|e| e == "snap"));
        acknowledged.snapshot = Some(10);
        disk.flip_bit(&newest.ok_or("there is no snapshot")?, 90, 1).map_err(|e| error_text(&e))?;
        let (snapshots, damaged) = open(&dir)?;
        for damaged in damaged {
            snapshots.discard(&damaged).map_err(|e| error_text(&e))?;
        }
        Ok(())
    }

    fn check(&self, disk: &SimDisk, acknowledged: &AcknowledgedRepairs) -> Result<(), String> {
        let dir = data_dir(disk).map_err(|e| error_text(&e))?;
        let store = bundles(&dir)?;
        for content in &acknowledged.held {
            let found = store.read(&BundleId::of(content)).map_err(|e| error_text(&e))?;
            if found != *content {
                return Err("a bundle differs".to_owned());
            }
        }
        let audit = AuditFiles::new(dir.clone());
        for (number, bytes) in &acknowledged.audit {
            if audit.read(*number).map_err(|e| error_text(&e))?.as_ref() != Some(bytes) {
                return Err(format!("segment {number} of the audit log is gone or another"));
            }
        }
        for number in audit.numbers().map_err(|e| error_text(&e))? {
            let found = audit.read(number).map_err(|e| error_text(&e))?.unwrap_or_default();
            if found.len() != 700 {
                return Err(format!("segment {number} of the audit log is half written"));
            }
        }
        let (snapshots, _) =
            SnapshotStore::open(&dir, unpurged_log()).map_err(|e| error_text(&e))?;
        let newest = snapshots.newest();
        let index = newest.as_ref().and_then(storage::snapshots::StoredSnapshot::last_index);
        if index < acknowledged.snapshot {
            return Err(format!(
                "expected a snapshot of {:?}, found {index:?}",
                acknowledged.snapshot
            ));
        }
        if let (Some(newest), Some(index)) = (newest, index)
            && newest.read(0, usize::MAX).map_err(|e| error_text(&e))? != snapshot_content(index)
        {
            return Err("the snapshot's content differs".to_owned());
        }
        let is_left = |path: &Path| path.extension().is_some_and(|e| e == "tmp" || e == "put");
        let left: Vec<_> = disk.files().into_iter().filter(|path| is_left(path)).collect();
        // Exempt the preallocated log segment, and the audit log, which overwrites its own
        // temporary files.
        let left: Vec<_> = left
            .iter()
            .filter(|path| !path.starts_with("/home/log") && !path.starts_with("/home/audit"))
            .filter(|path| !path.ends_with("HOME.tmp"))
            .collect();
        if left.is_empty() { Ok(()) } else { Err(format!("half-written files stayed: {left:?}")) }
    }
}

#[test]
fn invariant_r2_repairs_survive_any_power_cut() {
    crash_at_every_operation(&RepairScenario);
}
