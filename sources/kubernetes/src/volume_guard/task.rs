//! Runs the agent's steps. Watches show which PVs need one, and each is then decided from fresh reads.
//!
//! The task also runs while the guard is off, so that the volumes that still have marks expire.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use backup::source::{GuardHost, KubeConnection};
use futures::future::join_all;
use jiff::Timestamp;
use proto_types::env::Clock;
use proto_types::lock;
use serde_json::Value;
use tokio::time::sleep;

use super::requests::{self, CLAIM, VOLUME};
use super::state::VolumeFacts;
use super::step::{ClockTimes, VolumeGuardSettings};
use crate::api::list::{ListEvent, ListSelector, Lister};
use crate::api::watch_request::{WatchUpdate, watch};
use crate::api::{ApiFailure, KubeApi};
use crate::objects::json_fields::text;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The time between probes of the policy, and before a retry.
const RETRY_DELAY: Duration = Duration::from_secs(15);
/// Without the guard, an agent need not have access to volumes.
const UNAUTHORIZED_DELAY: Duration = Duration::from_secs(600);
const CONCURRENT_STEPS: usize = 8;

pub(super) const PROBE: &str = "confirm that the volume guard's policy is in force";
pub(super) const PROTECT: &str = "label or retain volumes";
pub(super) const ERASE: &str = "erase volumes";

