//! Presents a fleet record as a snapshot without backups, so that both are restored in the same way
//! (decision 0039).

use coordinator_core::{AccessRecordName, FleetRecord, RaiseFinding};

use super::{RestorableSnapshot, SnapshotFileMeta, SnapshotRowCounts};

impl RestorableSnapshot {
    /// Converts a record. Its backups come from [`super::SnapshotCatalog::of_fleet_record`].
    pub fn from_fleet_record(record: &FleetRecord) -> Self {
        let state = record.state();
        let ids = || record.members().iter().map(|member| member.id.get());
        let leader = ids().next().unwrap_or(1);
        let meta = SnapshotFileMeta::new(state, (leader, 0), (0, 0), false, ids().collect());
        let meta = meta.expect("a fleet record has a fleet");
        let mut found = Self {
            meta: SnapshotFileMeta { log_time_ms: record.written().as_millis(), ..meta },
            state: state.clone(),
            counts: SnapshotRowCounts::of(state),
            state_bytes: 0,
            state_sha256: [0; 32],
            bundles: 0,
            damage: None,
        };
        found.encode_replacement(state);
        found
    }

    /// Opens a finding in the state. Returns the new encoded state.
    pub fn add_finding(&mut self, finding: RaiseFinding) -> Vec<u8> {
        self.state = self.state.with_finding(finding);
        self.encode_replacement(&self.state.clone())
    }

    /// Adds the readers' keys, which a fleet record lacks. Returns the new encoded state.
    pub fn add_key_packages(&mut self, records: &[(AccessRecordName, Vec<u8>)]) -> Vec<u8> {
        let state = self.state.with_key_packages(records);
        let bytes = self.encode_replacement(&state);
        self.state = state;
        bytes
    }
}
