//! The simulation's test oracle, which records the responses that clients received.
//!
//! An acknowledged backup must exist, decrypt, and equal the collected data, and reads must be
//! monotonic. Any violation ends the simulation.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use proto::v1;

use super::retention::AcknowledgedHold;
use crate::sim::host::trace::Trace;
use crate::sim::tasks::SimTasks;

/// A source's files by name.
pub type SimSourceFiles = BTreeMap<String, Vec<u8>>;

/// An acknowledged backup.
#[derive(Clone)]
pub struct AcknowledgedBackup {
    /// The manifest ID.
    pub manifest: Vec<u8>,
    /// The epoch of the agent that committed it.
    pub epoch: u64,
    /// The agent's time of the backup.
    pub taken_ms: u64,
    /// The source's contents at the time of the backup.
    pub files: Arc<SimSourceFiles>,
    /// Simulated time of the acknowledgement in milliseconds.
    pub at: u64,
}

#[derive(Default)]
struct ClusterObservations {
    acknowledged: BTreeMap<u64, AcknowledgedBackup>,
    /// The newest sequence number that a read has returned.
    seen: u64,
    reads: u64,
    /// Number of acknowledged backups from before a rollback.
    forgotten: u64,
}

#[derive(Default)]
struct OracleState {
    observations: BTreeMap<String, ClusterObservations>,
    failure: Option<String>,
    opened: u64,
    holds: Vec<AcknowledgedHold>,
    is_append_only: bool,
}

/// Record of all clients' acknowledged operations. Clones share their state.
#[derive(Clone)]
pub struct Oracle {
    inner: Arc<Mutex<OracleState>>,
    trace: Trace,
    pub tasks: SimTasks,
}

impl Oracle {
    pub fn new(trace: Trace) -> Self {
        Self { inner: Arc::default(), trace, tasks: SimTasks::default() }
    }

    fn lock(&self) -> MutexGuard<'_, OracleState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes agents only add files from now on, so that every backup depends on the bundles of the
    /// earlier ones.
    pub fn make_sources_append_only(&self) {
        self.lock().is_append_only = true;
    }

    /// Returns whether [`Oracle::make_sources_append_only`] was called.
    pub fn are_sources_append_only(&self) -> bool {
        self.lock().is_append_only
    }

    /// Reports a violation. All are logged, but only the first is kept as the failure.
    pub fn fail(&self, what: impl Display) {
        let what = what.to_string();
        self.trace.note(format!("FAILED {what}"));
        self.lock().failure.get_or_insert(what);
    }

    /// Returns the first violation, if any.
    pub fn failure(&self) -> Option<String> {
        self.lock().failure.clone()
    }

    /// Records a backup that was acknowledged to its agent.
    pub fn record_backup(&self, cluster: &str, backup: &v1::Point, files: Arc<SimSourceFiles>) {
        let at = self.trace.now();
        let mut inner = self.lock();
        let observed = inner.observations.entry(cluster.to_owned()).or_default();
        let new = AcknowledgedBackup {
            manifest: backup.manifest_id.to_vec(),
            epoch: backup.epoch,
            taken_ms: backup.taken_ms,
            files,
            at,
        };
        let twice = observed.acknowledged.insert(backup.sequence, new);
        drop(inner);
        if twice.is_some() {
            self.fail(format!("{cluster}@{} was acknowledged to two backups", backup.sequence));
        }
    }

    /// Forgets all acknowledged backups, because a rollback reuses their numbers.
    pub fn forget_backups(&self) {
        for observed in self.lock().observations.values_mut() {
            observed.forgotten += std::mem::take(&mut observed.acknowledged).len() as u64;
            observed.seen = 0;
        }
    }

    /// Returns the sequence number of a cluster's newest acknowledged backup, or 0 if there is
    /// none.
    pub fn newest(&self, cluster: &str) -> u64 {
        let inner = self.lock();
        let observed = inner.observations.get(cluster);
        observed.and_then(|observed| observed.acknowledged.keys().next_back().copied()).unwrap_or(0)
    }

    /// Returns the newest sequence number that any client has seen. A read that starts now must
    /// return at least this.
    pub fn floor(&self, cluster: &str) -> u64 {
        let newest = self.newest(cluster);
        self.lock().observations.get(cluster).map_or(0, |observed| observed.seen.max(newest))
    }

    /// Records and checks the newest backup that a linearizable read returned. `floor` is the
    /// result of [`Oracle::floor`] before the read.
    pub fn read(&self, cluster: &str, floor: u64, sequence: u64, manifest: &[u8]) {
        if sequence < floor {
            self.fail(format!(
                "invariant_r4: a read of {cluster} showed point {sequence}, and {floor} was known before it"
            ));
        }
        let mut inner = self.lock();
        let observed = inner.observations.entry(cluster.to_owned()).or_default();
        observed.seen = observed.seen.max(sequence);
        observed.reads += 1;
        let other =
            observed.acknowledged.get(&sequence).is_some_and(|known| known.manifest != manifest);
        drop(inner);
        if other {
            self.fail(format!("invariant_b3: {cluster}@{sequence} has another manifest now"));
        }
    }

    /// Returns all acknowledged backups of a cluster.
    pub fn backups(&self, cluster: &str) -> BTreeMap<u64, AcknowledgedBackup> {
        self.lock()
            .observations
            .get(cluster)
            .map(|observed| observed.acknowledged.clone())
            .unwrap_or_default()
    }

    /// Records a hold that was acknowledged to a user.
    pub fn record_hold(&self, hold: AcknowledgedHold) {
        self.lock().holds.push(hold);
    }

    /// Returns all acknowledged holds.
    pub fn holds(&self) -> Vec<AcknowledgedHold> {
        self.lock().holds.clone()
    }

    /// Counts a backup that was restored and compared.
    pub fn record_restore(&self) {
        self.lock().opened += 1;
    }

    /// Returns the numbers of acknowledged backups, reads, and backups that were restored and
    /// compared.
    pub fn totals(&self) -> (u64, u64, u64) {
        let inner = self.lock();
        let backups = inner
            .observations
            .values()
            .map(|observed| observed.acknowledged.len() as u64 + observed.forgotten)
            .sum();
        (backups, inner.observations.values().map(|observed| observed.reads).sum(), inner.opened)
    }
}
