//! Finds the objects that a selected Helm release needs but does not manage. Missing PVCs are
//! restored with it, and the plan names the others.

use std::collections::{BTreeMap, BTreeSet};

use backup::opened::OpenedBackup;
use bundle::ItemKind;
use serde_json::Value;

use crate::api::kinds::ServedKinds;
use crate::objects::json_fields::{elements, text};
use crate::objects::name::{KindName, ObjectName};
use crate::restore::KubeOptions;
use crate::restore::plan::{PlannedObject, SelectedObject};
use crate::restore::rules::decide;
use crate::restore::rules::helm_record::{HelmRecord, revision_of};

const CLAIM: &str = "PersistentVolumeClaim";
/// Fields that refer to an object in the same namespace: the field, its key for the name, and the
/// object's kind.
const REFERENCES: [(&str, &str, &str); 8] = [
    ("persistentVolumeClaim", "claimName", CLAIM),
    ("secret", "secretName", "Secret"),
    ("secret", "name", "Secret"),
    ("secretRef", "name", "Secret"),
    ("secretKeyRef", "name", "Secret"),
    ("configMap", "name", "ConfigMap"),
    ("configMapRef", "name", "ConfigMap"),
    ("configMapKeyRef", "name", "ConfigMap"),
];

/// The objects outside the selected releases that belong with them, by their names in the target.
#[derive(Default)]
pub(crate) struct ReleaseCompanions {
    /// Hooks, and objects that the releases refer to.
    names: BTreeSet<ObjectName>,
    /// The PVCs of StatefulSets, without the ordinal at the end of the name.
    claim_prefixes: BTreeSet<ObjectName>,
}

impl ReleaseCompanions {
    /// Inspects the releases whose records were selected by content, as `--helm-release` does.
    pub(crate) fn of(
        options: &KubeOptions,
        kinds: &ServedKinds,
        objects: &[PlannedObject],
    ) -> Self {
        let mut companions = Self::default();
        let mut newest: BTreeMap<&(String, String), (u64, &PlannedObject)> = BTreeMap::new();
        for object in objects.iter().filter(|_| options.choice.needs_content()) {
            if let (Some(release), Some((_, revision))) =
                (&object.adapted.helm_release, revision_of(&object.name))
                && newest.get(release).is_none_or(|(known, _)| *known < revision)
            {
                newest.insert(release, (revision, object));
            }
        }
        let content = |object: &PlannedObject| -> Value {
            backup::json::parse(&object.bytes).unwrap_or_default()
        };
        for record in newest.values().filter_map(|(_, it)| HelmRecord::decode(&content(it))) {
            companions.names.extend(record.hooks(kinds));
        }
        for object in objects.iter().filter(|it| it.name.namespace.is_some()) {
            if object.adapted.helm_release.as_ref().is_some_and(|it| newest.contains_key(it)) {
                companions.add_object(&object.name, &content(object));
            }
        }
        companions
    }

    fn add_object(&mut self, name: &ObjectName, object: &Value) {
        let templates = elements(&object["spec"]["volumeClaimTemplates"]).iter();
        self.claim_prefixes.extend(templates.map(|template| {
            sibling(name, CLAIM, &format!("{}-{}", text(&template["metadata"]["name"]), name.name))
        }));
        self.add_references(name, &object["spec"]);
    }

    fn add_references(&mut self, owner: &ObjectName, value: &Value) {
        for (field, key, kind) in REFERENCES {
            self.names.extend(value[field][key].as_str().map(|name| sibling(owner, kind, name)));
        }
        let fields = value.as_object().into_iter().flat_map(|fields| fields.values());
        fields.chain(elements(value)).for_each(|child| self.add_references(owner, child));
    }

    fn contains(&self, name: &ObjectName) -> bool {
        let is_generated = |(prefix, ordinal): (&str, &str)| {
            ordinal.parse::<u32>().is_ok()
                && self.claim_prefixes.contains(&sibling(name, CLAIM, prefix))
        };
        self.names.contains(name)
            || name.kind.is("", CLAIM) && name.name.rsplit_once('-').is_some_and(is_generated)
    }

    /// Returns the PVCs to restore if they are missing, and a warning that names the other
    /// companions in the backup.
    pub(crate) fn select(
        &self,
        backup: &OpenedBackup,
        options: &KubeOptions,
        objects: &[PlannedObject],
    ) -> (Vec<SelectedObject>, Option<String>) {
        let (mut claims, mut omitted) = (Vec::new(), Vec::new());
        if self.names.is_empty() && self.claim_prefixes.is_empty() {
            return (claims, None);
        }
        let selected: BTreeSet<&ObjectName> = objects.iter().map(|object| &object.name).collect();
        let choice = &options.choice;
        for (index, item) in backup.manifest().items.iter().enumerate() {
            let is_candidate = item.kind == ItemKind::Object && choice.matches_source(item);
            let Some(name) = ObjectName::parse(&item.key.path).filter(|_| is_candidate) else {
                continue;
            };
            let mapped = decide::mapped(&name, &options.namespaces);
            if !self.contains(&mapped) || selected.contains(&mapped) {
                continue;
            }
            match name.kind.is("", CLAIM) && !choice.exclude.matches(&item.key.path) {
                true => claims.push(SelectedObject { index, name, is_dependency: true }),
                false => omitted.push(name.to_string()),
            }
        }
        let warning = (!omitted.is_empty()).then(|| {
            format!(
                "these objects are hooks of the Helm release or are used by it, and are not \
                 restored: {}. Restore them first with {}, or restore the whole namespace",
                omitted.join(", "),
                options.for_reader("--include", "only spec.include")
            )
        });
        (claims, warning)
    }
}

fn sibling(object: &ObjectName, kind: &str, name: &str) -> ObjectName {
    let (kind, namespace) = (KindName::new("", kind), object.namespace.clone());
    ObjectName { kind, namespace, name: name.to_owned() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_claims_and_secrets_of_a_workload_are_companions() {
        let name = |path: &str| ObjectName::parse(path.as_bytes()).unwrap();
        let pod = json!({"volumes": [{"persistentVolumeClaim": {"claimName": "shared"}}],
            "containers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "password"}}}]}]});
        let set = json!({"spec": {"template": {"spec": pod},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}}]}});
        let mut companions = ReleaseCompanions::default();
        companions.add_object(&name("apps/StatefulSet/shop/db"), &set);
        for (path, expected) in [
            ("core/PersistentVolumeClaim/shop/data-db-0", true),
            ("core/PersistentVolumeClaim/shop/data-db-12", true),
            ("core/PersistentVolumeClaim/shop/shared", true),
            ("core/Secret/shop/password", true),
            ("core/PersistentVolumeClaim/shop/data-db-replica-0", false),
            ("core/PersistentVolumeClaim/shop/data-db-old", false),
            ("core/PersistentVolumeClaim/lab/data-db-0", false),
            ("core/Secret/shop/data-db-0", false),
        ] {
            assert_eq!(companions.contains(&name(path)), expected, "{path}");
        }
    }
}
