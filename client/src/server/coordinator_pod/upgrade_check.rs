//! The chart's hook before an upgrade or rollback: refuses a rolling update that would cost the quorum.
//!
//! Kubernetes replaces the highest pod first, even if a lower one is down, and ignores the
//! PodDisruptionBudget. The check asks the API server instead of the pods, so that a service mesh
//! cannot make a working fleet look stopped.

use std::time::Duration;

use proto_types::Code;
use source_kubernetes::{KubeApi, KubeConnection, NamespaceObjects};

use crate::access::login::helm_chart::PodConfig;
use crate::{Error, Result};

/// Time for a restarting pod to become ready.
const TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Waits until a rolling update to `config` is safe, and returns the names of the ready pods.
#[proto::boxed]
pub async fn check_upgrade(config: &PodConfig) -> Result<Vec<String>> {
    let api = KubeApi::connect_agent(&KubeConnection::default()).await?;
    let objects = NamespaceObjects::new(api, config.namespace.clone());
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        match check_once(config, &objects).await {
            Err(_) if tokio::time::Instant::now() < deadline => {}
            result => return result,
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn check_once(config: &PodConfig, objects: &NamespaceObjects) -> Result<Vec<String>> {
    const SKIP: &str = "set the Helm value `upgrade.quorumCheck=false`, or pass --no-hooks";
    let unknown = |failure: source_kubernetes::ApiFailure| {
        Error::new(failure.code(), format!("cannot check the coordinator pods: {failure}"))
            .with_remedy(format!("try again; to skip the check, {SKIP}"))
    };
    // Argo CD also runs the hook before the first installation.
    let current = objects.stateful_set_replicas(&config.name).await.map_err(unknown)?.unwrap_or(0);
    let mut is_ready = Vec::new();
    // Pods that the upgrade adds or removes are not voters.
    for ordinal in 0..current.min(config.replicas) {
        is_ready.push(objects.is_pod_ready(&config.pod_name(ordinal)).await.map_err(unknown)?);
    }
    let names = |wanted: bool| -> Vec<String> {
        let ordinals = (0..is_ready.len()).filter(|ordinal| is_ready[*ordinal] == wanted);
        ordinals.map(|ordinal| config.pod_name(ordinal)).collect()
    };
    if !update_costs_quorum(&is_ready) {
        return Ok(names(true));
    }
    let message = format!(
        "a rolling update would cost the quorum, because it restarts {} first, and these pods are \
         not ready: {}",
        config.pod_name(is_ready.len() - 1),
        names(false).join(", ")
    );
    Err(Error::new(Code::Unavailable, message).with_remedy(format!(
        "repair those pods (`kubectl describe pod -n {} POD`), and try again. To accept the \
         outage, {SKIP}",
        config.namespace
    )))
}

/// Returns whether the pods have a quorum that restarting the highest one would end. Each later
/// restart waits for all higher pods, so it leaves at least as many pods ready.
///
/// An update may be the only way to repair a fleet that has no quorum, or whose highest pod is down.
/// A single replica cannot avoid an outage.
fn update_costs_quorum(is_ready: &[bool]) -> bool {
    let ready = is_ready.iter().filter(|is_ready| **is_ready).count();
    is_ready.len() > 1 && is_ready.last() == Some(&true) && ready == is_ready.len() / 2 + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_update_that_ends_a_quorum_is_refused() {
        let costs_quorum = |pods: &str| {
            update_costs_quorum(&pods.chars().map(|pod| pod == '+').collect::<Vec<_>>())
        };
        for pods in ["-++", "+-+", "--+++", "+-+-+"] {
            assert!(costs_quorum(pods), "{pods}");
        }
        for pods in ["", "+", "-", "+++", "++-", "--+", "---", "-++++", "-+++-"] {
            assert!(!costs_quorum(pods), "{pods}");
        }
    }
}
