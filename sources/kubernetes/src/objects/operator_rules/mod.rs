//! Declarative rules that describe how to back up and restore the objects of Kubernetes operators.

pub(crate) mod status_fields;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::LazyLock;

use serde::Deserialize;
use serde_json::{Map, Value};
use serde_saphyr::Spanned;

use crate::objects::json_fields;
use crate::objects::name::{ANY_KIND, KindName};
use crate::objects::yaml_file::{self, YamlFileError};

pub(crate) static BUILT_IN: LazyLock<OperatorRules> = LazyLock::new(|| {
    // A unit test checks that the file is valid.
    OperatorRules::parse(include_str!("operator_rules.yaml")).unwrap_or_default()
});

/// Accepted values by JSON pointer. An empty list accepts any value.
type FieldConditions = BTreeMap<String, Vec<Value>>;

/// One rule. `docs/operator-rules.md` describes the fields.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct OperatorRule {
    pub name: String,
    kinds: Vec<String>,
    categories: Vec<String>,
    when: FieldConditions,
    unless: FieldConditions,
    only_copies: bool,
    pub skip: Option<String>,
    pub warn: Option<String>,
    never_delete: Option<String>,
    pub keep_status: Vec<String>,
    pub status_generation: Option<String>,
    pub without_status: Option<String>,
    pub drop: Vec<String>,
    pub volatile: Vec<String>,
    pub order: u8,
    pub before_owners: bool,
    pub pause: Map<String, Value>,
    pub keep_paused: bool,
    pub always_resume: bool,
    pub related: Vec<RelatedObjects>,
    pub ready: Vec<String>,
    pub namespace_references: Vec<String>,
    pub images: Vec<String>,
    pub storage_classes: Vec<String>,
    pub gitops: bool,
    #[serde(skip)]
    pub is_from_user: bool,
}

/// Live objects in the same namespace that are paused or deleted before an object is written.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RelatedObjects {
    kind: String,
    /// Pointers into a related object, each with the pointer to the same value in the restored object.
    #[serde(rename = "match")]
    equal_fields: BTreeMap<String, String>,
    #[serde(default)]
    pub delete: bool,
    #[serde(default)]
    pub pause_status: Map<String, Value>,
    /// The consequence of leaving the objects as they are.
    pub reason: String,
}

impl RelatedObjects {
    pub(crate) fn kind_name(&self) -> KindName {
        let (group, kind) = self.kind.split_once('/').unwrap_or_default();
        KindName::new(group, kind)
    }

    pub(crate) fn selects(&self, restored: &Value, live: &Value) -> bool {
        self.equal_fields.iter().all(|(in_live, in_restored)| {
            let values = json_fields::select(restored, in_restored);
            json_fields::select(live, in_live).iter().any(|value| values.contains(value))
        })
    }

    fn validate(&self) -> Result<(), String> {
        let mut pointers = self.equal_fields.keys().chain(self.equal_fields.values());
        if self.kind.split('/').count() != 2 || self.kind.ends_with('*') {
            Err(format!("{:?} is not in the form GROUP/KIND", self.kind))
        } else if self.equal_fields.is_empty() || pointers.any(|it| !it.starts_with('/')) {
            Err("match needs JSON pointers, as in {/spec/secretName: /metadata/name}".to_owned())
        } else if self.delete != self.pause_status.is_empty() {
            Err("a related entry needs either delete or pause_status".to_owned())
        } else {
            Ok(())
        }
    }
}

/// Returns whether two values are equal. Durations such as `0s` and `0h0m0s` are compared by length.
fn is_same_value(left: &Value, right: &Value) -> bool {
    let duration = |value: &Value| value.as_str()?.parse::<jiff::SignedDuration>().ok();
    let is_listed =
        || right.as_str().is_some_and(|list| list.split(',').any(|it| left == it.trim()));
    left == right
        || is_listed()
        || duration(left).is_some_and(|length| duration(right) == Some(length))
}

impl OperatorRule {
    fn matches_kind(&self, kind: &KindName) -> bool {
        let group = if kind.group.is_empty() { "core" } else { &kind.group };
        self.kinds.iter().filter_map(|it| it.strip_prefix(group)?.strip_prefix('/')).any(|name| {
            name == "*" || kind.kind == ANY_KIND || name.eq_ignore_ascii_case(&kind.kind)
        })
    }

