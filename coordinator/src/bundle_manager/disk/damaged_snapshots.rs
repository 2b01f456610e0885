//! Raises a finding for each Raft snapshot file that this node found damaged at startup.
//!
//! The node recovers from the previous snapshot and the log, but a disk that corrupted data once is
//! likely to do so again.

use coordinator_core::finding_kinds::SNAPSHOT_DAMAGED;
use coordinator_core::{Command, FindingHandle, FindingScope};
use proto::ApiError;
use proto_types::NodeId;
use storage::snapshots::DamagedSnapshot;

use crate::bundle_manager::BundleManager;
use crate::errors::error_chain;

/// Maximum length of the reason, which includes a path of any length. It keeps the whole message
/// under a finding's 1 KB limit.
const REASON_BYTES_MAX: usize = 600;

impl BundleManager {
    /// Raises a finding for each quarantined file, and then deletes the file.
    pub(crate) async fn report_snapshots(&self) -> Result<(), ApiError> {
        // Blocks while a snapshot is being published.
        let damaged = self.blocking("list-damaged", |inner| Ok(inner.snapshots.damaged())).await?;
        for snapshot in damaged {
            if !self.record_finding(finding(self.inner.this, &snapshot)).await {
                continue;
            }
            self.blocking("discard-damaged", move |inner| {
                let discarded = inner.snapshots.discard(&snapshot);
                discarded.map_err(|error| ApiError::new(error.code(), error_chain(&error)))
            })
            .await?;
        }
        Ok(())
    }
}

fn finding(this: NodeId, snapshot: &DamagedSnapshot) -> Command {
    let name = snapshot.path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let mut reason = error_chain(&*snapshot.error);
    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    let message = format!(
        "coordinator {this} found a damaged Raft snapshot at startup, quarantined it, and \
         recovered from the previous snapshot and the log without data loss: {reason}"
    );
    FindingHandle::new(&SNAPSHOT_DAMAGED, FindingScope::Node(this), name).raise(message).into()
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use coordinator_core::{
        InitFleet, LogContext, Outcome, RecoveryPublicKey, Request, State, Voters, apply,
    };
    use proto_types::{FleetId, LogIndex, LogTime, Severity};
    use storage::data_dir::{DataDir, DataDirIdentity};
    use storage::raft::log_store::LogBounds;
    use storage::raft::types::{SnapshotMeta, log_id};
    use storage::snapshots::{SnapshotError, SnapshotStore};
    use storage_testing::disk::SimDisk;

    use super::*;

    const FLEET: FleetId = FleetId::from_bytes([7; 16]);
    const THIS: NodeId = NodeId::new(1);

    fn open(disk: &SimDisk) -> SnapshotStore {
        let identity = DataDirIdentity { fleet: FLEET, node: THIS };
        let data_dir =
            DataDir::open_or_create(Arc::new(disk.clone()), Path::new("/home"), identity);
        let log = LogBounds { purged: None, last: Some(log_id(1, 1, 99)) };
        SnapshotStore::open(&data_dir.unwrap(), log).unwrap().0
    }

    fn publish(store: &SnapshotStore, index: u64) {
        let meta = SnapshotMeta { last_log_id: Some(log_id(1, 1, index)), ..Default::default() };
        let mut writer = store.writer(&meta).unwrap();
        writer.write(b"state").unwrap();
        store.publish(&writer.finish(None).unwrap()).unwrap();
    }

    fn run(state: &mut State, command: Command) {
        let request = Request {
            session: None,
            digest: 0,
            time: LogTime::from_millis(5),
            sender: None,
            command,
        };
        let voters = Voters::of([THIS].into());
        let log = LogContext { index: LogIndex::new(1), voters: &voters };
        let applied = apply(state, &request, &log);
        assert!(!matches!(applied.outcome, Outcome::Refused(_)), "{:?}", applied.outcome);
    }

    #[test]
    fn a_quarantined_snapshot_is_reported_until_discarded() {
        let disk = SimDisk::new();
        let store = open(&disk);
        publish(&store, 10);
        publish(&store, 20);
        let newest = disk.files().into_iter().rfind(|f| f.starts_with("/home/snapshots")).unwrap();
        drop(store);
        disk.flip_bit(&newest, 100, 0).unwrap();

        // The next snapshot often follows immediately, and the node may stop before it reports the
        // damage.
        let store = open(&disk);
        publish(&store, 30);
        assert_eq!(store.damaged().len(), 1);
        drop(store);
        let store = open(&disk);
        let [damaged] = &*store.damaged() else { panic!("{:?}", store.damaged()) };

        let mut state = State::new();
        let recovery = RecoveryPublicKey { hpke: [1; 32], signing: [2; 32] };
        run(&mut state, Command::InitFleet(InitFleet { fleet: FLEET, name: "f".into(), recovery }));
        run(&mut state, finding(THIS, damaged));
        let (key, found) = state.findings().next().unwrap();
        assert_eq!((key.scope, &*key.kind), (FindingScope::Node(THIS), "snapshot-damaged"));
        assert_eq!(found.severity, Severity::Warning);
        assert!(found.message.contains("coordinator 1 "), "{}", found.message);
        assert!(found.message.contains(&*newest.to_string_lossy()), "{}", found.message);
        assert!(found.remedy.contains("disk"), "{}", found.remedy);

        store.discard(damaged).unwrap();
        drop(store);
        assert!(open(&disk).damaged().is_empty(), "reported once");
    }

    #[test]
    fn a_long_reason_is_truncated_to_fit() {
        let path = Path::new(&"\u{e9}".repeat(4_000)).join("1.snap.damaged");
        let error = SnapshotError::Damaged { path: path.clone(), what: "x" };
        let mut state = State::new();
        let recovery = RecoveryPublicKey { hpke: [1; 32], signing: [2; 32] };
        run(&mut state, Command::InitFleet(InitFleet { fleet: FLEET, name: "f".into(), recovery }));
        run(&mut state, finding(THIS, &DamagedSnapshot { path, error: Arc::new(error) }));
    }
}
