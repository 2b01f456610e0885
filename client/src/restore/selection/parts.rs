//! Splits a restore's selection into the parts that can be deleted separately.

use std::sync::Arc;

use backup::OpenedBackup;
use backup::patterns::Patterns;
use backup::restore::RestoreItemSelection;
use bundle::{Completeness, Item, SourceStatus};
use source_kubernetes::KindCatalog;
use source_kubernetes::selection_history::SelectionPart;

use super::missing::matches_item;
use super::objects::ObjectSearch;
use super::request::patterns;
use crate::Result;
use crate::backup::items::targets::has_vault;
use crate::restore::{ObjectQuery, RestoreRequest};

/// Returns a part for each named object, Helm release, namespace or pattern.
pub(super) fn selection_parts(
    request: &RestoreRequest,
    backup: &OpenedBackup,
    catalog: &KindCatalog,
) -> Result<Vec<SelectionPart>> {
    let (query, whole) = (&request.objects, request.options()?.choice);
    let part = |label: String, query: &ObjectQuery, include: &[String]| -> Result<SelectionPart> {
        let include = patterns("--include", Patterns::new(include))?;
        let mut choice = RestoreItemSelection { include, ..whole.clone() };
        query.apply_catalog(&mut choice, backup, catalog.clone())?;
        let is_of_several = backup.manifest().source_statuses.len() > 1;
        let (include, exclude) = (choice.include.clone(), choice.exclude.clone());
        let names = Arc::new(move |item: &Item| {
            (include.is_empty() || matches_item(item, &include, is_of_several))
                && !matches_item(item, &exclude, is_of_several)
        });
        Ok(SelectionPart { label, choice, names, needs_record: false })
    };
    if !query.names.is_empty() {
        let named = |object: ObjectSearch| -> Result<SelectionPart> {
            let any = part(object.reference.to_string(), &ObjectQuery::default(), &[])?;
            let others = any.names.clone();
            let names = Arc::new(move |item: &Item| object.matches(item) && others(item));
            Ok(SelectionPart { names, ..any })
        };
        ObjectSearch::all(request, catalog)?.into_iter().map(named).collect()
    } else if !query.helm_releases.is_empty() {
        let filters = [&request.include, &request.exclude, &query.kinds, &query.selector];
        let needs_record = filters.iter().all(|filter| filter.is_empty());
        let release = |name: &String| -> Result<SelectionPart> {
            let query = ObjectQuery { helm_releases: vec![name.clone()], ..query.clone() };
            let release = part(format!("Helm release {name}"), &query, &request.include)?;
            Ok(SelectionPart { needs_record, ..release })
        };
        query.helm_releases.iter().map(release).collect()
    } else if query.namespaces.len() > 1 {
        let namespace = |name: &String| {
            let query = ObjectQuery { namespaces: vec![name.clone()], ..query.clone() };
            part(format!("the selection in namespace {name}"), &query, &request.include)
        };
        query.namespaces.iter().map(namespace).collect()
    } else if !request.include.is_empty() {
        let pattern = |glob: &String| part(glob.clone(), query, std::slice::from_ref(glob));
        request.include.iter().map(pattern).collect()
    } else {
        Ok(vec![part("the selection".to_owned(), query, &[])?])
    }
}

/// Returns whether a restore's result depends on an undecrypted source. A complete one is a Vault whose seal
/// the agent has no access to, and must not keep other targets from using the backup.
pub(super) fn needs_decrypted(request: &RestoreRequest, status: &SourceStatus) -> bool {
    has_vault(&request.targets)
        && request.source.as_ref().is_none_or(|it| *it == status.source)
        && (request.targets.len() == 1 || status.state != Completeness::Complete)
}
