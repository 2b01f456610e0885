//! Computes watch events for clusters, backups, findings and holds.
//!
//! Events come from comparing the rows before and after a log entry, so command handlers do not
//! have to emit them.

use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use proto_types::{ClusterId, LeaseId, Sequence};

use crate::enrolment::{PartyId, PartyRow};
use crate::holds::Hold;
use crate::rows::{Cluster, Finding, FindingKey, PointRow, Scope};
use crate::state::State;

/// One change to the watched rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Update {
    /// The affected cluster, or `None` for the fleet or a node. For a deleted cluster, this is its
    /// last row.
    pub cluster: Option<Arc<Cluster>>,
    pub what: Happened,
}

/// The change in an [`Update`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Happened {
    /// The cluster is new, or changed in more than its head.
    Cluster {
        /// The previous row.
        before: Option<Arc<Cluster>>,
        /// Whether the cluster's agent certificates are revoked.
        is_revoked: bool,
    },
    /// The cluster and all of its data were deleted.
    ClusterDeleted,
    /// A backup was committed.
    Point(Arc<PointRow>),
    /// Backups were pruned, oldest first.
    PointsRemoved(Vec<Sequence>),
    /// A finding was opened or changed.
    Finding(FindingKey, Arc<Finding>),
    /// A finding was cleared.
    FindingCleared(FindingKey, Arc<Finding>),
    /// A hold was created or extended.
    Hold(Sequence, Hold),
}

/// Identifies a log history, because the same index can refer to different entries in different
/// histories.
///
/// A snapshot restore starts a new log, and a forced recovery may lose the end of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogId {
    restore: Option<LeaseId>,
    recoveries: u64,
}

impl LogId {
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
pub struct Watched {
    log: LogId,
    clusters: OrdMap<ClusterId, Arc<Cluster>>,
    points: OrdMap<(ClusterId, Sequence), Arc<PointRow>>,
    findings: OrdMap<FindingKey, Arc<Finding>>,
    holds: OrdMap<(ClusterId, Sequence), Hold>,
    parties: OrdMap<PartyId, Arc<PartyRow>>,
}

impl State {
    /// Returns the ID of the log history that produced this state.
    pub fn log_id(&self) -> LogId {
        let restore = self.fleet().and_then(|fleet| fleet.restored_from);
        LogId { restore, recoveries: self.recoveries.len() as u64 }
    }

    /// Returns the baseline for [`Watched::updates`].
    pub fn watched(&self) -> Watched {
        Watched {
            log: self.log_id(),
            clusters: self.clusters.clone(),
            points: self.points.clone(),
            findings: self.findings.clone(),
            holds: self.holds.clone(),
            parties: self.parties.clone(),
        }
    }
}

fn is_revoked(parties: &OrdMap<PartyId, Arc<PartyRow>>, cluster: ClusterId) -> bool {
    parties.get(&PartyId::Agent(cluster)).is_some_and(|row| row.is_revoked())
}

impl Watched {
    /// Returns the changes between this snapshot and `now`, cluster changes first. The cost depends
    /// on the size of the difference, not of the state.
    ///
    /// Returns `None` if the log history differs, in which case the snapshot is not a valid
    /// baseline.
    pub fn updates(&self, now: &State) -> Option<Vec<Update>> {
        if self.log != now.log_id() {
            return None;
        }
        let mut updates = self.of_clusters(now);
        // Omit the events of a deleted cluster's backups, holds and findings.
        let of = |(cluster, what): (Option<ClusterId>, Happened)| match cluster {
            Some(id) => Some(Update { cluster: Some(now.clusters.get(&id)?.clone()), what }),
            None => Some(Update { cluster: None, what }),
        };
        let rest = self.of_points(now).into_iter().chain(self.of_holds(now));
        let rest = rest.map(|(cluster, what)| (Some(cluster), what)).chain(self.of_findings(now));
        updates.extend(rest.filter_map(of));
        Some(updates)
    }

