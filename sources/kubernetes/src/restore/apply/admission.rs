//! Restores admission controls only after the objects that they could reject, because a backup may
//! contain objects that predate them.
//!
//! Objects that carry admission settings in addition to their main purpose, such as a Namespace
//! with Pod Security labels, are first created without those settings.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use ::kube::core::{Selector, SelectorExt};
use backup::restore::{ItemOutcome, RestoreAction};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::Value;

use super::{ObjectResult, PlanExecutor, crd_validation};
use crate::api::KubeApi;
use crate::api::kinds::{ServedKinds, name_of};
use crate::api::list::{ListEvent, ListSelector, Lister};
use crate::objects::name::{KindName, ObjectName};
use crate::objects::normalize;
use crate::restore::plan::{KubePlan, LiveObject, PlannedObject, served};
use crate::restore::rules::order::{self, KubeRestorePhase};

const ADMISSION_GROUP: &str = "admissionregistration.k8s.io";
/// Namespace labels and annotations that restrict or mutate Pods.
const NAMESPACE_ADMISSION_KEYS: [&str; 2] =
    ["pod-security.kubernetes.io/enforce", "scheduler.alpha.kubernetes.io/"];
/// Annotations that make a class the default.
const DEFAULT_CLASS_KEYS: [&str; 3] = [
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
    "ingressclass.kubernetes.io/is-default-class",
];

/// Returns the label and annotation prefixes that hold a kind's admission settings, or `None` if it
/// has no such settings.
fn admission_keys(kind: &KindName) -> Option<&'static [&'static str]> {
    match (kind.group.as_str(), kind.kind.as_str()) {
        ("", "Namespace") => Some(&NAMESPACE_ADMISSION_KEYS),
        ("storage.k8s.io", "StorageClass") | ("networking.k8s.io", "IngressClass") => {
            Some(&DEFAULT_CLASS_KEYS)
        }
        // A PriorityClass uses the `globalDefault` field instead.
        ("scheduling.k8s.io", "PriorityClass") => Some(&[]),
        _ => None,
    }
}

/// Removes an object's admission settings. Returns the complete object if any were removed.
pub(crate) fn defer_admission_settings(kind: &KindName, object: &mut Value) -> Option<Value> {
    admission_keys(kind)?;
    let whole = object.clone();
    remove_admission_settings(kind, object).then_some(whole)
}

/// Returns whether the planned object has admission settings that the live object lacks.
pub(crate) fn adds_admission_settings(object: &PlannedObject) -> bool {
    let kind = &object.name.kind;
    let wanted =
        admission_keys(kind).and_then(|_| serde_json::from_slice::<Value>(&object.bytes).ok());
    wanted.is_some_and(|wanted| {
        let live = object.target.live.as_ref().map(LiveObject::value).unwrap_or_default();
        let live = admission_settings(kind, &live);
        admission_settings(kind, &wanted).iter().any(|mark| !live.contains(mark))
    })
}

/// Returns an object's admission settings.
fn admission_settings<'a>(kind: &KindName, object: &'a Value) -> Vec<(&'a str, &'a Value)> {
    let Some(marks) = admission_keys(kind) else { return Vec::new() };
    let is_default = marks.is_empty() && object["globalDefault"] == true;
    let default = is_default.then(|| ("globalDefault", &object["globalDefault"]));
    let metadata = ["labels", "annotations"].map(|field| object["metadata"][field].as_object());
    let all = metadata.into_iter().flatten().flatten().map(|(key, value)| (key.as_str(), value));
    all.filter(|(key, _)| marks.iter().any(|mark| key.starts_with(mark))).chain(default).collect()
}

/// Removes an object's admission settings and returns whether it had any.
fn remove_admission_settings(kind: &KindName, object: &mut Value) -> bool {
    let Some(marks) = admission_keys(kind) else { return false };
    if marks.is_empty() {
        let fields = object.as_object_mut();
        return fields.and_then(|fields| fields.remove("globalDefault")) == Some(true.into());
    }
    let mut is_less = false;
    for field in ["labels", "annotations"] {
        let Some(metadata) = object["metadata"].as_object_mut() else { continue };
        let Some(marked) = metadata.get_mut(field).and_then(Value::as_object_mut) else { continue };
        let before = marked.len();
        marked.retain(|key, _| !marks.iter().any(|mark| key.starts_with(mark)));
        if marked.len() < before {
            is_less = true;
            if marked.is_empty() {
                metadata.remove(field);
            }
        }
    }
    is_less
}

