//! Forced recovery: makes a surviving coordinator the only voter after quorum is permanently lost.
//!
//! The data directory is first examined read-only, so that an admin can decide. All changes are
//! then written to the stopped node's log in one atomic batch, so a crash leaves the node either
//! recovered or unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coordinator_core::{Command, RecordHolders, RecoverByForce, State, Voters, limits};
use proto::ApiError;
use proto::env::Env;
use proto_types::{BundleId, Code, LogIndex, LogTime, NodeId};
use storage::bundles::{BundleStore, FileBundleStore};
use storage::data_dir::{DataDir, DataDirIdentity};
use storage::disk::{Disk, ReadOnlyDisk, RealDisk};
use storage::log::LogOptions;
use storage::raft::log_store::{LogContents, RaftLogStore};
use storage::raft::types::LogId;
use storage::snapshots::SnapshotStore;
use storage::spawn::Driver;

use crate::errors::error_chain;
use crate::peers::Peers;
use crate::peers::feature_levels::FeatureLevelRange;
use crate::raft::{ReplayedState, replay, single_voter_entries};
use crate::server::{load_tls, startup_checks};
use crate::state::divergence;
use coordinator_config::{Config, Member};

/// Maximum number of holder update commands written with the recovery. Further updates are recorded
/// once the node runs.
const HOLDERS_RECORDED_MAX: usize = 64;

/// The effects of a forced recovery, including the data that it would lose.
#[derive(Debug, Clone)]
pub struct ForcedRecoveryPlan {
    /// The node that would become the only voter.
    pub node: NodeId,
    /// This node's name and address in the membership.
    pub member: Member,
    /// The other members, which would be removed.
    pub others: BTreeMap<NodeId, Member>,
    /// The current voters.
    pub voters: Voters,
    /// Index of this node's last log entry.
    pub last_index: LogIndex,
    /// Term of that entry.
    pub last_term: u64,
    /// Highest index known to be committed. The recovery would commit all later entries.
    pub committed_index: LogIndex,
    /// Log time of the last entry.
    pub log_time: LogTime,
    /// Number of backups in the state.
    pub backups: u64,
    /// Number of required bundles that are neither on this node nor in the bucket.
    pub lost_bundles: u64,
    /// Number of backups that need a lost bundle.
    pub lost_backups: u64,
    /// Number of earlier forced recoveries of this fleet.
    pub recoveries: u64,
    /// Whether the node stopped because its history diverged from the leader's.
    pub has_diverged: bool,
}

impl ForcedRecoveryPlan {
    /// Returns whether this node is already the only voter, so that there is nothing to do.
    pub fn is_alone(&self) -> bool {
        self.voters.single_set() == Some(&BTreeSet::from([self.node])) && self.others.is_empty()
    }
}

/// A coordinator that responds although it was presumed lost.
#[derive(Debug, Clone)]
pub struct ResponsivePeer {
    /// Its node ID.
    pub node: NodeId,
    /// Index of its last log entry.
    pub last_index: u64,
    /// Its current term.
    pub term: u64,
}

fn refusal(code: Code, error: &dyn std::error::Error) -> ApiError {
    ApiError::new(
        code,
        format!(
            "{}. Forced recovery requires an intact data directory; use another coordinator's, or \
             export the backups in this one with `strongroom backup export --data-dir`",
            error_chain(error)
        ),
    )
    .with_flags_in(", or export the backups in this one with `strongroom backup export --data-dir`")
}

/// The contents of an intact data directory and the plan derived from them.
struct ExaminedDataDir {
    log: LogContents,
    last: LogId,
    plan: ForcedRecoveryPlan,
    state: State,
    held: BTreeSet<BundleId>,
}

