//! The restore target of a drill: a scratch cluster, in which the restore starts no workloads.

use std::time::Duration;

use ::kube::api::{ListParams, Request};
use backup::opened::OpenedBackup;
use backup::restore::{
    ConflictPolicy, PlannedItemView, RestoreError, RestoreOptions, RestoreStep, RestoreTarget,
    TargetFit, TargetRestore,
};
use bundle::Item;
use proto_types::Code;
use serde_json::Value;

use super::KubernetesTarget;
use super::volume_plan::VolumePlan;
use crate::KubeConnection;
use crate::api::secret::AGENT_SECRET_LABEL;
use crate::api::{ApiFailure, KubeApi, RequestDescription};
use crate::objects::name::KindName;

const HELD_BACK: &str = "held back";
/// The key of an enrolled agent's certificate in its identity Secret.
pub(super) const AGENT_CERTIFICATE_KEY: &str = "agent.pem";

/// A scratch cluster whose identity has been read.
#[derive(Debug, Clone)]
pub struct ScratchCluster {
    /// The cluster's name in the kubeconfig.
    pub name: String,
    /// The UID of its `kube-system` namespace.
    pub uid: String,
    target: KubernetesTarget,
    allows_workloads: bool,
}

impl ScratchCluster {
    /// Reads the cluster's identity. Changes nothing.
    #[proto::boxed]
    pub async fn connect(
        connection: KubeConnection,
        allows_workloads: bool,
        wait_timeout: Duration,
    ) -> Result<Self, ApiFailure> {
        let api = KubeApi::connect(&connection).await?;
        let (name, uid) = (api.name().to_owned(), api.cluster_uid().await?);
        let wait = (allows_workloads && may_have_nodes(&api).await).then_some(wait_timeout);
        let target = KubernetesTarget {
            connection,
            into_cluster: Some(name.clone()),
            wait,
            ..KubernetesTarget::default()
        };
        Ok(Self { name, uid, target, allows_workloads })
    }

    /// Fails if the cluster no longer responds.
    #[proto::boxed]
    pub async fn check_reachable(&self) -> Result<(), ApiFailure> {
        KubeApi::connect(&self.target.connection).await?.cluster_uid().await.map(drop)
    }

    /// Returns the namespace and name of a Secret with the identity of an enrolled agent. No restore
    /// creates such a Secret, and a restored agent that cannot enroll has no certificate.
    #[proto::boxed]
    pub async fn find_agent_identity(&self) -> Result<Option<String>, ApiFailure> {
        let api = KubeApi::connect(&self.target.connection).await?;
        let operation = RequestDescription { verb: "list", resource: "secrets".to_owned() };
        let labeled = ListParams::default().labels(AGENT_SECRET_LABEL);
        let list: Value =
            api.request(&operation, || Request::new("/api/v1/secrets").list(&labeled)).await?;
        let mut secrets = list["items"].as_array().into_iter().flatten();
        Ok(secrets.find(|secret| secret["data"][AGENT_CERTIFICATE_KEY].is_string()).map(|secret| {
            let field = |name: &str| secret["metadata"][name].as_str().unwrap_or_default();
            format!("{}/{}", field("namespace"), field("name"))
        }))
    }

    /// Returns whether the backup has a source that was read from this cluster.
    #[proto::boxed]
    pub async fn is_origin_of(&self, backup: &OpenedBackup) -> Result<bool, RestoreError> {
        Ok(!KubernetesTarget::sources_in(backup, &self.uid).await?.is_empty())
    }

    /// Returns the kind of a planned object, such as `apps/Deployment`, if it is held back.
    pub fn held_back_kind(planned: &PlannedItemView<'_>) -> Option<String> {
        let name =
            crate::ObjectName::parse(planned.path).filter(|_| planned.reason == HELD_BACK)?;
        Some(name.kind.to_string())
    }
}

impl RestoreTarget for ScratchCluster {
    fn kind(&self) -> &'static str {
        self.target.kind()
    }

    fn supports_policy(&self, policy: ConflictPolicy) -> bool {
        policy == ConflictPolicy::Skip
    }

    fn fit(&self, item: &Item) -> TargetFit {
        self.target.fit(item)
    }

    fn plan<'a>(
        &'a self,
        backup: &'a OpenedBackup,
        request: RestoreOptions,
    ) -> RestoreStep<'a, Box<dyn TargetRestore + 'a>> {
        Box::pin(async move {
            let mut restore = self.target.plan_objects(backup, request).await?;
            // The plan has its own connection, for which the kubeconfig was read again.
            if restore.plan.cluster_uid.as_ref() != Some(&self.uid) {
                let source = "the kubeconfig now points to another cluster; nothing was changed";
                let (code, source) = (Code::InvalidArgument, source.into());
                return Err(RestoreError::Target { code, remedy: None, source });
            }
            for object in &mut restore.plan.objects {
                // A volume refers to production storage, so a PVC gets a new one.
                if object.name.kind.is("", "PersistentVolume")
                    || !self.allows_workloads && !is_inert(&object.name.kind, &object.bytes)
                {
                    object.exclude(Some(HELD_BACK));
                } else if object.action.writes() && object.volume().is_some() {
                    object.clear_volume();
                }
            }
            restore.plan.volumes = VolumePlan::default();
            Ok(Box::new(restore) as Box<dyn TargetRestore>)
        })
    }
}

/// Returns whether an object is known to start no pod and to affect nothing outside its cluster.
///
/// Unknown kinds are not inert: an operator may run pods for any custom resource. Provisioners run
/// pods for volumes, controllers publish DNS records for Ingresses and load balancers, and webhooks
/// and APIServices send requests to backends that are not running or belong to production.
fn is_inert(kind: &KindName, content: &[u8]) -> bool {
    match (kind.group.as_str(), kind.kind.as_str()) {
        ("", "Service") => backup::json::parse(content).is_ok_and(|service| {
            let mut annotations =
                service["metadata"]["annotations"].as_object().into_iter().flatten();
            service["spec"]["type"] != "LoadBalancer"
                && service["spec"]["externalIPs"].is_null()
                && !annotations.any(|(key, _)| key.starts_with("external-dns."))
        }),
        ("", "Namespace" | "ConfigMap" | "Secret" | "ServiceAccount" | "PodTemplate")
        | ("", "ResourceQuota" | "LimitRange")
        | ("apiextensions.k8s.io", "CustomResourceDefinition")
        | ("rbac.authorization.k8s.io" | "flowcontrol.apiserver.k8s.io", _)
        | ("networking.k8s.io", "NetworkPolicy" | "IngressClass" | "ServiceCIDR")
        | ("node.k8s.io", "RuntimeClass")
        | ("policy", "PodDisruptionBudget")
        | ("scheduling.k8s.io", "PriorityClass")
        | ("storage.k8s.io", "StorageClass") => true,
        _ => false,
    }
}

/// Returns `false` for a bare control plane, on which no workload can become ready.
async fn may_have_nodes(api: &KubeApi) -> bool {
    let operation = RequestDescription { verb: "list", resource: "nodes".to_owned() };
    let request = || Request::new("/api/v1/nodes").list(&ListParams::default().limit(1));
    !api.request(&operation, request).await.is_ok_and(|nodes| nodes["items"][0].is_null())
}
