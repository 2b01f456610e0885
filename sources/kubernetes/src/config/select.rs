//! Selects the objects to back up by name patterns, excluding those that the cluster generates.
//! Label selectors are applied by the API server.

use std::collections::BTreeSet;

use backup::label_selector::LabelSelector;
use backup::patterns::{Patterns, Selection};
use backup::source::StorageClass;
use serde_json::Value;

use crate::api::kinds::ServedKind;
use crate::api::list::ListSelector;
use crate::api::secret::is_agent_secret;
use crate::objects::catalog::KindCatalog;
use crate::objects::catalog::recorded_selection::RecordedSelection;
use crate::objects::generated;
use crate::objects::name::{ANY_KIND, KindName, ObjectName};

/// Kinds that report cluster state or that cluster components rewrite constantly. `*` matches every
/// kind in the group.
const RUNTIME_KINDS: [(&str, &str); 14] = [
    ("", "Event"),
    ("events.k8s.io", "Event"),
    ("coordination.k8s.io", "*"),
    ("", "Node"),
    ("", "ComponentStatus"),
    ("storage.k8s.io", "CSINode"),
    ("storage.k8s.io", "CSIStorageCapacity"),
    ("storage.k8s.io", "VolumeAttachment"),
    ("certificates.k8s.io", "CertificateSigningRequest"),
    ("networking.k8s.io", "IPAddress"),
    ("resource.k8s.io", "ResourceSlice"),
    ("metrics.k8s.io", "*"),
    ("custom.metrics.k8s.io", "*"),
    ("external.metrics.k8s.io", "*"),
];
/// Runtime kinds that would do harm if they were restored: requests that would be carried out
/// again, and the allocations of network plugins, which would hand out IP addresses that are in use.
const HARMFUL_KINDS: [(&str, &str); 16] = [
    ("strongroom.internal", "NamespaceRestore"),
    ("strongroom.internal", "Restore"),
    ("certificates.k8s.io", "PodCertificateRequest"),
    ("coordination.k8s.io", "EvictionRequest"),
    ("lifecycle.k8s.io", "Eviction"),
    ("lifecycle.k8s.io", "EvictionRequest"),
    ("resource.k8s.io", "ResourcePoolStatusRequest"),
    ("storagemigration.k8s.io", "StorageVersionMigration"),
    ("crd.projectcalico.org", "BlockAffinity"),
    ("crd.projectcalico.org", "IPAMBlock"),
    ("crd.projectcalico.org", "IPAMHandle"),
    ("projectcalico.org", "BlockAffinity"),
    ("cilium.io", "CiliumEndpoint"),
    ("cilium.io", "CiliumEndpointSlice"),
    ("cilium.io", "CiliumIdentity"),
    ("cilium.io", "CiliumNode"),
];
/// Kinds under which OpenShift serves other objects, or parts of them, a second time. A write to
/// one would bypass the filters and guards of the original.
const MIRROR_KINDS: [(&str, &str); 9] = [
    ("authorization.openshift.io", "ClusterRole"),
    ("authorization.openshift.io", "ClusterRoleBinding"),
    ("authorization.openshift.io", "Role"),
    ("authorization.openshift.io", "RoleBinding"),
    ("image.openshift.io", "ImageStreamImage"),
    ("image.openshift.io", "ImageStreamTag"),
    ("image.openshift.io", "ImageTag"),
    ("oauth.openshift.io", "UserOAuthAccessToken"),
    ("project.openshift.io", "Project"),
];