    fn of_clusters(&self, now: &State) -> Vec<Update> {
        let rows = self.clusters.diff(&now.clusters).map(|item| *key_of(&item));
        let agents = self.parties.diff(&now.parties).filter_map(|item| match key_of(&item) {
            PartyId::Agent(cluster) => Some(*cluster),
            PartyId::Coordinator(_) | PartyId::Operator(_) => None,
        });
        let mut ids: Vec<ClusterId> = rows.chain(agents).collect();
        ids.sort_unstable();
        ids.dedup();
        let update = |id: ClusterId| {
            let before = self.clusters.get(&id);
            let Some(row) = now.clusters.get(&id) else {
                let cluster = Some(before?.clone());
                return Some(Update { cluster, what: Happened::ClusterDeleted });
            };
            let revoked = is_revoked(&now.parties, id);
            let is_same = before.is_some_and(|before| differ_in_head_alone(before, row))
                && is_revoked(&self.parties, id) == revoked;
            (!is_same).then(|| Update {
                cluster: Some(row.clone()),
                what: Happened::Cluster { before: before.cloned(), is_revoked: revoked },
            })
        };
        ids.into_iter().filter_map(update).collect()
    }

    fn of_points(&self, now: &State) -> Vec<(ClusterId, Happened)> {
        let mut found = Vec::new();
        for item in self.points.diff(&now.points) {
            match (item, found.last_mut()) {
                (DiffItem::Add((cluster, _), row), _) => {
                    found.push((*cluster, Happened::Point(row.clone())));
                }
                (
                    DiffItem::Remove((cluster, sequence), _),
                    Some((last, Happened::PointsRemoved(sequences))),
                ) if last == cluster => sequences.push(*sequence),
                (DiffItem::Remove((cluster, sequence), _), _) => {
                    found.push((*cluster, Happened::PointsRemoved(vec![*sequence])));
                }
                // Replacing the wrapped keys, or listing the same bundles differently, does not
                // change the backup (B3).
                (DiffItem::Update { .. }, _) => {}
            }
        }
        found
    }

    fn of_holds<'a>(&'a self, now: &'a State) -> impl Iterator<Item = (ClusterId, Happened)> + 'a {
        self.holds.diff(&now.holds).filter_map(|item| match item {
            DiffItem::Add(key, hold) | DiffItem::Update { new: (key, hold), .. } => {
                Some((key.0, Happened::Hold(key.1, hold.clone())))
            }
            DiffItem::Remove(..) => None,
        })
    }

    fn of_findings<'a>(
        &'a self,
        now: &'a State,
    ) -> impl Iterator<Item = (Option<ClusterId>, Happened)> + 'a {
        self.findings.diff(&now.findings).filter_map(|item| {
            let cluster = match key_of(&item).scope {
                Scope::Cluster(cluster) => Some(cluster),
                Scope::Fleet | Scope::Node(_) => None,
            };
            let what = match item {
                DiffItem::Update { old: (_, old), new: (_, new) } if say_the_same(old, new) => {
                    return None;
                }
                DiffItem::Add(key, row) | DiffItem::Update { new: (key, row), .. } => {
                    Happened::Finding(key.clone(), row.clone())
                }
                DiffItem::Remove(key, row) => Happened::FindingCleared(key.clone(), row.clone()),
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

fn differ_in_head_alone(one: &Cluster, other: &Cluster) -> bool {
    let Cluster {
        id: _,
        name,
        signing_key,
        labels,
        kube_system_uid,
        registered: _,
        epoch,
        instance: _,
        head: _,
        lineage,
        sequence_floor: _,
        baseline: _,
        agent: _,
    } = one;
    (name, signing_key, labels) == (&other.name, &other.signing_key, &other.labels)
        && (kube_system_uid, epoch, lineage)
            == (&other.kube_system_uid, &other.epoch, &other.lineage)
}

fn say_the_same(one: &Finding, other: &Finding) -> bool {
    (one.severity, one.since, &one.message, &one.remedy)
        == (other.severity, other.since, &other.message, &other.remedy)
        && one.held == other.held
}
