//! Lists and changes the volumes that the volume guard or a restore has kept.

use std::time::Duration;

use backup::source::SourceConfig;
use jiff::{SignedDuration, Timestamp};
use proto_types::count;
use serde::Serialize;
use serde_json::Value;

use crate::api::list::{ListSelector, Lister};
use crate::api::{ApiFailure, KubeApi, RequestDescription};
use crate::objects::json_fields::text;
use crate::restore::rules::reclaim;
pub use crate::volume_guard::bin::VolumeState;
use crate::volume_guard::bin::{self, Claims};
use crate::volume_guard::{marks, requests};
use crate::{KindName, KubernetesConfig, ServedKind};

/// How long an erasure waits for Kubernetes.
const ERASE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the report of a loss waits for the erasure date.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(10);

/// What to do with a cluster's volumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VolumeAction {
    /// Lists the bin and the held volumes.
    List,
    /// Erases the named volumes now.
    Erase(Vec<String>),
    /// Keeps the named volumes for at least this long, or for good.
    Keep(Vec<String>, Option<SignedDuration>),
    /// Returns the reclaim policies that restores replaced to the bound volumes.
    PutBack,
}

/// One volume, as it was last read.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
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
}

/// The volumes that an action concerns, and their patches.
pub struct VolumePlan {
    api: KubeApi,
    action: VolumeAction,
    now: Timestamp,
    claims: Claims,
    volumes: Vec<PlannedVolume>,
}

struct PlannedVolume {
    volume: Value,
    patch: Option<Value>,
    is_gone: bool,
}

async fn list(api: &KubeApi, kind: &str) -> Result<Vec<Value>, ApiFailure> {
    let kind = ServedKind {
        name: KindName::new("", kind),
        version: "v1".to_owned(),
        plural: format!("{}s", kind.to_lowercase()),
        namespaced: false,
        has_status: true,
        is_mixed: false,
        verbs: Vec::new(),
    };
    Lister::new(api, &kind, ListSelector::default()).collect().await
}

async fn list_all(api: &KubeApi) -> Result<(Vec<Value>, Claims), ApiFailure> {
    let volumes = list(api, "PersistentVolume").await?;
    let claims = list(api, "PersistentVolumeClaim").await?.into_iter();
    Ok((volumes, claims.map(|it| (text(&it["metadata"]["uid"]).to_owned(), it)).collect()))
}

/// Reads an object of the core API again. Returns null if it is gone or has been replaced.
async fn reread(api: &KubeApi, resource: String, object: &Value) -> Result<Value, ApiFailure> {
    let (url, metadata) = (format!("/api/v1/{resource}"), &object["metadata"]);
    let operation = RequestDescription { verb: "get", resource };
    match api.get(&operation, &url, text(&metadata["name"])).await {
        Ok(live) if live["metadata"]["uid"] == metadata["uid"] => Ok(live),
        Ok(_) | Err(ApiFailure::NotFound) => Ok(Value::Null),
        Err(failure) => Err(failure),
    }
}

impl VolumePlan {
    /// Reads the cluster and changes nothing. Fails if a named volume is refused.
    #[proto::boxed]
    pub async fn read(
        api: KubeApi,
        action: VolumeAction,
        now: Timestamp,
    ) -> Result<Self, ApiFailure> {
        let ((all, claims), mut volumes) = (list_all(&api).await?, Vec::new());
        for volume in all {
            let name = text(&volume["metadata"]["name"]).to_owned();
            let state = bin::state(&volume, &claims);
            let patch = match &action {
                VolumeAction::List if matches!(state, VolumeState::Bin | VolumeState::Held) => None,
                VolumeAction::Erase(names) if names.contains(&name) => {
                    Some(bin::erase(&volume, &claims))
                }
                VolumeAction::Keep(names, duration) if names.contains(&name) => {
                    Some(bin::keep(&volume, &claims, now, *duration))
                }
                VolumeAction::PutBack
                    if state != VolumeState::Bin && reclaim::has_record(&volume) =>
                {
                    let claim = claims.get(bin::claim_uid(&volume));
                    claim.and_then(|claim| reclaim::put_back(&volume, claim)).map(Ok)
                }
                _ => continue,
            };
            let patch = patch.transpose().map_err(|cause| {
                ApiFailure::Conflict(format!("volume {name}: {cause}; nothing was changed"))
            })?;
            volumes.push(PlannedVolume { volume, patch, is_gone: false });
        }
        Ok(Self { api, action, now, claims, volumes })
    }