/// The rules that select which objects of a cluster are backed up.
#[derive(Debug, Clone, Default)]
pub struct KubeSelectionPolicy {
    /// Include and exclude patterns.
    pub selection: Selection,
    /// Objects whose content is stored in the key bundle.
    pub keys: Patterns,
    /// Kinds and objects whose `status` is backed up.
    pub status: Patterns,
    /// A label selector in API syntax. If empty, all objects match.
    pub labels: String,
    /// Whether to include objects that the cluster generates.
    pub everything: bool,
    /// The controllers' patterns that the config sets explicitly, each with its key.
    pub controller_patterns: Vec<(&'static str, Patterns)>,
    /// Patterns that name a namespace, and so are not read as kinds. Set by [`KubeSelectionPolicy::resolve`].
    pub literal_words: BTreeSet<String>,
    /// The namespaces that [`KubeSelectionPolicy::resolve`] looks up, which needs RBAC permission.
    pub looked_up_namespaces: BTreeSet<String>,
}

impl KubeSelectionPolicy {
    /// Returns whether any object of the kind can be selected, so that the kind must be listed.
    pub fn lists(&self, kind: &KindName) -> bool {
        let include = &self.selection.include;
        let is_named = || include.expanded().any(|glob| names_kind(glob, kind));
        !is_mirror_kind(kind)
            && (self.everything || !is_runtime_kind(kind) || is_named())
            && !self.selection.exclude.matches(kind.to_string().as_bytes())
            && (include.is_empty() || include.expanded().any(|glob| may_match(glob, kind)))
    }

    /// Returns whether a served kind must be listed. Read-only views are listed only on request.
    pub fn lists_served(&self, kind: &ServedKind) -> bool {
        let is_named =
            || self.selection.include.expanded().any(|glob| names_kind(glob, &kind.name));
        self.lists(&kind.name) && (!kind.is_view() || self.everything || is_named())
    }

    /// Returns whether an object, as returned by the server, is selected.
    pub fn selects(&self, name: &ObjectName, object: &Value) -> bool {
        self.selection.chooses(&name.path())
            && !is_mirror_kind(&name.kind)
            && !is_agent_secret(&name.kind, object)
            && (self.everything || !generated::is_generated(name, object))
            && (self.everything || !is_runtime_state(name, object) || self.selects_explicitly(name))
    }

    /// Returns the list selector for a kind. Controller-managed endpoints are filtered on the
    /// server, because they outnumber all other objects.
    pub(crate) fn list_selector(&self, kind: &KindName) -> ListSelector {
        let is_wanted = || self.selection.include.expanded().any(|glob| names_kind(glob, kind));
        // Services identify generated Endpoints more reliably than the label does.
        let has_services = || kind.is("", "Endpoints") && self.lists(&KindName::new("", "Service"));
        let without = generated::unmanaged_selector(kind);
        let without = without.filter(|_| !self.everything && !is_wanted() && !has_services());
        let labels = Some(self.labels.clone()).filter(|labels| !labels.is_empty());
        let labels: Vec<String> = labels.into_iter().chain(without).collect();
        ListSelector::with_labels(&labels.join(","))
    }

    /// Returns the path of a Service's Endpoints, and whether they are excluded as
    /// cluster-generated.
    pub(crate) fn endpoints_of(
        &self,
        name: &ObjectName,
        object: &Value,
    ) -> Option<(Vec<u8>, bool)> {
        let (endpoints, is_made) = generated::endpoints_of(name, object)?;
        Some((
            endpoints.path(),
            is_made && !self.everything && !self.selects_explicitly(&endpoints),
        ))
    }

    /// Returns whether an include pattern that explicitly names the object's kind matches it.
    fn selects_explicitly(&self, name: &ObjectName) -> bool {
        let mut globs = self.selection.include.expanded();
        globs.any(|glob| {
            names_kind(glob, &name.kind)
                && Patterns::new(&[glob]).is_ok_and(|p| p.matches(&name.path()))
        })
    }

    /// Returns how the object's content is stored.
    pub fn storage_class(&self, name: &ObjectName) -> StorageClass {
        if self.keys.matches(&name.path()) {
            StorageClass::KeyBundle
        } else if name.is_secret() {
            StorageClass::Secret
        } else {
            StorageClass::Config
        }
    }

