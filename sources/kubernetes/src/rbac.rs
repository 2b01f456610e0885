//! Generates the least-privilege RBAC objects that a backup or restore needs for a given policy.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::api::kinds::ServedKind;
use super::auto_restore::lease;
use super::config::monitored_controller::{AutoRestore, MonitoredController};
use super::config::select::{KubeSelectionPolicy, may_match};
use super::restore::rules::decide;
use crate::SecretLocation;

/// A ServiceAccount and the tasks that it must be allowed to perform.
#[derive(Debug, Clone)]
pub struct RbacAccount {
    /// Name of the role, its binding, and the service account.
    pub name: String,
    /// Namespace of the service account.
    pub namespace: String,
    /// Whether it watches for changes in addition to listing.
    pub follows: bool,
    /// Whether it may list every kind, including those that are installed later.
    pub lists_all_kinds: bool,
    /// Whether it also restores.
    pub restores: bool,
    /// Whether it runs `NamespaceRestore` resources.
    pub restore_requests: bool,
    /// Whether it runs the volume guard.
    pub volume_guard: bool,
    /// The controllers that it monitors and may restore automatically.
    pub controllers: Vec<MonitoredController>,
    /// The Secret in this cluster that holds the cluster key.
    pub store_secret: Option<SecretLocation>,
}

const RBAC_GROUP: &str = "rbac.authorization.k8s.io";
const LIST_VERBS: [&str; 2] = ["get", "list"];
const WATCH_VERBS: [&str; 3] = ["get", "list", "watch"];
const WRITE_VERBS: [&str; 4] = ["create", "delete", "patch", "update"];
/// Verbs for automatic restores, which never delete.
const AUTO_RESTORE_VERBS: [&str; 3] = ["create", "patch", "update"];

