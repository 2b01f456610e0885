//! Selects Kubernetes objects by kind, namespace and labels.

use backup::label_selector::LabelSelector;
use backup::restore::RestoreFilter;
use bundle::{Item, ItemKind};
use serde_json::Value;

use super::decide::matches_filters;
use super::helm_record;
use crate::objects::catalog::KindCatalog;
use crate::objects::name::ObjectName;

/// A filter on kind, namespace and labels. Items that are not Kubernetes objects never match.
#[derive(Debug, Clone, Default)]
pub struct ObjectFilter {
    /// Kinds such as `Secret`, `apps/Deployment` or `Deployment.apps`. If empty, any kind matches.
    pub kinds: Vec<String>,
    /// Namespaces to select, including the Namespace objects themselves. If empty, all namespaces
    /// and cluster-scoped objects match.
    pub namespaces: Vec<String>,
    /// The selector that objects must match.
    pub labels: LabelSelector,
    /// Helm releases to select with their records. `namespaces` then applies to the release, which may
    /// have objects elsewhere.
    pub helm_releases: Vec<String>,
    /// The names of the kinds in the backup.
    pub catalog: KindCatalog,
}

impl ObjectFilter {
    /// Returns whether no criteria are set.
    pub fn is_empty(&self) -> bool {
        self.kinds.is_empty() && self.namespaces.is_empty() && !self.needs_content()
    }

    /// Returns the namespace and name of the Helm release that an item is a record of.
    pub fn helm_release_of(item: &Item) -> Option<(String, String)> {
        let name = ObjectName::parse(&item.key.path).filter(|_| item.kind == ItemKind::Object)?;
        let release = helm_record::revision_of(&name)?.0.to_owned();
        Some((name.namespace?, release))
    }

    fn is_among(&self, item: &Item, kinds: &[String], namespaces: &[String]) -> bool {
        let name = (item.kind == ItemKind::Object).then(|| ObjectName::parse(&item.key.path));
        name.flatten().is_some_and(|name| matches_filters(&name, kinds, namespaces, &self.catalog))
    }
}

impl RestoreFilter for ObjectFilter {
    fn matches_name(&self, item: &Item) -> bool {
        let namespaces = if self.helm_releases.is_empty() { &self.namespaces[..] } else { &[] };
        self.is_among(item, &self.kinds, namespaces)
    }

    fn needs_content(&self) -> bool {
        !self.labels.is_empty() || !self.helm_releases.is_empty()
    }

    fn is_explicit(&self) -> bool {
        !self.namespaces.is_empty() || self.needs_content()
    }

    fn matches_content(&self, content: &[u8]) -> bool {
        let object: Value = backup::json::parse(content).unwrap_or_default();
        let is_selected = |(namespace, release): (&str, &str)| {
            self.helm_releases.iter().any(|it| it == release)
                && (self.namespaces.is_empty() || self.namespaces.iter().any(|it| it == namespace))
        };
        matches_labels(&self.labels, &object)
            && (self.helm_releases.is_empty()
                || helm_record::release_of(&object).is_some_and(is_selected))
    }

    fn unmatched_flags(&self, items: &[&Item]) -> Vec<String> {
        let has = |kinds: &[String], namespaces: &[String]| {
            items.iter().any(|item| self.is_among(item, kinds, namespaces))
        };
        let kinds = self.kinds.iter();
        let kinds = kinds.filter(|kind| !has(&[(*kind).clone()], &self.namespaces));
        let namespaces = self.namespaces.iter();
        let namespaces = namespaces.filter(|namespace| !has(&self.kinds, &[(*namespace).clone()]));
        let kinds = kinds.map(|kind| format!("--kind {kind}"));
        let has_record = |release: &str| {
            let mut names = items.iter().filter_map(|item| ObjectName::parse(&item.key.path));
            names.any(|name| helm_record::revision_of(&name).is_some_and(|it| it.0 == release))
        };
        let releases = self
            .helm_releases
            .iter()
            .filter(|it| !has_record(it))
            .map(|it| format!("--helm-release {it}"));
        kinds.chain(namespaces.map(|namespace| format!("-n {namespace}"))).chain(releases).collect()
    }

    fn unknown_kinds(&self) -> Vec<String> {
        let is_unknown = |text: &&String| {
            let without_name = text.rsplit_once('/').map(|(kind, _)| kind);
            !self.catalog.matches_any_kind(text)
                && !without_name.is_some_and(|kind| self.catalog.matches_any_kind(kind))
        };
        self.kinds.iter().filter(is_unknown).cloned().collect()
    }
}

pub(crate) fn matches_labels(selector: &LabelSelector, object: &Value) -> bool {
    selector.matches(|key| match &object["metadata"]["labels"][key] {
        Value::String(value) => Some(value),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use backup::patterns::Patterns;
    use backup::restore::RestoreItemSelection;
    use backup::testing::backup;

    use super::*;

    #[test]
    fn what_matches_nothing_is_reported_by_flag() {
        let paths = ["core/ConfigMap/shop/app", "core/Secret/lab/db"];
        let backup = backup(&paths.map(|path| ("kubernetes", path, ItemKind::Object)));
        let unmatched =
            |kinds: &[&str], namespaces: &[&str], include: &[&str], exclude: &[&str]| {
                let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
                let (kinds, namespaces) = (owned(kinds), owned(namespaces));
                let filter = ObjectFilter { kinds, namespaces, ..ObjectFilter::default() };
                let choice = RestoreItemSelection {
                    sources: None,
                    include: Patterns::new(include).unwrap(),
                    exclude: Patterns::for_exclusion(exclude).unwrap(),
                    filter: (!filter.is_empty())
                        .then(|| Arc::new(filter) as Arc<dyn RestoreFilter>),
                    revives_deleted: false,
                };
                choice.unmatched_flags_among(
                    backup.items.iter().filter(|item| choice.matches_name(item)).collect(),
                    &backup,
                )
            };
        let unmet = |kinds: &[&str], namespaces: &[&str], include: &[&str]| {
            unmatched(kinds, namespaces, include, &[])
        };
        assert!(unmet(&["ConfigMap", "Secret"], &["shop", "lab"], &["app", "db"]).is_empty());
        assert_eq!(unmet(&[], &[], &["app", "slip"]), ["--include slip"]);
        // The item exists, but the other flags exclude it.
        assert_eq!(unmet(&[], &["shop"], &["app", "db"]), ["--include db"]);
        assert_eq!(
            unmet(&["ConfigMap", "Secret"], &["shop", "slip"], &[]),
            ["--kind Secret", "-n slip"]
        );
        // An exclude pattern is checked against all items, regardless of the other flags.
        assert_eq!(
            unmatched(&[], &["shop"], &[], &["db", "APP", "*.bak"]),
            ["--exclude APP", "--exclude *.bak"]
        );
        assert_eq!(unmet(&["cm", "secret"], &[], &["app"]), ["--kind secret"]);
    }
}