/// Returns whether the live object is the partial form of `wanted` that a restore creates first.
pub(crate) fn is_partial_form_of(kind: &KindName, live: &Value, wanted: &Value) -> bool {
    let (mut live, mut wanted) = (live.clone(), wanted.clone());
    if kind.is_crd() {
        return crd_validation::remove_validation(&mut wanted)
            && !crd_validation::remove_validation(&mut live)
            && live == wanted;
    }
    remove_admission_settings(kind, &mut live);
    remove_admission_settings(kind, &mut wanted) && live == wanted
}

/// The objects that an admission control may reject or mutate.
#[derive(Debug, PartialEq)]
enum AdmissionScope {
    None,
    All,
    /// Objects of the given core kinds in a namespace. An empty list matches all kinds.
    In(String, &'static [&'static str]),
    /// Objects of one kind.
    Of(KindName),
    Ruled(Vec<AdmissionRules>),
}

/// An object to test against an admission control's scope.
#[derive(Clone, Copy)]
struct AdmissionSubject<'a> {
    name: &'a ObjectName,
    /// The resource name of its kind, if the kind is served.
    plural: Option<&'a str>,
    /// The labels of its namespace, if known.
    labels: Option<&'a BTreeMap<String, String>>,
}

/// The match rules of a webhook or admission policy.
#[derive(Debug, PartialEq)]
struct AdmissionRules {
    /// API groups and resources.
    rules: Vec<(Vec<String>, Vec<String>)>,
    namespaces: Option<Selector>,
}

impl AdmissionRules {
    /// Parses the rules in `field`.
    fn of(value: &Value, field: &str) -> Self {
        let texts = |value: &Value| -> Vec<String> {
            let texts = value.as_array().into_iter().flatten().filter_map(Value::as_str);
            texts.map(str::to_owned).collect()
        };
        let rules = value[field].as_array().into_iter().flatten();
        let writes = |rule: &&Value| {
            let operations = texts(&rule["operations"]);
            operations.iter().any(|operation| ["*", "CREATE", "UPDATE"].contains(&&**operation))
        };
        let rules = rules.filter(writes);
        let rules = rules.map(|rule| (texts(&rule["apiGroups"]), texts(&rule["resources"])));
        let selector = serde_json::from_value::<LabelSelector>(value["namespaceSelector"].clone());
        let namespaces = selector.ok().and_then(|selector| Selector::try_from(selector).ok());
        Self { rules: rules.collect(), namespaces }
    }

    fn include(&self, object: AdmissionSubject<'_>) -> bool {
        let AdmissionSubject { name, plural, labels } = object;
        let selects = |selector: &Selector| labels.is_none_or(|labels| selector.matches(labels));
        let is_it = |resource: &String| {
            let resource = resource.split('/').next().unwrap_or_default();
            resource == "*" || plural.is_none_or(|plural| plural == resource)
        };
        let group = &name.kind.group;
        self.namespaces.as_ref().is_none_or(selects)
            && self.rules.iter().any(|(groups, resources)| {
                groups.iter().any(|known| known == "*" || known == group)
                    && resources.iter().any(is_it)
            })
    }
}

