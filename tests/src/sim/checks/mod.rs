//! Invariant checks for the simulation (`docs/ARCHITECTURE.md`), one function per invariant. They
//! run on every state that a coordinator applies, or on the disk contents after a step.

pub mod oracle;
pub mod retention;
pub mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use coordinator::AppliedStateObserver;
use coordinator_core::{BackupRow, State, Voters};
use proto_types::{BundleId, ClusterId, LogIndex, NodeId, Sequence};
use storage_testing::disk::SimDisk;

use super::checks::oracle::Oracle;
use super::checks::retention::{
    RetentionPolicy, invariant_b2_held_backups_stay, invariant_b2_pruning_is_allowed,
};
use super::faults::rollback;
use super::net::HostId;
use super::objects::FaultyObjectStore;
use super::tasks;

/// Number of states kept for comparison with those that lagging coordinators apply.
const STATES_KEPT: usize = 3000;

/// A state that a coordinator has applied.
#[derive(Clone)]
pub struct SimAppliedState {
    pub state: State,
    /// Index of the last applied entry.
    pub index: LogIndex,
    /// The voters at that index.
    pub voters: Voters,
}

#[derive(Default)]
struct InvariantCheckerState {
    by_index: BTreeMap<LogIndex, (NodeId, State)>,
    newest: Option<SimAppliedState>,
    by_node: BTreeMap<NodeId, SimAppliedState>,
    /// Backups as first committed. Only their wrapped keys may be replaced later.
    backups: BTreeMap<(ClusterId, Sequence), BackupRow>,
    /// The highest log time so far. Holds that ended before it may have expired.
    latest_time_ms: u64,
    checked: u64,
    pruned: u64,
    /// The nodes that were not rolled back. Set once a majority is rolled back.
    intact: Option<BTreeSet<NodeId>>,
}

/// Checks every applied state. Clones share their state.
#[derive(Clone)]
pub struct InvariantChecker {
    inner: Arc<Mutex<InvariantCheckerState>>,
    oracle: Oracle,
    policy: Option<RetentionPolicy>,
}

impl InvariantChecker {
    pub fn new(oracle: Oracle, policy: Option<RetentionPolicy>) -> Self {
        Self { inner: Arc::default(), oracle, policy }
    }

    fn lock(&self) -> MutexGuard<'_, InvariantCheckerState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the newest state that any coordinator has applied.
    pub fn newest(&self) -> Option<SimAppliedState> {
        self.lock().newest.clone()
    }

    /// Returns the last state that a coordinator has applied since it started.
    pub fn applied_by(&self, node: NodeId) -> Option<SimAppliedState> {
        self.lock().by_node.get(&node).cloned()
    }

    /// Forgets the applied state of a process that has exited.
    pub fn forget_node(&self, node: NodeId) {
        self.lock().by_node.remove(&node);
    }

    /// Returns the number of states checked.
    pub fn count(&self) -> u64 {
        self.lock().checked
    }

    /// Returns the number of pruned backups.
    pub fn pruned(&self) -> u64 {
        self.lock().pruned
    }

    /// Returns whether a backup was in an applied state and is gone from the newest one.
    pub fn was_pruned(&self, cluster: &str, sequence: u64) -> bool {
        let inner = self.lock();
        let Some(SimAppliedState { state, .. }) = &inner.newest else { return false };
        state.cluster_named(cluster).is_some_and(|row| {
            let sequence = Sequence::new(sequence);
            inner.backups.contains_key(&(row.id, sequence))
                && state.backup(&row.id, sequence).is_none()
        })
    }

    /// Allows a second history on all nodes except `intact`. From now on, the only check is that each
    /// node stays in its own history.
    pub fn allow_fork(&self, intact: &[HostId]) {
        self.lock().intact = Some(intact.iter().map(|id| NodeId::new((*id).into())).collect());
    }

    /// Returns whether a second history is allowed.
    pub fn is_forked(&self) -> bool {
        self.lock().intact.is_some()
    }

    /// Returns the callback that checks each state that a coordinator applies.
    pub fn witness(&self, node: NodeId) -> AppliedStateObserver {
        let checks = self.clone();
        Arc::new(move |state, index, voters| checks.check_state(node, state, index, voters))
    }

