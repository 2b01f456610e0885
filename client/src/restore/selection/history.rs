//! Reads the timeline of a restore's selection.

use std::sync::{Arc, Mutex};

use backup::OpenedBackup;
use backup::history::{HistoryReader, UnreadBackups};
use backup::patterns::Patterns;
use backup::restore::RestoreItemSelection;
use backup::store::BackupInfo;
use backup::timeline::{self, Selection, SelectionPart, Timeline};
use bundle::{Completeness, Item, SourceStatus};
use proto_types::{LogTime, lock};
use source_kubernetes::KindCatalog;
use sources::history::RULES;

use super::missing::matches_item;
use super::objects::ObjectSearch;
use super::request::patterns;
use crate::backup::BackupKey;
use crate::backup::items::targets::{has_vault, is_server_target};
use crate::backup::store::reader::ClusterBackups;
use crate::restore::{ObjectQuery, RestoreRequest};
use crate::{Result, Session};

/// Lists a cluster's backups back to `since`, and decrypts the newest.
pub(crate) async fn open(
    session: &Session,
    key: &BackupKey,
    cluster: &str,
    since: Option<LogTime>,
) -> Result<ClusterBackups> {
    let repository = session.repository()?;
    let heads = Mutex::new(repository.heads()?);
    let backups =
        repository.open_history(cluster, since, std::slice::from_ref(key), &heads).await?;
    repository.save_heads(&mut lock(&heads))?;
    Ok(backups)
}

/// Reads the timeline of a selection in these backups, which are sorted newest first.
pub(crate) async fn read(
    session: &Session,
    reader: &HistoryReader<'_>,
    backups: &[BackupInfo],
    selection: &Selection,
) -> Result<(Timeline, UnreadBackups)> {
    let (bar, progress) = session.manifest_progress();
    let read =
        timeline::read(reader, backups, (&selection.tracked(&RULES), None), &RULES, &progress)
            .await;
    bar.finish();
    Ok(read?)
}

/// Resolves a request's selection. The names of kinds whose CRD was deleted come from `backups`.
pub(crate) async fn selection(
    request: &RestoreRequest,
    reader: &HistoryReader<'_>,
    backups: &[BackupInfo],
) -> Result<Selection> {
    let (query, mut catalog) = (&request.objects, KindCatalog::default());
    let has_patterns = !request.include.is_empty() || !request.exclude.is_empty();
    let is_explicit =
        !query.names.is_empty() || !query.kinds.is_empty() || !request.include.is_empty();
    if is_explicit || has_patterns {
        catalog.add_backup(reader.through).await?;
    }
    if query.names.iter().any(|it| !it.has_known_kind(&catalog))
        || query.kinds.iter().any(|it| !catalog.matches_any_kind(it))
        || has_patterns && !catalog.is_empty()
    {
        catalog.add_history(reader, backups).await?;
    }
    Ok(Selection { parts: parts(request, reader.through, &catalog)?, is_explicit })
}

/// Returns a part for each named object, Helm release, namespace or pattern.
fn parts(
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
        Ok(SelectionPart { label, choice, names })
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
        let release = |name: &String| -> Result<SelectionPart> {
            let query = ObjectQuery { helm_releases: vec![name.clone()], ..query.clone() };
            part(format!("Helm release {name}"), &query, &request.include)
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

/// Returns why the timeline may lack items that a restore into a server selects.
pub(super) fn listing_caveat(
    request: &RestoreRequest,
    timeline: &Timeline,
) -> Option<&'static str> {
    timeline
        .listing_caveat()
        .filter(|_| request.targets.iter().any(|it| is_server_target(it.kind())))
}

/// Returns whether a restore's result depends on an undecrypted source. A complete one is a Vault whose seal
/// the agent has no access to, and must not keep other targets from using the backup.
pub(crate) fn needs_decrypted(request: &RestoreRequest, status: &SourceStatus) -> bool {
    has_vault(&request.targets)
        && request.source.as_ref().is_none_or(|it| *it == status.source)
        && (request.targets.len() == 1 || status.state != Completeness::Complete)
}
