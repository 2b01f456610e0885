//! Lists and changes the volumes that the volume guard or a restore has kept.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use backup::source::SourceConfig;
use jiff::{SignedDuration, Timestamp};
use proto_types::count;
use serde::Serialize;
use serde_json::Value;

use crate::api::{ApiFailure, KubeApi};
use crate::config::KubernetesConfig;
use crate::objects::json_fields::text;
use crate::restore::rules::reclaim;
use crate::volume_guard::marks;
use crate::volume_guard::requests::{self, CLAIM, VOLUME};
use crate::volume_guard::state::VolumeFacts;
pub use crate::volume_guard::state::VolumeState;

/// How long an erasure waits for Kubernetes.
const ERASE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the report of a loss waits for the erasure date.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(10);
/// The agent and Kubernetes may each change a volume between a read and a patch.
const CONFLICTS_MAX: u32 = 5;

/// What to do with a cluster's volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeAction {
    List,
    Erase,
    /// Keeps them for at least this long, or for good.
    Keep(Option<SignedDuration>),
    /// Returns the reclaim policies that restores replaced to the bound volumes.
    PutBack,
}

/// One volume, as it was last read.
#[derive(Debug, Clone, Serialize)]
pub struct VolumeView {
    pub name: String,
    /// Its PVC or former PVC, as `NAMESPACE/NAME`.
    pub pvc: String,
    /// A Kubernetes quantity, such as `10Gi`.
    pub capacity: String,
    pub reclaim_policy: String,
    pub state: VolumeState,
    /// When the agent may erase it, in RFC 3339 format.
    pub erase_after: Option<String>,
    #[serde(skip)]
    claim_uid: String,
}

/// An action, and the volumes that it concerns.
#[derive(Serialize)]
pub struct VolumePlan {
    /// The cluster's name in the kubeconfig.
    pub cluster: String,
    pub server: String,
    pub dry_run: bool,
    pub volumes: Vec<VolumeView>,
    #[serde(skip)]
    api: KubeApi,
    #[serde(skip)]
    action: VolumeAction,
    #[serde(skip)]
    now: Timestamp,
}

/// Returns the PVs, and the PVCs by UID. In the other order, a new PVC would seem to be deleted.
async fn list_all(api: &KubeApi) -> Result<(Vec<Value>, BTreeMap<String, Value>), ApiFailure> {
    let (volumes, claims) = (requests::list(api, VOLUME).await?, requests::list(api, CLAIM).await?);
    let claims = claims.into_iter().map(|it| (text(&it["metadata"]["uid"]).to_owned(), it));
    Ok((volumes, claims.collect()))
}

impl VolumePlan {
    /// Reads the named volumes, or else every volume that the action affects. Fails if one is refused.
    #[proto::boxed]
    pub async fn read(
        api: KubeApi,
        action: VolumeAction,
        names: Option<&[String]>,
        now: Timestamp,
    ) -> Result<Self, ApiFailure> {
        let (all, claims) = list_all(&api).await?;
        let (cluster, server) = (api.name().to_owned(), api.server().to_string());
        let mut plan = Self { cluster, server, dry_run: false, volumes: vec![], api, action, now };
        for volume in &all {
            let claim = claims.get(marks::claim_uid(volume));
            let (facts, has_claim) = VolumeFacts::with_claim(volume, claim);
            let is_selected = match names {
                Some(names) => names.contains(&facts.name),
                None if action == VolumeAction::PutBack => facts.is_left_retained(),
                None if has_claim => false,
                None => {
                    facts.is_guarded() || action == VolumeAction::List && facts.is_left_retained()
                }
            };
            if is_selected {
                // A new PVC may be waiting for the volume.
                let mut waiting = claims.values().filter(|_| action == VolumeAction::Erase);
                let waiting = waiting.find(|it| it["spec"]["volumeName"] == facts.name);
                plan.patch(volume, waiting.or(claim))?;
                plan.volumes.push(plan.view(volume, claim));
            }
        }
        Ok(plan)
    }

    fn patch(&self, volume: &Value, claim: Option<&Value>) -> Result<Option<Value>, ApiFailure> {
        let (facts, has_claim) = VolumeFacts::with_claim(volume, claim);
        let patch = match self.action {
            VolumeAction::List => Ok(None),
            VolumeAction::Erase => facts.erase(has_claim),
            VolumeAction::Keep(duration) => facts.keep(has_claim, self.now, duration).map(Some),
            VolumeAction::PutBack => Ok(claim.and_then(|it| reclaim::put_back(volume, it))),
        };
        patch.map_err(|cause| ApiFailure::Conflict(format!("volume {}: {cause}", facts.name)))
    }