impl AdmissionScope {
    /// Returns the scope of an admission control. `policy` looks up an admission policy by name.
    fn of(name: &ObjectName, guard: &Value, policy: impl Fn(&str) -> Option<Value>) -> Self {
        let namespace = name.namespace.clone();
        match (name.kind.group.as_str(), name.kind.kind.as_str()) {
            ("", "Namespace") => Self::In(name.name.clone(), &["Pod"]),
            ("", "LimitRange") => {
                Self::In(namespace.unwrap_or_default(), &["Pod", "PersistentVolumeClaim"])
            }
            // APIServices and CRDs never wait, because without them a group is not served or not
            // validated.
            ("apiregistration.k8s.io" | "apiextensions.k8s.io", _) => Self::None,
            ("storage.k8s.io", _) => Self::Of(KindName::new("", "PersistentVolumeClaim")),
            ("networking.k8s.io", _) => Self::Of(KindName::new("networking.k8s.io", "Ingress")),
            ("scheduling.k8s.io", _) => Self::Of(KindName::new("", "Pod")),
            (ADMISSION_GROUP, kind) => {
                if let Some(webhooks) = guard["webhooks"].as_array() {
                    return Self::Ruled(
                        webhooks.iter().map(|w| AdmissionRules::of(w, "rules")).collect(),
                    );
                }
                if !kind.ends_with("Binding") {
                    let rules =
                        AdmissionRules::of(&guard["spec"]["matchConstraints"], "resourceRules");
                    return Self::Ruled(vec![rules]);
                }
                let Some(policy) = guard["spec"]["policyName"].as_str().and_then(policy) else {
                    return Self::All;
                };
                let mut rules =
                    AdmissionRules::of(&policy["spec"]["matchConstraints"], "resourceRules");
                let own = AdmissionRules::of(&guard["spec"]["matchResources"], "resourceRules");
                if own.namespaces.is_some() {
                    rules.namespaces = own.namespaces;
                }
                Self::Ruled(vec![rules])
            }
            _ => namespace.map_or(Self::All, |namespace| Self::In(namespace, &[])),
        }
    }

    fn includes(&self, object: AdmissionSubject<'_>) -> bool {
        let (kind, within) = (&object.name.kind, object.name.namespace.as_ref());
        match self {
            Self::None => false,
            Self::All => true,
            Self::In(namespace, kinds) => {
                within == Some(namespace)
                    && (kinds.is_empty() || kinds.iter().any(|known| kind.is("", known)))
            }
            Self::Of(guarded) => kind == guarded,
            Self::Ruled(rules) => rules.iter().any(|rules| rules.include(object)),
        }
    }
}

fn is_in(name: &ObjectName, namespaces: &HashSet<&str>) -> bool {
    name.namespace.as_deref().is_some_and(|namespace| namespaces.contains(namespace))
}

/// Lists the objects of a kind that exist and are not terminating. Returns `None` if the list
/// fails.
async fn list_existing(
    api: &KubeApi,
    kinds: &ServedKinds,
    kind: &KindName,
) -> Option<HashSet<ObjectName>> {
    let kind = kinds.get(kind)?;
    let mut live = HashSet::new();
    let listed = Lister::new(api, kind, ListSelector::default()).all(|listed| match listed {
        ListEvent::Begin => live.clear(),
        ListEvent::Object(object) if object["metadata"]["deletionTimestamp"].is_string() => {}
        ListEvent::Object(object) => live.extend(name_of(kind, &object)),
    });
    listed.await.ok()?;
    Some(live)
}

/// Returns whether it is certain that no webhook or admission policy sees Secrets or ConfigMaps.
pub(super) async fn ignores_plain_data(api: &KubeApi, kinds: &ServedKinds) -> bool {
    let samples = [("Secret", "secrets"), ("ConfigMap", "configmaps")].map(|(kind, plural)| {
        (ObjectName { kind: KindName::new("", kind), namespace: None, name: String::new() }, plural)
    });
    let mut is_ignored = !kinds.is_unavailable(ADMISSION_GROUP);
    let controls = kinds.catalog().iter().map(|(kind, _)| kind);
    for kind in controls.filter(|it| it.group == ADMISSION_GROUP && !it.kind.ends_with("Binding")) {
        let Some(kind) = kinds.get(kind) else { return false };
        let listed = Lister::new(api, kind, ListSelector::default()).all(|listed| {
            let ListEvent::Object(control) = listed else { return };
            let scope =
                name_of(kind, &control).map(|it| AdmissionScope::of(&it, &control, |_| None));
            is_ignored &= !samples.iter().any(|(name, plural)| {
                let subject = AdmissionSubject { name, plural: Some(plural), labels: None };
                scope.as_ref().is_none_or(|it| it.includes(subject))
            });
        });
        if listed.await.is_err() {
            return false;
        }
    }
    is_ignored
}

