//! Explains which backup `--at before-deletion` selects.

use backup::store::BackupSelector;
use backup::text::escape::plain;
use backup::timeline::{ItemHistories, LostItems};
use proto_types::{Code, Sequence, count};

use super::history::{self, needs_decrypted};
use super::missing::check_source;
use crate::backup::compare::undecrypted::UndecryptedBackups;
use crate::backup::deletions::{DeletionWindow, describe_event};
use crate::backup::{BackupKey, BackupLocation};
use crate::datetime::{self, BEFORE_DELETION};
use crate::restore::RestoreRequest;
use crate::{Error, Result, Session};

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
    /// Set if a deleted secret has its last value only in a later backup. This window restores it.
    pub(crate) window: Option<DeletionWindow>,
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
    if !request.has_selection() && request.source.is_none() {
        return Err(Error::usage(format!(
            "{BEFORE_DELETION} needs to know which items were deleted"
        ))
        .with_remedy(
            "select them with KIND/NAME, -n, -l, --kind, --helm-release, --include or --source. \
                 To find recent deletions, pass --deleted instead of --at",
        ));
    }
    let backups = history::open(session, key, cluster, None).await?;
    let (reader, zone) = (backups.reader(std::slice::from_ref(key), 1), session.time_zone());
    let selection = history::selection(request, &reader, &backups.infos).await?;
    let (timeline, unread) = history::read(session, &reader, &backups.infos, &selection).await?;
    let mut histories = ItemHistories::new(&timeline);
    histories.counts_dropped_sources = request.source.is_some();
    let lost = LostItems::find(&reader, histories, &selection).await?;
    let (found, id) =
        (lost.before_deletion().await?, |place: usize| timeline.backups[place].info.id());

    // The last version may be in a backup that lists no items.
    let shown = found.as_ref().map_or(0, |it| it.event.versions[0].shown + 1);
    let periods = timeline.undecrypted_periods();
    let hiding = periods.iter().rfind(|period| {
        let mut statuses = timeline.backups[*period.places.start()].source_statuses.iter();
        let is_usable =
            found.as_ref().is_some_and(|it| it.event.versions.iter().all(|it| it.places.is_some()));
        *period.places.start() <= shown
            && !is_usable
            && statuses.any(|it| it.source == period.source && needs_decrypted(request, it))
    });
    if let Some(later) = hiding.map(|period| UndecryptedBackups::of(&timeline, period)) {
        let message = format!("cannot tell which backup precedes the deletion: {}", later.cause());
        let earlier = hiding.and_then(|it| timeline.backups.get(it.places.end() + 1));
        let earlier = earlier.map(|it| {
            format!(". For the versions from before that time, pass --backup {}", it.info.id())
        });
        return Err(Error::new(Code::Partial, message).with_remedy(plain(&format!(
            "instead of --at, {}{}",
            later.advice(),
            earlier.unwrap_or_default()
        ))));
    }

    let event = found.as_ref().map(|it| &it.event);
    let window = event
        .filter(|it| it.versions.iter().any(|it| it.later_value.is_some()))
        .map(|it| DeletionWindow { since: Some(it.since), until: None, takes_all_groups: true });
    let later = "some of the secrets were written again after this backup. For their last values, use --deleted";
    let mut warnings = Vec::from_iter(window.map(|_| later.to_owned()));
    let (place, cause) = match &found {
        Some(found) => {
            let place = found.place.ok_or_else(|| {
                let message = "the selection was already being deleted in the backups that have it";
                let last = id(found.event.versions[0].shown);
                Error::new(Code::NothingMatches, message).with_remedy(plain(&format!(
                    "to recreate the terminating objects, pass --backup {last} --include '**' instead of --at"
                )))
            })?;
            let later = lost.histories.later_loss(&found.event, &lost.versions);
            warnings.extend(later.map(|it| {
                format!(
                    "{} was recreated after that deletion, and has since been changed or partly deleted. To \
                     reverse only the latest such event, restore from {} instead",
                    selection.parts[found.part].label,
                    id(it.shown + 1)
                )
            }));
            warnings.extend(found.others.iter().filter_map(|event| {
                Some(format!(
                    "this backup lacks versions from a deletion that was never undone: {}. They are in {}",
                    describe_event(&timeline, event, zone),
                    id(event.start(&timeline)?)
                ))
            }));
            (
                place,
                format!(
                    "it is the last one before this event: {}",
                    describe_event(&timeline, &found.event, zone)
                ),
            )
        }
        None => {
            check_source(&backups.opened, request.source.as_deref())?;
            let events = lost.histories.events(lost.deletions().filter(|it| !it.is_back()));
            warnings.extend(events.first().map(|event| {
                let event = describe_event(&timeline, event, zone);
                format!("a smaller deletion was never undone: {event}. To restore it, pass --deleted instead of --at")
            }));
            // A backup that has only carried the selection over may be unable to restore it.
            let items = Vec::from_iter(
                lost.histories.runs.values().map(|it| it[0].item).filter(|it| lost.is_selected(it)),
            );
            let read = timeline
                .backups
                .iter()
                .position(|backup| items.iter().any(|it| !backup.is_unread(it)));
            let cause = "it is the newest backup that has read the selection, and no deletion of a namespace or of \
                         half of the selection remains to be undone";
            (read.unwrap_or(0), cause.to_owned())
        }
    };
    let runs = || {
        lost.histories
            .runs
            .values()
            .flatten()
            .filter(|it| timeline.is_live(it) && lost.is_selected(it.item))
    };
    for part in &selection.parts {
        let own = Vec::from_iter(runs().filter(|it| part.matches_name(it.item)));
        if own.is_empty() && runs().next().is_none() && periods.is_empty() && unread.is_empty() {
            let message = match history::listing_caveat(request, &timeline) {
                Some(caveat) => {
                    format!("no backup of {cluster} lists {}, but {caveat}", part.label)
                }
                None => format!("no backup of {cluster} contains {}", part.label),
            };
            return Err(Error::new(Code::NothingMatches, plain(&message)).with_remedy(plain(&format!(
                "check the names and the namespace. To search by name, run `strongroom history NAME --cluster {cluster}`"
            ))));
        } else if found.is_some()
            && !own.is_empty()
            && !own.iter().any(|it| (it.last..=it.first).contains(&place))
        {
            let message = format!("{} precedes the deletion, but lacks {}", id(place), part.label);
            return Err(Error::new(Code::NothingMatches, plain(&message)).with_remedy(
                "the selected items existed at different times; restore them in separate commands",
            ));
        }
    }
    let chosen = timeline.backups.get(place).map_or(backups.opened.info(), |it| &it.info);
    if found.is_some() && timeline.follows_gap(place - 1) {
        warnings.push(format!(
            "the backups between {} and {} are pruned or unreadable, and may have had later versions",
            id(place),
            id(place - 1)
        ));
    }
    let unread = Vec::from_iter(unread.iter().filter(|it| it.0 > chosen.sequence));
    warnings.extend(unread.first().map(|(sequence, cause)| {
        let number = count(unread.len() as u64, "later backup");
        format!("{number} could not be checked, for example number {sequence}: {cause}")
    }));
    let time = datetime::local(chosen.committed_ms, zone);
    Ok(BackupBeforeDeletion {
        cluster: cluster.to_owned(),
        sequence: chosen.sequence,
        reason: plain(&format!("{BEFORE_DELETION} is {}, committed {time}: {cause}", chosen.id())),
        cause,
        warnings: warnings.iter().map(|it| plain(it)).collect(),
        window,
    })
}
