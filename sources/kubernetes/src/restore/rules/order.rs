//! Computes the restore order of objects: dependencies first, owners before their dependents, and
//! admission control last.

use std::collections::{BTreeMap, HashMap};

use serde_json::Value;

use crate::objects::name::{KindName, ObjectName};

/// The phases of a restore, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KubeRestorePhase {
    Namespaces,
    /// CRDs. Their custom resources wait until the kinds are served.
    Definitions,
    /// Objects that others reference: Secrets, ConfigMaps, classes, volumes and address ranges.
    /// They do not wait for their owners, because a Kubernetes operator that finds its Secret
    /// missing generates a new password.
    Contents,
    /// ServiceAccounts and RBAC objects.
    Rights,
    /// The remaining built-in kinds.
    Rest,
    /// Custom resources. Imports by other sources will precede this phase.
    Custom,
    /// Objects that could reject or redirect the restore's own requests.
    Guards,
}

/// Returns the phase of a kind. `custom` is whether a CRD defines it.
pub(crate) fn phase(kind: &KindName, custom: bool) -> KubeRestorePhase {
    match (kind.group.as_str(), kind.kind.as_str()) {
        ("", "Namespace") => KubeRestorePhase::Namespaces,
        ("apiextensions.k8s.io", "CustomResourceDefinition") => KubeRestorePhase::Definitions,
        ("", "Secret" | "ConfigMap" | "PersistentVolume" | "PersistentVolumeClaim")
        | ("storage.k8s.io", "StorageClass")
        | ("scheduling.k8s.io", "PriorityClass")
        | ("node.k8s.io", "RuntimeClass")
        | ("networking.k8s.io", "IngressClass" | "ServiceCIDR") => KubeRestorePhase::Contents,
        ("", "ServiceAccount") | ("rbac.authorization.k8s.io", _) => KubeRestorePhase::Rights,
        ("admissionregistration.k8s.io" | "apiregistration.k8s.io", _)
        | ("", "ResourceQuota" | "LimitRange")
        | ("constraints.gatekeeper.sh", _) => KubeRestorePhase::Guards,
        ("kyverno.io" | "policies.kyverno.io" | "policies.kubewarden.io", kind)
            if kind.ends_with("Policy") =>
        {
            KubeRestorePhase::Guards
        }
        _ if custom => KubeRestorePhase::Custom,
        _ => KubeRestorePhase::Rest,
    }
}

/// Returns a kind's position within its phase. Admission webhooks and policies come last, because
/// they may reject other objects of that phase. Bindings follow their roles, because most users may
/// not bind a role that does not exist.
fn step(kind: &KindName) -> usize {
    let is_binding = kind.group == "rbac.authorization.k8s.io" && kind.kind.ends_with("Binding");
    usize::from(is_binding || kind.group == "admissionregistration.k8s.io")
}

/// The facts about an object that determine its order.
#[derive(Debug, Clone)]
pub(crate) struct OrderingInput {
    pub name: ObjectName,
    pub phase: KubeRestorePhase,
    /// The position within the phase that an operator rule sets.
    pub order: u8,
    /// The objects that must exist first, as returned by [`owners`].
    pub owners: Vec<ObjectName>,
}

/// Returns whether a phase's objects are created before their owners, with the owner references
/// added later.
fn is_before_owners(phase: KubeRestorePhase) -> bool {
    phase <= KubeRestorePhase::Contents
}

/// Returns an object's owners. Each is listed twice, as namespaced and as cluster-scoped. A token
/// Secret also depends on its ServiceAccount, without which the cluster deletes it.
pub(crate) fn owners(name: &ObjectName, object: &Value) -> Vec<ObjectName> {
    let mut owners = Vec::new();
    for reference in object["metadata"]["ownerReferences"].as_array().into_iter().flatten() {
        let text = |field: &str| reference[field].as_str().unwrap_or_default();
        let group = text("apiVersion").rsplit_once('/').map_or("", |(group, _)| group);
        let kind = KindName::new(group, text("kind"));
        for namespace in [name.namespace.clone(), None] {
            owners.push(ObjectName {
                kind: kind.clone(),
                namespace,
                name: text("name").to_owned(),
            });
        }
    }
    owners.dedup();
    owners.extend(account_of(name, object));
    owners
}

/// Returns the ServiceAccount of a token Secret.
pub(crate) fn account_of(name: &ObjectName, object: &Value) -> Option<ObjectName> {
    if !name.kind.is("", "Secret") || object["type"] != "kubernetes.io/service-account-token" {
        return None;
    }
    let account =
        object["metadata"]["annotations"]["kubernetes.io/service-account.name"].as_str()?;
    Some(ObjectName {
        kind: KindName::new("", "ServiceAccount"),
        namespace: name.namespace.clone(),
        name: account.to_owned(),
    })
}

/// Groups object indexes into waves. Each wave starts after the previous one completes.
pub(crate) fn waves(objects: &[OrderingInput]) -> Vec<(KubeRestorePhase, Vec<usize>)> {
    let places: HashMap<&ObjectName, usize> =
        objects.iter().enumerate().map(|(place, object)| (&object.name, place)).collect();
    let mut ranks: Vec<Option<(KubeRestorePhase, usize)>> = vec![None; objects.len()];
    for place in 0..objects.len() {
        rank(place, objects, &places, &mut ranks, 0);
    }
    let mut waves: BTreeMap<(KubeRestorePhase, usize), Vec<usize>> = BTreeMap::new();
    for (place, rank) in ranks.into_iter().enumerate() {
        waves.entry(rank.unwrap_or((objects[place].phase, 0))).or_default().push(place);
    }
    waves.into_iter().map(|((phase, _), places)| (phase, places)).collect()
}