    fn view(&self, volume: &Value, claim: Option<&Value>) -> VolumeView {
        let ((facts, has_claim), spec) = (VolumeFacts::with_claim(volume, claim), &volume["spec"]);
        let latest = if facts.label == marks::IMMEDIATE { self.now } else { Timestamp::MAX };
        VolumeView {
            pvc: format!("{}/{}", facts.namespace, text(&spec["claimRef"]["name"])),
            capacity: text(&spec["capacity"]["storage"]).to_owned(),
            state: facts.state(has_claim),
            erase_after: facts.date.map(|it| format!("{:.3}", it.min(latest))),
            name: facts.name,
            reclaim_policy: facts.policy,
            claim_uid: facts.claim_uid,
        }
    }

    /// Patches the volumes, and stops at one that is now refused. An erasure then waits for the PVs
    /// to go, and leaves those that take too long as [`VolumeState::Erasing`].
    #[proto::boxed]
    pub async fn apply(&mut self) -> Result<(), ApiFailure> {
        let (begun, erases) = (Instant::now(), self.action == VolumeAction::Erase);
        let mut open = Vec::from_iter(0..self.volumes.len());
        loop {
            for index in std::mem::take(&mut open) {
                let changed = self.change(&self.volumes[index]).await;
                if erases && matches!(changed, Err(ApiFailure::NotFound)) {
                    self.volumes[index].state = VolumeState::Gone;
                    continue;
                }
                self.volumes[index] = changed?;
                open.push(index);
            }
            if open.is_empty() || !erases || self.dry_run || begun.elapsed() > ERASE_TIMEOUT {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }

    /// Decides again from fresh reads, because deleting a PVC does not change its PV.
    async fn change(&self, planned: &VolumeView) -> Result<VolumeView, ApiFailure> {
        let mut conflicts = 0;
        loop {
            let (volume, claim) = requests::read(&self.api, &planned.name).await?;
            if marks::claim_uid(&volume) != planned.claim_uid {
                let message = format!("volume {}: it now has another PVC", planned.name);
                return Err(ApiFailure::Conflict(message));
            }
            let patched = match self.patch(&volume, claim.as_ref())? {
                Some(patch) => requests::patch(&self.api, &volume, patch, self.dry_run).await,
                None => Ok(volume),
            };
            match patched {
                Err(ApiFailure::Conflict(_)) if conflicts < CONFLICTS_MAX => conflicts += 1,
                patched => return Ok(self.view(&patched?, claim.as_ref())),
            }
        }
    }
}

/// Returns a sentence without names about the deleted volumes that the guard keeps for these
/// namespaces. Returns `None` if there are none, or if that cannot be confirmed.
#[proto::boxed]
pub async fn erasure_notice(source: &SourceConfig, namespaces: &[String]) -> Option<String> {
    let connection = &source.settings::<KubernetesConfig>()?.connection;
    let notice = async {
        let api = KubeApi::connect_agent(connection).await.ok()?;
        let now = api.server_time().await.ok()?;
        let (volumes, claims) = list_all(&api).await.ok()?;
        let mut kept = Vec::from_iter(volumes.iter().map(VolumeFacts::read));
        kept.retain(|it| namespaces.contains(&it.namespace) && it.kept_until(now).is_some());
        // A loss is often reported before the deletion of a namespace has reached its PVCs.
        let is_terminating = |object: &Value| !object["metadata"]["deletionTimestamp"].is_null();
        let mut ending = requests::list(&api, "Namespace").await.unwrap_or_default();
        ending.retain(is_terminating);
        kept.retain(|it| {
            claims.get(&it.claim_uid).is_none_or(is_terminating)
                || ending.iter().any(|namespace| namespace["metadata"]["name"] == *it.namespace)
        });
        let date = kept.iter().filter_map(|it| it.kept_until(now)).min()?.max(now);
        let held = kept.iter().find(|it| it.state(false) == VolumeState::Held);
        if let Some(volume) = held {
            requests::is_in_force(&api, &volume.name).await.ok()?.then_some(())?;
        }
        let volumes = count(kept.len() as u64, "deleted volume");
        let date = date.strftime("%Y-%m-%d %H:%M UTC");
        Some(format!("the volume guard keeps the data of {volumes} until at least {date}"))
    };
    tokio::time::timeout(NOTICE_TIMEOUT, notice).await.ok()?
}
