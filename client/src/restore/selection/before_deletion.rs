//! Finds the backup from before the deletion of a restore's selection. `--at before-deletion` and
//! the errors that recommend another backup use this one search.

use std::ops::Range;
use std::sync::Arc;

use backup::OpenedBackup;
use backup::history::last_good::{
    LossSpans, Removal, TimelineChoice, earlier_deletions, is_known, last_good_backup,
};
use backup::history::{self, HistoryItemFilter, HistoryReader, SearchDepth};
use backup::store::{BackupInfo, BackupSelector, RecencyClaim};
use backup::text::escape::plain;
use bundle::Item;
use proto::v1::ReadPurpose;
use proto_types::{BackupId, Code, Sequence, count};
use source_kubernetes::KindCatalog;
use source_kubernetes::selection_history::SelectionHistory;
use sources::history::{shows_decryption, undecrypted_sources};

use super::held_backups;
use super::intact_backup::{self, BackupSearch, Recommendation, SearchStart};
use super::missing::check_source;
use super::parts::{needs_decrypted, selection_parts};
use crate::backup::compare::undecrypted::UndecryptedBackups;
use crate::backup::items::targets::is_deleted;
use crate::backup::{BackupKey, BackupLocation, find_backup};
use crate::datetime::{self, BEFORE_DELETION};
use crate::restore::{RestoreContext, RestoreRequest};
use crate::{Error, Result, Session};

/// The number of backups that are read before the first decision. Each later batch is twice as large.
const FIRST_BATCH: usize = 16;
/// The number of earlier deletions that a result names.
const EARLIER_MAX: usize = 8;

/// The result of [`before_deletion`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct BackupBeforeDeletion {
    pub cluster: String,
    pub sequence: Sequence,
    /// A sentence that names the backup and says why it was chosen.
    pub reason: String,
    /// The end of `reason`, after the backup's name and time.
    pub cause: String,
    /// Reasons why the user may want another backup.
    pub warnings: Vec<String>,
    /// If the selection was deleted more than once, the backup before each deletion that was never
    /// undone, with a description. Newest first, starting with `sequence`.
    pub alternatives: Vec<(Sequence, String)>,
}

impl BackupBeforeDeletion {
    /// Returns the location to pass to [`restore`](crate::restore::restore()).
    pub fn location(&self) -> BackupLocation {
        let selector = BackupSelector::Sequence(self.sequence);
        BackupLocation::Fleet { cluster: self.cluster.clone(), selector, at: None }
    }
}

/// Finds the newest backup of a cluster in which the request's selection exists and its deletion
/// has not begun. If the selection was recreated, the backup precedes the deletion. If no backup
/// records a deletion, it is the newest one.
///
/// Fails if the request selects everything, or if there is no such backup. The future is not `Send`.
#[proto::boxed]
pub async fn before_deletion(
    session: &Session,
    cluster: &str,
    key: &BackupKey,
    request: &RestoreRequest,
) -> Result<BackupBeforeDeletion> {
    if !has_selection(request) {
        return Err(Error::usage(format!(
            "{BEFORE_DELETION} needs to know which items were deleted"
        ))
        .with_remedy(
            "select them with KIND/NAME, -n, -l, --kind, --helm-release, --include or --source. \
                 To find recent deletions, run `strongroom changes`",
        ));
    }
    let located = find_backup(session, cluster, BackupSelector::Newest, ReadPurpose::Read).await?;
    let newest = located.open(key, session).await?;
    let found = search(BackupSearch { session, key, request, scope: None }, &newest).await?;
    let Some(backup) = found.backup.as_ref().filter(|backup| backup.is_intact()) else {
        check_source(&newest, request.source.as_deref())?;
        return Err(found.not_found(cluster));
    };
    if let Some(later) = found.undecrypted_after(backup.sequence) {
        let message = format!("cannot tell which backup precedes the deletion: {}", later.cause());
        return Err(Error::new(Code::Partial, message).with_remedy(format!(
            "instead of --at, {}. For the versions from before that time, pass --backup {}. For a secret \
             that is only soft-deleted, pass --deleted --since TIME",
            later.advice(),
            plain(&backup.id)
        )));
    }
    let (cause, mut warnings) = found.explain(backup, session);
    let reason = format!(
        "{BEFORE_DELETION} is {}, committed {}: {cause}",
        plain(&backup.id),
        backup.committed
    );
    let sequence = Sequence::new(backup.sequence);
    let alternatives = found.alternatives(sequence, session);
    warnings.extend(alternatives.iter().skip(1).map(|(earlier, description)| {
        let earlier = BackupId::new(cluster, *earlier);
        format!(
            "there was an earlier deletion, which was never undone: {description}. To restore that \
             version, select the backup {earlier} instead"
        )
    }));
    Ok(BackupBeforeDeletion {
        cluster: cluster.to_owned(),
        sequence,
        reason,
        cause,
        warnings,
        alternatives,
    })
}

