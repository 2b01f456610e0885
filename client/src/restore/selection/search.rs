//! Explains why a restore did not find the requested items, and offers the commands that restore them.

use backup::OpenedBackup;
use backup::history::{BackupItems, HistoryItemFilter};
use backup::restore::assign_sources;
use backup::text::escape::plain;
use backup::timeline::{Aftermath, ItemHistories, LostItems, LostVersion};
use bundle::Item;
use proto_types::{Code, count};
use sources::history::ItemNameMatcher;

use super::history::{self, needs_decrypted};
use crate::backup::items::filter::path_of;
use crate::backup::items::targets::{pattern, target_of};
use crate::backup::readings;
use crate::restore::{Choice, ChoiceReason, NEAREST_ITEM, RestoreContext};
use crate::shell::quoted;
use crate::{Error, Result};

/// Maximum number of deletions that an error offers to reverse.
const OFFERED_MAX: usize = 3;

/// The result of [`other_backups`].
#[derive(Default)]
pub(crate) struct OtherBackups {
    pub(crate) choices: Vec<Choice>,
    /// Why the search may have missed the items.
    unknown: Option<String>,
}

/// Searches the timeline for the `wanted` items of the selection that `opened` lacks. It offers to reverse their
/// latest deletions, or else the nearest backup that has any. A failure is only a warning.
pub(crate) async fn other_backups(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    wanted: &dyn Fn(&Item) -> bool,
) -> OtherBackups {
    let (session, request) = (context.session, &context.request);
    let search = async || -> Result<OtherBackups> {
        let backups =
            history::open(session, context.key, &opened.info().cluster_name, None).await?;
        let reader = backups.reader(std::slice::from_ref(context.key), 1);
        let selection = history::selection(request, &reader, &backups.infos).await?;
        let (timeline, unread) =
            history::read(session, &reader, &backups.infos, &selection).await?;
        let lost = LostItems::find(&reader, ItemHistories::new(&timeline), &selection).await?;
        let wanted = |item: &Item| wanted(item) && target_of(&request.targets, item).is_some();
        let is_open = |it: &&LostVersion<'_>| it.aftermath == Aftermath::Missing && wanted(it.item);
        let mut last = Vec::from_iter(lost.deletions().filter(is_open));
        last.reverse();
        last.dedup_by_key(|it| &it.item.key);
        let mut events = lost.histories.events(last);
        // The deletion of a namespace takes precedence over earlier deletions in it.
        let has_namespace = events.first().is_some_and(|it| it.namespace.is_some());
        events.retain(|it| !has_namespace || it.namespace.is_some());
        let mut choices = context.event_choices(&timeline, &events, true);
        choices.truncate(OFFERED_MAX);

        let own = timeline.place_of(opened.info().sequence).unwrap_or(0);
        let runs =
            lost.histories.runs.values().filter(|runs| choices.is_empty() && wanted(runs[0].item));
        let runs = runs.flat_map(|runs| lost.histories.live_runs(runs));
        let runs = runs.filter(|it| timeline.is_live(it) && lost.is_selected(it.item));
        let places = runs.map(|it| (own.clamp(it.last, it.first), it)).filter(|it| it.0 != own);
        if let Some((place, run)) = places.min_by_key(|it| it.0.abs_diff(own)) {
            let later = timeline
                .undecrypted_after(&run)
                .map_or("", |_| ", but perhaps not its last version");
            let what = format!("which has {}{later}", path_of(run.item));
            choices.push(context.backup_choice(
                ChoiceReason::Deletion,
                &timeline.backups[place].info,
                &what,
            ));
        }
        let unread = unread.first().map(|it| {
            format!("{} could not be read: {}", count(unread.len() as u64, "backup"), it.1)
        });
        let periods = timeline.undecrypted_periods();
        let hidden = periods.iter().find(|period| {
            let mut statuses = timeline.backups[*period.places.start()].source_statuses.iter();
            statuses.any(|it| it.source == period.source && needs_decrypted(request, it))
        });
        let hidden = hidden.map(|it| {
            crate::backup::compare::undecrypted::UndecryptedBackups::of(&timeline, it).warning()
        });
        let unlisted = history::listing_caveat(request, &timeline).map(str::to_owned);
        Ok(OtherBackups { choices, unknown: unread.or(hidden).or(unlisted) })
    };
    if context.backup.is_file() || context.versions.is_some() {
        return OtherBackups::default();
    }
    Box::pin(search()).await.unwrap_or_else(|error| {
        session.observer().warn(&format!("could not search the other backups: {error:#}"));
        OtherBackups {
            unknown: Some("they could not be searched".to_owned()),
            ..OtherBackups::default()
        }
    })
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
        let (backup, context) = (readings::metadata(self.opened), self.context);
        let sources = assign_sources(
            self.opened.manifest(),
            context.options.choice.sources.as_ref(),
            &context.request.targets,
        );
        let mut sources = Vec::from_iter(sources.into_iter().flatten());
        sources.retain(|_| !self.opened.is_safety_file() && !self.opened.info().is_server_file());
        let error = self.locate(error).await;
        // Only a reading that would have listed the items proves that they did not exist.
        let is_deleted =
            error.choices().iter().any(|it| it.args.iter().any(|word| word == "--deleted"));
        if let Some(source) = sources.iter().find(|it| !is_deleted && backup.may_lack_items(it)) {
            let unknown = format!(
                "it is unknown whether the selection existed, because source {source} was not read fully"
            );
            return error.with_code(Code::Partial).during(&plain(&unknown));
        }
        let notes = sources
            .iter()
            .filter_map(|it| readings::lag_note(&backup, it, context.session.time_zone()));
        notes.for_each(|note| context.session.observer().warn(&plain(&note)));
        error
    }

    async fn locate(&self, error: Error) -> Error {
        if let Some(previous) = self.before_undecrypted().await {
            return error.with_remedy(format!(
                "the agent could not decrypt this backup, so an earlier one may have the last version. To \
                 try the previous backup, run: {}",
                self.context.backup_command(&previous)
            ));
        }
        let found = other_backups(self.context, self.opened, &*self.wanted).await;
        if !found.choices.is_empty() {
            return Error::new(error.code(), error.cli_message()).with_choices(found.choices);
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
        let message = error.cli_message();
        let unknown = found.unknown.map(|it| format!(", but {it}")).unwrap_or_default();
        let message =
            format!("{message}; no other backup of {cluster} contains the selection{unknown}");
        Error::new(error.code(), plain(&message)).with_remedy(plain(&format!(
            "check the names, the namespace and the target. To search by name, run \
             `strongroom history NAME --cluster {cluster}`"
        )))
    }

    /// Returns the ID of the previous backup if the agent could not decrypt this one. The
    /// history does not show which of such backups has an item.
    async fn before_undecrypted(&self) -> Option<String> {
        let (info, manifest) = (self.opened.info(), self.opened.manifest());
        let backup = readings::metadata(self.opened);
        let is_hidden = |it: &bundle::SourceStatus| {
            needs_decrypted(&self.context.request, it) && backup.is_undecrypted(&it.source)
        };
        if self.context.backup.is_file() || !manifest.source_statuses.iter().any(is_hidden) {
            return None;
        }
        let repository = self.context.session.repository().ok()?;
        let backups =
            repository.backup_infos(&info.cluster_name, Some(info.committed_ms)).await.ok()?;
        backups.iter().find(|it| it.sequence < info.sequence).map(|it| it.id().to_string())
    }
}
