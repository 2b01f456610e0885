//! Explains why a restore did not find the requested items, and checks what later backups contain.

use crate::restore::NEAREST_ITEM;
use backup::OpenedBackup;
use backup::history::items::of_source;
use backup::history::{self, BackupItems, History, HistoryItemFilter, HistoryReader, SearchDepth};
use backup::text::escape::plain;
use bundle::{Item, SourceStatus};
use sources::history::{ItemNameMatcher, is_undecrypted};

use super::before_deletion;
use super::intact_backup::Recommendation;
use super::parts::needs_decrypted;
use crate::backup::BackupKey;
use crate::backup::items::filter::path_of;
use crate::backup::items::targets::pattern;
use crate::restore::RestoreContext;
use crate::shell::quoted;
use crate::{Error, Result, Session};

/// Searches the backups that are newer than `opened`.
pub(crate) async fn search_newer(
    opened: &OpenedBackup,
    key: &BackupKey,
    wanted: &HistoryItemFilter,
    session: &Session,
) -> Result<History> {
    let repository = session.repository()?;
    let mut backups = repository.backup_infos(&opened.info().cluster_name, None).await?;
    backups.retain(|backup| backup.sequence > opened.info().sequence);
    let heads = repository.heads()?;
    let reader = HistoryReader::with(opened, vec![key.opener()], &heads);
    let (bar, listener) = session.manifest_progress();
    let found =
        history::search(&reader, &backups, (wanted, SearchDepth::Beginning), &listener).await;
    bar.finish();
    Ok(found?)
}

/// The selection of a restore that matched nothing.
pub(crate) struct UnmatchedRestore<'a> {
    pub(crate) opened: &'a OpenedBackup,
    pub(crate) wanted: HistoryItemFilter,
    /// The requested names, as the user typed them.
    pub(crate) names: &'a [String],
    pub(crate) context: &'a RestoreContext<'a>,
    /// Whether a label selector was used. Labels are known only for decrypted items.
    pub(crate) is_by_label: bool,
    /// The `--kind` values that name no kind in this backup.
    pub(crate) unknown_kinds: Vec<String>,
}

impl UnmatchedRestore<'_> {
    /// Extends the restore's error with where the item can be found.
    pub(crate) async fn explain(&self, error: Error) -> Error {
        if let Some(previous) = self.before_undecrypted().await {
            return error.with_remedy(format!(
                "the agent could not decrypt this backup, so an earlier one may have the last version. To \
                 try the previous backup, run: {}",
                self.context.observer.restore_command(&previous)
            ));
        }
        let found = before_deletion::search_instead_of(self.context, self.opened).await;
        if let Some(backup) = found.as_ref().and_then(|found| found.backup.as_ref()) {
            return self.recommend(&error, backup);
        }
        if let Some(message) = self.context.request.objects.missing_release(self.opened) {
            return Error::new(error.code(), plain(&message));
        }
        let info = self.opened.info();
        let cluster = &info.cluster_name;
        let here = BackupItems::of(self.opened, &self.wanted);
        let is_called_so = !here.items.is_empty();
        let items = &self.opened.manifest().items;
        // An item with the exact name was excluded for another reason, so suggesting it would not
        // help.
        let is_called =
            |name: &str, item: &Item| ItemNameMatcher::new(name, None, &[]).matches(item);
        let alike = |name: &String| {
            sources::history::nearest(name, items).filter(|item| !is_called(name, item))
        };
        let alike = || self.names.iter().find_map(alike);
        if let Some(item) = here.items.iter().next().or_else(alike) {
            let path = plain(&path_of(item));
            if self.is_by_label && is_called_so {
                let text = format!(
                    "{}; the backup contains {path}, but its labels do not match",
                    error.cli_message()
                );
                return Error::new(error.code(), text);
            }
            let text = format!("{}; the backup contains {path}", error.cli_message());
            let remedy = format!("to restore it, pass --include {}", quoted(&pattern(item, info)));
            return Error::new(error.code(), text)
                .with_remedy(remedy)
                .with_detail(NEAREST_ITEM, &path);
        }
        if info.is_server_file() && !self.opened.is_safety_file() {
            return error.with_remedy(
                "list the file's paths with `strongroom vault list`, `consul list` or `neuvector list`. \
                 A Vault path has no data/, and a Consul key starts with kv/",
            );
        }
        if self.context.backup.is_file() {
            return error.with_remedy(
                "an export file contains one backup. To search all backups, run `strongroom history OBJECT`; \
                 to search several files, repeat --from",
            );
        }
        let Some(found) = found else { return error };
        let is_here = |item: &&Item| self.names.iter().any(|name| is_called(name, item));
        if let Some(item) = items.iter().find(is_here) {
            let (path, source) = (plain(&path_of(item)), plain(&item.key.source));
            let text = format!(
                "{}; the backup contains {path} in source {source}, but another flag excludes it",
                error.cli_message()
            );
            return Error::new(error.code(), text);
        }
        if let Some(kind) = self.unknown_kinds.first() {
            let message = format!("--kind {}: this backup has no kind with that name", plain(kind));
            return Error::new(error.code(), message).with_flags_in("--kind").with_remedy(format!(
                    "check the spelling with `kubectl api-resources`; if its CRD was deleted, `strongroom \
                     history {} --cluster {cluster}` searches older backups",
                    quoted(&plain(kind))
                ));
        }
        let text = format!(
            "{}; {}",
            error.cli_message(),
            found.describe_absence(cluster, "no other backup")
        );
        Error::new(error.code(), plain(&text)).with_remedy(plain(&found.remedy(cluster)))
    }

    /// Returns the ID of the previous backup if the agent could not decrypt this one. The
    /// history does not show which of such backups has an item.
    async fn before_undecrypted(&self) -> Option<String> {
        let (info, manifest) = (self.opened.info(), self.opened.manifest());
        let is_hidden = |it: &SourceStatus| {
            needs_decrypted(&self.context.request, it)
                && is_undecrypted(of_source(&manifest.items, &it.source).iter())
        };
        if self.context.backup.is_file() || !manifest.source_statuses.iter().any(is_hidden) {
            return None;
        }
        let repository = self.context.session.repository().ok()?;
        let backups =
            repository.backup_infos(&info.cluster_name, Some(info.committed_ms)).await.ok()?;
        backups.iter().find(|it| it.sequence < info.sequence).map(|it| it.id().to_string())
    }

    /// Extends the error with the backup that has the selection, and the command that restores it.
    fn recommend(&self, error: &Error, found: &Recommendation) -> Error {
        let more = match found.items {
            1 => String::new(),
            number => format!(" (and {} more)", number - 1),
        };
        let (path, backup) = (plain(&found.example), plain(&found.id));
        let place = match found.is_intact() {
            true => format!("is in {backup}"),
            false => "was already being deleted in the backups that have it".to_owned(),
        };
        let message = format!("{}; {path}{more} {place}", error.cli_message());
        found.add_to(Error::new(error.code(), message), self.context.observer)
    }
}
