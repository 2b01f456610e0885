//! Declarative rules that describe how to back up and restore the objects of Kubernetes operators.

use std::path::Path;
use std::sync::LazyLock;

use serde::Deserialize;
use serde_json::{Map, Value};
use serde_saphyr::Spanned;

use crate::json_fields;
use crate::name::KindName;
use crate::yaml_file::{self, YamlFileError};

pub(crate) static BUILT_IN: LazyLock<OperatorRules> = LazyLock::new(|| {
    // A unit test checks that the file is valid.
    OperatorRules::parse(include_str!("operator_rules.yaml")).unwrap_or_default()
});

/// Accepted values by JSON pointer. An empty list accepts any value.
type FieldConditions = std::collections::BTreeMap<String, Vec<Value>>;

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
    pub keep_status: Vec<String>,
    pub without_status: Option<String>,
    pub drop: Vec<String>,
    pub volatile: Vec<String>,
    pub order: u8,
    pub before_owners: bool,
    pub pause: Map<String, Value>,
    pub keep_paused: bool,
    pub ready: Vec<String>,
    pub namespace_references: Vec<String>,
    pub images: Vec<String>,
    pub storage_classes: Vec<String>,
    #[serde(skip)]
    pub is_from_user: bool,
}

impl OperatorRule {
    fn matches_kind(&self, kind: &KindName) -> bool {
        let group = if kind.group.is_empty() { "core" } else { &kind.group };
        self.kinds
            .iter()
            .filter_map(|it| it.strip_prefix(group)?.strip_prefix('/'))
            .any(|name| name == "*" || name.eq_ignore_ascii_case(&kind.kind))
    }

    fn validate(&self) -> Result<(), String> {
        if self.name.is_empty() {
            return Err("the rule has no name".to_owned());
        }
        if let Some(kind) = self.kinds.iter().find(|kind| kind.split('/').count() != 2) {
            return Err(format!("{kind:?} is not in the form GROUP/KIND or GROUP/*"));
        }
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
            json_fields::select(object, pointer)
                .into_iter()
                .any(|value| accepted.is_empty() || accepted.contains(value))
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

    /// Returns whether a rule may keep part of the status of this kind.
    pub(crate) fn keeps_status_of(&self, kind: &KindName) -> bool {
        self.0.iter().any(|rule| !rule.keep_status.is_empty() && rule.matches_kind(kind))
    }
}

/// Returns the status fields of an object that the rules keep, if it has any.
pub(crate) fn kept_status(rules: &[&OperatorRule], object: &Value) -> Option<Value> {
    let fields = rules.iter().flat_map(|rule| &rule.keep_status);
    let kept: Map<String, Value> = fields
        .filter_map(|field| Some((field.clone(), object["status"].get(field)?.clone())))
        .collect();
    (!kept.is_empty()).then(|| kept.into())
}

/// Returns the part of a status that is backed up even if the whole status is not.
pub(crate) fn essential_status(kind: &KindName, object: &Value) -> Option<Value> {
    object.get("status")?;
    crate::rollout::status_to_back_up(kind, object)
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
    fn periodic_refreshes_are_not_backed_up() {
        let kept = |interval: &str| {
            let object = json!({"spec": {"refreshInterval": interval}, "status": {"refreshTime": "t", "conditions": []}});
            essential_status(&KindName::new("external-secrets.io", "ExternalSecret"), &object)
        };
        assert_eq!((kept("0s"), kept("1h")), (Some(json!({"refreshTime": "t"})), None));
    }

    #[test]
    fn invalid_rules_are_refused_with_their_line() {
        for rule in [
            "{}",
            "{name: a}",
            "{name: b, kinds: [App]}",
            "{name: b, drop: [spec.a]}",
            "{name: b, skp: x}",
            "{name: b, namespace_references: [x]}",
        ] {
            let error =
                OperatorRules::parse(&format!("rules:\n- name: a\n- {rule}\n")).unwrap_err();
            assert!(error.to_string().contains("line 3"), "{rule}: {error}");
        }
    }
}