/// Returns the objects to apply: a ServiceAccount, a role for exactly the policy's kinds, and a
/// binding.
pub fn rbac<'a>(
    policy: &KubeSelectionPolicy,
    kinds: impl Iterator<Item = &'a ServedKind>,
    account: &RbacAccount,
) -> Vec<Value> {
    let mut groups: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    // Kinds that the agent restores automatically.
    let mut restored: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let mut statuses: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    let keeps_status = |kind: &ServedKind| {
        let mut globs = policy.status.expanded();
        // Built-in kinds recompute their own status.
        let is_kept = kind.has_status
            && (globs.any(|glob| may_match(glob, &kind.name))
                || crate::objects::operator_rules::BUILT_IN.keeps_status_of(&kind.name));
        kind.name.is_extension() && (is_kept || kind.is_mixed)
    };
    let is_restored = |kind: &ServedKind| {
        let mut controllers = account.controllers.iter();
        controllers.any(|controller| {
            let globs = controller.objects.globs();
            controller.auto_restore == AutoRestore::OnEmpty
                && globs.iter().any(|glob| may_match(glob, &kind.name))
        })
    };
    let kinds: Vec<&ServedKind> = kinds.collect();
    for kind in kinds.iter().filter(|kind| policy.lists_served(kind)) {
        groups.entry(&kind.name.group).or_default().insert(&kind.plural);
        if is_restored(kind) && !account.restores {
            restored.entry(&kind.name.group).or_default().insert(&kind.plural);
        }
        // Any custom kind may record a finished run only in its status.
        let may_run = account.restores && kind.has_status && kind.name.is_extension();
        if may_run || (account.restores || is_restored(kind)) && keeps_status(kind) {
            let part = format!("{}/status", kind.plural);
            statuses.entry(&kind.name.group).or_default().insert(part);
        }
    }
    let takes = |resource: &str| groups.get("").is_some_and(|core| core.contains(resource));
    let restores_core =
        |resource: &str| restored.get("").is_some_and(|core| core.contains(resource));
    let makes_pods = account.restores && takes("pods") || restores_core("pods");
    // Restored objects also need their namespaces and volumes.
    let is_within = restored.iter().any(|(group, resources)| {
        let is_it =
            |kind: &&&ServedKind| kind.name.group == *group && resources.contains(&*kind.plural);
        kinds.iter().filter(is_it).any(|kind| kind.namespaced)
    });
    let needed =
        [("namespaces", is_within), ("persistentvolumes", restores_core("persistentvolumeclaims"))];
    for (resource, _) in needed.into_iter().filter(|(name, is_needed)| *is_needed && takes(name)) {
        restored.entry("").or_default().insert(resource);
    }
    let mut verbs = if account.follows { WATCH_VERBS.to_vec() } else { LIST_VERBS.to_vec() };
    if account.restores {
        verbs.extend(WRITE_VERBS);
    }
    // `kube-system` identifies the cluster, for restores too. The other names decide whether a
    // pattern means a kind.
    let mut namespaces = policy.looked_up_namespaces.clone();
    namespaces.insert("kube-system".to_owned());
    let mut rules = vec![json!({
        "apiGroups": [""], "resources": ["namespaces"], "resourceNames": namespaces,
        "verbs": ["get"],
    })];
    if account.lists_all_kinds {
        // A wildcard `get` would include `nodes/proxy`, which allows running commands in any Pod.
        rules.push(json!({ "apiGroups": ["*"], "resources": ["*"], "verbs": ["list", "watch"] }));
    }
    if !account.lists_all_kinds || account.restores {
        rules.extend(groups.iter().map(|(group, resources)| {
            json!({ "apiGroups": [group], "resources": resources, "verbs": verbs })
        }));
    }
    rules.extend(restored.iter().map(|(group, resources)| {
        json!({ "apiGroups": [group], "resources": resources, "verbs": AUTO_RESTORE_VERBS })
    }));
    // Recreating an object also deletes the objects that it generated.
    let listed = kinds.iter().filter(|kind| account.restores && policy.lists(&kind.name));
    let makes =
        |kind: &&ServedKind| decide::generated_kind(&kind.name).filter(|made| !policy.lists(made));
    let made: BTreeSet<_> = listed.filter_map(makes).collect();
    for kind in kinds.iter().filter(|kind| made.contains(&kind.name)) {
        rules.push(json!({ "apiGroups": [kind.name.group], "resources": [kind.plural],
            "verbs": ["delete", "list"] }));
    }
    rules.extend(statuses.iter().map(|(group, resources)| {
        json!({ "apiGroups": [group], "resources": resources, "verbs": ["update"] })
    }));
    if account.restores {
        // While an object is being recreated, a Lease records its dependents.
        rules.push(json!({ "apiGroups": ["coordination.k8s.io"], "resources": ["leases"],
            "verbs": ["create", "delete", "list"] }));
    }
    if makes_pods {
        // Ephemeral containers are added through this subresource.
        rules.push(json!({ "apiGroups": [""], "resources": ["pods/ephemeralcontainers"],
            "verbs": ["update"] }));
    }
    let owners: Vec<&&str> =
        if account.restores { groups.keys().collect() } else { restored.keys().collect() };
    if !owners.is_empty() {
        // Some clusters allow `blockOwnerDeletion` only to users who can update the owner's
        // finalizers.
        rules.push(json!({ "apiGroups": owners, "resources": ["*/finalizers"],
            "verbs": ["update"] }));
    }
    if !account.controllers.is_empty() {
        rules.push(json!({ "apiGroups": ["apps"], "resources": ["deployments", "statefulsets"],
            "verbs": WATCH_VERBS }));
        rules.push(json!({ "apiGroups": [""], "resources": ["pods"], "verbs": ["list"] }));
        // The Lease ensures that only one agent restores.
        rules.push(json!({ "apiGroups": ["coordination.k8s.io"], "resources": ["leases"],
            "resourceNames": [lease::NAME], "verbs": ["get", "update"] }));
        // `create` cannot be restricted by resource name.
        rules.push(json!({ "apiGroups": ["coordination.k8s.io"], "resources": ["leases"],
            "verbs": ["create"] }));
    }
    if account.restores && groups.contains_key(RBAC_GROUP) || restored.contains_key(RBAC_GROUP) {
        // Granting permissions that the account does not have requires these two verbs.
        rules.push(json!({
            "apiGroups": ["rbac.authorization.k8s.io"],
            "resources": ["clusterroles", "roles"], "verbs": ["bind", "escalate"],
        }));
    }
    if account.restore_requests {
        rules.extend(super::restore_requests::rbac_rules());
    }
    if account.volume_guard {
        rules.push(json!({ "apiGroups": [""], "resources": ["persistentvolumes"],
            "verbs": ["get", "list", "patch", "watch"] }));
        rules.push(json!({ "apiGroups": [""], "resources": ["persistentvolumeclaims"],
            "verbs": ["list", "watch"] }));
    }
    let mut objects = vec![account.object()];
    objects.extend(account.cluster_role(&account.name, &rules));
    objects.extend(account.for_store_secret());
    objects
}

