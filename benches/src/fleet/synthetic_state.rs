//! Fills the stopped coordinators of a benchmark fleet with generated backup records, for the
//! largest benchmark size. Committing that many through the API would take about ten minutes.
//!
//! Commands signed with the agents' keys run through the state machine's `apply` in this process.
//! The production encoder then writes the files that a leader would send to each node: a Raft
//! snapshot and the closed audit log segments.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use coordinator::snapshot_file::{self, SnapshotInspection};
use coordinator_core::{
    Actor, AuditSegment, AuditSender, Command, CommitBackup, CommitContent, Event, LogContext,
    Outcome, Request, State, Voters, apply, codec,
};
use proto_types::{BackupStatement, ClusterId, LogIndex, NodeId};
use storage::audit::AuditFiles;
use storage::data_dir::DataDir;
use storage::disk::RealDisk;
use storage::log::LogOptions;
use storage::raft::log_store::RaftLogStore;
use storage::raft::types::{SnapshotMeta, log_id};
use storage::snapshots::SnapshotStore;
use storage::spawn::Driver;

use super::{CLUSTER_COUNT, agents, snapshot_save};
use crate::process::interrupt;
use crate::strongroom::{BenchFleet, NODES};

/// Index offset that exceeds any growth of the log since the snapshot was saved.
const INDEXES_AHEAD: u64 = 100_000;

/// Grows the state to `backups` backups, spread evenly over all clusters. Restarts the coordinators.
pub(super) fn grow(fleet: &mut BenchFleet, backups: usize, directory: &Path) -> Result<()> {
    let SnapshotInspection { summary, mut state } = stop_and_read_state(fleet, directory)?;
    let mut index = summary.meta.index + INDEXES_AHEAD;
    let segments = commit_unchanged_backups(fleet, &mut state, backups, &mut index)?;
    install_state(fleet, &state, &segments, &summary.meta, index)
}

/// Stops the coordinators and returns their state.
pub(super) fn stop_and_read_state(
    fleet: &mut BenchFleet,
    directory: &Path,
) -> Result<SnapshotInspection> {
    let file = directory.join("grown.snapshot");
    snapshot_save::save_to(fleet, &file)?;
    let found = snapshot_file::inspect(BufReader::new(File::open(&file)?))?;
    std::fs::remove_file(&file)?;
    (0..NODES).try_for_each(|at| fleet.stop_node(at))?;
    Ok(found)
}

/// Installs `state` at an index beyond the current log, and starts the coordinators.
pub(super) fn install_state(
    fleet: &mut BenchFleet,
    state: &State,
    segments: &[Arc<AuditSegment>],
    before: &snapshot_file::SnapshotFileMeta,
    index: u64,
) -> Result<()> {
    let mut encoded = Vec::new();
    codec::write_state(state, &mut encoded)?;
    let last = log_id(before.term, before.leader, index);
    for at in 0..NODES {
        let data_dir = DataDir::open_any(Arc::new(RealDisk), &fleet.data_dir(at))?;
        let log = RaftLogStore::open(&data_dir, LogOptions::default(), Driver::threads())?;
        let (snapshots, _) = SnapshotStore::open(&data_dir, log.bounds())?;
        drop(log);
        let newest = snapshots.newest().context("a coordinator has no snapshot to grow")?;
        let meta = SnapshotMeta {
            last_log_id: Some(last),
            last_membership: newest.meta().last_membership.clone(),
        };
        let mut writer = snapshots.writer(&meta)?;
        for piece in encoded.chunks(1 << 20) {
            writer.write(piece)?;
        }
        snapshots.publish(&writer.finish(None)?)?;
        let audit = AuditFiles::new(data_dir);
        for segment in segments {
            audit.put(segment.number(), &segment.encode())?;
        }
    }
    for at in 0..NODES {
        fleet.start_node(at)?;
    }
    fleet.wait_healthy()
}

/// Commits unchanged backups until there are `backups` of them. Returns the audit log segments that
/// were closed.
fn commit_unchanged_backups(
    fleet: &BenchFleet,
    state: &mut State,
    backups: usize,
    index: &mut u64,
) -> Result<Vec<Arc<AuditSegment>>> {
    let id = state.fleet().context("the snapshot has no fleet")?.id;
    let voters = (1..=NODES as u64).map(NodeId::new).collect::<BTreeSet<_>>();
    let voters = Voters::joint([voters]);
    let mut segments = Vec::new();
    for number in 0..CLUSTER_COUNT {
        interrupt::check()?;
        let opened = agents::open(fleet, number, None)?;
        let name = agents::name(number);
        let cluster = state.clusters().find(|cluster| cluster.name == name);
        let cluster: ClusterId = cluster.with_context(|| format!("cluster {name} not found"))?.id;
        while state.backups(&cluster).count() < backups / CLUSTER_COUNT + 1 {
            // Counting is slow, so commit 1,000 between counts.
            for _ in 0..1000 {
                let command = statement(state, id, cluster, &opened.state_dir)?;
                let request = Request {
                    session: None,
                    digest: 0,
                    time: state.log_time(),
                    sender: Some(AuditSender {
                        actor: Actor::Agent(cluster),
                        certificate: Some([7; 32]),
                        via: NodeId::new(1),
                    }),
                    command: Command::CommitBackup(Box::new(command)),
                };
                *index += 1;
                let log = LogContext { index: LogIndex::new(*index), voters: &voters };
                let applied = apply(state, &request, &log);
                if let Outcome::Refused(refusal) = applied.outcome {
                    bail!("a statement of {name} was refused: {refusal}");
                }
                segments.extend(applied.events.into_iter().filter_map(|event| match event {
                    Event::AuditSegmentClosed { segment } => Some(segment),
                    _ => None,
                }));
            }
        }
    }
    Ok(segments)
}

/// Builds the command that commits a cluster's next unchanged backup.
fn statement(
    state: &State,
    fleet: proto_types::FleetId,
    cluster: ClusterId,
    state_dir: &agent::state_dir::StateDir,
) -> Result<CommitBackup> {
    let row = state.cluster(&cluster).context("cluster not found")?;
    let head = state.newest_backup(&cluster).context("the cluster has no backup")?;
    let statement = BackupStatement {
        fleet,
        cluster,
        lineage: row.lineage,
        sequence: head.sequence.next(),
        epoch: row.epoch,
        taken: state.log_time(),
        manifest: head.manifest,
        key_bundle: head.key_bundle,
    };
    Ok(CommitBackup {
        origin: None,
        cluster,
        epoch: statement.epoch,
        lease: None,
        sequence: statement.sequence,
        parent_manifest: head.manifest,
        taken: statement.taken,
        content: CommitContent::Unchanged {
            signature: state_dir.signing_key().sign_statement(&statement),
        },
        source_statuses: head.source_statuses.clone(),
        items: head.items,
        logical_bytes: head.logical_bytes,
    })
}