    fn check_state(&self, node: NodeId, state: &State, index: LogIndex, voters: &Voters) {
        let mut problems = Vec::new();
        let mut inner = self.lock();
        inner.checked += 1;
        let applied = SimAppliedState { state: state.clone(), index, voters: voters.clone() };
        if let Some(intact) = &inner.intact {
            let own = if intact.contains(&node) { rollback::ORIGINAL } else { rollback::SECOND };
            if let Some(other) = rollback::markers(state).find(|marker| *marker != own) {
                self.oracle.fail(format!("invariant_r5: node {node} of {own} applied {other}"));
            }
            inner.by_node.insert(node, applied);
            return;
        }
        if let Some(before) = inner.by_node.insert(node, applied.clone()) {
            problems.extend(invariant_t1_log_time_never_goes_back(&before, &applied));
            problems.extend(invariant_e1_epochs_only_grow(&before, &applied));
        }
        match inner.by_index.get(&index) {
            Some((other, known)) => {
                problems
                    .extend(invariant_r1_same_log_same_state(node, *other, index, state, known));
            }
            None => {
                inner.by_index.insert(index, (node, state.clone()));
                if inner.by_index.len() > STATES_KEPT {
                    inner.by_index.pop_first();
                }
            }
        }
        if inner.newest.as_ref().is_none_or(|newest| newest.index < index) {
            problems.extend(invariant_b3_backups_never_change(&mut inner.backups, state));
            problems.extend(invariant_b4_a_backup_has_its_keys(state));
            problems.extend(invariant_k3_backups_name_their_predecessor(&inner.backups, state));
            inner.latest_time_ms = inner.latest_time_ms.max(state.log_time().as_millis());
            let mut holds = self.oracle.holds();
            holds.retain(|hold| hold.until_ms > inner.latest_time_ms);
            problems.extend(invariant_b2_held_backups_stay(&holds, state));
            if let Some(before) = &inner.newest {
                problems.extend(tasks::check_runs(&inner.backups, &before.state, state));
                match invariant_b2_pruning_is_allowed(self.policy, &before.state, state) {
                    Ok(pruned) => inner.pruned += pruned,
                    Err(problem) => problems.push(problem),
                }
            }
            inner.newest = Some(applied);
        }
        drop(inner);
        problems.into_iter().for_each(|problem| self.oracle.fail(problem));
    }
}

fn invariant_r1_same_log_same_state(
    node: NodeId,
    other: NodeId,
    index: LogIndex,
    state: &State,
    known: &State,
) -> Option<String> {
    (state != known).then(|| {
        format!("invariant_r1: after entry {index} node {node} has another state than node {other}")
    })
}

fn invariant_t1_log_time_never_goes_back(
    before: &SimAppliedState,
    now: &SimAppliedState,
) -> Option<String> {
    let (was, is) = (before.state.log_time(), now.state.log_time());
    // Only a confirmation sets it back, when the clocks have jumped or are far behind it.
    let is_ahead = before.state.time_is_frozen() || was.millis_since(is) > 5 * 60_000;
    let is_confirmed = is_ahead && before.state.audit().head() != now.state.audit().head();
    (is < was && !is_confirmed)
        .then(|| format!("invariant_t1: log time went from {was:?} to {is:?}"))
}

fn invariant_e1_epochs_only_grow(
    before: &SimAppliedState,
    now: &SimAppliedState,
) -> Option<String> {
    before.state.clusters().find_map(|was| {
        let is = now.state.cluster(&was.id)?;
        let backup = now.state.newest_backup(&was.id);
        let committed_by_older = backup.is_some_and(|backup| {
            backup.epoch < was.epoch && before.state.backup(&was.id, backup.sequence).is_none()
        });
        (is.epoch < was.epoch || committed_by_older).then(|| {
            format!("invariant_e1: an epoch of {} before {} did something", was.name, was.epoch)
        })
    })
}

fn invariant_b3_backups_never_change(
    known: &mut BTreeMap<(ClusterId, Sequence), BackupRow>,
    state: &State,
) -> Option<String> {
    for cluster in state.clusters() {
        // Check only the newest backups. Older ones were checked when they were new.
        for backup in state.backups(&cluster.id).rev().take(8) {
            let place = (backup.cluster, backup.sequence);
            let Some(was) = known.get(&place) else {
                known.insert(place, backup.clone());
                continue;
            };
            let but_for_wraps =
                BackupRow { wraps: was.wraps, needs: was.needs.clone(), ..backup.clone() };
            // A commit time may be corrected if it was far from the agent's time.
            let was_wrong = was.committed.as_millis().abs_diff(was.taken.as_millis()) > 60_000;
            let committed = if was_wrong { was.committed } else { backup.committed };
            let but_for_wraps = BackupRow { committed, ..but_for_wraps };
            if but_for_wraps != *was {
                return Some(format!("invariant_b3: {}@{} changed", cluster.name, backup.sequence));
            }
        }
    }
    None
}

