//! Describes what Flux and Argo CD read, deploy and prune. Performs no I/O.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::objects::json_fields::{elements, text};
use crate::objects::name::{KindName, ObjectName};
use crate::restore::rules::helm_record;
use crate::restore::rules::volume::is_protected;

pub(super) const RECONCILERS: [(&str, &str); 4] = [
    ("helm.toolkit.fluxcd.io", "HelmRelease"),
    ("kustomize.toolkit.fluxcd.io", "Kustomization"),
    ("argoproj.io", "Application"),
    ("fluxcd.controlplane.io", "ResourceSet"),
];
/// The fields in which a reconciler names its sources, its values, and the ApplicationSet that owns it.
const INPUTS: [&str; 6] = [
    "/metadata/ownerReferences",
    "/spec/sourceRef",
    "/spec/chartRef",
    "/spec/chart/spec/sourceRef",
    "/spec/valuesFrom",
    "/spec/postBuild/substituteFrom",
];
/// The label of the objects that belong to the installation of Flux or Argo CD, and its values.
pub(super) const PART_OF: (&str, [&str; 2]) = ("app.kubernetes.io/part-of", ["flux", "argocd"]);
/// The field in which a planned reconciler has its status from the backup.
pub(super) const BACKED_UP_STATUS: &str = "backedUpStatus";
/// The kind in the reference of a Helm release.
const RELEASE: &str = "release";
/// The kind in a reference that only has a name.
const ANY_KIND: &str = "*";
/// The kind and the name in the reference to all prerequisites in a namespace, or outside any.
const PREREQUISITES: (&str, &str) = ("prerequisites", "*");
/// The same for all objects.
const OBJECTS: (&str, &str) = ("objects", "*");

pub(super) fn is_reconciler(name: &ObjectName) -> bool {
    RECONCILERS.iter().any(|it| name.kind.is(it.0, it.1))
}

/// Returns whether a reconciler could deploy from the object.
pub(super) fn is_input(name: &ObjectName) -> bool {
    let others =
        [("", "ConfigMap"), ("", "Secret"), ("argoproj.io", "ApplicationSet"), RECONCILERS[2]];
    name.kind.group.contains("fluxcd.") || others.iter().any(|it| name.kind.is(it.0, it.1))
}

/// Returns whether the object belongs to the installation of Flux or Argo CD, on which all of their resources depend.
pub(super) fn is_component(object: &Value) -> bool {
    let labels = &object["metadata"]["labels"];
    PART_OF.1.contains(&text(&labels[PART_OF.0]))
        || !labels["argocd.argoproj.io/secret-type"].is_null()
}

fn reference(kind: &str, namespace: Option<&str>, name: &str) -> String {
    format!("{kind}/{}/{name}", namespace.unwrap_or_default())
}

/// Returns whether a reconciler can fail for lack of the object, without naming it.
pub(super) fn is_prerequisite(name: &ObjectName) -> bool {
    name.kind.group == "rbac.authorization.k8s.io"
        || name.kind.is("", "ServiceAccount")
        || name.kind.is_crd()
}

/// Returns the references by which a reconciler or a source can depend on an object.
pub(super) fn references_to(object: &ObjectName) -> impl Iterator<Item = String> {
    let (kind, name) = helm_record::revision_of(object)
        .map_or((&*object.kind.kind, &*object.name), |(release, _)| (RELEASE, release));
    let other = match is_prerequisite(object) {
        true => Some(PREREQUISITES),
        false => is_input(object).then_some((ANY_KIND, &*object.name)),
    };
    let all = [(kind, name)].into_iter().chain(other);
    Vec::from_iter(all.map(|it| reference(it.0, object.namespace.as_deref(), it.1))).into_iter()
}

/// Returns the reference to all objects in the namespace that this one is, or is in.
pub(super) fn neighbors_of(object: &ObjectName) -> String {
    let own = object.kind.is("", "Namespace").then_some(&*object.name);
    reference(OBJECTS.0, own.or(object.namespace.as_deref()), OBJECTS.1)
}

/// Returns a condition of a Flux resource, unless it is true.
pub(super) fn unmet_condition<'r>(resource: &'r Value, name: &str) -> Option<&'r Value> {
    let mut conditions = elements(&resource["status"]["conditions"]).iter();
    conditions.find(|it| it["type"] == name && it["status"] != "True")
}

/// Returns whether a reconciler gets as far as the cluster, so that other objects can affect its result.
pub(super) fn reaches_cluster(reconciler: &Value) -> bool {
    let reason = unmet_condition(reconciler, "Ready").map_or("", |it| text(&it["reason"]));
    reconciler["spec"]["suspend"] != true
        && !["ArtifactFailed", "BuildFailed", "DependencyNotReady"].contains(&reason)
}