    fn validate(&self) -> Result<(), String> {
        if self.name.is_empty() {
            return Err("the rule has no name".to_owned());
        }
        if let Some(kind) = self.kinds.iter().find(|kind| kind.split('/').count() != 2) {
            return Err(format!("{kind:?} is not in the form GROUP/KIND or GROUP/*"));
        }
        for field in self.keep_status.iter().chain(&self.status_generation) {
            status_fields::validate(field)?;
        }
        self.related.iter().try_for_each(RelatedObjects::validate)?;
        let conditions = self.when.keys().chain(self.unless.keys());
        let conditions = conditions.chain(&self.images).chain(&self.storage_classes);
        if let Some(path) =
            conditions.chain(&self.drop).chain(&self.volatile).find(|it| !it.starts_with('/'))
        {
            return Err(format!("{path:?} is not a JSON pointer such as /spec/size"));
        }
        match self.namespace_references.iter().find(|it| reference_parts(it).is_none()) {
            Some(text) => Err(format!("{text:?} must contain {{namespace}}, and then {{name}}")),
            None => Ok(()),
        }
    }
}

/// Splits a reference pattern into the text before the namespace, before the name, and after it.
pub(crate) fn reference_parts(pattern: &str) -> Option<[&str; 3]> {
    let (prefix, rest) = pattern.split_once("{namespace}")?;
    let (separator, suffix) = rest.split_once("{name}")?;
    Some([prefix, separator, suffix])
}

/// A list of operator rules.
#[derive(Debug, Clone, Default)]
pub struct OperatorRules(Vec<OperatorRule>);

impl OperatorRules {
    /// Adds the rules of a user's file. Each replaces an earlier rule of the same name.
    pub fn add_file(&mut self, path: &Path) -> Result<(), YamlFileError> {
        let rules = Self::parse(&yaml_file::read(path)?)?.0.into_iter();
        rules.for_each(|rule| self.add(OperatorRule { is_from_user: true, ..rule }));
        Ok(())
    }

    fn add(&mut self, rule: OperatorRule) {
        self.0.retain(|earlier| earlier.name != rule.name);
        self.0.push(rule);
    }

    fn parse(text: &str) -> Result<Self, YamlFileError> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct RuleFile {
            rules: Vec<Spanned<OperatorRule>>,
        }
        let mut rules: Vec<OperatorRule> = Vec::new();
        for rule in yaml_file::parse::<RuleFile>(text)?.rules {
            rule.value.validate().map_err(|problem| YamlFileError::at(&rule, problem))?;
            if rules.iter().any(|earlier| earlier.name == rule.value.name) {
                return Err(YamlFileError::at(&rule, "an earlier rule has the same name"));
            }
            rules.push(rule.value);
        }
        Ok(Self(rules))
    }

    /// Returns the built-in rules, extended or replaced by these.
    pub(crate) fn with_built_in(&self) -> Self {
        let mut all = BUILT_IN.clone();
        self.0.iter().for_each(|rule| all.add(rule.clone()));
        all
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.0.iter().map(|rule| &rule.name)
    }

    /// Returns the rules that apply to an object. `categories` are those of its CRD.
    pub(crate) fn matching(
        &self,
        kind: &KindName,
        categories: &[String],
        object: &Value,
        is_copy: bool,
    ) -> Vec<&OperatorRule> {
        let holds = |(pointer, accepted): (&String, &Vec<Value>)| {
            json_fields::select(object, pointer).into_iter().any(|value| {
                accepted.is_empty() || accepted.iter().any(|it| is_same_value(it, value))
            })
        };
        let applies = |rule: &&OperatorRule| {
            (is_copy || !rule.only_copies)
                && (rule.matches_kind(kind)
                    || rule.categories.iter().any(|it| categories.contains(it)))
                && (rule.when.is_empty() || rule.when.iter().any(holds))
                && !rule.unless.iter().any(holds)
        };
        self.0.iter().filter(applies).collect()
    }

    /// Returns why `--prune` and `undo` must keep a live object, if a rule requires it.
    pub(crate) fn reason_to_keep(
        &self,
        kind: &KindName,
        categories: &[String],
        object: &Value,
        is_copy: bool,
    ) -> Option<String> {
        self.matching(kind, categories, object, is_copy).into_iter().find_map(|rule| {
            rule.never_delete.as_ref().map(|reason| format!("{reason} (rule {})", rule.name))
        })
    }

    /// Returns whether a kind belongs to a GitOps tool. A group that is not responding has every kind.
    pub(crate) fn is_gitops(&self, kind: &KindName) -> bool {
        self.0.iter().any(|rule| rule.gitops && rule.matches_kind(kind))
    }

    /// Returns whether a rule may keep part of the status of this kind.
    pub(crate) fn keeps_status_of(&self, kind: &KindName) -> bool {
        self.0.iter().any(|rule| !rule.keep_status.is_empty() && rule.matches_kind(kind))
    }
}