/// Returns whether a request selects particular items.
pub(crate) fn has_selection(request: &RestoreRequest) -> bool {
    let query = &request.objects;
    let lists =
        [&request.include, &query.kinds, &query.namespaces, &query.selector, &query.helm_releases];
    request.source.is_some() || !query.names.is_empty() || lists.iter().any(|it| !it.is_empty())
}

/// The result of a search.
pub(crate) struct DeletionSearch {
    history: SelectionHistory,
    choice: TimelineChoice,
    /// The backups that were skipped because a source is undecrypted, with its name. Newest first.
    undecrypted: Vec<(String, BackupInfo)>,
    /// The chosen backup, which has been decrypted and checked.
    pub(crate) backup: Option<Recommendation>,
}

/// Searches for a backup to recommend instead of `opened`, in which a restore found nothing to
/// restore. A failure is only a warning.
pub(crate) async fn search_instead_of(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
) -> Option<DeletionSearch> {
    if context.backup.is_file() {
        return None;
    }
    let warn = |error: &Error| {
        context.session.observer().warn(&format!("could not search the other backups: {error:#}"));
    };
    let mut found = search(BackupSearch::of(context), opened).await.inspect_err(warn).ok()?;
    found.backup.take_if(|backup| backup.sequence == opened.info().sequence.get());
    let later = found.backup.as_ref().and_then(|backup| found.undecrypted_after(backup.sequence));
    let warning = later.map(|later| later.warning());
    if let Some(backup) = &mut found.backup {
        backup.is_before_deletion = has_selection(&context.request)
            && opened.store().offered_as() == RecencyClaim::Newest
            && warning.is_none();
        backup.caveat = warning.or(backup.caveat.take());
    }
    Some(found)
}

/// Searches backward from `opened`. If that finds nothing, the selection may be in later backups.
async fn search(search: BackupSearch<'_>, opened: &OpenedBackup) -> Result<DeletionSearch> {
    let (info, repository) = (opened.info(), search.session.repository()?);
    let all = repository.backup_infos(&info.cluster_name, None).await?;
    let findings = held_backups::open_losses(search, &info.cluster_name).await.unwrap_or_default();
    let losses = LossSpans::of(&findings);

    let heads = repository.heads()?;
    let reader = HistoryReader::with(opened, vec![search.key.opener()], &heads);
    let mut catalog = KindCatalog::default();
    catalog.add_backup(opened).await?;
    let needs_all = !search.request.objects.names.is_empty();
    let scan = async |mut backups: &[BackupInfo],
                      catalog: &KindCatalog|
           -> Result<DeletionSearch> {
        let parts = selection_parts(search.request, opened, catalog)?;
        let mut history = SelectionHistory::new(parts, losses.clone(), is_deleted);
        let (mut size, mut undecrypted) = (FIRST_BATCH, Vec::new());
        let selected = history.wanted();
        let wanted: HistoryItemFilter =
            Arc::new(move |item: &Item| selected(item) || shows_decryption(item));
        loop {
            let (batch, older) = backups.split_at(size.min(backups.len()));
            let (bar, listener) = search.session.manifest_progress();
            let found =
                history::search(&reader, batch, (&wanted, SearchDepth::Beginning), &listener).await;
            bar.finish();
            let found = found?;
            history.unread.extend(found.unread);
            for view in found.seen {
                let sources = undecrypted_sources(&view.source_statuses, &view.items);
                let mut statuses = view.source_statuses.iter();
                match statuses
                    .find(|it| sources.contains(&it.source) && needs_decrypted(search.request, it))
                {
                    Some(status) => undecrypted.push((status.source.clone(), view.info)),
                    None => history.push(&reader, view).await?,
                }
            }
            let choice = last_good_backup(&history.states, needs_all);
            if older.is_empty() || history.is_settled(&choice) {
                return Ok(DeletionSearch { history, choice, undecrypted, backup: None });
            }
            (backups, size) = (older, size * 2);
        }
    };
    let later = all.iter().position(|it| it.sequence == info.sequence).unwrap_or(0);
    let mut found = scan(&all[later..], &catalog).await?;
    if !found.history.states.iter().all(|states| is_known(states)) {
        // The short names of a deleted CRD are only in older backups.
        let current = catalog.clone();
        if !catalog.is_empty() {
            catalog.add_history(&reader, &all).await?;
        }
        if later > 0 && found.choice == TimelineChoice::NeverExisted {
            found = scan(&all, &catalog).await?;
        } else if catalog != current {
            found = scan(&all[later..], &catalog).await?;
        }
    }
    // Manifests do not show a deletion by an owner or a CRD, nor any that an older agent recorded.
    if let TimelineChoice::Deleted { part, .. } = found.choice
        && found.history.backups[0].sequence == info.sequence
        && !found.history.states[part][0].contents.items.is_empty()
    {
        let survey = intact_backup::survey(search.request, opened).await?;
        if !survey.selected.is_empty() && survey.terminating.len() == survey.selected.len() {
            found.choice = TimelineChoice::NotDeleted { index: 0, largest: None };
        }
    }
    if let TimelineChoice::Deleted { index, .. } | TimelineChoice::NotDeleted { index, .. } =
        found.choice
    {
        let start = SearchStart::Listed(found.history.backups[index].sequence.get());
        let mut backup = intact_backup::find(search, opened, start).await?;
        if let Some(backup) = &mut backup {
            backup.caveat = found.history.caveat(&found.choice, backup.sequence);
        }
        found.backup = backup;
    }
    Ok(found)
}