fn rank(
    place: usize,
    objects: &[OrderingInput],
    places: &HashMap<&ObjectName, usize>,
    ranks: &mut Vec<Option<(KubeRestorePhase, usize)>>,
    depth: usize,
) -> (KubeRestorePhase, usize) {
    if let Some(known) = ranks[place] {
        return known;
    }
    let mut own =
        (objects[place].phase, step(&objects[place].name.kind) + usize::from(objects[place].order));
    // Objects with cyclic ownership are created in any order.
    if depth > objects.len().min(64) {
        return own;
    }
    let is_early = is_before_owners(own.0);
    for owner in objects[place].owners.iter().filter_map(|owner| places.get(owner)) {
        // A token Secret is deleted if its ServiceAccount does not exist.
        let is_account = objects[*owner].name.kind.is("", "ServiceAccount");
        let is_waited_for = !is_early || is_account || objects[*owner].phase <= own.0;
        if *owner != place && is_waited_for {
            let (phase, below) = rank(*owner, objects, places, ranks, depth + 1);
            own = own.max((phase, below + 1));
        }
    }
    ranks[place] = Some(own);
    own
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn ordered(path: &str, custom: bool, owners: &[&str]) -> OrderingInput {
        let name = |path: &str| ObjectName::parse(path.as_bytes()).unwrap();
        let parsed = name(path);
        OrderingInput {
            phase: phase(&parsed.kind, custom),
            name: parsed,
            order: 0,
            owners: owners.iter().map(|owner| name(owner)).collect(),
        }
    }

    #[test]
    fn kubernetes_restore_order_puts_dependencies_first() {
        let objects = [
            ordered("admissionregistration.k8s.io/ValidatingWebhookConfiguration/w", false, &[]),
            ordered("core/Pod/shop/p", false, &["apps/ReplicaSet/shop/r"]),
            ordered("apps/ReplicaSet/shop/r", false, &["apps/Deployment/shop/d"]),
            ordered("apps/Deployment/shop/d", false, &[]),
            ordered("example.com/App/shop/a", true, &[]),
            // This Secret's owner is in a later phase, and the Secret does not wait for it.
            ordered("core/Secret/shop/of-app", false, &["example.com/App/shop/a"]),
            ordered("rbac.authorization.k8s.io/Role/shop/r", false, &[]),
            ordered("core/Secret/shop/s", false, &["apps/Deployment/shop/not-restored"]),
            ordered("core/ConfigMap/shop/c", false, &[]),
            ordered("apiextensions.k8s.io/CustomResourceDefinition/apps.example.com", false, &[]),
            ordered("core/Namespace/shop", false, &["example.com/App/shop/a"]),
            ordered("core/Secret/shop/token", false, &["core/ServiceAccount/shop/robot"]),
            ordered("core/ServiceAccount/shop/robot", false, &[]),
            ordered("core/Service/shop/of-app", false, &["example.com/App/shop/a"]),
            ordered("core/LimitRange/shop/l", false, &[]),
            ordered("kyverno.io/ClusterPolicy/p", true, &[]),
            ordered("networking.k8s.io/ServiceCIDR/more", false, &[]),
        ];
        assert_eq!(
            waves(&objects),
            [
                (KubeRestorePhase::Namespaces, vec![10]),
                (KubeRestorePhase::Definitions, vec![9]),
                (KubeRestorePhase::Contents, vec![5, 7, 8, 16]),
                (KubeRestorePhase::Rights, vec![6, 12]),
                (KubeRestorePhase::Rights, vec![11]),
                (KubeRestorePhase::Rest, vec![3]),
                (KubeRestorePhase::Rest, vec![2]),
                (KubeRestorePhase::Rest, vec![1]),
                (KubeRestorePhase::Custom, vec![4]),
                (KubeRestorePhase::Custom, vec![13]),
                (KubeRestorePhase::Guards, vec![14, 15]),
                (KubeRestorePhase::Guards, vec![0]),
            ]
        );
    }

    #[test]
    fn kubernetes_owners_in_a_cycle_are_still_ordered() {
        let objects = [
            ordered("core/ConfigMap/shop/a", false, &["core/ConfigMap/shop/b"]),
            ordered("core/ConfigMap/shop/b", false, &["core/ConfigMap/shop/a"]),
            ordered("core/ConfigMap/shop/c", false, &["core/ConfigMap/shop/c"]),
        ];
        let placed: usize = waves(&objects).iter().map(|(_, places)| places.len()).sum();
        assert_eq!(placed, 3);
    }

    #[test]
    fn kubernetes_owners_are_read_from_references() {
        let name = ObjectName::parse(b"core/Secret/shop/s").unwrap();
        let object = json!({"metadata": {"ownerReferences": [
            {"apiVersion": "example.com/v1", "kind": "App", "name": "a"},
            {"apiVersion": "v1", "kind": "Node", "name": "n"},
        ]}});
        let found: Vec<String> = owners(&name, &object).iter().map(ToString::to_string).collect();
        assert_eq!(
            found,
            ["example.com/App/shop/a", "example.com/App/a", "core/Node/shop/n", "core/Node/n"]
        );
        let token = json!({"type": "kubernetes.io/service-account-token", "metadata":
            {"annotations": {"kubernetes.io/service-account.name": "robot"}}});
        let found: Vec<String> = owners(&name, &token).iter().map(ToString::to_string).collect();
        assert_eq!(found, ["core/ServiceAccount/shop/robot"]);
    }
}