impl RbacAccount {
    /// Returns the ServiceAccount object.
    pub fn object(&self) -> Value {
        json!({ "apiVersion": "v1", "kind": "ServiceAccount",
            "metadata": { "name": self.name, "namespace": self.namespace } })
    }

    fn subjects(&self) -> Value {
        json!([{ "kind": "ServiceAccount", "name": self.name, "namespace": self.namespace }])
    }

    /// Returns a ClusterRole and its binding to this account.
    pub fn cluster_role(&self, name: &str, rules: &[Value]) -> [Value; 2] {
        let (version, metadata) = (format!("{RBAC_GROUP}/v1"), json!({ "name": name }));
        [
            json!({ "apiVersion": version, "kind": "ClusterRole", "metadata": metadata, "rules": rules }),
            json!({ "apiVersion": version, "kind": "ClusterRoleBinding",
                "metadata": metadata, "subjects": self.subjects(),
                "roleRef": { "apiGroup": RBAC_GROUP, "kind": "ClusterRole", "name": name } }),
        ]
    }

    /// Returns a namespaced Role and its binding to this account.
    pub fn role(&self, name: &str, namespace: &str, rules: &[Value]) -> [Value; 2] {
        let (version, metadata) =
            (format!("{RBAC_GROUP}/v1"), json!({ "name": name, "namespace": namespace }));
        [
            json!({ "apiVersion": version, "kind": "Role", "metadata": metadata, "rules": rules }),
            json!({ "apiVersion": version, "kind": "RoleBinding",
                "metadata": metadata, "subjects": self.subjects(),
                "roleRef": { "apiGroup": RBAC_GROUP, "kind": "Role", "name": name } }),
        ]
    }

    /// Returns the RBAC objects for managing the cluster key, if it is stored in a Secret.
    pub fn for_store_secret(&self) -> Vec<Value> {
        let Some(secret) = &self.store_secret else { return Vec::new() };
        let rules = [
            json!({ "apiGroups": [""], "resources": ["secrets"], "resourceNames": [secret.name],
                "verbs": ["get", "update"] }),
            // `create` cannot be restricted by resource name.
            json!({ "apiGroups": [""], "resources": ["secrets"], "verbs": ["create"] }),
        ];
        self.role(&self.name, &secret.namespace, &rules).to_vec()
    }
}

#[cfg(test)]
mod tests {
    use backup::patterns::{Patterns, Selection};

    use super::super::objects::name::KindName;
    use super::*;
    use crate::KubeConnection;
    use crate::vendor::vendor;

    fn kind(group: &str, kind: &str, plural: &str) -> ServedKind {
        ServedKind {
            name: KindName::new(group, kind),
            version: "v1".to_owned(),
            plural: plural.to_owned(),
            namespaced: true,
            has_status: true,
            is_mixed: false,
            verbs: vec!["create".to_owned()],
        }
    }

