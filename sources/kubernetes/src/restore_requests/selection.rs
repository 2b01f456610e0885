//! Translates the selection in a request's spec into the CLI's filters.

use std::collections::BTreeSet;
use std::sync::Arc;

use backup::history::HistoryItemFilter;
use backup::opened::OpenedBackup;
use backup::patterns::{Patterns, escaped};
use backup::restore::{RestoreFilter, RestoreItemSelection, RestorePlan};
use backup::timeline::{Selection, SelectionPart};
use bundle::Item;
use proto_types::Code;

use super::resource::RestoreSpec;
use super::status::{Refusal, reference};
use crate::restore::{ObjectReference, join_names};
use crate::{KindCatalog, ObjectFilter, ObjectName};

pub(super) const NOT_IN_BACKUP: &str = "NotInBackup";

/// The objects that match all of a request's fields.
pub(super) struct RequestSelection<'a> {
    spec: &'a RestoreSpec,
    catalog: Arc<KindCatalog>,
    /// The labels and the Helm release.
    by_content: RestoreItemSelection,
}

impl<'a> RequestSelection<'a> {
    pub(super) fn new(spec: &'a RestoreSpec, namespace: &str, catalog: KindCatalog) -> Self {
        let filter = ObjectFilter {
            namespaces: vec![namespace.to_owned()],
            labels: spec.labels.clone(),
            helm_releases: Vec::from_iter(spec.helm_release.clone()),
            ..ObjectFilter::default()
        };
        let filter = filter.needs_content().then(|| Arc::new(filter) as Arc<dyn RestoreFilter>);
        Self {
            spec,
            catalog: Arc::new(catalog),
            by_content: RestoreItemSelection { filter, ..Default::default() },
        }
    }

    /// Returns the filter for the paths that match any of the entries, which are `KIND` or `KIND/NAME`.
    fn any_of(&self, entries: &[String]) -> impl Fn(&[u8]) -> bool + use<> {
        let entries =
            Vec::from_iter(entries.iter().map(|it| (ObjectReference::parse(it), it.clone())));
        let catalog = self.catalog.clone();
        move |path| {
            let Some(object) = ObjectName::parse(path) else { return false };
            entries.iter().any(|(named, kind)| match named {
                Some(named) => named.matches(&object, &catalog),
                None => ObjectReference { kind: kind.clone(), name: object.name.clone() }
                    .matches(&object, &catalog),
            })
        }
    }

    /// Refuses a plan that deletes an excluded object, as an operator's rules may require.
    pub(super) fn check_deletions(&self, plan: &RestorePlan<'_>) -> Result<(), Refusal> {
        let is_excluded = self.any_of(&self.spec.exclude);
        let mut deletions = plan.parts().flat_map(|part| part.extras());
        let Some(it) = deletions.find(|it| is_excluded(it.path.as_bytes())) else { return Ok(()) };
        let message = format!(
            "The restore must delete {}, which spec.exclude names ({}). In a new request, remove that \
             entry, or also exclude the object that needs the deletion.",
            reference(it.path.as_bytes()),
            it.reason
        );
        Err(Refusal::new("Conflict", Code::Conflict, message))
    }

    /// Returns the filter for these entries of `spec.include`, without `spec.exclude`.
    fn by_name(&self, include: &[String]) -> HistoryItemFilter {
        let (is_all, included, excluded) =
            (include.is_empty(), self.any_of(include), self.any_of(&self.spec.exclude));
        Arc::new(move |item| (is_all || included(&item.key.path)) && !excluded(&item.key.path))
    }

    /// Returns the parts that can be deleted separately, limited to the items in `scope`.
    pub(super) fn parts(&self, scope: &HistoryItemFilter) -> Selection {
        let RestoreSpec { include, helm_release, .. } = self.spec;
        let part = |label: String, include: &[String]| {
            let (scope, by_name) = (scope.clone(), self.by_name(include));
            let names = Arc::new(move |item: &Item| scope(item) && by_name(item));
            SelectionPart { label, choice: self.by_content.clone(), names }
        };
        let parts = match (&include[..], helm_release) {
            ([], None) => vec![part("the selection".to_owned(), &[])],
            ([], Some(name)) => vec![part(format!("the Helm release {name}"), &[])],
            _ => include.chunks(1).map(|entry| part(entry[0].clone(), entry)).collect(),
        };
        Selection { parts, is_explicit: !include.is_empty() }
    }

    /// Selects the objects in a backup. Fails if a field or an entry matches nothing.
    pub(super) async fn resolve(
        &self,
        backup: &OpenedBackup,
    ) -> Result<RestoreItemSelection, Refusal> {
        let (all, id) = (&backup.manifest().items, backup.info().id());
        let missing = |what: String, step: &str| {
            Refusal::new(NOT_IN_BACKUP, Code::NothingMatches, format!("{id} has no {what}. {step}"))
        };
        let if_deleted = match self.spec.backup {
            Some(_) => {
                "If it was deleted, set `at: before-deletion` in a new request, without `backup`."
            }
            None => "Select fewer objects in a new request.",
        };
        let releases: BTreeSet<String> =
            all.iter().filter_map(|it| Some(ObjectFilter::helm_release_of(it)?.1)).collect();
        if let Some(name) = self.spec.helm_release.as_ref().filter(|it| !releases.contains(*it)) {
            let others = join_names(Vec::from_iter(releases));
            let others = if others.is_empty() { others } else { format!(", only {others}") };
            let what = format!("Helm release {name:?} in this namespace{others}");
            return Err(missing(what, if_deleted));
        }
        let indexes = self.by_content.selected_indexes(backup).await?;
        let is_selected = |index: &usize| indexes.as_ref().is_none_or(|it| it.contains(index));
        let selected: Vec<&Item> =
            (0..all.len()).filter(is_selected).map(|index| &all[index]).collect();
        let narrowed = indexes.is_some() || !self.spec.exclude.is_empty();
        let place =
            if narrowed { "that matches the rest of the spec" } else { "in this namespace" };
        for part in self.parts(&backup::history::everything()).parts {
            if !selected.iter().any(|item| part.matches_name(item)) {
                let what = if self.spec.include.is_empty() {
                    "object".to_owned()
                } else {
                    format!("{:?}", part.label)
                };
                return Err(missing(format!("{what} {place}"), if_deleted));
            }
        }
        // A misspelled exclusion would let the restore overwrite the object.
        let is_known = |entry: &&[String]| {
            let excluded = self.any_of(entry);
            !entry[0].contains('/') && self.catalog.matches_any_kind(&entry[0])
                || all.iter().any(|item| excluded(&item.key.path))
        };
        if let Some(entry) = self.spec.exclude.chunks(1).find(|entry| !is_known(entry)) {
            return Err(missing(
                format!("{:?} in this namespace", entry[0]),
                "Correct or remove that entry of spec.exclude in a new request.",
            ));
        }
        let patterns = |entries: &[String]| {
            let is_named = self.any_of(entries);
            let globs = all
                .iter()
                .filter(|item| is_named(&item.key.path))
                .map(|item| escaped(&item.key.path));
            Patterns::new(&Vec::from_iter(globs))
                .map_err(|error| Refusal::internal(error.code(), &error))
        };
        let (include, exclude) = (patterns(&self.spec.include)?, patterns(&self.spec.exclude)?);
        Ok(RestoreItemSelection { include, exclude, ..self.by_content.clone() })
    }
}
