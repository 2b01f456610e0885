//! Runs the agent's steps. Watches show which PVs need one, and each is then decided from fresh reads.
//!
//! The task also runs while the guard is off, so that the volumes that still have marks expire.

use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use backup::patterns::Patterns;
use backup::source::{GuardContext, GuardHost, SourceGuard, configs_of};
use futures::future::join_all;
use jiff::Timestamp;
use proto_types::env::Clock;
use proto_types::lock;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::findings::{PROBE_TASK, VolumeFindings, VolumeObservations, WATCH_TASK};
use super::requests;
use super::step::{StepConditions, VolumeGuardSettings, VolumeState};
use crate::api::list::{ListEvent, ListSelector, Lister};
use crate::api::watch_request::{WatchUpdate, watch};
use crate::objects::json_fields::text;
use crate::{ApiFailure, KindName, KubeApi, KubeConnection, KubernetesConfig, ServedKind};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The time between probes of the policy, and before a retry.
const RETRY_DELAY: Duration = Duration::from_secs(15);
/// Without the guard, an agent need not have access to volumes.
const UNAUTHORIZED_DELAY: Duration = Duration::from_secs(600);
const CONCURRENT_STEPS: usize = 8;
/// The uptime that an erasure needs. Tests set it with `STRONGROOM_TEST_ERASURE_UPTIME_SECONDS`.
const UPTIME_SECONDS: u64 = 3600;

/// Whether a task succeeded. The error is the reason to report, unless the failure is transient.
type TaskResult = Result<(), Option<&'static str>>;

struct VolumeTask {
    connection: KubeConnection,
    settings: VolumeGuardSettings,
    host: Arc<dyn GuardHost>,
    clock: Arc<dyn Clock>,
    /// The monotonic time from which volumes may expire.
    expires_from_ms: u64,
    api: Mutex<Option<KubeApi>>,
    /// The UIDs of the PVCs, once they have been listed.
    claims: Mutex<Option<HashMap<String, ()>>>,
    observed: Arc<VolumeObservations>,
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
    let observed = Arc::new(VolumeObservations {
        is_enabled: config.volume_guard,
        volumes: Mutex::new(None),
        obstacles: Mutex::new(BTreeMap::new()),
        is_probed: AtomicBool::new(!config.volume_guard),
        bypasses: AtomicU64::new(0),
    });
    let task = VolumeTask {
        connection: config.connection.clone(),
        settings: VolumeGuardSettings {
            is_enabled: config.volume_guard,
            excluded_classes: config.volume_guard_exclude_classes.clone(),
            temporary_namespaces: Patterns::new(agent.temporary_namespaces).unwrap_or_default(),
        },
        host: agent.host.clone(),
        clock: agent.env.clock.clone(),
        expires_from_ms: agent.env.clock.elapsed_millis() + uptime * 1000,
        api: Mutex::new(None),
        claims: Mutex::new(None),
        observed: observed.clone(),
    };
    let stop = agent.stop.clone();
    let run = async move {
        stop.run_until_cancelled(task.run()).await;
    };
    agent.env.spawn.task("guard volumes", Box::pin(run));
    Some(Box::new(VolumeFindings { source: agent.source.to_owned(), observed }))
}

fn served(kind: &str, namespaced: bool) -> ServedKind {
    ServedKind {
        name: KindName::new("", kind),
        version: "v1".to_owned(),
        plural: format!("{}s", kind.to_lowercase()),
        namespaced,
        has_status: true,
        is_mixed: false,
        verbs: Vec::new(),
    }
}

/// Returns why a request will keep failing. The server's message may contain names (invariant K1).
fn reason(failure: ApiFailure) -> Option<&'static str> {
    match failure {
        ApiFailure::Forbidden { .. } => Some("it lacks an RBAC permission"),
        ApiFailure::Invalid(_) => Some("the API server rejects the request"),
        ApiFailure::Answer(_) => Some("the API server's response is invalid"),
        _ => None,
    }
}

