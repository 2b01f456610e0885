//! High-water marks: the log index that each coordinator is known to have acknowledged.
//!
//! The leader distributes them and every node saves them to a file, so any leader detects a
//! rolled-back disk, even after all nodes were stopped.

use std::sync::Mutex;
use std::time::Duration;

use proto::env::Env;
use proto::v1;
use proto_types::{NodeId, lock};
use storage::data_dir::DataDir;
use storage::raft::log_marks::{self, AcknowledgedMark, read_marks, write_marks};

/// Interval at which changed marks are written to the file.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// Identifies one start of a coordinator process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct CoordinatorStart {
    /// Random ID chosen at each start, or 0 if not reported.
    pub(crate) id: u64,
    /// The last index of its log at startup.
    pub(crate) log_index: u64,
}

impl CoordinatorStart {
    /// Returns whether the node started without entries that it had acknowledged. `mark` must
    /// predate the report of this start; a later mark proves nothing.
    pub(crate) const fn is_behind(self, mark: AcknowledgedMark) -> bool {
        self.id != 0 && self.id != mark.start_id && self.log_index < mark.log_index
    }
}

/// The marks that this coordinator knows. A mark never decreases, because a committed entry is
/// never removed from a log.
pub(crate) struct LogHighWaterMarks {
    pub(super) start: CoordinatorStart,
    known: Mutex<log_marks::AcknowledgedMarks>,
}

impl LogHighWaterMarks {
    /// Loads the saved marks for a coordinator whose log ends at `log_index`.
    pub(crate) async fn load(env: &Env, data_dir: &DataDir, log_index: u64) -> Self {
        let data_dir = data_dir.clone();
        let read = env
            .blocking("read-marks", move || read_marks(&**data_dir.disk(), data_dir.path()))
            .await;
        // If the file is unreadable, the leader sends the marks again.
        let known = read.ok().and_then(Result::ok).unwrap_or_default();
        Self {
            start: CoordinatorStart { id: env.random.next_u64().max(1), log_index },
            known: Mutex::new(known),
        }
    }

    pub(crate) fn of(&self, node: NodeId) -> AcknowledgedMark {
        lock(&self.known).get(&node).copied().unwrap_or_default()
    }

    pub(crate) fn advance(&self, node: NodeId, mark: AcknowledgedMark) {
        let mut known = lock(&self.known);
        if mark.log_index > known.get(&node).map_or(0, |known| known.log_index) {
            known.insert(node, mark);
        }
    }

    /// Returns the marks of these nodes, to be sent to the peers.
    pub(crate) fn to_messages(&self, nodes: impl Iterator<Item = NodeId>) -> Vec<v1::Acknowledged> {
        let to_message = |node: NodeId| {
            let AcknowledgedMark { start_id, log_index } = self.of(node);
            v1::Acknowledged { node_id: node.get(), start_id, log_index }
        };
        nodes.map(to_message).collect()
    }

    /// Merges the marks from the leader.
    pub(super) fn merge(&self, marks: &[v1::Acknowledged]) {
        for &v1::Acknowledged { node_id, start_id, log_index } in marks {
            self.advance(NodeId::new(node_id), AcknowledgedMark { start_id, log_index });
        }
    }

    /// Saves changed marks to the file until the future is dropped.
    pub(crate) async fn save_periodically(&self, env: &Env, data_dir: &DataDir) {
        let mut written = lock(&self.known).clone();
        loop {
            tokio::time::sleep(WRITE_INTERVAL).await;
            let known = lock(&self.known).clone();
            if known == written {
                continue;
            }
            let (data_dir, marks) = (data_dir.clone(), known.clone());
            let writing = move || write_marks(&**data_dir.disk(), data_dir.path(), &marks);
            match env.blocking("write-marks", writing).await {
                Ok(Ok(())) => written = known,
                // Disk failures are reported by the operations that depend on the disk.
                failed => {
                    tracing::debug!(
                        ?failed,
                        "cannot save the other coordinators' acknowledged log positions"
                    )
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_behind_only_earlier_starts_marks() {
        let mark = AcknowledgedMark { start_id: 7, log_index: 100 };
        for (id, log_index, expected) in
            [(8, 99, true), (8, 100, false), (7, 20, false), (0, 0, false)]
        {
            assert_eq!(
                CoordinatorStart { id, log_index }.is_behind(mark),
                expected,
                "{id} {log_index}"
            );
        }
    }
}
