//! Tests of the decisions on proposed deletions.

use serde_json::{Value, json};

use super::deletion_rules::{DeletionProposal, DeletionRules};
use super::ownership::{OwnershipGraph, OwnershipNode};
use crate::ObjectName;

/// Returns an object whose UID is its name, and that has these owners.
fn object(path: &str, owners: &[&str], mut object: Value) -> (ObjectName, Value) {
    let name = ObjectName::parse(path.as_bytes()).unwrap();
    object["metadata"]["name"] = name.name.as_str().into();
    object["metadata"]["uid"] = name.name.as_str().into();
    object["metadata"]["ownerReferences"] =
        owners.iter().map(|uid| json!({ "uid": uid })).collect();
    (name, object)
}

fn plain(path: &str, owners: &[&str]) -> (ObjectName, Value) {
    object(path, owners, json!({}))
}

/// Proposes to delete the `proposed` objects, as an undo does. Returns the names of those that are
/// kept, and of the others that would be deleted.
fn decide(objects: &[(ObjectName, Value)], proposed: &str) -> [String; 2] {
    let mut graph = OwnershipGraph::default();
    let mut proposal = DeletionProposal { takes_dependents: true, ..Default::default() };
    for (name, object) in objects {
        graph.insert(name.clone(), OwnershipNode::of(name, object));
        proposal.names.extend(proposed.split(' ').any(|it| it == name.name).then(|| name.clone()));
    }
    let rules = DeletionRules::new(&graph, &[], &proposal);
    let kept = rules.kept();
    let saved = rules.effects(&kept).into_values().flat_map(|effect| effect.saved).collect();
    [kept.into_keys().collect(), saved].map(|names: Vec<ObjectName>| {
        let mut names = Vec::from_iter(names.into_iter().map(|it| it.name));
        names.sort();
        names.join(" ")
    })
}

#[test]
fn kubernetes_dependents_are_listed_unless_another_owner_remains() {
    let objects = [
        plain("core/ConfigMap/shop/root", &[]),
        plain("core/ConfigMap/shop/other", &[]),
        plain("core/Secret/shop/child", &["root"]),
        plain("core/Secret/shop/grandchild", &["child"]),
        plain("core/Secret/shop/shared", &["root", "other"]),
    ];
    assert_eq!(decide(&objects, "root"), ["", "child grandchild"]);
    assert_eq!(decide(&objects, "root other"), ["", "child grandchild shared"]);
}

#[test]
fn kubernetes_owners_of_claims_and_of_finalized_or_older_objects_are_kept() {
    let created = |time: &str| json!({"metadata": {"creationTimestamp": time}});
    let objects = [
        plain("core/ConfigMap/shop/a", &[]),
        plain("core/ConfigMap/shop/middle", &["a"]),
        plain("core/PersistentVolumeClaim/shop/data", &["middle"]),
        plain("core/ConfigMap/shop/b", &[]),
        object(
            "core/Secret/shop/bucket",
            &["b"],
            json!({"metadata": {"finalizers": ["example.com/x"]}}),
        ),
        object("core/ConfigMap/shop/c", &[], created("2026-02-01T00:00:00Z")),
        object("core/Secret/shop/adopted", &["c"], created("2026-01-01T00:00:00Z")),
    ];
    assert_eq!(decide(&objects, "a b c"), ["a b c", ""]);
}

#[test]
fn kubernetes_containers_of_remaining_objects_are_kept() {
    let spec = json!({"spec": {"group": "example.com", "names": {"kind": "Widget"}}});
    let objects = [
        plain("core/Namespace/shop", &[]),
        object("apiextensions.k8s.io/CustomResourceDefinition/widgets.example.com", &[], spec),
        plain("example.com/Widget/shop/w", &[]),
    ];
    assert_eq!(decide(&objects, "shop widgets.example.com"), ["shop widgets.example.com", ""]);
    assert_eq!(decide(&objects, "shop widgets.example.com w"), ["", ""]);
}

#[test]
fn kubernetes_objects_in_use_are_kept() {
    let pod = json!({"serviceAccountName": "runner", "volumes": [{"secret": {"secretName": "tls"}}],
        "containers": [{"envFrom": [{"configMapRef": {"name": "settings"}}]}]});
    let objects = [
        object("apps/Deployment/shop/web", &[], json!({"spec": {"template": {"spec": pod}}})),
        plain("core/ServiceAccount/shop/runner", &[]),
        plain("core/Secret/shop/tls", &[]),
        plain("core/ConfigMap/shop/settings", &[]),
        plain("core/ConfigMap/shop/unused", &[]),
        object(
            "core/PersistentVolumeClaim/shop/data",
            &[],
            json!({"spec": {"storageClassName": "fast"}}),
        ),
        plain("storage.k8s.io/StorageClass/fast", &[]),
    ];
    assert_eq!(
        decide(&objects, "fast runner tls settings unused"),
        ["fast runner settings tls", ""]
    );
    assert_eq!(decide(&objects, "web runner tls settings"), ["", ""]);
}

#[test]
fn kubernetes_keep_annotations_protect_everything_but_rbac() {
    for (key, value) in [
        ("helm.sh/resource-policy", "keep"),
        ("argocd.argoproj.io/sync-options", "Validate=false,Prune=false"),
        ("kustomize.toolkit.fluxcd.io/prune", "disabled"),
        ("kapp.k14s.io/delete-strategy", "orphan"),
    ] {
        let marked = |path| object(path, &[], json!({"metadata": {"annotations": {key: value}}}));
        let objects =
            [marked("core/Secret/shop/s"), marked("rbac.authorization.k8s.io/RoleBinding/shop/r")];
        assert_eq!(decide(&objects, "s r"), ["s", ""], "{key}");
    }
}

#[test]
fn kubernetes_unknown_resources_stay_while_an_unowned_claim_does() {
    let objects = [
        plain("example.com/Database/shop/db", &[]),
        plain("cert-manager.io/Certificate/shop/tls", &[]),
        plain("example.com/Database/lab/scratch", &[]),
        plain("core/PersistentVolumeClaim/shop/data", &[]),
    ];
    assert_eq!(decide(&objects, "db tls scratch"), ["db", ""]);
}
