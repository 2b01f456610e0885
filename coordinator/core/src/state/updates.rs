//! Computes watch events for clusters, backups, findings, holds and tasks.
//!
//! Events come from comparing the rows before and after a log entry, so command handlers do not
//! have to emit them.

use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use proto_types::{ClusterId, LeaseId, LogIndex, Sequence};

use super::State;
use super::bucket::BundleCounts;
use crate::model::{
    BackupRow, Cluster, Finding, FindingKey, FindingScope, Hold, HoldKey, PrincipalId,
    PrincipalRow, TaskKind, TaskRun,
};

/// One change to the watched rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateUpdate {
    /// The affected cluster, or `None` for the fleet or a node. For a deleted cluster, this is its
    /// last row.
    pub cluster: Option<Arc<Cluster>>,
    pub what: StateUpdateKind,
}

/// The change in an [`StateUpdate`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StateUpdateKind {
    /// The cluster is new, or changed in more than its head.
    Cluster {
        /// The previous row.
        before: Option<Arc<Cluster>>,
        /// Whether the cluster's agent certificates are revoked.
        is_revoked: bool,
    },
    /// The cluster and all of its data were deleted.
    ClusterDeleted,
    /// A backup was committed. The counts are those at the commit.
    Backup(Arc<BackupRow>, BundleCounts),
    /// Backups were pruned, oldest first.
    BackupsRemoved(Vec<Sequence>),
    /// A finding was opened or changed.
    Finding(FindingKey, Arc<Finding>),
    /// A finding was cleared.
    FindingCleared(FindingKey, Arc<Finding>),
    /// A hold was created or extended.
    Hold(Sequence, Hold),
    /// A hold was released before it expired.
    HoldReleased(Sequence, Hold),
    /// The cluster's run of a task was created, or changed its state.
    TaskRun(LogIndex, TaskKind, TaskRun),
}

/// Identifies a log history, because the same index can refer to different entries in different
/// histories.
///
/// A snapshot restore starts a new log, and a forced recovery may lose the end of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogHistoryId {
    restore: Option<LeaseId>,
    recoveries: u64,
}

impl LogHistoryId {
    /// Returns the ID as a nonzero number.
    pub fn get(self) -> u64 {
        // Use the random tail of the ID, not its timestamp prefix. The result is small enough for
        // every JSON parser.
        let drawn = |id: LeaseId| id.as_bytes()[10..].iter().fold(0, |n, b| n << 8 | u64::from(*b));
        1 + self.restore.map_or(0, drawn) + self.recoveries
    }
}

/// A snapshot of the watched rows, which shares its structure with the state.
#[derive(Debug, Clone)]
pub struct WatchSnapshot {
    log: LogHistoryId,
    clusters: OrdMap<ClusterId, Arc<Cluster>>,
    backups: OrdMap<(ClusterId, Sequence), Arc<BackupRow>>,
    findings: OrdMap<FindingKey, Arc<Finding>>,
    holds: OrdMap<HoldKey, Hold>,
    runs: OrdMap<(ClusterId, LogIndex), TaskRun>,
    principals: OrdMap<PrincipalId, Arc<PrincipalRow>>,
}

impl State {
    /// Returns the ID of the log history that produced this state.
    pub fn log_id(&self) -> LogHistoryId {
        let restore = self.fleet().and_then(|fleet| fleet.restored_from);
        LogHistoryId { restore, recoveries: self.recoveries.len() as u64 }
    }

    /// Returns the baseline for [`WatchSnapshot::updates`].
    pub fn watch_snapshot(&self) -> WatchSnapshot {
        WatchSnapshot {
            log: self.log_id(),
            clusters: self.clusters.clone(),
            backups: self.backups.clone(),
            findings: self.findings.clone(),
            holds: self.holds.clone(),
            runs: self.tasks.runs.clone(),
            principals: self.principals.clone(),
        }
    }
}

fn is_revoked(principals: &OrdMap<PrincipalId, Arc<PrincipalRow>>, cluster: ClusterId) -> bool {
    principals.get(&PrincipalId::Agent(cluster)).is_some_and(|row| row.is_revoked())
}

impl WatchSnapshot {
    /// Returns the changes between this snapshot and `now`, cluster changes first. The cost depends
    /// on the size of the difference, not of the state.
    ///
    /// Returns `None` if the log history differs, in which case the snapshot is not a valid
    /// baseline.
    pub fn updates(&self, now: &State) -> Option<Vec<StateUpdate>> {
        if self.log != now.log_id() {
            return None;
        }
        let mut updates = self.cluster_updates(now);
        // Omit the events of a deleted cluster's backups, holds and findings.
        let of = |(cluster, what): (Option<ClusterId>, StateUpdateKind)| match cluster {
            Some(id) => Some(StateUpdate { cluster: Some(now.clusters.get(&id)?.clone()), what }),
            None => Some(StateUpdate { cluster: None, what }),
        };
        let rest = self.backup_updates(now).into_iter().chain(self.hold_updates(now));
        let rest = rest.chain(self.run_updates(now));
        let rest =
            rest.map(|(cluster, what)| (Some(cluster), what)).chain(self.finding_updates(now));
        updates.extend(rest.filter_map(of));
        Some(updates)
    }

    /// Returns the rows of the backups that `updates` reports as pruned since this snapshot.
    pub fn pruned_backups(&self, updates: &[StateUpdate]) -> Vec<&BackupRow> {
        let mut pruned = Vec::new();
        for StateUpdate { cluster, what } in updates {
            if let (Some(cluster), StateUpdateKind::BackupsRemoved(sequences)) = (cluster, what) {
                let rows = sequences.iter().filter_map(|n| self.backups.get(&(cluster.id, *n)));
                pruned.extend(rows.map(|row| &**row));
            }
        }
        pruned
    }