/// Returns the references to the objects that can make a reconciler's workloads healthy.
pub(super) fn health_inputs(name: &ObjectName, reconciler: &Value) -> Vec<String> {
    if !reaches_cluster(reconciler) {
        return Vec::new();
    }
    let checked = elements(&reconciler["spec"]["healthChecks"]).iter();
    let checked = checked.filter_map(|it| it["namespace"].as_str());
    let namespaces = BTreeSet::from_iter(deployed_namespaces((name, reconciler)).chain(checked));
    let scopes = namespaces.into_iter().map(Some).chain([None]);
    scopes.map(|it| reference(OBJECTS.0, it, OBJECTS.1)).collect()
}

/// Returns whether a reconciler may not have applied its newest revision, and keeps trying.
pub(super) fn is_behind(name: &ObjectName, reconciler: &Value) -> bool {
    let status = &reconciler["status"];
    // Flux checks the health only after it has pruned. It is also not ready while it repeats that check,
    // or applies the same revision again.
    let is_repeating = unmet_condition(reconciler, "Healthy").is_some()
        || status["lastAppliedRevision"]
            .as_str()
            .is_some_and(|it| status["lastAttemptedRevision"] == it);
    let is_checking = |ready: &Value| {
        ready["reason"] == "HealthCheckFailed" || ready["status"] == "Unknown" && is_repeating
    };
    is_reconciler(name)
        && (["Running", "Failed", "Error"].contains(&sync_phase(reconciler))
            || unmet_condition(reconciler, "Ready").is_some_and(|it| !is_checking(it)))
}

/// Returns whether a source cannot fetch, so that its readers may lack newer revisions.
pub(super) fn is_failing_source(name: &ObjectName, source: &Value) -> bool {
    let is_unmet = |it: &Value| it["status"] == "False";
    let is_failure = |it: &Value| it["type"] == "FetchFailed" && it["status"] == "True";
    !is_reconciler(name)
        && (unmet_condition(source, "Ready").is_some_and(is_unmet)
            || elements(&source["status"]["conditions"]).iter().any(is_failure))
}

fn sync_phase(application: &Value) -> &str {
    text(&application["status"]["operationState"]["phase"])
}

/// Returns the references to the objects that a reconciler may be waiting for before it prunes.
pub(super) fn awaited_by(name: &ObjectName, reconciler: &Value) -> Vec<String> {
    // Argo CD checks the health between sync waves.
    if sync_phase(reconciler) == "Running" {
        return health_inputs(name, reconciler);
    }
    let scopes = deployed_namespaces((name, reconciler)).map(Some);
    let scopes = scopes.chain([name.namespace.as_deref(), None]);
    let scopes = scopes.filter(|_| is_behind(name, reconciler));
    let prerequisites = scopes.map(|it| reference(PREREQUISITES.0, it, PREREQUISITES.1));
    // The state of one of its own objects can make its apply fail. A stalled one does not try again.
    let is_stalled = |it: &Value| it["type"] == "Stalled" && it["status"] == "True";
    let retries = is_behind(name, reconciler)
        && reaches_cluster(reconciler)
        && !elements(&reconciler["status"]["conditions"]).iter().any(is_stalled);
    prerequisites.chain(outputs_of(reconciler).filter(|_| retries)).collect()
}

/// Returns the references to the namespaces of the Services that a webhook configuration calls.
pub(super) fn webhook_backends(configuration: &Value) -> impl Iterator<Item = String> {
    let webhooks = elements(&configuration["webhooks"]).iter();
    let namespaces = webhooks.filter_map(|it| it["clientConfig"]["service"]["namespace"].as_str());
    namespaces.map(|it| reference(OBJECTS.0, Some(it), OBJECTS.1))
}

/// Returns the resources that must be ready before Flux reconciles this one.
pub(super) fn dependencies(name: &ObjectName, reconciler: &Value) -> Vec<ObjectName> {
    let dependency = |it: &Value| {
        // Only the dependencies of a ResourceSet have a kind.
        let other = RECONCILERS.iter().find(|kind| it["kind"] == kind.1);
        ObjectName {
            kind: other.map_or_else(|| name.kind.clone(), |kind| KindName::new(kind.0, kind.1)),
            namespace: it["namespace"].as_str().or(name.namespace.as_deref()).map(str::to_owned),
            name: text(&it["name"]).to_owned(),
        }
    };
    elements(&reconciler["spec"]["dependsOn"]).iter().map(dependency).collect()
}

/// Returns the references to everything that a spec names, such as credentials and dependencies.
pub(super) fn named_in(spec: &Value, namespace: Option<&str>) -> Vec<String> {
    let fields = spec.as_object().into_iter().flatten().filter(|it| it.0 != "values");
    let nested = fields.map(|it| it.1).chain(elements(spec)).flat_map(|it| named_in(it, namespace));
    let own = spec["name"].as_str();
    nested
        .chain(own.map(|it| reference(ANY_KIND, spec["namespace"].as_str().or(namespace), it)))
        .collect()
}