/// Whether a duty was done. The error is the reason to report, unless the failure is transient.
type DutyResult = Result<(), Option<&'static str>>;
/// The duty whose watch failed, and the cause.
type WatchFailure = (&'static str, ApiFailure);
/// The objects of one kind by UID, once they have been listed.
type WatchCache<T> = Mutex<Option<HashMap<String, T>>>;

pub(super) struct VolumeTask {
    pub(super) connection: KubeConnection,
    pub(super) settings: VolumeGuardSettings,
    pub(super) clock: Arc<dyn Clock>,
    /// The monotonic time from which volumes may expire.
    pub(super) expires_from_ms: u64,
    pub(super) volumes: WatchCache<VolumeFacts>,
    /// The `volumeName` of each PVC.
    pub(super) claims: WatchCache<String>,
    /// The duties that were tried, each with the reason if it keeps failing.
    pub(super) duties: Mutex<BTreeMap<&'static str, Option<&'static str>>>,
    /// Number of volumes that bypassed the guard, and have not been reported.
    pub(super) bypasses: AtomicU64,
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
    /// Collects from the watched volumes. `pick` also gets whether a volume seems to have its PVC.
    pub(super) fn pick<T>(&self, pick: impl Fn(&VolumeFacts, bool) -> Option<T>) -> Vec<T> {
        let (mut volumes, claims) = (lock(&self.volumes), lock(&self.claims));
        let picked = volumes.iter_mut().flat_map(HashMap::values_mut).filter_map(|volume| {
            let claim = claims.as_ref().map(|it| it.get(&volume.claim_uid).map(String::as_str));
            let has_claim = claim.map(|it| volume.note_claim(it));
            pick(&*volume, has_claim.unwrap_or(!volume.is_released()))
        });
        picked.collect()
    }

    pub(super) fn is_needed(&self) -> bool {
        self.settings.is_enabled || !self.pick(|it, _| it.is_guarded().then_some(())).is_empty()
    }

    fn record(&self, duty: &'static str, result: DutyResult) {
        let reason = result.err().flatten();
        let is_new = result != Err(None) && lock(&self.duties).insert(duty, reason) != Some(reason);
        if let Some(reason) = reason.filter(|_| is_new && self.is_needed()) {
            tracing::warn!(duty, reason, "the volume guard cannot complete a task");
        }
    }

    pub(super) async fn run(&self, host: &dyn GuardHost) {
        while let Err((duty, failure)) = self.connect_and_work(host).await {
            let is_denied = matches!(failure, ApiFailure::Forbidden { .. } | ApiFailure::NotFound);
            self.record(duty, Err(reason(failure)));
            let is_optional = is_denied && !self.settings.is_enabled;
            sleep(if is_optional { UNAUTHORIZED_DELAY } else { RETRY_DELAY }).await;
        }
    }

    /// Runs until a watch fails.
    async fn connect_and_work(&self, host: &dyn GuardHost) -> Result<(), WatchFailure> {
        let api = KubeApi::connect_agent(&self.connection).await.map_err(|it| ("watch PVs", it))?;
        let read = |volume: &Value, before: Option<&VolumeFacts>| {
            let facts = VolumeFacts::read(volume);
            // A user may set `Delete` on a volume that was released with `Retain`.
            let is_new = before.is_none_or(|it| !it.is_released());
            if self.settings.is_enabled && is_new && facts.has_bypassed_guard() {
                self.bypasses.fetch_add(1, Relaxed);
            }
            facts
        };
        let watch_claims = async {
            while !self.is_needed() {
                sleep(POLL_INTERVAL).await;
            }
            let read = |it: &Value, _: Option<&String>| text(&it["spec"]["volumeName"]).to_owned();
            self.follow(&api, ("watch PVCs", CLAIM), &self.claims, &read).await
        };
        tokio::select! {
            result = self.follow(&api, ("watch PVs", VOLUME), &self.volumes, &read) => result,
            result = watch_claims => result,
            () = self.repeat(&api, host, PROBE) => Ok(()),
            () = self.repeat(&api, host, PROTECT) => Ok(()),
            // Erasures have their own loop, because only they wait for the coordinators.
            () = self.repeat(&api, host, ERASE) => Ok(()),
        }
    }

    /// Keeps `cache` up to date. `read` also gets an object's previous value.
    async fn follow<T: Send>(
        &self,
        api: &KubeApi,
        (duty, kind): (&'static str, &str),
        cache: &WatchCache<T>,
        read: &(dyn Fn(&Value, Option<&T>) -> T + Sync),
    ) -> Result<(), WatchFailure> {
        let entry = |object: &Value| {
            let (uid, cache) = (text(&object["metadata"]["uid"]), lock(cache));
            (uid.to_owned(), read(object, cache.as_ref().and_then(|it| it.get(uid))))
        };
        let (kind, all, mut listed) = (requests::served(kind), ListSelector::default(), Vec::new());
        let list = Lister::new(api, &kind, all.clone()).all(|event| match event {
            ListEvent::Begin => listed.clear(),
            ListEvent::Object(object) => listed.push(entry(&object)),
        });
        let mut version = list.await.map_err(|it| (duty, it))?;
        *lock(cache) = Some(listed.into_iter().collect());
        loop {
            let update = |update| match update {
                WatchUpdate::Something => self.record(duty, Ok(())),
                WatchUpdate::Present(object) => {
                    let (uid, value) = entry(&object);
                    lock(cache).get_or_insert_default().insert(uid, value);
                }
                WatchUpdate::Gone(object) => {
                    lock(cache).get_or_insert_default().remove(text(&object["metadata"]["uid"]));
                }
            };
            watch(api, &kind, &all, &mut version, update).await.map_err(|it| (duty, it))?;
        }
    }

    async fn repeat(&self, api: &KubeApi, host: &dyn GuardHost, duty: &'static str) {
        while lock(&self.volumes).is_none() {
            sleep(POLL_INTERVAL).await;
        }
        loop {
            let result = match duty {
                PROBE => self.probe(api).await,
                _ => self.take_steps(api, host, duty == ERASE).await,
            };
            self.record(duty, result);
            sleep(if result.is_ok() && duty != PROBE { POLL_INTERVAL } else { RETRY_DELAY }).await;
        }
    }

    /// Asks whether the policy is in force. That takes a volume.
    async fn probe(&self, api: &KubeApi) -> DutyResult {
        let name = self.pick(|it, _| self.settings.is_enabled.then(|| it.name.clone())).pop();
        let Some(name) = name else { return Ok(()) };
        let is_in_force = requests::is_in_force(api, &name).await.map_err(reason)?;
        is_in_force.then_some(()).ok_or(Some("the policy or its binding is missing or inactive"))
    }

    /// Takes either the steps that erase volumes, or the others.
    async fn take_steps(&self, api: &KubeApi, host: &dyn GuardHost, erases: bool) -> DutyResult {
        let now = Timestamp::from_millisecond(self.clock.now().as_millis().cast_signed());
        let Ok(now) = now else { return Err(None) };
        if self.candidates(erases, [now; 2]).is_empty() {
            return Ok(());
        }
        let times = [now, api.server_time().await.map_err(reason)?];
        let names = self.candidates(erases, times);
        if erases && !names.is_empty() {
            let unconfirmed = Some("no coordinator has confirmed that it is the active agent");
            let access = host.access().await.ok_or(unconfirmed)?;
            access.require_active().await.map_err(|_| unconfirmed)?;
        }
        let mut result = Ok(());
        for chunk in names.chunks(CONCURRENT_STEPS) {
            let steps = join_all(chunk.iter().map(|name| self.take_step(api, name, erases, times)));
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
    fn candidates(&self, erases: bool, times: ClockTimes) -> Vec<String> {
        self.pick(|volume, has_claim| {
            let claim = has_claim.then_some(&Value::Null);
            self.step(volume, claim, erases, times).map(|_| volume.name.clone())
        })
    }

    fn step(
        &self,
        volume: &VolumeFacts,
        claim: Option<&Value>,
        erases: bool,
        times: ClockTimes,
    ) -> Option<Value> {
        let has_uptime = self.clock.elapsed_millis() >= self.expires_from_ms;
        match erases {
            true => volume.expiry(claim.is_some(), has_uptime, times),
            false => volume.protection(claim, &self.settings, times),
        }
    }

    async fn take_step(
        &self,
        api: &KubeApi,
        name: &str,
        erases: bool,
        times: ClockTimes,
    ) -> Result<(), ApiFailure> {
        let (volume, claim) = requests::read(api, name).await?;
        let (facts, has_claim) = VolumeFacts::with_claim(&volume, claim.as_ref());
        if let Some(patch) = self.step(&facts, claim.as_ref().filter(|_| has_claim), erases, times)
        {
            requests::patch(api, &volume, patch, false).await?;
            if erases {
                tracing::info!("released a volume in the bin for erasure");
            }
        }
        Ok(())
    }
}