    fn cluster_updates(&self, now: &State) -> Vec<StateUpdate> {
        let rows = self.clusters.diff(&now.clusters).map(|item| *key_of(&item));
        let agents = self.principals.diff(&now.principals).filter_map(|item| match key_of(&item) {
            PrincipalId::Agent(cluster) => Some(*cluster),
            PrincipalId::Coordinator(_) | PrincipalId::User(_) => None,
        });
        let mut ids: Vec<ClusterId> = rows.chain(agents).collect();
        ids.sort_unstable();
        ids.dedup();
        let update = |id: ClusterId| {
            let before = self.clusters.get(&id);
            let Some(row) = now.clusters.get(&id) else {
                let cluster = Some(before?.clone());
                return Some(StateUpdate { cluster, what: StateUpdateKind::ClusterDeleted });
            };
            let revoked = is_revoked(&now.principals, id);
            let is_same = before.is_some_and(|before| equal_except_head(before, row))
                && is_revoked(&self.principals, id) == revoked;
            (!is_same).then(|| StateUpdate {
                cluster: Some(row.clone()),
                what: StateUpdateKind::Cluster { before: before.cloned(), is_revoked: revoked },
            })
        };
        ids.into_iter().filter_map(update).collect()
    }

    fn backup_updates(&self, now: &State) -> Vec<(ClusterId, StateUpdateKind)> {
        let mut found = Vec::new();
        for item in self.backups.diff(&now.backups) {
            match (item, found.last_mut()) {
                (DiffItem::Add((cluster, _), row), _) => {
                    let counts = now.bundle_counts(row);
                    found.push((*cluster, StateUpdateKind::Backup(row.clone(), counts)));
                }
                (
                    DiffItem::Remove((cluster, sequence), _),
                    Some((last, StateUpdateKind::BackupsRemoved(sequences))),
                ) if last == cluster => sequences.push(*sequence),
                (DiffItem::Remove((cluster, sequence), _), _) => {
                    found.push((*cluster, StateUpdateKind::BackupsRemoved(vec![*sequence])));
                }
                // Replacing the wrapped keys, or listing the same bundles differently, does not
                // change the backup (B3).
                (DiffItem::Update { .. }, _) => {}
            }
        }
        found
    }

    fn hold_updates<'a>(
        &'a self,
        now: &'a State,
    ) -> impl Iterator<Item = (ClusterId, StateUpdateKind)> + 'a {
        self.holds.diff(&now.holds).filter_map(|item| match item {
            DiffItem::Add(key, hold) | DiffItem::Update { new: (key, hold), .. } => {
                Some((key.0, StateUpdateKind::Hold(key.1, hold.clone())))
            }
            DiffItem::Remove(key, hold) => (hold.until > now.time)
                .then(|| (key.0, StateUpdateKind::HoldReleased(key.1, hold.clone()))),
        })
    }

    fn run_updates<'a>(
        &'a self,
        now: &'a State,
    ) -> impl Iterator<Item = (ClusterId, StateUpdateKind)> + 'a {
        self.runs.diff(&now.tasks.runs).filter_map(|item| match item {
            DiffItem::Update { old: (_, old), new: (_, new) } if old.state == new.state => None,
            DiffItem::Add(key, run) | DiffItem::Update { new: (key, run), .. } => {
                Some((key.0, StateUpdateKind::TaskRun(key.1, now.task(key.1)?.kind, run.clone())))
            }
            DiffItem::Remove(..) => None,
        })
    }

    fn finding_updates<'a>(
        &'a self,
        now: &'a State,
    ) -> impl Iterator<Item = (Option<ClusterId>, StateUpdateKind)> + 'a {
        self.findings.diff(&now.findings).filter_map(|item| {
            let cluster = match key_of(&item).scope {
                _ if !now.is_listed(key_of(&item)) => return None,
                FindingScope::Cluster(cluster) => Some(cluster),
                FindingScope::Fleet | FindingScope::Node(_) => None,
            };
            let what = match item {
                DiffItem::Update { old: (_, old), new: (_, new) } if has_same_content(old, new) => {
                    return None;
                }
                DiffItem::Add(key, row) | DiffItem::Update { new: (key, row), .. } => {
                    StateUpdateKind::Finding(key.clone(), row.clone())
                }
                DiffItem::Remove(key, row) => {
                    StateUpdateKind::FindingCleared(key.clone(), row.clone())
                }
            };
            Some((cluster, what))
        })
    }
}

const fn key_of<'a, K, V>(item: &DiffItem<'a, 'a, K, V>) -> &'a K {
    match *item {
        DiffItem::Add(key, _)
        | DiffItem::Remove(key, _)
        | DiffItem::Update { new: (key, _), .. } => key,
    }
}

fn equal_except_head(one: &Cluster, other: &Cluster) -> bool {
    let Cluster {
        id: _,
        name,
        signing_key,
        labels,
        kube_system_uid,
        other_uids: _,
        registered: _,
        epoch,
        instance: _,
        head: _,
        lineage,
        sequence_floor: _,
        skipped: _,
        baseline: _,
        agent: _,
    } = one;
    (name, signing_key, labels) == (&other.name, &other.signing_key, &other.labels)
        && (kube_system_uid, epoch, lineage)
            == (&other.kube_system_uid, &other.epoch, &other.lineage)
}

fn has_same_content(one: &Finding, other: &Finding) -> bool {
    (one.severity, one.since, &one.message, &one.remedy)
        == (other.severity, other.since, &other.message, &other.remedy)
        && (&one.held, &one.loss) == (&other.held, &other.loss)
}
