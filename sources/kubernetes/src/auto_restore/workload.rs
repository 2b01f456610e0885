//! Extracts the health and resilience fields of a Deployment or StatefulSet.

use serde_json::Value;

/// A summary of a Deployment or StatefulSet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WorkloadSummary {
    /// Number of desired replicas.
    pub(crate) desired: u64,
    /// Number of ready replicas.
    pub(crate) ready: u64,
    /// Whether its pods have anti-affinity or topology spread constraints.
    pub(crate) spreads: bool,
    /// Whether its pods have a persistent volume.
    pub(crate) has_volume: bool,
    /// The label selector for its pods. Empty if it has no `matchLabels`.
    pub(crate) selector: String,
}

impl WorkloadSummary {
    pub(crate) fn read(object: &Value) -> Self {
        let spec = &object["spec"];
        let pod = &spec["template"]["spec"];
        let is_some = |value: &Value| value.as_array().is_some_and(|list| !list.is_empty());
        let apart = &pod["affinity"]["podAntiAffinity"];
        let claims = pod["volumes"].as_array().into_iter().flatten();
        let labels = spec["selector"]["matchLabels"].as_object();
        let labels = labels.into_iter().flatten().filter_map(|(key, value)| {
            let value = value.as_str()?;
            Some(format!("{key}={value}"))
        });
        Self {
            desired: spec["replicas"].as_u64().unwrap_or(1),
            ready: object["status"]["readyReplicas"].as_u64().unwrap_or(0),
            spreads: is_some(&apart["requiredDuringSchedulingIgnoredDuringExecution"])
                || is_some(&apart["preferredDuringSchedulingIgnoredDuringExecution"])
                || is_some(&pod["topologySpreadConstraints"]),
            has_volume: is_some(&spec["volumeClaimTemplates"])
                || claims.into_iter().any(|volume| volume["persistentVolumeClaim"].is_object()),
            selector: labels.collect::<Vec<_>>().join(","),
        }
    }
}

/// Returns the number of nodes that run non-terminating pods, and the number of those pods.
pub(crate) fn nodes(pods: &[Value]) -> (usize, usize) {
    let placed: Vec<&str> = pods
        .iter()
        .filter(|pod| pod["metadata"]["deletionTimestamp"].is_null())
        .filter_map(|pod| pod["spec"]["nodeName"].as_str())
        .collect();
    let nodes: std::collections::BTreeSet<&&str> = placed.iter().collect();
    (nodes.len(), placed.len())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_workloads_expose_health_and_resilience_fields() {
        let bare = json!({"spec": {"selector": {"matchLabels": {"app": "nv", "tier": "c"}},
            "template": {"spec": {"volumes": [{"emptyDir": {}}]}}}});
        let expected = WorkloadSummary {
            desired: 1,
            ready: 0,
            spreads: false,
            has_volume: false,
            selector: "app=nv,tier=c".to_owned(),
        };
        assert_eq!(WorkloadSummary::read(&bare), expected);
        let preferred = json!({"affinity": {"podAntiAffinity":
            {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1}]}}});
        let spread = json!({"topologySpreadConstraints": [{"maxSkew": 1}]});
        let empty = json!({"affinity": {"podAntiAffinity": {}}, "topologySpreadConstraints": []});
        for (pod, spreads) in [(preferred, true), (spread, true), (empty, false)] {
            let found =
                WorkloadSummary::read(&json!({"spec": {"replicas": 3, "template": {"spec": pod}},
                "status": {"readyReplicas": 2}}));
            assert_eq!((found.desired, found.ready, found.spreads), (3, 2, spreads));
        }
        let claim = json!({"spec": {"template": {"spec":
            {"volumes": [{"persistentVolumeClaim": {"claimName": "d"}}]}}}});
        let templates = json!({"spec": {"volumeClaimTemplates": [{}]}});
        assert!(
            WorkloadSummary::read(&claim).has_volume
                && WorkloadSummary::read(&templates).has_volume
        );
    }

    #[test]
    fn kubernetes_nodes_are_counted_without_terminating_pods() {
        let pod = |node: &str| json!({"metadata": {}, "spec": {"nodeName": node}});
        let ending = json!({"metadata": {"deletionTimestamp": "t"}, "spec": {"nodeName": "c"}});
        let waiting = json!({"metadata": {}, "spec": {}});
        assert_eq!(nodes(&[pod("a"), pod("b"), pod("a"), ending, waiting]), (2, 3));
        assert_eq!(nodes(&[]), (0, 0));
    }
}