fn examine_data_dir(
    config: &Config,
    data_dir: &DataDir,
    held: BTreeSet<BundleId>,
) -> Result<ExaminedDataDir, ApiError> {
    let this = config.node_id;
    let (snapshot, _) = SnapshotStore::inspect(data_dir).map_err(|e| refusal(e.code(), &e))?;
    let log = LogContents::read(data_dir).map_err(|e| refusal(e.code(), &e))?;
    let replayed = replay(snapshot.as_ref(), &log)?;
    let ReplayedState { state, last, committed, voters, mut members, has_gap, inline: _ } =
        replayed;
    if has_gap {
        return Err(ApiError::new(
            Code::Damaged,
            "cannot rebuild the coordinators' state from this directory: the oldest Raft log \
             entries were already deleted, and no intact Raft snapshot contains them. Use \
             another coordinator's data directory",
        ));
    }
    let (Some(last), Some(member)) = (last, members.remove(&this)) else {
        return Err(ApiError::new(
            Code::Conflict,
            format!(
                "nothing to recover: according to its data directory, coordinator {this} never \
                 joined the fleet"
            ),
        ));
    };
    if state.was_removed(this) {
        return Err(startup_checks::removed_error(this));
    }
    if state.fleet().is_none() {
        return Err(ApiError::new(
            Code::Conflict,
            "nothing to recover: the fleet was never initialized. To start over, empty the \
             data_dir of every coordinator, then start the coordinators again",
        ));
    }
    // A bundle in the bucket is not lost, even though it is not on this disk.
    let in_bucket = |id: &BundleId| state.bundle(id).is_some_and(|row| row.object.is_some());
    let is_lost = |id: &BundleId| !held.contains(id) && !in_bucket(id);
    let backups: Vec<_> = state.clusters().flat_map(|cluster| state.backups(&cluster.id)).collect();
    let lost_backups = backups.iter().filter(|p| p.needs.iter().any(is_lost)).count() as u64;
    let others = members.into_iter().filter(|(id, _)| !state.was_removed(*id)).collect();
    let plan = ForcedRecoveryPlan {
        node: this,
        member,
        others,
        voters,
        last_index: LogIndex::new(last.index),
        last_term: last.leader_id.term,
        committed_index: committed,
        log_time: state.log_time(),
        backups: backups.len() as u64,
        lost_bundles: state.bundles().filter(|(id, _)| is_lost(id)).count() as u64,
        lost_backups,
        recoveries: state.recovery_count(),
        has_diverged: divergence::recorded(data_dir)?.is_some(),
    };
    Ok(ExaminedDataDir { log, last, plan, state, held })
}

fn open_data_dir(config: &Config, disk: Arc<dyn Disk>) -> Result<DataDir, ApiError> {
    let identity = DataDirIdentity { fleet: config.fleet.id, node: config.node_id };
    DataDir::open(disk, &config.data_dir, identity)
        .map_err(|error| ApiError::new(error.code(), error_chain(&error)))
}

fn held(store: &FileBundleStore) -> Result<BTreeSet<BundleId>, ApiError> {
    let held = store.list().map_err(|error| refusal(error.code(), &error))?;
    Ok(held.into_iter().map(|bundle| bundle.id).collect())
}

async fn blocking<T: Send + 'static>(
    env: &Env,
    work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    let done = env.blocking("recover", work).await;
    done.map_err(|error| ApiError::new(Code::Internal, error.to_string()))?
}

/// Examines the node's data directory without modifying it, and returns the recovery plan.
///
/// Fails with `BUSY` while the coordinator runs. It also fails if the directory is damaged, belongs
/// to another node, or never joined the fleet.
#[proto::boxed]
pub async fn examine(config: &Config, env: &Env) -> Result<ForcedRecoveryPlan, ApiError> {
    let config = config.clone();
    blocking(env, move || {
        let data_dir = open_data_dir(&config, Arc::new(ReadOnlyDisk))?;
        let held = held(&FileBundleStore::open_read_only(&data_dir))?;
        Ok(examine_data_dir(&config, &data_dir, held)?.plan)
    })
    .await
}

/// Returns clients for the other coordinators in the config.
fn connect_peers(config: &Config, env: &Env) -> Result<Peers, ApiError> {
    let tls = load_tls(config)?;
    let connect = Duration::from_millis(config.raft.election_timeout_min_ms);
    let peers = Peers::new(env, config.fleet.id, config.node_id, &config.members, &tls, connect)?;
    peers.advertise_levels(FeatureLevelRange::up_to(config.upgrade.level_max()));
    Ok(peers)
}

/// Fails with `PERMISSION_DENIED` and instructions for rejoining if a peer reports that this
/// coordinator was removed from the fleet.
#[proto::boxed]
pub async fn require_member(config: &Config, env: &Env) -> Result<(), ApiError> {
    let answers = connect_peers(config, env)?.query_statuses().await;
    match answers.iter().any(|(_, answer)| answer.removed_caller) {
        true => Err(startup_checks::removed_error(config.node_id)),
        false => Ok(()),
    }
}