impl VolumeTask {
    async fn run(&self) {
        let (volumes, claims) =
            (served("PersistentVolume", false), served("PersistentVolumeClaim", true));
        let read = |volume: &Value, before: Option<&VolumeState>| {
            let state = VolumeState::read(volume, &self.settings);
            // A user may set `Delete` on a volume that was released with `Retain`.
            let is_new = before.is_none_or(|it| !it.is_released());
            if self.settings.is_enabled && is_new && state.has_bypassed_guard() {
                self.observed.bypasses.fetch_add(1, Relaxed);
            }
            state
        };
        let watch_claims = async {
            while !self.settings.is_enabled && !self.observed.has_marks() {
                sleep(POLL_INTERVAL).await;
            }
            self.follow("watch PVCs", &claims, &self.claims, &|_, _| ()).await;
        };
        tokio::join!(
            self.follow(WATCH_TASK, &volumes, &self.observed.volumes, &read),
            watch_claims,
            self.probe(),
            // Erasures have their own loop, because only they wait for the coordinators.
            self.work("label or retain volumes", [&volumes, &claims], false),
            self.work("erase volumes", [&volumes, &claims], true),
        );
    }

    /// Keeps `cache` up to date. Its keys are UIDs, and `read` also gets an object's previous value.
    async fn follow<T: Send>(
        &self,
        task: &'static str,
        kind: &ServedKind,
        cache: &Mutex<Option<HashMap<String, T>>>,
        read: &(dyn Fn(&Value, Option<&T>) -> T + Sync),
    ) {
        loop {
            let Err(failure) = self.list_and_watch(task, kind, cache, read).await;
            let is_denied = matches!(failure, ApiFailure::Forbidden { .. } | ApiFailure::NotFound);
            self.observed.record(task, Err(reason(failure)));
            let is_optional = is_denied && !self.settings.is_enabled;
            sleep(if is_optional { UNAUTHORIZED_DELAY } else { RETRY_DELAY }).await;
        }
    }

    async fn list_and_watch<T: Send>(
        &self,
        task: &'static str,
        kind: &ServedKind,
        cache: &Mutex<Option<HashMap<String, T>>>,
        read: &(dyn Fn(&Value, Option<&T>) -> T + Sync),
    ) -> Result<Infallible, ApiFailure> {
        let api = KubeApi::connect_agent(&self.connection).await?;
        *lock(&self.api) = Some(api.clone());
        let uid = |object: &Value| text(&object["metadata"]["uid"]).to_owned();
        let entry = |object: &Value| {
            let (key, cache) = (uid(object), lock(cache));
            let value = read(object, cache.as_ref().and_then(|it| it.get(&key)));
            (key, value)
        };
        let (all, mut listed) = (ListSelector::default(), Vec::new());
        let list = Lister::new(&api, kind, all.clone()).all(|event| match event {
            ListEvent::Begin => listed.clear(),
            ListEvent::Object(object) => listed.push(entry(&object)),
        });
        let mut version = list.await?;
        *lock(cache) = Some(listed.into_iter().collect());
        loop {
            let update = |update| match update {
                WatchUpdate::Something => self.observed.record(task, Ok(())),
                WatchUpdate::Present(object) => {
                    let (key, value) = entry(&object);
                    lock(cache).get_or_insert_default().insert(key, value);
                }
                WatchUpdate::Gone(object) => {
                    lock(cache).get_or_insert_default().remove(&uid(&object));
                }
            };
            watch(&api, kind, &all, &mut version, update).await?;
        }
    }

    /// Keeps asking whether the policy is in force. That takes a volume.
    async fn probe(&self) {
        if !self.settings.is_enabled {
            return;
        }
        loop {
            let api = lock(&self.api).clone();
            let name = lock(&self.observed.volumes)
                .as_ref()
                .map(|all| all.values().next().map(|it| it.name.clone()));
            let result: TaskResult = match (&api, &name) {
                (Some(api), Some(Some(name))) => {
                    match requests::is_in_force(api, &json!({"metadata": {"name": name}})).await {
                        Ok(true) => Ok(()),
                        Ok(false) => Err(Some("the policy or its binding is missing or inactive")),
                        Err(failure) => Err(reason(failure)),
                    }
                }
                (_, Some(None)) => Ok(()),
                _ => Err(None),
            };
            self.observed.record(PROBE_TASK, result);
            self.observed.is_probed.fetch_or(result != Err(None), Relaxed);
            sleep(if name.flatten().is_some() { RETRY_DELAY } else { POLL_INTERVAL }).await;
        }
    }