/// Returns the status fields of an object that the rules keep, if it has any. Backups omit an object's
/// generation, so a status that lags behind it is marked as outdated.
pub(crate) fn kept_status(rules: &[&OperatorRule], object: &Value) -> Option<Value> {
    let fields = rules.iter().flat_map(|rule| &rule.keep_status);
    let mut kept = status_fields::select(&object["status"], fields)?;
    let current = object["metadata"]["generation"].as_u64();
    for field in rules.iter().filter_map(|rule| rule.status_generation.as_deref()) {
        if current.is_some() && status_fields::generation(&kept, field) != current {
            status_fields::set_generation(&mut kept, field, status_fields::OUTDATED);
        }
    }
    Some(kept)
}

/// Returns the part of a status that is backed up even if the whole status is not.
pub(crate) fn essential_status(kind: &KindName, object: &Value) -> Option<Value> {
    let status = object.get("status")?;
    if kind.is("", "PersistentVolume") {
        return Some(serde_json::json!({"phase": status.get("phase")?}));
    }
    crate::objects::rollout::status_to_back_up(kind, object)
        .or_else(|| crate::objects::autoscaler::status_to_back_up(kind, object))
        .or_else(|| kept_status(&BUILT_IN.matching(kind, &[], object, false), object))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn built_in_rules_are_valid() {
        assert!(OperatorRules::parse(include_str!("operator_rules.yaml")).unwrap().0.len() > 20);
    }

    #[test]
    fn external_secrets_keep_status_unless_polling_a_provider() {
        let kind = KindName::new("external-secrets.io", "ExternalSecret");
        let generator = json!([{"sourceRef": {"generatorRef": {"name": "g"}}}]);
        for (spec, generation, expected) in [
            (json!({"refreshInterval": "0"}), 4, Some("4-a")),
            (json!({"refreshInterval": "0h0m0s"}), 4, Some("4-a")),
            (json!({"refreshPolicy": "CreatedOnce"}), 5, Some("4-a")),
            (json!({"refreshPolicy": "OnChange"}), 4, Some("4-a")),
            (json!({"refreshPolicy": "OnChange"}), 5, Some("0-a")),
            (json!({"refreshInterval": "8760h", "dataFrom": generator}), 4, Some("4-a")),
            (json!({"refreshInterval": "1h"}), 4, None),
        ] {
            let object = json!({"metadata": {"generation": generation}, "spec": spec,
                "status": {"syncedResourceVersion": "4-a", "binding": {}}});
            let expected = expected.map(|version| json!({"syncedResourceVersion": version}));
            assert_eq!(essential_status(&kind, &object), expected, "{object}");
        }
    }

    #[test]
    fn flux_history_is_kept_only_for_helm_releases() {
        let status = json!({"history": [1], "observedPostRenderersDigest": "a", "observedCommonMetadataDigest": "b"});
        let kept = |group: &str, kind: &str| {
            essential_status(&KindName::new(group, kind), &json!({"status": status}))
        };
        assert_eq!(kept("helm.toolkit.fluxcd.io", "HelmRelease").as_ref(), Some(&status));
        assert_eq!(kept("kustomize.toolkit.fluxcd.io", "Kustomization"), None);
    }

    #[test]
    fn gitops_kinds_include_unavailable_groups() {
        for (group, kind, expected) in [
            ("helm.toolkit.fluxcd.io", "HelmRelease", true),
            ("argoproj.io", "Application", true),
            ("argoproj.io", ANY_KIND, true),
            ("argoproj.io", "Rollout", false),
            ("metrics.k8s.io", ANY_KIND, false),
        ] {
            assert_eq!(BUILT_IN.is_gitops(&KindName::new(group, kind)), expected, "{group}/{kind}");
        }
    }

    #[test]
    fn invalid_rules_are_refused_with_their_line() {
        for rule in [
            "{}",
            "{name: a}",
            "{name: b, kinds: [App]}",
            "{name: b, drop: [spec.a]}",
            "{name: b, skp: x}",
            "{name: b, keep_status: [/spec/id]}",
            "{name: b, keep_status: [/status/list/*/id]}",
            "{name: b, related: [{kind: a/B, match: {}, delete: true, reason: x}]}",
            "{name: b, related: [{kind: a/B, match: {/a: /b}, reason: x}]}",
            "{name: b, namespace_references: [x]}",
        ] {
            let error =
                OperatorRules::parse(&format!("rules:\n- name: a\n- {rule}\n")).unwrap_err();
            assert!(error.to_string().contains("line 3"), "{rule}: {error}");
        }
    }
}