    /// Returns whether the object's `status` is backed up.
    pub fn keeps_status(&self, name: &ObjectName) -> bool {
        self.status.matches(&name.path())
    }
}

/// Returns whether an object only reflects the cluster's runtime state.
fn is_runtime_state(name: &ObjectName, object: &Value) -> bool {
    is_runtime_kind(&name.kind) || generated::is_cluster_managed_endpoints(name, object)
}

fn is_runtime_kind(kind: &KindName) -> bool {
    let is_it =
        |(group, name): &(&str, &str)| *group == kind.group && (*name == "*" || *name == kind.kind);
    RUNTIME_KINDS.iter().any(is_it) || is_harmful_kind(kind)
}

/// Returns whether a restore omits this runtime kind, unless `--include` selects it.
pub(crate) fn is_harmful_kind(kind: &KindName) -> bool {
    HARMFUL_KINDS.iter().any(|(group, name)| kind.is(group, name))
}

/// Returns whether a kind is a second view of other objects. It is never backed up or restored.
pub(crate) fn is_mirror_kind(kind: &KindName) -> bool {
    MIRROR_KINDS.iter().any(|(group, name)| kind.is(group, name))
}

/// Returns whether a path has one of those two sorts of kinds. Older agents backed some of them up.
pub(crate) fn is_omitted_path(path: &[u8]) -> bool {
    let mut parts = path.split(|byte| *byte == b'/');
    let found = parts.next().zip(parts.next());
    let mut kinds = HARMFUL_KINDS.iter().chain(&MIRROR_KINDS);
    kinds.any(|(group, kind)| found == Some((group.as_bytes(), kind.as_bytes())))
}

/// Returns whether a pattern names this kind explicitly, without wildcards.
pub(crate) fn names_kind(glob: &str, kind: &KindName) -> bool {
    let mut parts = glob.trim_start_matches("./").trim_matches('/').split('/');
    match (parts.next(), parts.next()) {
        (Some(group), Some(of)) => format!("{group}/{of}") == kind.to_string(),
        (Some(of), None) => of == kind.kind,
        _ => false,
    }
}

/// Returns whether a pattern can match any object of a kind. If in doubt, returns `true` so that
/// the objects are checked individually.
pub(crate) fn may_match(glob: &str, kind: &KindName) -> bool {
    let anchored = glob.trim_start_matches("./");
    let trimmed = anchored.trim_start_matches('/').trim_end_matches('/');
    let matches = |glob: &str| {
        Patterns::new(&[glob]).map_or(true, |one| one.matches(kind.to_string().as_bytes()))
    };
    let mut parts = trimmed.split('/');
    match (parts.next(), parts.next()) {
        (Some(group), Some(of)) if !group.contains("**") => {
            // A `**` spans path components, so only the group constrains the match.
            let of = if of.contains("**") || kind.kind == ANY_KIND { "*" } else { of };
            matches(&format!("/{group}/{of}"))
        }
        // A single word can name a group, kind, namespace or object. Only kinds start with a
        // capital letter.
        (Some(name), None) if !anchored.starts_with('/') => {
            let is_kind = name.starts_with(|c: char| c.is_ascii_uppercase());
            !is_kind || kind.kind == ANY_KIND || matches(name)
        }
        (Some(group), None) if !group.contains("**") => matches(&format!("/{group}/*")),
        _ => true,
    }
}

/// Returns whether a pattern selects the object by its kind or name.
pub(crate) fn names_object(patterns: &Patterns, name: &ObjectName) -> bool {
    patterns.expanded().any(|glob| {
        let is_its_name = glob.rsplit('/').next() == Some(name.name.as_str());
        (is_its_name || names_kind(glob, &name.kind))
            && Patterns::new(&[glob]).is_ok_and(|one| one.matches(&name.path()))
    })
}

impl KindCatalog {
    /// Returns whether the agent that made the backup would have selected an object with this name,
    /// whatever its labels.
    pub fn would_select(&self, name: &ObjectName) -> bool {
        let listed = self.selection().filter(|it| !it.is_unlisted(&name.kind));
        listed.and_then(RecordedSelection::policy).is_some_and(|(policy, labels)| {
            labels.is_empty() && policy.lists(&name.kind) && policy.selection.chooses(&name.path())
        })
    }
}

impl RecordedSelection {
    /// Returns the policy and its label selector, or `None` if this version cannot evaluate them.
    pub(crate) fn policy(&self) -> Option<(KubeSelectionPolicy, LabelSelector)> {
        let include = Patterns::new(&self.include).ok()?;
        let exclude = Patterns::new(&self.exclude).ok()?;
        let labels = match self.labels.trim() {
            "" => LabelSelector::default(),
            // The API server also accepts numeric comparisons.
            labels if labels.contains(['<', '>']) => return None,
            labels => labels.parse().ok()?,
        };
        let policy = KubeSelectionPolicy {
            selection: Selection { include, exclude },
            everything: self.everything,
            ..KubeSelectionPolicy::default()
        };
        Some((policy, labels))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn name(path: &str) -> ObjectName {
        ObjectName::parse(path.as_bytes()).unwrap()
    }

    #[test]
    fn kubernetes_default_set_is_user_managed_objects() {
        let policy = KubeSelectionPolicy::default();
        let controlled = json!({"metadata": {"ownerReferences": [{"controller": true}]}});
        let by_person = json!({"metadata": {"ownerReferences": [{"controller": true}],
            "annotations": {"cronjob.kubernetes.io/instantiate": "manual"}}});
        let of = |version: &str, kind: &str| {
            json!({"metadata": {"ownerReferences":
            [{"apiVersion": version, "kind": kind, "controller": true}]}})
        };
        let owned = json!({"metadata": {"ownerReferences": [{"controller": false}]}});
        let server = json!([{"manager": "kube-apiserver"}]);
        let automatic = json!({"metadata": {"managedFields": server, "annotations":
            {"rbac.authorization.kubernetes.io/autoupdate": "true"}}, "rules": []});
        let by_hand = json!({"metadata": {"managedFields": server, "annotations":
            {"rbac.authorization.kubernetes.io/autoupdate": "false"}}});
        let managed = json!({"metadata": {"managedFields": server, "labels":
            {"kube-aggregator.kubernetes.io/automanaged": "onstart"}}});
        let plain = json!({"metadata": {}});
        let ended = |of: &str| json!({"status": {"conditions": [{"type": of, "status": "True"}]}});
        let (complete, suspended) = (ended("Complete"), ended("Suspended"));
        let succeeded = json!({"status": {"phase": "Succeeded"}});
        let running = json!({"status": {"phase": "Running"}});
        let evicted = json!({"spec": {"restartPolicy": "Always"}, "status": {"phase": "Failed"}});
        for (path, object, expected) in [
            ("core/ConfigMap/shop/app", &plain, true),
            ("core/ConfigMap/shop/kube-root-ca.crt", &plain, false),
            ("core/Service/default/kubernetes", &plain, false),
            ("core/Service/shop/kubernetes", &plain, true),
            ("core/Pod/shop/bare", &plain, true),
            ("core/Pod/shop/bare", &owned, true),
            ("core/Pod/shop/web-1", &controlled, false),
            ("core/Pod/shop/bare", &running, true),
            ("core/Pod/shop/bare", &succeeded, false),
            ("core/Pod/shop/bare", &evicted, true),
            ("batch/Job/shop/migrate", &suspended, true),
            ("batch/Job/shop/migrate", &complete, false),
            ("batch/Job/shop/nightly-1", &controlled, false),
            ("batch/Job/shop/by-hand", &by_person, true),
            ("apps/ControllerRevision/shop/vault-1", &of("apps/v1", "StatefulSet"), true),
            ("apps/ControllerRevision/shop/logs-1", &of("apps/v1", "DaemonSet"), false),
            ("apps/ControllerRevision/shop/machine", &of("kubevirt.io/v1", "VirtualMachine"), true),
            ("apps/ReplicaSet/shop/web", &controlled, false),
            // A Secret that a Kubernetes operator created cannot be regenerated.
            ("core/Secret/shop/unseal", &controlled, true),
            ("apps/StatefulSet/shop/vault", &controlled, true),
            ("rbac.authorization.k8s.io/ClusterRole/view", &automatic, false),
            ("rbac.authorization.k8s.io/ClusterRole/view", &by_hand, true),
            ("apiregistration.k8s.io/APIService/v1.apps", &managed, false),
            ("scheduling.k8s.io/PriorityClass/system-node-critical", &plain, false),
            ("scheduling.k8s.io/PriorityClass/gold", &plain, true),
        ] {
            assert_eq!(policy.selects(&name(path), object), expected, "{path}");
            let everything =
                KubeSelectionPolicy { everything: true, ..KubeSelectionPolicy::default() };
            assert!(everything.selects(&name(path), object), "{path}");
        }
        for (group, kind, expected) in [
            ("", "Event", false),
            ("", "Endpoints", true),
            ("events.k8s.io", "Event", false),
            ("coordination.k8s.io", "Lease", false),
            ("metrics.k8s.io", "PodMetrics", false),
            ("example.com", "Event", true),
            ("", "Secret", true),
            ("apiextensions.k8s.io", "CustomResourceDefinition", true),
        ] {
            assert_eq!(policy.lists(&KindName::new(group, kind)), expected, "{group}/{kind}");
        }
    }

    #[test]
    fn only_a_recorded_selection_proves_that_an_object_was_absent() {
        let would_select = |selection: Option<RecordedSelection>| {
            let mut catalog = KindCatalog::default();
            catalog.add_kind_of(name("core/Namespace/shop"));
            selection.into_iter().for_each(|it| catalog.set_selection(it));
            catalog.would_select(&name("core/PersistentVolumeClaim/shop/data"))
        };
        let all = RecordedSelection::default;
        assert!(would_select(Some(all())) && !would_select(None));
        for selection in [
            RecordedSelection { labels: "app=db".to_owned(), ..all() },
            RecordedSelection { exclude: vec!["*/*/shop/**".to_owned()], ..all() },
            RecordedSelection { unlisted: vec!["core/PersistentVolumeClaim".to_owned()], ..all() },
        ] {
            assert!(!would_select(Some(selection)));
        }
    }

    #[test]
    fn kubernetes_agent_secrets_are_never_selected() {
        let labeled =
            json!({"metadata": {"labels": {crate::api::secret::AGENT_SECRET_LABEL: "true"}}});
        let include = Patterns::new(&["core/*/backup/agent-identity"]).unwrap();
        let selection = Selection { include, ..Selection::default() };
        let policy = KubeSelectionPolicy { selection, everything: true, ..Default::default() };
        assert!(!policy.selects(&name("core/Secret/backup/agent-identity"), &labeled));
        assert!(policy.selects(&name("core/Secret/backup/agent-identity"), &json!({})));
        assert!(policy.selects(&name("core/ConfigMap/backup/agent-identity"), &labeled));
    }

    #[test]
    fn kubernetes_what_is_named_is_selected_even_if_generated() {
        let nodes = KindName::new("", "Node");
        for (include, expected) in [
            (&["**"][..], false),
            (&["core/**"], false),
            (&["**", "core/Node/one"], true),
            (&["Node"], true),
            (&["core/Event"], false),
        ] {
            let include = Patterns::new(include).unwrap();
            let selection = Selection { include, ..Selection::default() };
            let policy = KubeSelectionPolicy { selection, ..KubeSelectionPolicy::default() };
            assert_eq!(policy.lists(&nodes), expected, "{:?}", policy.selection.include.globs());
        }
        let include = Patterns::new(&["**", "core/Endpoints/shop/db"]).unwrap();
        let policy = KubeSelectionPolicy {
            selection: Selection { include, ..Selection::default() },
            ..KubeSelectionPolicy::default()
        };
        let service = json!({"spec": {"selector": {"app": "web"}}});
        for (path, expected) in [("db", true), ("web", false)] {
            let endpoints = name(&format!("core/Endpoints/shop/{path}"));
            assert!(policy.selects(&endpoints, &json!({})), "{path}");
            let of = policy.endpoints_of(&name(&format!("core/Service/shop/{path}")), &service);
            assert_eq!(of, Some((endpoints.path(), !expected)), "{path}");
        }
        // The server filters out cluster-managed endpoints, unless Services identify them or a
        // pattern requests them.
        let endpoints = KindName::new("", "Endpoints");
        let labelled = |exclude: &[&str]| {
            let selection =
                Selection { exclude: Patterns::new(exclude).unwrap(), ..Selection::default() };
            KubeSelectionPolicy {
                selection,
                labels: "backup!=never".to_owned(),
                ..KubeSelectionPolicy::default()
            }
        };
        assert_eq!(labelled(&[]).list_selector(&endpoints).labels, "backup!=never");
        assert_eq!(
            labelled(&["Service"]).list_selector(&endpoints).labels,
            "backup!=never,endpoints.kubernetes.io/managed-by notin (endpoint-controller)"
        );
        let slices = KindName::new("discovery.k8s.io", "EndpointSlice");
        assert!(
            KubeSelectionPolicy::default()
                .list_selector(&slices)
                .labels
                .contains("managed-by notin")
        );
        assert_eq!(policy.list_selector(&endpoints).labels, "");
        assert!(
            !KubeSelectionPolicy::default()
                .lists(&KindName::new("crd.projectcalico.org", "IPAMBlock"))
        );
        assert!(
            KubeSelectionPolicy::default().lists(&KindName::new("crd.projectcalico.org", "IPPool"))
        );
    }

    #[test]
    fn kubernetes_patterns_choose_by_kind_namespace_and_name() {
        for (include, exclude, path, expected) in [
            (&[][..], &[][..], "core/Secret/shop/db", true),
            (&["Secret"], &[], "core/Secret/shop/db", true),
            (&["Secret"], &[], "core/ConfigMap/shop/db", false),
            (&["core/*/shop/**"], &[], "core/ConfigMap/shop/db", true),
            (&["core/*/shop/**"], &[], "core/ConfigMap/mine/db", false),
            (&["apps"], &[], "apps/Deployment/shop/web", true),
            (&["apps"], &["web-*"], "apps/Deployment/shop/web-1", false),
            (&[], &["*/*/kube-system/**"], "core/Secret/kube-system/x", false),
            (&["core/Secret/*/db-?"], &[], "core/Secret/shop/db-1", true),
        ] {
            let policy = KubeSelectionPolicy {
                selection: Selection {
                    include: Patterns::new(include).unwrap(),
                    exclude: Patterns::new(exclude).unwrap(),
                },
                ..KubeSelectionPolicy::default()
            };
            assert_eq!(policy.selects(&name(path), &json!({})), expected, "{include:?} {path}");
        }
        for (include, group, kind, expected) in [
            ("core/Secret/shop/**", "", "Secret", true),
            ("core/Secret/shop/**", "", "ConfigMap", false),
            ("core/*/shop/**", "", "ConfigMap", true),
            ("core/*/shop/**", "apps", "Deployment", false),
            ("**/shop/**", "apps", "Deployment", true),
            ("neuvector.com/**", "neuvector.com", "NvSecurityRule", true),
            ("neuvector.com/**", "", "Secret", false),
            ("neuvector.com/**/x", "rbac.authorization.k8s.io", "ClusterRole", false),
            ("*.com/**", "neuvector.com", "NvSecurityRule", true),
            ("**", "apps", "Deployment", true),
            // Only the group is known.
            ("neuvector.com/NvSecurityRule/**", "neuvector.com", "*", true),
            ("neuvector.com/NvSecurityRule/**", "apps", "*", false),
            ("NvSecurityRule", "neuvector.com", "*", true),
            ("Secret", "", "Secret", true),
            ("Secret", "", "ConfigMap", false),
            ("*Map", "", "ConfigMap", true),
            ("shop", "", "ConfigMap", true),
            ("/apps", "apps", "Deployment", true),
            ("/apps", "", "ConfigMap", false),
        ] {
            let include = Patterns::new(&[include]).unwrap();
            let selection = Selection { include, ..Selection::default() };
            let policy = KubeSelectionPolicy { selection, ..KubeSelectionPolicy::default() };
            let kind = KindName::new(group, kind);
            assert_eq!(policy.lists(&kind), expected, "{:?} {kind}", policy.selection.include);
        }
        let policy = KubeSelectionPolicy {
            selection: Selection {
                exclude: Patterns::new(&["Secret"]).unwrap(),
                ..Selection::default()
            },
            keys: Patterns::new(&["core/Secret/vault/unseal-*"]).unwrap(),
            ..KubeSelectionPolicy::default()
        };
        assert!(!policy.lists(&KindName::new("", "Secret")));
        for (path, place) in [
            ("core/Secret/vault/unseal-1", StorageClass::KeyBundle),
            ("core/Secret/vault/other", StorageClass::Secret),
            ("core/ConfigMap/vault/unseal-1", StorageClass::Config),
        ] {
            assert_eq!(policy.storage_class(&name(path)), place, "{path}");
        }
    }
}