fn is_admission_control(name: &ObjectName) -> bool {
    order::phase(&name.kind, false) == KubeRestorePhase::Guards
}

/// The objects that should exist before their admission controls, but do not.
pub(crate) struct MissingObjects<'a> {
    plan: &'a KubePlan,
    kinds: ServedKinds,
    failed: Vec<&'a ObjectName>,
    /// Objects in the backup that were not selected and are missing from the cluster.
    left_out: Vec<&'a ObjectName>,
}

impl<'a> MissingObjects<'a> {
    pub(crate) async fn after(
        work: &PlanExecutor<'a>,
        done: &BTreeMap<usize, ObjectResult>,
    ) -> Self {
        let mut missing = Self::of(work.plan, work.kinds.read().await.clone(), done);
        missing.check_unselected(work.api).await;
        missing
    }

    fn of(plan: &'a KubePlan, kinds: ServedKinds, done: &BTreeMap<usize, ObjectResult>) -> Self {
        let has_failed = |(index, done): (&usize, &ObjectResult)| {
            let object = &plan.objects[*index];
            let has_failed = done.outcome == ItemOutcome::Failed;
            (has_failed && object.action != RestoreAction::Conflict).then_some(&object.name)
        };
        let mut failed: Vec<&ObjectName> = done.iter().filter_map(has_failed).collect();
        // Objects in a terminating namespace are about to be deleted with it.
        let namespaces = failed.iter().copied().filter(|name| name.kind.is("", "Namespace"));
        let ending: HashSet<&str> = namespaces.map(|name| name.name.as_str()).collect();
        let within = plan.objects.iter().map(|object| &object.name);
        failed.extend(within.filter(|name| is_in(name, &ending)));
        failed.retain(|name| !is_admission_control(name));
        Self { plan, kinds, failed, left_out: Vec::new() }
    }

    /// Checks which unselected objects are missing from the cluster. A later restore may still
    /// create them.
    async fn check_unselected(&mut self, api: &KubeApi) {
        let (plan, kinds) = (self.plan, &self.kinds);
        if plan.left_out.is_empty() {
            return;
        }
        let guards = plan.objects.iter().filter(|object| object.action.writes());
        let guards = guards
            .filter(|object| is_admission_control(&object.name) || adds_admission_settings(object));
        let guards: Vec<AdmissionScope> = guards.filter_map(|guard| self.scope_of(guard)).collect();
        let mut names_by_kind: BTreeMap<&KindName, Vec<&ObjectName>> = BTreeMap::new();
        for name in plan.left_out.iter().filter(|name| !is_admission_control(name)) {
            if kinds.get(&name.kind).is_some()
                && guards.iter().any(|guarded| self.is_in_scope(guarded, name))
            {
                names_by_kind.entry(&name.kind).or_default().push(name);
            }
        }
        if names_by_kind.is_empty() {
            return;
        }
        let namespaces = KindName::new("", "Namespace");
        let Some(live) = list_existing(api, kinds, &namespaces).await else { return };
        let there_to_stay: HashSet<&str> = live.iter().map(|name| name.name.as_str()).collect();
        let mut left_out = Vec::new();
        for (kind, names) in names_by_kind {
            let Some(live) = list_existing(api, kinds, kind).await else { continue };
            let exists = |name: &ObjectName| {
                live.contains(name) && (name.namespace.is_none() || is_in(name, &there_to_stay))
            };
            left_out.extend(names.into_iter().filter(|name| !exists(name)));
        }
        self.left_out = left_out;
    }

    fn find(&self, name: &ObjectName) -> Option<Value> {
        let index = self.plan.index_of(name)?;
        serde_json::from_slice(&self.plan.objects[index].bytes).ok()
    }

    fn scope_of(&self, guard: &PlannedObject) -> Option<AdmissionScope> {
        let policy = |name: &str| {
            let kind = KindName {
                kind: guard.name.kind.kind.trim_end_matches("Binding").to_owned(),
                ..guard.name.kind.clone()
            };
            self.find(&ObjectName { kind, namespace: None, name: name.to_owned() })
        };
        let value = serde_json::from_slice(&guard.bytes).ok()?;
        Some(AdmissionScope::of(&guard.name, &value, policy))
    }

