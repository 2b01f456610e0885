//! Finds the objects without which a workload's pods cannot start. Unlike [`super::references`], it
//! reads only fields whose meaning is known, so that it never guesses. Performs no I/O.

use serde_json::Value;

use super::json_fields::{elements, select, text};
use super::name::{KindName, ObjectName};
use super::stateful_set;

/// Limits the PVCs that are derived from one of a StatefulSet's templates.
const REPLICAS_MAX: usize = 10_000;
/// The references of a pod: the kind, the reference, and its field with the name.
const POD_REFERENCES: [(&str, &str, &str); 8] = [
    ("ServiceAccount", "", "serviceAccountName"),
    ("Secret", "/imagePullSecrets/*", "name"),
    ("Secret", "/volumes/*/secret", "secretName"),
    ("Secret", "/volumes/*/csi/nodePublishSecretRef", "name"),
    ("Secret", "/volumes/*/projected/sources/*/secret", "name"),
    ("ConfigMap", "/volumes/*/configMap", "name"),
    ("ConfigMap", "/volumes/*/projected/sources/*/configMap", "name"),
    ("PersistentVolumeClaim", "/volumes/*/persistentVolumeClaim", "claimName"),
];
/// The same for a container.
const CONTAINER_REFERENCES: [(&str, &str, &str); 4] = [
    ("Secret", "/env/*/valueFrom/secretKeyRef", "name"),
    ("Secret", "/envFrom/*/secretRef", "name"),
    ("ConfigMap", "/env/*/valueFrom/configMapKeyRef", "name"),
    ("ConfigMap", "/envFrom/*/configMapRef", "name"),
];

/// Returns the objects that a workload requires, or `None` if it is scaled to zero, suspended or
/// finished.
pub(crate) fn of(workload: &ObjectName, object: &Value) -> Option<Vec<ObjectName>> {
    let spec = &object["spec"];
    let is_finished = matches!(text(&object["status"]["phase"]), "Succeeded" | "Failed");
    if spec["replicas"] == 0 || spec["suspend"] == true || is_finished {
        return None;
    }
    let pod = match workload.kind.kind.as_str() {
        "Pod" => spec,
        "CronJob" => &spec["jobTemplate"]["spec"]["template"]["spec"],
        _ => &spec["template"]["spec"],
    };
    let mut required = Vec::new();
    let mut add = |kind: &str, name: String| {
        let (kind, namespace) = (KindName::new("", kind), workload.namespace.clone());
        required.extend((!name.is_empty()).then_some(ObjectName { kind, namespace, name }));
    };
    let containers = elements(&pod["containers"]).iter().chain(elements(&pod["initContainers"]));
    let holders = containers.map(|it| (it, &CONTAINER_REFERENCES[..]));
    for (holder, references) in holders.chain([(pod, &POD_REFERENCES[..])]) {
        for (kind, pointer, field) in references {
            let found = select(holder, pointer).into_iter().filter(|it| it["optional"] != true);
            found.for_each(|reference| add(kind, text(&reference[field]).to_owned()));
        }
    }
    for prefix in stateful_set::claim_prefixes(object) {
        stateful_set::ordinals(object)
            .take(REPLICAS_MAX)
            .for_each(|it| add("PersistentVolumeClaim", format!("{prefix}{it}")));
    }
    Some(required)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn required(kind: &str, spec: Value) -> Option<Vec<String>> {
        let name = ObjectName::parse(format!("{kind}/shop/db").as_bytes()).unwrap();
        let found = of(&name, &json!({"metadata": {"name": "db"}, "spec": spec}))?;
        Some(found.iter().map(|it| format!("{} {}", it.kind.kind, it.name)).collect())
    }

    #[test]
    fn workload_requires_its_mandatory_references_and_claims() {
        let template = json!({"spec": {
            "serviceAccountName": "db",
            "initContainers": [{"envFrom": [{"configMapRef": {"name": "setup"}}]}],
            "containers": [{"env": [
                {"name": "A", "value": "not-a-reference"},
                {"name": "B", "valueFrom": {"secretKeyRef": {"name": "password", "key": "k"}}},
                {"name": "C", "valueFrom": {"secretKeyRef": {"name": "extra", "optional": true}}},
            ]}],
            "volumes": [{"projected": {"sources": [{"secret": {"name": "tls"}}]}}],
        }});
        let claims = json!([{"metadata": {"name": "data"}}]);
        let mut set = json!({"replicas": 2, "ordinals": {"start": 4}, "template": template, "volumeClaimTemplates": claims});
        let of_pods = ["Secret password", "ConfigMap setup", "ServiceAccount db", "Secret tls"];
        let of_claims = ["PersistentVolumeClaim data-db-4", "PersistentVolumeClaim data-db-5"];
        assert_eq!(
            required("apps/StatefulSet", set.clone()).unwrap(),
            [&of_pods[..], &of_claims].concat()
        );
        set["replicas"] = json!(0);
        assert_eq!(required("apps/StatefulSet", set), None);
        let job = json!({"jobTemplate": {"spec": {"template": template}}});
        assert_eq!(required("batch/CronJob", job).unwrap(), of_pods);
    }
}