    #[test]
    fn kubernetes_rights_are_limited_to_the_policy() {
        let kinds = [
            kind("", "Secret", "secrets"),
            kind("", "ConfigMap", "configmaps"),
            kind("", "Event", "events"),
            kind("apps", "Deployment", "deployments"),
            kind("rbac.authorization.k8s.io", "Role", "roles"),
        ];
        let account = |restores| RbacAccount {
            name: "strongroom".to_owned(),
            namespace: "backup".to_owned(),
            follows: true,
            lists_all_kinds: false,
            restores,
            restore_requests: false,
            volume_guard: false,
            controllers: Vec::new(),
            store_secret: None,
        };
        let include = Patterns::new(&["core/ConfigMap/**", "Secret"]).unwrap();
        let policy = KubeSelectionPolicy {
            selection: Selection { include, ..Selection::default() },
            ..KubeSelectionPolicy::default()
        };
        let made = rbac(&policy, kinds.iter(), &account(false));
        assert_eq!(
            made[1]["rules"],
            json!([
                {"apiGroups": [""], "resources": ["namespaces"], "resourceNames": ["kube-system"],
                    "verbs": ["get"]},
                {"apiGroups": [""], "resources": ["configmaps", "secrets"],
                    "verbs": ["get", "list", "watch"]},
            ])
        );
        assert_eq!(made[2]["subjects"][0]["namespace"], "backup");
        let wildcard = RbacAccount { lists_all_kinds: true, ..account(false) };
        assert_eq!(
            rbac(&policy, kinds.iter(), &wildcard)[1]["rules"].as_array().unwrap()[1..],
            [json!({"apiGroups": ["*"], "resources": ["*"], "verbs": ["list", "watch"]})]
        );
        // The volume guard never deletes a PV, whatever the policy selects.
        let made =
            rbac(&policy, kinds.iter(), &RbacAccount { volume_guard: true, ..account(false) });
        assert_eq!(made[1]["rules"][2]["resources"], json!(["persistentvolumes"]));
        assert_eq!(made[1]["rules"][2]["verbs"], json!(["get", "list", "patch", "watch"]));
        // Recreating a Deployment also deletes its ReplicaSets.
        let include = Patterns::new(&["Deployment"]).unwrap();
        let workloads = KubeSelectionPolicy {
            selection: Selection { include, ..Selection::default() },
            ..KubeSelectionPolicy::default()
        };
        let with_replicas = [&kinds[..], &[kind("apps", "ReplicaSet", "replicasets")]].concat();
        let made = rbac(&workloads, with_replicas.iter(), &account(true));
        let rule = json!({"apiGroups": ["apps"], "resources": ["replicasets"],
            "verbs": ["delete", "list"]});
        assert_eq!(made[1]["rules"][2], rule);
        let by_schedule = RbacAccount { follows: false, ..account(false) };
        let made = rbac(&policy, kinds.iter(), &by_schedule);
        assert_eq!(made[1]["rules"][1]["verbs"], json!(["get", "list"]));
        let made = rbac(&KubeSelectionPolicy::default(), kinds.iter(), &account(true));
        let rules = made[1]["rules"].as_array().unwrap();
        assert_eq!(rules.len(), 7);
        assert_eq!(rules[2]["verbs"].as_array().unwrap().len(), 7);
        let finalizers = json!({"apiGroups": ["", "apps", "rbac.authorization.k8s.io"],
            "resources": ["*/finalizers"], "verbs": ["update"]});
        assert_eq!(rules[5], finalizers);
        assert_eq!(rules[6]["verbs"], json!(["bind", "escalate"]));
        let with_pods = [&kinds[..], &[kind("", "Pod", "pods")]].concat();
        for (restores, expected) in [(true, 1), (false, 0)] {
            let made = rbac(&KubeSelectionPolicy::default(), with_pods.iter(), &account(restores));
            let debugged = made[1].to_string().matches("pods/ephemeralcontainers").count();
            assert_eq!(debugged, expected);
        }
        assert!(!made[1].to_string().contains("events"));

        // Restoring a status requires permission on the subresource.
        let status = Patterns::new(&["**"]).unwrap();
        let keeping = KubeSelectionPolicy { status, ..KubeSelectionPolicy::default() };
        let kinds_too = [&kinds[..], &[kind("example.com", "Boat", "boats")]].concat();
        let made = |restores| rbac(&keeping, kinds_too.iter(), &account(restores));
        assert!(!made(false)[1].to_string().contains("/status"));
        let made = made(true);
        let rule = json!({"apiGroups": ["example.com"], "resources": ["boats/status"],
            "verbs": ["update"]});
        let rules = made[1]["rules"].as_array().unwrap();
        assert_eq!(rules.iter().filter(|found| **found == rule).count(), 1);
        assert_eq!(made[1].to_string().matches("/status").count(), 1);
        // Finished runs need that permission regardless of the policy.
        let made = rbac(&KubeSelectionPolicy::default(), kinds_too.iter(), &account(true));
        assert!(made[1]["rules"].as_array().unwrap().contains(&rule));
        // So do kinds that lack the subresource in some version.
        let mixed = ServedKind { is_mixed: true, ..kinds_too[5].clone() };
        let made = rbac(&KubeSelectionPolicy::default(), [mixed].iter(), &account(true));
        assert!(made[1]["rules"].as_array().unwrap().contains(&rule));

        // Access for the cluster key is limited to its Secret.
        let place = SecretLocation {
            connection: KubeConnection::default(),
            namespace: "strongroom".to_owned(),
            name: "strongroom-store-secret".to_owned(),
        };
        let keeping = RbacAccount { store_secret: Some(place), ..account(false) };
        let made = rbac(&policy, kinds.iter(), &keeping);
        assert_eq!(
            (made.len(), &made[3]["kind"], &made[4]["kind"]),
            (5, &json!("Role"), &json!("RoleBinding"))
        );
        assert_eq!(made[3]["metadata"]["namespace"], "strongroom");
        assert_eq!(made[3]["rules"][0]["resourceNames"], json!(["strongroom-store-secret"]));

        // An agent that may restore only a controller's objects.
        let controller = MonitoredController {
            name: "nv".to_owned(),
            workload: kinds[3].object(Some("nv"), "controller"),
            objects: Patterns::new(&["core/ConfigMap/nv/**"]).unwrap(),
            defaults: Patterns::default(),
            init_config: None,
            key_secret: None,
            auto_restore: AutoRestore::OnEmpty,
        };
        let watching = RbacAccount { controllers: vec![controller], ..account(false) };
        let made = rbac(&KubeSelectionPolicy::default(), kinds.iter(), &watching);
        let rules = made[1]["rules"].as_array().unwrap();
        let writes: Vec<&Value> =
            rules.iter().filter(|rule| rule.to_string().contains("patch")).collect();
        assert_eq!(writes.len(), 1);
        assert_eq!(writes[0]["resources"], json!(["configmaps"]));
        assert_eq!(rules.last().unwrap()["resources"], json!(["leases"]));

        // A vendor preset covers its whole API group, and only the named kinds of other groups.
        let known = vendor("neuvector", "nv").unwrap();
        let objects = Patterns::new(&known.objects).unwrap();
        let watching = RbacAccount {
            controllers: vec![MonitoredController { objects, ..watching.controllers[0].clone() }],
            ..account(false)
        };
        // The objects are also in other namespaces, which may have been deleted.
        let more = [
            kind("neuvector.com", "NvSecurityRule", "nvsecurityrules"),
            kind("", "Namespace", "namespaces"),
        ];
        let kinds = [&kinds[..], &more];
        let made = rbac(&KubeSelectionPolicy::default(), kinds.concat().iter(), &watching);
        let rules = made[1]["rules"].as_array().unwrap();
        let writes: Vec<&Value> =
            rules.iter().filter(|rule| rule.to_string().contains("patch")).collect();
        assert_eq!(writes[0]["resources"], json!(["configmaps", "namespaces", "secrets"]));
        assert_eq!(writes[1]["resources"], json!(["nvsecurityrules"]));
        assert_eq!(writes.len(), 2);
    }
}
