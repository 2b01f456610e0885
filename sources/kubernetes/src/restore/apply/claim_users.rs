//! Finds the pods that use a PVC, and the PVCs that one workload uses together.

use std::collections::{BTreeMap, BTreeSet};

use backup::restore::{Failure, FailureReason};
use serde_json::Value;

use crate::api::ApiFailure;
use crate::objects::json_fields::{controller, elements, text};
use crate::objects::name::KindName;
use crate::objects::stateful_set::{claim_prefixes, ordinal};
use crate::restore::plan::{KubePlan, join_names};

/// The pods and workloads of one namespace.
#[derive(Default)]
pub(crate) struct ClaimUsers {
    pods: Vec<Value>,
    workloads: Vec<Value>,
}

fn claims_in(pod: &Value) -> impl Iterator<Item = &str> {
    let volumes = elements(&pod["spec"]["volumes"]).iter();
    volumes.filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
}

/// Returns the sorted names of pods.
pub(crate) fn pod_names<'a>(pods: impl Iterator<Item = &'a Value>) -> BTreeSet<&'a str> {
    pods.map(|pod| text(&pod["metadata"]["name"])).collect()
}

/// Returns whether nothing would create the pod again. A terminating one is going anyway.
pub(crate) fn is_irreplaceable(pod: &&Value) -> bool {
    controller(pod).is_none() && pod["metadata"]["deletionTimestamp"].is_null()
}

impl ClaimUsers {
    pub(crate) async fn pods(plan: &KubePlan, namespace: &str) -> Result<Self, ApiFailure> {
        let pods = plan.list_live(&KindName::new("", "Pod"), Some(namespace)).await?;
        Ok(Self { pods, workloads: Vec::new() })
    }

    /// Also lists the workloads, which may have no pods at the moment.
    pub(crate) async fn all(plan: &KubePlan, namespace: &str) -> Result<Self, ApiFailure> {
        let mut users = Self::pods(plan, namespace).await?;
        for kind in ["StatefulSet", "Deployment"] {
            users
                .workloads
                .extend(plan.list_live(&KindName::new("apps", kind), Some(namespace)).await?);
        }
        Ok(users)
    }

    pub(crate) fn pods_using(&self, claim: &str) -> impl Iterator<Item = &Value> {
        self.pods.iter().filter(move |pod| claims_in(pod).any(|used| used == claim))
    }

    /// Returns, for each workload, the indexes of the PVCs among `claims` that it uses.
    pub(crate) fn claims_by_workload(
        &self,
        claims: &BTreeMap<&str, usize>,
    ) -> Vec<BTreeSet<usize>> {
        let mut sets: BTreeMap<&str, BTreeSet<usize>> = BTreeMap::new();
        for user in self.pods.iter().chain(&self.workloads) {
            let pod = user["spec"].get("template");
            let owner = controller(user).filter(|_| pod.is_none()).unwrap_or(&user["metadata"]);
            let prefixes: Vec<String> = claim_prefixes(user).collect();
            let numbered = claims
                .keys()
                .copied()
                .filter(|it| !prefixes.is_empty() && ordinal(it, &prefixes).is_some());
            let used =
                claims_in(pod.unwrap_or(user)).chain(numbered).filter_map(|it| claims.get(it));
            sets.entry(text(&owner["uid"])).or_default().extend(used);
        }
        sets.into_values().collect()
    }
}

/// Returns the failure for pods that must not be deleted.
pub(crate) fn irreplaceable_pods<'a>(
    pods: impl Iterator<Item = &'a Value>,
) -> Option<(Failure, String)> {
    let names = Some(pod_names(pods.filter(is_irreplaceable))).filter(|it| !it.is_empty())?;
    let names = join_names(names);
    let step = format!("delete these pods yourself, and create them again afterward: {names}");
    Some((
        FailureReason::Blocked.with_step(step),
        format!("no controller would recreate these pods: {names}"),
    ))
}