    fn is_in_scope(&self, guarded: &AdmissionScope, name: &ObjectName) -> bool {
        let namespace = name.namespace.as_ref().and_then(|namespace| {
            let kind = KindName::new("", "Namespace");
            self.find(&ObjectName { kind, namespace: None, name: namespace.clone() })
        });
        let labels = namespace.map(|namespace| {
            serde_json::from_value(namespace["metadata"]["labels"].clone()).unwrap_or_default()
        });
        let plural = self.kinds.get(&name.kind).map(|kind| kind.plural.as_str());
        guarded.includes(AdmissionSubject { name, plural, labels: labels.as_ref() })
    }

    /// Returns the human-readable reason for postponing an admission control, if there is one.
    pub(crate) fn postpone_reason(&self, guard: &PlannedObject) -> Option<String> {
        if self.failed.is_empty() && self.left_out.is_empty() {
            return None;
        }
        let guarded = self.scope_of(guard)?;
        let mut names = self.failed.iter().chain(&self.left_out);
        let name = names.find(|name| self.is_in_scope(&guarded, name))?;
        Some(format!("it could reject {name}, which has not been restored"))
    }
}

impl PlannedObject {
    /// Returns the object's path in the backup, before namespace mapping.
    pub(crate) fn backup_path(&self) -> String {
        let (mut name, from) = (self.name.clone(), self.backup.copied_from.clone());
        match (&mut name.namespace, from) {
            (Some(namespace), Some(from)) => *namespace = from,
            (None, Some(from)) => name.name = from,
            (_, None) => {}
        }
        name.to_string()
    }
}

impl ObjectResult {
    /// Creates the result for a selected admission control that was postponed.
    pub(crate) fn postponed(reason: &str) -> Self {
        let note = format!(
            "postponed because {reason}; run the restore again, or restore this object alone with --include"
        );
        Self { waits: true, ..Self::failed(note) }
    }

    /// Records that an object exists but its admission settings are postponed.
    fn postpone_settings(&mut self, object: &PlannedObject, reason: &str) {
        self.waits = true;
        if !object.is_dependency {
            return self.mark_settings_missing(reason);
        }
        // The object was created only for its contents, so omitting the settings is not a failure.
        self.lacks.push(format!("its admission settings are postponed because {reason}"));
        if let Some((kind, bytes)) = &mut self.expected {
            let mut first = serde_json::from_slice(bytes).unwrap_or_default();
            remove_admission_settings(&kind.name, &mut first);
            *bytes = Arc::new(normalize::encode(&first));
        }
    }

    fn mark_settings_missing(&mut self, reason: &str) {
        self.outcome = ItemOutcome::NotEqual;
        self.lacks.push(format!(
            "restored without its admission settings because {reason}; restore it again"
        ));
    }
}

