//! Reports the state of a cluster's volumes, with counts, sizes and dates only (invariant K1).

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use backup::source::findings::raise;
use backup::source::{BackupListener, GuardError, GuardHost, ObservedBackup, SourceGuard};
use proto::env::BoxFuture;
use proto::v1;
use proto_types::{ByteCount, FindingKind, Sequence, count, lock};
use serde_json::Value;

use super::step::{ErasureDate, VolumeState};
use crate::finding_kinds::{
    VOLUME_BIN, VOLUME_GUARD_BYPASSED, VOLUME_GUARD_NOT_IN_FORCE, VOLUME_GUARD_STALLED,
    VOLUMES_RETAINED, VOLUMES_UNGUARDED,
};

pub(super) const WATCH_TASK: &str = "watch PVs";
pub(super) const PROBE_TASK: &str = "confirm that the volume guard's policy is in force";

/// The state that the guard's task shares with its findings.
pub(super) struct VolumeObservations {
    pub(super) is_enabled: bool,
    /// The PVs by UID, once they have been listed.
    pub(super) volumes: Mutex<Option<HashMap<String, VolumeState>>>,
    /// The tasks that keep failing, with the reasons.
    pub(super) obstacles: Mutex<BTreeMap<&'static str, &'static str>>,
    pub(super) is_probed: AtomicBool,
    /// Number of volumes that bypassed the guard, and have not been reported.
    pub(super) bypasses: AtomicU64,
}

impl VolumeObservations {
    pub(super) fn has_marks(&self) -> bool {
        lock(&self.volumes).iter().flat_map(HashMap::values).any(VolumeState::is_marked)
    }

    /// Records the result of a task. A failure without a reason is transient, and changes nothing.
    pub(super) fn record(&self, task: &'static str, result: Result<(), Option<&'static str>>) {
        if result.is_ok() {
            lock(&self.obstacles).remove(task);
        } else if let Err(Some(reason)) = result {
            let is_new = lock(&self.obstacles).insert(task, reason) != Some(reason);
            if is_new && (self.is_enabled || self.has_marks()) {
                tracing::warn!(task, reason, "the volume guard cannot complete a task");
            }
        }
    }

    fn findings(&self, source: &str) -> Vec<v1::Finding> {
        let mut found = Vec::new();
        let is_needed = self.is_enabled || self.has_marks();
        for (task, reason) in lock(&self.obstacles).iter().filter(|_| is_needed) {
            let is_vital = self.is_enabled && [WATCH_TASK, PROBE_TASK].contains(task);
            let kind = if is_vital { &VOLUME_GUARD_NOT_IN_FORCE } else { &VOLUME_GUARD_STALLED };
            found.push(raise(kind, source, format!("the agent cannot {task}: {reason}")));
        }
        let volumes = lock(&self.volumes);
        let all = || volumes.iter().flat_map(HashMap::values);
        let total = |is_counted: fn(&VolumeState) -> bool| {
            let sizes = Vec::from_iter(all().filter(|it| is_counted(it)).map(|it| it.bytes));
            let bytes = ByteCount::new(sizes.iter().copied().fold(0, u64::saturating_add));
            let number = sizes.len() as u64;
            (number > 0).then(|| format!("{} ({bytes})", count(number, "volume")))
        };
        if let Some(total) = total(VolumeState::is_in_bin) {
            let dates = all().filter(|it| it.is_in_bin()).map(|it| match it.date {
                ErasureDate::At(date) => Some(date),
                _ => None,
            });
            let (dates, mut message) = (Vec::from_iter(dates), format!("the bin holds {total}"));
            if let Some(next) = dates.iter().flatten().min() {
                message += &format!("; the next erasure is due at {next:.0}");
            }
            if dates.contains(&None) {
                message += "; volumes without a valid date are never erased";
            }
            found.push(raise(&VOLUME_BIN, source, message));
        }
        if let Some(total) = total(VolumeState::is_left_retained) {
            let message = format!("a restore left {total} at the reclaim policy Retain");
            found.push(raise(&VOLUMES_RETAINED, source, message));
        }
        if let Some(total) = total(VolumeState::needs_guard).filter(|_| !self.is_enabled) {
            let message = format!("the volume guard is off, so deleting PVCs can erase {total}");
            found.push(raise(&VOLUMES_UNGUARDED, source, message));
        }
        found
    }
}

impl BackupListener for VolumeObservations {
    fn on_backup(&self, _: &ObservedBackup) {}
}

/// Passes the findings about one source's volumes to the agent.
pub(super) struct VolumeFindings {
    pub(super) source: String,
    pub(super) observed: Arc<VolumeObservations>,
}

impl SourceGuard for VolumeFindings {
    fn label(&self) -> String {
        self.source.clone()
    }

    fn listener(&self) -> Arc<dyn BackupListener> {
        self.observed.clone()
    }

    fn current_findings(&mut self, _: u64) -> Vec<v1::Finding> {
        self.observed.findings(&self.source)
    }

    fn kinds(&self) -> &'static [&'static FindingKind] {
        &[
            &VOLUME_GUARD_NOT_IN_FORCE,
            &VOLUME_GUARD_STALLED,
            &VOLUME_BIN,
            &VOLUMES_RETAINED,
            &VOLUMES_UNGUARDED,
        ]
    }

    fn is_unsure(&self, _: u64, kind: &str) -> bool {
        if kind == VOLUME_GUARD_NOT_IN_FORCE.name {
            return !self.observed.is_probed.load(Relaxed);
        }
        lock(&self.observed.volumes).is_none()
    }

    fn backups_to_hold(&self) -> Vec<(Sequence, u64)> {
        Vec::new()
    }

    fn persistent_state(&self) -> Value {
        Value::Null
    }

    fn act<'a>(
        &'a mut self,
        host: &'a Arc<dyn GuardHost>,
    ) -> BoxFuture<'a, Result<(), GuardError>> {
        Box::pin(async move {
            let number = self.observed.bypasses.load(Relaxed);
            if number > 0 {
                let volumes = count(number, "guarded volume");
                let message = format!("Kubernetes released {volumes} for erasure without a delay");
                let finding = raise(&VOLUME_GUARD_BYPASSED, self.label(), message);
                if host.raise(finding).await.is_ok() {
                    self.observed.bypasses.fetch_sub(number, Relaxed);
                }
            }
            Ok(())
        })
    }
}