/// Returns the references of a reconciler itself, of its sources and values, and of its Helm release.
pub(super) fn inputs_of(name: &ObjectName, reconciler: &Value) -> Vec<String> {
    let (own, status) = (name.namespace.as_deref(), &reconciler["status"]);
    let fields = INPUTS.iter().filter_map(|it| reconciler.pointer(it));
    let read = fields.flat_map(|it| elements(it).iter().chain([it]));
    let read = read.map(|it| {
        reference(text(&it["kind"]), it["namespace"].as_str().or(own), text(&it["name"]))
    });
    let release = status["history"][0]["name"].as_str();
    let release =
        release.map(|it| reference(RELEASE, status["storageNamespace"].as_str().or(own), it));
    read.chain(release).chain([reference(&name.kind.kind, own, &name.name)]).collect()
}

/// Returns the namespaces in which a reconciler is known to have objects.
pub(super) fn deployed_namespaces<'a>(
    (name, reconciler): (&'a ObjectName, &'a Value),
) -> impl Iterator<Item = &'a str> {
    let spec = &reconciler["spec"];
    let target = spec["targetNamespace"].as_str().or(spec["destination"]["namespace"].as_str());
    deployed_objects(reconciler)
        .map(|[_, namespace, _]| namespace)
        .chain(target.or(name.namespace.as_deref()))
        .filter(|it| !it.is_empty())
}

/// Returns the kind, the namespace and the name of each object that a reconciler deploys, or deployed
/// at the time of the backup.
fn deployed_objects(reconciler: &Value) -> impl Iterator<Item = [&str; 3]> {
    [&reconciler["status"], &reconciler[BACKED_UP_STATUS]].into_iter().flat_map(|status| {
        // An ID has the form `NAMESPACE_NAME_GROUP_KIND`.
        let inventory = elements(&status["inventory"]["entries"]).iter().filter_map(|it| {
            let mut parts = text(&it["id"]).split('_');
            Some([parts.next_back()?, parts.next()?, parts.next()?])
        });
        let resources = elements(&status["resources"]).iter();
        inventory.chain(resources.map(|it| ["kind", "namespace", "name"].map(|key| text(&it[key]))))
    })
}

/// Returns the references to the objects that a reconciler deploys.
pub(super) fn outputs_of(reconciler: &Value) -> impl Iterator<Item = String> {
    deployed_objects(reconciler)
        .map(|[kind, namespace, name]| reference(kind, Some(namespace), name))
}

/// Returns whether a reconciler deploys to another cluster.
pub(super) fn is_remote(reconciler: &Value) -> bool {
    let (spec, local) = (&reconciler["spec"], ["", "in-cluster", "https://kubernetes.default.svc"]);
    !spec["kubeConfig"].is_null()
        || ["name", "server"].iter().any(|it| !local.contains(&text(&spec["destination"][it])))
}

pub(super) fn manages(
    (owner, reconciler): (&ObjectName, &Value),
    (name, object): (&ObjectName, &Value),
) -> bool {
    let metadata = &object["metadata"];
    if owner.kind.group != RECONCILERS[2].0 {
        let label =
            |field: &str| metadata["labels"][format!("{}/{field}", owner.kind.group)].as_str();
        return label("name") == Some(&owner.name)
            && label("namespace") == owner.namespace.as_deref();
    }
    let is_listed = |it: &Value| {
        it["kind"] == name.kind.kind
            && it["name"] == name.name
            && it["namespace"].as_str() == name.namespace.as_deref()
    };
    // The ID starts with `NAME:`, or `NAMESPACE_NAME:`.
    let id = text(&metadata["annotations"]["argocd.argoproj.io/tracking-id"]).split(':').next();
    let is_tracked = id.and_then(|it| it.rsplit('_').next()) == Some(&owner.name);
    // The local cluster can have another name.
    is_tracked
        || !is_remote(reconciler)
            && elements(&reconciler["status"]["resources"]).iter().any(is_listed)
}

/// Returns whether the reconciler is expected to delete the object once it no longer deploys it.
pub(super) fn prunes((owner, reconciler): (&ObjectName, &Value), object: &Value) -> bool {
    let spec = &reconciler["spec"];
    match &*owner.kind.kind {
        "Application" => {
            let automated = &spec["syncPolicy"]["automated"];
            automated["prune"] == true
                && automated["enabled"] != false
                && !is_protected(object, "argocd.")
        }
        "Kustomization" => spec["prune"] == true && !is_protected(object, "kustomize."),
        _ => !is_protected(object, "helm."),
    }
}
