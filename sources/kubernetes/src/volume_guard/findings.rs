//! Starts the guard's task, and reports on volumes with counts, sizes and dates only (invariant K1).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use backup::patterns::Patterns;
use backup::source::findings::raise;
use backup::source::{
    BackupListener, GuardContext, GuardError, GuardHost, ObservedBackup, SourceGuard, configs_of,
};
use proto::env::BoxFuture;
use proto::v1;
use proto_types::{ByteCount, FindingKind, Sequence, count, lock};
use serde_json::Value;

use super::state::VolumeFacts;
use super::step::VolumeGuardSettings;
use super::task::{ERASE, PROBE, PROTECT, VolumeTask};
use crate::config::KubernetesConfig;
use crate::finding_kinds::{
    VOLUME_BIN, VOLUME_GUARD_BYPASSED, VOLUME_GUARD_NOT_IN_FORCE as NOT_IN_FORCE,
    VOLUME_GUARD_STALLED as STALLED, VOLUMES_RETAINED, VOLUMES_UNGUARDED,
};

/// The uptime that an erasure needs. Tests set it with `STRONGROOM_TEST_ERASURE_UPTIME_SECONDS`.
const UPTIME_SECONDS: u64 = 3600;

/// Passes the findings about one source's volumes to the agent.
struct VolumeFindings {
    source: String,
    task: Arc<VolumeTask>,
}

/// Starts the task for a cluster's first source that enables the guard, or else for its first source.
pub(crate) fn start(
    config: &KubernetesConfig,
    agent: &GuardContext<'_>,
) -> Option<Box<dyn SourceGuard>> {
    let sources = configs_of::<KubernetesConfig>(agent.sources);
    let sources = sources.filter(|(_, it)| it.connection == config.connection);
    sources.min_by_key(|(_, it)| !it.volume_guard).filter(|(name, _)| *name == agent.source)?;
    let uptime = std::env::var("STRONGROOM_TEST_ERASURE_UPTIME_SECONDS").ok();
    let uptime = uptime.and_then(|it| it.parse::<u32>().ok()).map_or(UPTIME_SECONDS, u64::from);
    let task = Arc::new(VolumeTask {
        connection: config.connection.clone(),
        settings: VolumeGuardSettings {
            is_enabled: config.volume_guard,
            excluded_classes: config.volume_guard_exclude_classes.clone(),
            temporary_namespaces: Patterns::new(agent.temporary_namespaces).unwrap_or_default(),
        },
        clock: agent.env.clock.clone(),
        expires_from_ms: agent.env.clock.elapsed_millis() + uptime * 1000,
        volumes: Default::default(),
        claims: Default::default(),
        duties: Default::default(),
        bypasses: Default::default(),
    });
    let (running, host, stop) = (task.clone(), agent.host.clone(), agent.stop.clone());
    let run = async move {
        stop.run_until_cancelled(running.run(&*host)).await;
    };
    agent.env.spawn.task("guard volumes", Box::pin(run));
    Some(Box::new(VolumeFindings { source: agent.source.to_owned(), task }))
}

impl BackupListener for VolumeTask {
    fn on_backup(&self, _: &ObservedBackup) {}
}

impl SourceGuard for VolumeFindings {
    fn label(&self) -> String {
        self.source.clone()
    }

    fn listener(&self) -> Arc<dyn BackupListener> {
        self.task.clone()
    }

    fn current_findings(&mut self, _: u64) -> Vec<v1::Finding> {
        let (task, settings, mut found) = (&self.task, &self.task.settings, Vec::new());
        let mut add =
            |kind: &FindingKind, text: String| found.push(raise(kind, self.label(), text));
        let duties = lock(&task.duties).clone();
        for (duty, reason) in duties {
            let Some(reason) = reason.filter(|_| task.is_needed()) else { continue };
            let is_vital = settings.is_enabled && ![PROTECT, ERASE].contains(&duty);
            let kind = if is_vital { &NOT_IN_FORCE } else { &STALLED };
            add(kind, format!("the agent cannot {duty}: {reason}"));
        }
        let total = |is_counted: &dyn Fn(&VolumeFacts, bool) -> bool| {
            let sizes = task.pick(|it, has_claim| is_counted(it, has_claim).then_some(it.bytes));
            let bytes = ByteCount::new(sizes.iter().copied().fold(0, u64::saturating_add));
            (!sizes.is_empty())
                .then(|| format!("{} ({bytes})", count(sizes.len() as u64, "volume")))
        };
        if let Some(total) = total(&|it, has_claim| it.is_guarded() && !has_claim) {
            let next = task.pick(|it, _| it.date.filter(|_| it.is_guarded())).into_iter().min();
            let next = next.map(|it| format!("; the next erasure is due at {it:.0}"));
            add(&VOLUME_BIN, format!("the bin holds {total}{}", next.unwrap_or_default()));
        }
        if let Some(total) = total(&|it, _| it.is_left_retained() && it.phase == "Bound") {
            add(&VOLUMES_RETAINED, format!("a restore left {total} at the reclaim policy Retain"));
        }
        let exposed = total(&|it, _| it.needs_guard() && !settings.excludes(it));
        if let Some(total) = exposed.filter(|_| !settings.is_enabled) {
            let message = format!("the volume guard is off, so deleting PVCs can erase {total}");
            add(&VOLUMES_UNGUARDED, message);
        }
        found
    }

    fn kinds(&self) -> &'static [&'static FindingKind] {
        &[&NOT_IN_FORCE, &STALLED, &VOLUME_BIN, &VOLUMES_RETAINED, &VOLUMES_UNGUARDED]
    }

    fn is_unsure(&self, _: u64, kind: &str) -> bool {
        if kind == NOT_IN_FORCE.name {
            return self.task.settings.is_enabled && !lock(&self.task.duties).contains_key(PROBE);
        }
        lock(&self.task.volumes).is_none()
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
            let number = self.task.bypasses.load(Relaxed);
            let volumes = count(number, "guarded volume");
            let message = format!("Kubernetes released {volumes} for erasure without a delay");
            let finding = raise(&VOLUME_GUARD_BYPASSED, self.label(), message);
            if number > 0 && host.raise(finding).await.is_ok() {
                self.task.bypasses.fetch_sub(number, Relaxed);
            }
            Ok(())
        })
    }
}