impl PlanExecutor<'_> {
    /// Adds the admission settings to objects that were created without them, unless they must
    /// still be postponed.
    pub(crate) async fn finish(
        &self,
        missing: &MissingObjects<'_>,
        done: &mut BTreeMap<usize, ObjectResult>,
    ) {
        let unfinished = done.iter().filter(|(_, result)| result.is_unfinished);
        let indexes: Vec<usize> = unfinished.map(|(index, _)| *index).collect();
        for index in indexes {
            let object = &self.plan.objects[index];
            let Some(first) = done.get_mut(&index) else { continue };
            if let Some(reason) = missing.postpone_reason(object) {
                first.postpone_settings(object, &reason);
                continue;
            }
            if self.dry_run {
                first.prediction.steps.push("its admission settings are restored last".to_owned());
                continue;
            }
            match self.write_complete(object).await {
                Ok(mut whole) => {
                    (whole.outcome, whole.note) = (first.outcome, std::mem::take(&mut first.note));
                    *first = whole;
                }
                Err(reason) => first.mark_settings_missing(&reason),
            }
        }
    }

    async fn write_complete(&self, object: &PlannedObject) -> Result<ObjectResult, String> {
        if object.action == RestoreAction::Overwrite {
            let done = self.write(object).await;
            return if done.outcome == ItemOutcome::Failed { Err(done.note) } else { Ok(done) };
        }
        let kind = served(&*self.kinds.read().await, object)
            .ok_or("the cluster does not serve its kind")?;
        let existing =
            kind.read(self.api, &object.name).await.map_err(|error| error.to_string())?;
        let mut again = PlannedObject { action: RestoreAction::Overwrite, ..object.clone() };
        again.target.live = Some(LiveObject::of(&kind, existing));
        let done = self.write(&again).await;
        if done.outcome == ItemOutcome::Failed { Err(done.note) } else { Ok(done) }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_guards_wait_only_for_objects_in_scope() {
        let parse = |path: &str| ObjectName::parse(path.as_bytes()).unwrap();
        let rules = |operation: &str| json!([{"apiGroups": [""], "apiVersions": ["v1"], "operations": [operation], "resources": ["configmaps"]}]);
        let policy = |operation: &str| json!({"spec": {"matchConstraints": {"resourceRules": rules(operation)}}});
        let binding = json!({"spec": {"policyName": "p", "matchResources":
            {"namespaceSelector": {"matchLabels": {"strict": "yes"}}}}});
        let webhook = json!({"webhooks": [{"rules": rules("*")}]});
        let admission = "admissionregistration.k8s.io";
        let (policy_name, binding_name) = (
            format!("{admission}/ValidatingAdmissionPolicy/p"),
            format!("{admission}/ValidatingAdmissionPolicyBinding/p"),
        );
        let webhook_name = format!("{admission}/ValidatingWebhookConfiguration/w");
        for (guard, value, map, pod) in [
            (&*policy_name, policy("CREATE"), true, false),
            (&*policy_name, policy("DELETE"), false, false),
            (&*binding_name, binding, false, false),
            (&*webhook_name, webhook, true, false),
            ("core/ResourceQuota/shop/q", json!({}), true, true),
            ("core/ResourceQuota/other/q", json!({}), false, false),
            ("core/LimitRange/shop/l", json!({}), false, true),
            ("core/Namespace/shop", json!({}), false, true),
            ("scheduling.k8s.io/PriorityClass/usual", json!({}), false, true),
            ("apiregistration.k8s.io/APIService/v1.e", json!({}), false, false),
            ("constraints.gatekeeper.sh/Owner/o", json!({}), true, true),
        ] {
            let guarded = AdmissionScope::of(&parse(guard), &value, |_| Some(policy("CREATE")));
            let labels = BTreeMap::from([("strict".to_owned(), "no".to_owned())]);
            for (path, plural, expected) in
                [("core/ConfigMap/shop/m", "configmaps", map), ("core/Pod/shop/p", "pods", pod)]
            {
                let name = parse(path);
                let subject =
                    AdmissionSubject { name: &name, plural: Some(plural), labels: Some(&labels) };
                assert_eq!(guarded.includes(subject), expected, "{guard} {value} {path}");
            }
        }
    }

    #[test]
    fn kubernetes_what_has_admission_settings_is_created_without_them() {
        let labels = |labels: Value| json!({"metadata": {"name": "shop", "labels": labels}});
        let namespace = KindName::new("", "Namespace");
        let whole = labels(json!({"pod-security.kubernetes.io/enforce-version": "latest",
            "pod-security.kubernetes.io/enforce": "baseline", "team": "a"}));
        let mut first = whole.clone();
        assert_eq!(defer_admission_settings(&namespace, &mut first), Some(whole.clone()));
        assert_eq!(first, labels(json!({"team": "a"})));
        assert!(is_partial_form_of(&namespace, &first, &whole));
        assert!(!is_partial_form_of(&namespace, &labels(json!({"team": "b"})), &whole));
        assert_eq!(defer_admission_settings(&namespace, &mut first), None);
        assert_eq!(
            (
                admission_settings(&namespace, &whole).len(),
                admission_settings(&namespace, &first).len()
            ),
            (2, 0)
        );
        let class = KindName::new("scheduling.k8s.io", "PriorityClass");
        let mut usual = json!({"value": 7, "globalDefault": true});
        assert_eq!(admission_settings(&class, &usual), [("globalDefault", &json!(true))]);
        assert!(defer_admission_settings(&class, &mut usual).is_some());
        assert_eq!(usual, json!({"value": 7}));
    }
}