fn invariant_b4_a_backup_has_its_keys(state: &State) -> Option<String> {
    state.clusters().find_map(|cluster| {
        let backup = state.newest_backup(&cluster.id)?;
        let keys = state.bundle(&backup.key_bundle);
        let held = keys.map(|row| &row.facts.dek_ids[..]).unwrap_or_default();
        let is_open = |(_, row): (&BundleId, &coordinator_core::BundleRow)| {
            row.facts.dek_ids.iter().all(|id| held.contains(id))
        };
        let is_whole = keys.is_some()
            && backup.needs.contains(&backup.wraps)
            && backup.needs.contains(&backup.manifest)
            && backup.needs.iter().all(|id| state.bundle(id).is_some())
            && state.bundles_of(backup).all(is_open);
        (!is_whole)
            .then(|| format!("invariant_b4: {}@{} lacks a key", cluster.name, backup.sequence))
    })
}

fn invariant_k3_backups_name_their_predecessor(
    known: &BTreeMap<(ClusterId, Sequence), BackupRow>,
    state: &State,
) -> Option<String> {
    state.clusters().find_map(|cluster| {
        let backup = state.newest_backup(&cluster.id)?;
        // The predecessor may be pruned.
        let mut older = known.range((cluster.id, Sequence::new(0))..(cluster.id, backup.sequence));
        let parent = older.next_back().map_or(Sequence::new(0), |(_, before)| before.sequence);
        (backup.parent != parent || cluster.head.sequence != backup.sequence).then(|| {
            format!("invariant_k3: {}@{} does not follow {parent}", cluster.name, backup.sequence)
        })
    })
}

/// Returns the path of a bundle on a coordinator's disk.
pub fn bundle_path(id: BundleId) -> std::path::PathBuf {
    let name = id.to_string();
    ["/data/bundles", &name[..2], &name[2..4], &name].iter().collect()
}

/// Checks that every bundle that a backup needs is intact on a quorum of the voters' disks, or in
/// the bucket. `excused` lists the copies that the simulation has damaged.
///
/// This also detects violations of B2, where a bundle is deleted while still needed.
pub fn invariant_b1_needed_bundles_are_on_a_majority(
    applied: &SimAppliedState,
    disks: &BTreeMap<NodeId, SimDisk>,
    objects: Option<&FaultyObjectStore>,
    excused: &BTreeSet<(NodeId, BundleId)>,
) -> Option<String> {
    let voters = applied.voters.single_set()?;
    applied.state.bundles().find_map(|(id, row)| {
        if row.backups == 0 || row.in_log {
            return None;
        }
        if let Some(is_whole) = objects.and_then(|objects| objects.holds(id, row)) {
            return (!is_whole).then(|| {
                format!("invariant_b1: the bucket lacks {}, which a point needs", id.short())
            });
        }
        let path = bundle_path(*id);
        let has = |node: &&NodeId| {
            excused.contains(&(**node, *id))
                || disks.get(node).is_some_and(|disk| {
                    disk.content(&path).is_ok_and(|content| BundleId::of(&content) == *id)
                })
        };
        let count = voters.iter().filter(has).count();
        // Compute the quorum here, because the product's own computation may be wrong.
        (count <= voters.len() / 2).then(|| {
            format!(
                "invariant_b1: bundle {} is on {count} of {} voters, and {} points need it",
                id.short(),
                voters.len(),
                row.backups
            )
        })
    })
}

/// Checks that no file on a coordinator contains plaintext.
pub fn invariant_k1_no_coordinator_has_plaintext(node: NodeId, disk: &SimDisk) -> Option<String> {
    let mark = super::workload::PLAINTEXT_MARKER.as_bytes();
    disk.files().into_iter().find_map(|path| {
        let content = disk.content(&path).ok()?;
        let exists = memchr::memmem::find(&content, mark).is_some();
        exists.then(|| format!("invariant_k1: {} of node {node} is in clear", path.display()))
    })
}

/// Checks that no object in the bucket contains plaintext.
pub fn invariant_k1_no_object_has_plaintext(objects: &FaultyObjectStore) -> Option<String> {
    let found = objects.find(super::workload::PLAINTEXT_MARKER.as_bytes())?;
    Some(format!("invariant_k1: the object {found} is in clear"))
}