    async fn work(&self, task: &'static str, kinds: [&ServedKind; 2], erases: bool) {
        loop {
            let result = self.take_steps(kinds, erases).await;
            self.observed.record(task, result);
            sleep(if result.is_ok() { POLL_INTERVAL } else { RETRY_DELAY }).await;
        }
    }

    /// Takes either the steps that erase volumes, or the others.
    async fn take_steps(&self, kinds: [&ServedKind; 2], erases: bool) -> TaskResult {
        let millis = i64::try_from(self.clock.now().as_millis()).unwrap_or(i64::MAX);
        let Ok(agent_time) = Timestamp::from_millisecond(millis) else { return Err(None) };
        let has_uptime = self.clock.elapsed_millis() >= self.expires_from_ms;
        let mut now =
            StepConditions { agent_time, server_time: agent_time, has_uptime, is_active: erases };
        if self.candidates(&now).is_empty() {
            return Ok(());
        }
        let Some(api) = lock(&self.api).clone() else { return Err(None) };
        now.server_time = api.server_time().await.map_err(reason)?;
        let names = self.candidates(&now);
        if erases && !names.is_empty() {
            let unconfirmed = Some("no coordinator has confirmed that it is the active agent");
            let access = self.host.access().await.ok_or(unconfirmed)?;
            access.require_active().await.map_err(|_| unconfirmed)?;
        }
        let mut result = Ok(());
        for chunk in names.chunks(CONCURRENT_STEPS) {
            let steps = join_all(chunk.iter().map(|name| self.take_step(&api, kinds, name, &now)));
            for outcome in steps.await {
                match outcome {
                    Ok(()) | Err(ApiFailure::Conflict(_) | ApiFailure::NotFound) => {}
                    // A failure that may concern only one volume must not hold up the others.
                    Err(failure @ (ApiFailure::Invalid(_) | ApiFailure::Failed(_))) => {
                        result = Err(reason(failure));
                    }
                    Err(failure) => return Err(reason(failure)),
                }
            }
        }
        result
    }

    /// Returns the names of the volumes that need a step, according to the watches.
    fn candidates(&self, now: &StepConditions) -> Vec<String> {
        let (volumes, claims) = (lock(&self.observed.volumes), lock(&self.claims));
        let has_step = |volume: &&VolumeState| {
            let exists = claims.as_ref().map(|it| it.contains_key(&volume.claim_uid));
            let claim = exists.unwrap_or(!volume.is_in_bin()).then_some(&Value::Null);
            volume.step(claim, now).is_some_and(|step| step.erases() == now.is_active)
        };
        volumes
            .iter()
            .flat_map(HashMap::values)
            .filter(has_step)
            .map(|it| it.name.clone())
            .collect()
    }

    async fn take_step(
        &self,
        api: &KubeApi,
        [volumes, claims]: [&ServedKind; 2],
        name: &str,
        now: &StepConditions,
    ) -> Result<(), ApiFailure> {
        let volume = volumes.read(api, &volumes.object(None, name)).await?;
        let reference = &volume["spec"]["claimRef"];
        let claim = claims.object(reference["namespace"].as_str(), text(&reference["name"]));
        // Unlike a 404, an empty list proves that the PVC is gone.
        let listed = Lister::new(api, claims, ListSelector::named(&claim)).collect().await?;
        let claim = listed.iter().find(|it| it["metadata"]["uid"] == reference["uid"]);
        let step = VolumeState::read(&volume, &self.settings).step(claim, now);
        // After the wait for the coordinators, the times are too old to set a date from.
        if let Some(step) = step.filter(|step| step.erases() == now.is_active) {
            requests::patch(api, &volume, step.patch(&volume)).await?;
            if step.erases() {
                tracing::info!("released a volume in the bin for erasure");
            }
        }
        Ok(())
    }
}