    /// Returns the cluster's name in the kubeconfig, and its API server's address.
    pub fn cluster(&self) -> (String, String) {
        (self.api.name().to_owned(), self.api.server().to_string())
    }

    /// Returns the volumes as they are, or with `is_preview` as their patches would leave them.
    pub fn views(&self, is_preview: bool) -> Vec<VolumeView> {
        let view = |PlannedVolume { volume, patch, is_gone }: &PlannedVolume| {
            let mut volume = volume.clone();
            if let Some(patch) = patch.as_ref().filter(|_| is_preview) {
                json_patch::merge(&mut volume, patch);
            }
            let (spec, claim) = (&volume["spec"], &volume["spec"]["claimRef"]);
            let is_due = marks::erasure(&volume) == Some(marks::IMMEDIATE);
            let date =
                marks::erasure_date(&volume).map(|it| if is_due { it.min(self.now) } else { it });
            VolumeView {
                name: text(&volume["metadata"]["name"]).to_owned(),
                pvc: format!("{}/{}", text(&claim["namespace"]), text(&claim["name"])),
                capacity: text(&spec["capacity"]["storage"]).to_owned(),
                reclaim_policy: text(&spec[reclaim::POLICY]).to_owned(),
                state: if *is_gone { VolumeState::Gone } else { bin::state(&volume, &self.claims) },
                erase_after: date.map(|it| format!("{it:.3}")),
            }
        };
        self.volumes.iter().map(view).collect()
    }

    /// Sends the patches, and stops at a volume that has changed since it was read. An erasure then
    /// waits for the PVs to go, and leaves those that take too long as [`VolumeState::Erasing`].
    #[proto::boxed]
    pub async fn apply(&mut self) -> Result<(), ApiFailure> {
        for PlannedVolume { volume, patch, .. } in &mut self.volumes {
            // Only `PutBack` patches volumes that have PVCs, whose deletion does not change the PV.
            if let Some(claim) = self.claims.get(bin::claim_uid(volume)) {
                let namespace = text(&claim["metadata"]["namespace"]);
                let resource = format!("namespaces/{namespace}/persistentvolumeclaims");
                let live = reread(&self.api, resource, claim).await?;
                *patch = reclaim::put_back(volume, &live);
            }
            if let Some(patch) = patch.take() {
                *volume = requests::patch(&self.api, volume, patch).await?;
            }
        }
        if matches!(self.action, VolumeAction::Erase(_)) {
            tokio::time::timeout(ERASE_TIMEOUT, self.wait_until_gone()).await.unwrap_or(Ok(()))?;
        }
        Ok(())
    }

    async fn wait_until_gone(&mut self) -> Result<(), ApiFailure> {
        while self.volumes.iter().any(|it| !it.is_gone) {
            tokio::time::sleep(Duration::from_millis(500)).await;
            for it in self.volumes.iter_mut().filter(|it| !it.is_gone) {
                let live = reread(&self.api, "persistentvolumes".to_owned(), &it.volume).await?;
                it.is_gone = live.is_null();
            }
        }
        Ok(())
    }
}

/// Returns a sentence without names about the deleted volumes that the guard keeps for these
/// namespaces. Returns `None` if there are none, or if that cannot be confirmed.
#[proto::boxed]
pub async fn erasure_notice(
    source: &SourceConfig,
    namespaces: &[String],
    now: Timestamp,
) -> Option<String> {
    let connection = &source.settings::<KubernetesConfig>()?.connection;
    let notice = async {
        let api = KubeApi::connect_agent(connection).await.ok()?;
        let (mut volumes, claims) = list_all(&api).await.ok()?;
        volumes.retain(|it| {
            namespaces.iter().any(|name| it["spec"]["claimRef"]["namespace"] == *name)
        });
        let (kept, date) = bin::kept_until(&volumes, &claims, now)?;
        let guarded = volumes.iter().find(|it| bin::is_guarded(it));
        if let Some(volume) = guarded
            && !requests::is_in_force(&api, volume).await.ok()?
        {
            return None;
        }
        let (kept, date) =
            (count(kept as u64, "deleted volume"), date.strftime("%Y-%m-%d %H:%M UTC"));
        Some(format!("the volume guard keeps the data of {kept} until at least {date}"))
    };
    tokio::time::timeout(NOTICE_TIMEOUT, notice).await.ok()?
}
