//! Corruption sweep of exports and coordinator snapshots, read as `backup verify` and
//! `snapshot inspect` read them.

use std::path::Path;
use std::sync::Arc;

use backup::export::ExportBackupStore;
use backup::inspect::verify_without_key;
use backup::keys::pin_store::KnownHeads;
use backup::progress::NoProgress;
use backup::store::{BackupStore, SharedStore};
use coordinator::snapshot_file::inspect;
use proto::env::Env;

use super::{CorruptionOutcome, SweepRow, SweepTarget, content};

/// Sweeps an export. Any variant that is accepted must describe the same backup and bundles. Panics
/// if the file is already damaged.
pub async fn sweep_export(path: &Path, scratch: &Path, step: usize) -> SweepRow {
    let env = Env::system();
    let bytes = std::fs::read(path).expect("an export");
    let whole = ExportBackupStore::open(path, &env).await.expect("it is whole").backup().clone();
    let to = scratch.join("changed.srx");
    let mut row = SweepRow::new("export");
    row.files = 1;
    let subject = SweepTarget::new(path, bytes.clone());
    let clean = ("untouched".to_owned(), vec![]);
    for (fault, changes) in std::iter::once(clean).chain(subject.faults(step)) {
        let verdict = match content(path, &bytes, &changes) {
            None => CorruptionOutcome::Refused,
            Some(bytes) => {
                std::fs::write(&to, bytes).expect("a file can be made");
                match ExportBackupStore::open(&to, &env).await {
                    Err(_) => CorruptionOutcome::Refused,
                    Ok(store) if *store.backup() != whole => {
                        CorruptionOutcome::Unnoticed("another point".to_owned())
                    }
                    Ok(store) => {
                        let store: SharedStore = Arc::new(store);
                        let heads = KnownHeads::in_memory();
                        let verified =
                            verify_without_key(&store, &heads, &env, Arc::new(NoProgress));
                        match verified.await {
                            Ok(_) => CorruptionOutcome::Harmless,
                            Err(_) => CorruptionOutcome::Refused,
                        }
                    }
                }
            }
        };
        if changes.is_empty() {
            row.false_alarms += u64::from(verdict != CorruptionOutcome::Harmless);
        } else {
            row.count(&fault, verdict);
        }
    }
    row
}

/// Sweeps a coordinator snapshot. Panics if the file is already damaged.
pub fn sweep_snapshot(path: &Path, step: usize) -> SweepRow {
    let bytes = std::fs::read(path).expect("a snapshot");
    let read = |bytes: &[u8]| {
        let found = inspect(bytes).ok()?;
        let sums = (found.summary.state_sha256, found.summary.bundles, found.summary.bundle_bytes);
        Some((sums, format!("{:?} {:?}", found.summary.meta, found.summary.seal)))
    };
    let whole = read(&bytes).expect("it is whole");
    let mut row = SweepRow::new("fleet's snapshot");
    row.sweep(&SweepTarget::new(path, bytes.clone()), step, |changes| {
        match content(path, &bytes, changes).map(read) {
            None | Some(None) => CorruptionOutcome::Refused,
            Some(Some(found)) if found == whole => CorruptionOutcome::Harmless,
            Some(Some(_)) => CorruptionOutcome::Unnoticed("another state".to_owned()),
        }
    });
    row
}
