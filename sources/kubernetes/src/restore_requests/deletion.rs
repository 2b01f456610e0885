//! Words the timeline's answers for a request. It runs without confirmation, so a real choice is a refusal.

use backup::opened::BackupReadError;
use backup::timeline::{
    Basis, GAP_MILLIS_DEFAULT, LostItems, Selection, SelectionPart, namespace_name, run_at,
};
use bundle::Item;
use proto_types::{Code, LogTime, Sequence, count};

use super::backups::was_selected;
use super::selection::NOT_IN_BACKUP;
use super::status::{Refusal, reference, timestamp};

/// Returns the backup before the deletion of a selection. `notes` receives the reason for the choice,
/// and the reasons to prefer another backup.
pub(super) async fn before_deletion(
    lost: &LostItems<'_>,
    selection: &Selection,
    notes: &mut Vec<String>,
) -> Result<Result<Sequence, Refusal>, BackupReadError> {
    let (histories, timeline) = (&lost.histories, lost.histories.timeline);
    let id = |place: usize| timeline.backups[place].info.id();
    let refuse = |reason, message| Ok(Err(Refusal::new(reason, Code::NothingMatches, message)));
    let is_known = |part: &SelectionPart| {
        histories.runs.values().any(|it| part.matches_name(it[0].item) && was_selected(lost, it))
    };
    if let Some(part) = selection.parts.iter().find(|part| !is_known(part)) {
        let namespace = histories.runs.values().find(|it| namespace_name(it[0].item).is_some());
        let since = namespace
            .and_then(|it| it.last())
            .map(|it| format!(" since {}", timestamp(timeline.time(it.first))));
        let message = format!(
            "None of the backups that are available to this namespace{} has {}. Check the spec. A cluster \
             admin can search the others, such as those from before the opt-in or a rebuild of the cluster.",
            since.unwrap_or_default(),
            part.label
        );
        return refuse(NOT_IN_BACKUP, message);
    }
    let Some((place, found)) = lost.before_deletion().await?.and_then(|it| Some((it.place?, it)))
    else {
        let events = histories.events(lost.deletions().filter(|it| !it.is_back()));
        let message = match events.first().and_then(|it| Some((it.before(timeline)?, it.items().len()))) {
            Some((place, number)) => format!(
                "No deletion of at least half of the selection remains to be reversed. {} has {} that the latest backup \
                 lacks or has only recreated. Name the deleted objects in spec.include, or an uninstalled release in \
                 spec.helmRelease. The status.history of a dry run lists them, and their versions for spec.backup.",
                id(place),
                count(number as u64, "selected object")
            ),
            None => "No backup shows a deletion of the selected objects that has not been reversed. An object \
                     that is deleted and recreated within seconds appears as changed. To revert a change, choose a \
                     backup from the status.history of a dry run, and set spec.backup."
                .to_owned(),
        };
        return refuse("NoDeletion", message);
    };
    let (label, time) = (&selection.parts[found.part].label, timestamp(found.event.until));
    if let Some(later) = histories.later_loss(&found.event, &lost.versions) {
        let message = format!(
            "The last deletion of {label} was backed up at {time}. The objects were recreated, and then \
             changed or deleted again by {}. In a new request, replace `at` with `backup: {}` for the state before \
             that latest change, or with `backup: {}` for the state before the deletion. The status.history of \
             a dry run lists the other versions.",
            timestamp(timeline.time(later.shown)),
            id(later.shown + 1),
            id(place)
        );
        return refuse("Ambiguous", message);
    }
    notes.push(format!(
        "the deletion of {label} was backed up at {time}, and the backup before it is {} of {}",
        id(place),
        timestamp(timeline.time(place))
    ));
    notes.extend(found.others.iter().find_map(|it| it.start(timeline)).map(|it| {
        format!("another deletion was never undone. For the versions from before it, restore {} instead", id(it))
    }));
    let deleted = found.event.items();
    let mut changed = lost
        .versions
        .iter()
        .filter(|it| it.successor.is_some() && it.shown < place)
        .map(|it| it.item);
    if let Some(item) =
        changed.find(|item| !lost.is_routine(item) && deleted.iter().all(|it| it.key != item.key))
    {
        let name = reference(&item.key.path);
        notes.push(format!("that backup lacks later changes of other objects, such as {name}"));
    }
    let sequence = timeline.backups[place].info.sequence;
    if timeline.unreadable.iter().any(|it| *it > sequence) {
        notes.push("not all later backups could be checked".to_owned());
    }
    Ok(Ok(sequence))
}

/// Returns the selected objects of a backup.
fn selected_at<'t>(lost: &LostItems<'t>, place: usize) -> Vec<&'t Item> {
    let runs = lost.histories.runs.values().filter_map(|runs| run_at(runs, place));
    let live = runs.filter(|it| lost.histories.timeline.is_live(it)).map(|it| it.item);
    live.filter(|it| lost.is_selected(it)).collect()
}

/// Compares a backup that was selected by `time` with the next reading. Returns how sure the choice is and a
/// sentence, if the reading has another version of an object.
pub(super) async fn other_version(
    lost: &LostItems<'_>,
    (sequence, source): (Sequence, &str),
    time: LogTime,
) -> Result<Option<(Basis, String)>, BackupReadError> {
    let timeline = lost.histories.timeline;
    let Some(place) = timeline.place_of(sequence) else { return Ok(None) };
    let Some(gap) = timeline.gap_after(place, source, &selected_at(lost, place), time) else {
        return Ok(None);
    };
    let others = lost.other_versions(&gap, &|_| true).await?;
    let basis = gap.basis(time, !others.is_empty(), GAP_MILLIS_DEFAULT);
    let [before, after] = [gap.before, gap.after].map(|at| timeline.backups[at].info.id());
    Ok(others.first().filter(|_| basis != Basis::Exact).map(|item| {
        let (from, until, name) = (timestamp(gap.from), timestamp(gap.until), reference(&item.key.path));
        let text = format!(
            "{name} changed at an unknown time between {from} and {until}. In a new request, replace `at` with \
             `backup: {before}` for the earlier state, or with `backup: {after}` for the later one"
        );
        (basis, text)
    }))
}