/// Contacts the coordinators from the config and the plan, and returns those that still respond.
#[proto::boxed]
pub async fn responsive_peers(
    config: &Config,
    env: &Env,
    plan: &ForcedRecoveryPlan,
) -> Result<Vec<ResponsivePeer>, ApiError> {
    let peers = connect_peers(config, env)?;
    peers.set_members(&plan.others);
    let answers = peers.query_statuses().await.into_iter();
    Ok(answers
        .map(|(node, answer)| ResponsivePeer {
            node,
            last_index: answer.last_log_index,
            term: answer.term,
        })
        .collect())
}

/// Returns whether this node and the responding ones form a quorum, which makes a forced recovery
/// unnecessary.
pub fn is_unneeded(plan: &ForcedRecoveryPlan, answering: &[ResponsivePeer]) -> bool {
    let mut responsive: BTreeSet<NodeId> = answering.iter().map(|other| other.node).collect();
    responsive.insert(plan.node);
    plan.voters.have_majority(&responsive)
}

/// Writes the recovery, after which the node starts as the fleet's only voter. Returns the index of
/// the recovery entry.
///
/// Fails if the directory is damaged or has changed since it was examined.
#[proto::boxed]
pub async fn force(
    config: &Config,
    env: &Env,
    expected: &ForcedRecoveryPlan,
) -> Result<LogIndex, ApiError> {
    let (config, expected) = (config.clone(), expected.clone());
    let now = env.clock.now();
    let opening = move || {
        let data_dir = open_data_dir(&config, Arc::new(RealDisk))?;
        // Open the storage as the coordinator does, so that anything it would reject is rejected
        // now.
        let store = RaftLogStore::open(&data_dir, LogOptions::default(), Driver::threads())
            .map_err(|error| refusal(error.code(), &error))?;
        SnapshotStore::open(&data_dir, store.bounds()).map_err(|e| refusal(e.code(), &e))?;
        let held = held(&FileBundleStore::open_read_only(&data_dir))?;
        let looked = examine_data_dir(&config, &data_dir, held)?;
        if looked.plan.last_index != expected.last_index {
            return Err(ApiError::new(
                Code::Conflict,
                "the data directory changed after it was examined; run the command again",
            ));
        }
        let plan = &looked.plan;
        let mut commands = holders(&looked);
        commands.push(Command::RecoverByForce(Box::new(RecoverByForce {
            node: plan.node,
            name: plan.member.name.clone(),
            address: plan.member.address.clone(),
            members: plan.others.keys().copied().chain([plan.node]).collect(),
            committed: plan.committed_index,
        })));
        let (node, last) = (plan.node, looked.last);
        let made = single_voter_entries(node, &plan.member, last, &looked.log, now, commands)?;
        // Clear the marker before writing the log. After a crash in between, the node repeats its
        // history check.
        storage::raft::history::clear_divergence(&data_dir).map_err(|error| {
            ApiError::new(
                Code::LocalIo,
                format!(
                    "cannot remove the DIVERGED file, which marks this coordinator's Raft log as \
                     diverged, from the data directory: {error}"
                ),
            )
        })?;
        Ok((store, made))
    };
    let (store, (vote, entries)) = blocking(env, opening).await?;
    let index = entries.last().map_or(0, |entry| entry.log_id.index);
    let failed = |error: &dyn std::error::Error| {
        ApiError::new(
            Code::LocalIo,
            format!(
                "cannot write the log ({}); the recovery may be incomplete, so run the command again",
                error_chain(error)
            ),
        )
    };
    store.append_atomically(vote, entries).await.map_err(|error| failed(&error))?;
    store.close().await.map_err(|error| failed(&error))?;
    Ok(LogIndex::new(index))
}

/// Returns the commands that align the state's holder records with the bundles on this disk.
fn holders(looked: &ExaminedDataDir) -> Vec<Command> {
    let this = looked.plan.node;
    let (mut present, mut absent) = (Vec::new(), Vec::new());
    for (id, row) in looked.state.bundles() {
        match (looked.held.contains(id), row.holders.contains(&this)) {
            (true, false) => present.push(*id),
            (false, true) => absent.push(*id),
            _ => {}
        }
    }
    let half = limits::RECORDED_HOLDERS_MAX / 2;
    let rounds = present.len().max(absent.len()).div_ceil(half).min(HOLDERS_RECORDED_MAX);
    let part = |ids: &[BundleId], round: usize| {
        ids.iter().skip(round * half).take(half).copied().collect::<Vec<_>>()
    };
    (0..rounds)
        .map(|round| {
            Command::RecordHolders(RecordHolders {
                node: this,
                present: part(&present, round),
                absent: part(&absent, round),
                location: looked.state.location().changed,
            })
        })
        .collect()
}