impl DeletionSearch {
    /// Returns the undecrypted backups between the backup `chosen` and the deletion, if there are any.
    fn undecrypted_after(&self, chosen: u64) -> Option<UndecryptedBackups<'_>> {
        let end = match self.choice {
            TimelineChoice::Deleted { deletion, .. } => {
                self.history.backups[deletion.after].sequence.get()
            }
            _ => u64::MAX,
        };
        self.undecrypted_within(chosen..end)
    }

    fn undecrypted_within(&self, numbers: Range<u64>) -> Option<UndecryptedBackups<'_>> {
        let within = self.undecrypted.iter().filter(|it| numbers.contains(&it.1.sequence.get()));
        let ((source, newest), (_, oldest)) =
            within.clone().next().zip(within.clone().next_back())?;
        Some(UndecryptedBackups { source, oldest, newest })
    }

    fn describe(&self, part: usize, deletion: Removal, session: &Session) -> String {
        let (after, states) = (&self.history.backups[deletion.after], &self.history.states[part]);
        let size = |index: usize| states[index].contents.items.len();
        plain(&format!(
            "{} went from {} to {} by {}, committed {}",
            self.history.label(part),
            count(size(deletion.before) as u64, "item"),
            size(deletion.after),
            after.id(),
            datetime::local(after.committed_ms, session.time_zone())
        ))
    }

    /// Returns [`BackupBeforeDeletion::alternatives`].
    fn alternatives(&self, chosen: Sequence, session: &Session) -> Vec<(Sequence, String)> {
        let TimelineChoice::Deleted { part, deletion, .. } = self.choice else { return Vec::new() };
        let earlier = earlier_deletions(&self.history.states[part], deletion).into_iter();
        let earlier = earlier.map(|it| (self.history.backups[it.before].sequence, it));
        let all = [(chosen, deletion)]
            .into_iter()
            .chain(earlier.filter(|it| it.0 < chosen).take(EARLIER_MAX));
        let all: Vec<_> =
            all.map(|(backup, it)| (backup, self.describe(part, it, session))).collect();
        if all.len() > 1 { all } else { Vec::new() }
    }

    /// Returns why the backup was chosen, and the warnings.
    fn explain(&self, backup: &Recommendation, session: &Session) -> (String, Vec<String>) {
        let (backups, mut warnings) = (&self.history.backups, Vec::new());
        let id = |index: usize| backups[index].id().to_string();
        let explanation = match self.choice {
            TimelineChoice::Deleted { part, deletion, index: chosen, .. } => {
                let (label, states) = (self.history.label(part), &self.history.states[part]);
                let size = |index: usize| states[index].contents.items.len();
                if size(0) > 0 {
                    warnings.push(format!(
                        "{label} has {} in the newest backup, {}. If you are looking for a \
                         deletion after that backup, restore from it instead",
                        count(size(0) as u64, "item"),
                        id(0)
                    ));
                }
                warnings.extend(self.history.later_accident(&self.choice).map(|index| {
                    format!(
                        "{label} was recreated after that deletion, and has since been changed or partly deleted. To \
                         reverse only the latest such event, restore from {} instead",
                        id(index)
                    )
                }));
                for (other, states) in
                    self.history.states.iter().enumerate().filter(|it| it.0 != part)
                {
                    if let TimelineChoice::Deleted { index, .. } =
                        last_good_backup(std::slice::from_ref(states), false)
                        && index > chosen
                        && states[index].contents.items != states[chosen].contents.items
                    {
                        warnings.push(format!(
                            "{} was deleted earlier, and this backup has it as it was recreated. To get its earlier \
                             version, restore it from {}",
                            self.history.label(other),
                            id(index)
                        ));
                    }
                }
                if let Some(next) = chosen
                    .checked_sub(1)
                    .filter(|it| backups[*it].sequence.get() > backup.sequence + 1)
                {
                    warnings.push(format!(
                        "the backups between {} and {} are pruned or unreadable, and may have had later versions",
                        backup.id,
                        id(next)
                    ));
                }
                warnings.extend(backup.caveat.clone());
                self.describe(part, deletion, session)
            }
            TimelineChoice::NotDeleted { index: 0, largest }
                if backups[0].sequence.get() == backup.sequence =>
            {
                warnings.extend(largest.map(|removal| {
                    format!(
                        "{} has {} that the newest backup lacks or has only recreated. To restore such \
                         items, select them by name, or restore from that backup",
                        id(removal.before),
                        count(removal.lost as u64, "selected item")
                    )
                }));
                "it is the newest backup, and no deletion of at least half of the selection remains to be \
                 undone. To find smaller ones, pass --deleted --since TIME instead of --at"
                    .to_owned()
            }
            _ => "in later backups, selected items are missing, unreadable or being deleted"
                .to_owned(),
        };
        warnings.extend(self.undecrypted_within(backup.sequence..u64::MAX).map(|it| it.warning()));
        let unread = self.history.unread.iter().filter(|it| it.0.get() > backup.sequence);
        if let Some((sequence, cause)) = unread.clone().next() {
            warnings.push(format!(
                "{} could not be checked, for example number {sequence}: {cause}",
                count(unread.count() as u64, "later backup")
            ));
        }
        (plain(&explanation), warnings.iter().map(|warning| plain(warning)).collect())
    }

    fn not_found(&self, cluster: &str) -> Error {
        let (message, remedy) = match &self.backup {
            Some(Recommendation { id: backup, flags, .. }) => (
                "the selection was already being deleted in the backups that have it".to_owned(),
                format!(
                    "to recreate the terminating objects, pass --backup {backup}{flags} instead of --at"
                ),
            ),
            None => (self.describe_absence(cluster, "no backup"), self.remedy(cluster)),
        };
        Error::new(Code::NothingMatches, plain(&message)).with_remedy(plain(&remedy))
    }

    /// Says why no backup was found. `none` is the subject, such as "no other backup".
    pub(crate) fn describe_absence(&self, cluster: &str, none: &str) -> String {
        let states = &self.history.states;
        let unknown = states.iter().position(|it| !is_known(it));
        let label = match (&self.choice, unknown) {
            (TimelineChoice::NeverExisted, Some(part)) => self.history.label(part),
            _ => "the whole selection",
        };
        match (self.history.unread.first(), self.undecrypted_after(0)) {
            (None, None) => format!("{none} of {cluster} contains {label}"),
            (None, Some(backups)) => {
                format!("{none} of {cluster} lists {label}, but {}", backups.cause())
            }
            (Some((_, cause)), _) => format!(
                "{none} of {cluster} that was read contains {label}; {} could not be read: {cause}",
                count(self.history.unread.len() as u64, "backup")
            ),
        }
    }

    /// Returns the next step if no backup was found.
    pub(crate) fn remedy(&self, cluster: &str) -> String {
        if let Some(backups) = self.undecrypted_after(0)
            && self.choice != TimelineChoice::NeverTogether
        {
            return format!(
                "check the names. If they existed only at that time, {}",
                backups.advice()
            );
        }
        match self.choice {
            TimelineChoice::NeverTogether => {
                "the selected items existed at different times; restore them in separate commands"
                    .to_owned()
            }
            _ => format!(
                "check the names, the namespace and the target. To search by name, run \
                 `strongroom history NAME --cluster {cluster}`"
            ),
        }
    }
}
