//! Finds later backups with items that were created after the restored backup and have since been
//! lost, for targets that request them, and those that show what became of a deleted Vault item.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use backup::OpenedBackup;
use backup::history::{self, HistoryItemFilter, HistoryReader, ItemChangeKind};
use backup::restore::RestorePlan;
use backup::store::BackupSelector;
use backup::text::escape::plain;
use backup::timeline::{ItemHistories, ItemRuns, Timeline};
use bundle::{BundleOrigin, Item, ItemKey};
use proto::v1::ReadPurpose;
use proto_types::{Code, Sequence};
use source_vault::{RestorableVersion, version_to_restore};
use sources::history::RULES;

use crate::backup::find_backup;
use crate::backup::items::filter::path_of;
use crate::backup::items::targets::{
    has_vault, is_deleted, is_identity, item_args, newest_version,
};
use crate::name_list::first_names;
use crate::restore::selection::missing::matches_item;

use crate::restore::{RestoreContext, When, origin};
use crate::shell::quoted;
use crate::{Error, Result};

/// Provides each part of a plan with the later backup that it requests.
pub(crate) async fn attach_later_backups(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    plan: &mut RestorePlan<'_>,
) -> Result<()> {
    // An export file contains only one backup.
    for part in plan.parts_mut().filter(|_| !context.backup.is_file()) {
        let Some(wanted) = part.history_request() else { continue };
        if let Some(sequence) = find(context, opened, &wanted).await? {
            part.add_from_later_backup(open(context, opened, sequence).await?).await?;
        }
    }
    Ok(())
}

/// Makes a restore that reverses deletions write each secret's last value. A version that was written
/// and soft-deleted between two backups is only in the later one. Likewise, only the later one shows
/// that a lost entity or group was renamed.
pub(crate) async fn attach_last_values(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    plan: &mut RestorePlan<'_>,
) -> Result<()> {
    let backups = match &context.versions {
        _ if context.backup.is_file() || !has_vault(&context.request.targets) => return Ok(()),
        Some(versions) => versions.server_backups(),
        None if context.request.when == When::BeforeDeletion => vec![(opened, &context.options)],
        None => return Ok(()),
    };
    let mut chosen: Vec<(&OpenedBackup, &Item)> = Vec::new();
    for (backup, options) in backups.into_iter().filter(|it| !it.1.choice.selects_everything()) {
        let (choice, is_of_several) =
            (&options.choice, backup.manifest().source_statuses.len() > 1);
        let selected = backup.manifest().items.iter().filter(|item| {
            (newest_version(item).is_some() || context.versions.is_some() && is_identity(item))
                && choice.matches_source(item)
                && (choice.include.is_empty() || matches_item(item, &choice.include, is_of_several))
                && !matches_item(item, &choice.exclude, is_of_several)
        });
        chosen.extend(selected.filter(|item| !is_deleted(item)).map(|item| (backup, item)));
    }
    let Some(&(oldest, _)) = chosen.first() else { return Ok(()) };
    let keys: HashSet<_> = chosen.iter().map(|it| it.1.key.clone()).collect();
    let wanted: HistoryItemFilter = Arc::new(move |item: &Item| keys.contains(&item.key));
    let timeline = timeline_since(context, oldest, &wanted).await?;
    let (runs, mut later) = (timeline.version_runs(), BTreeMap::<Sequence, Vec<&Item>>::new());
    for (backup, item) in chosen {
        let Some((start, runs)) =
            timeline.place_of(backup.info().sequence).zip(runs.get(&item.key))
        else {
            continue;
        };
        for place in backups_with_later_values(&timeline, item, start, runs) {
            let sequence = timeline.backups[place].info.sequence;
            later.entry(sequence).or_default().push(item);
        }
    }
    let mut successors = BTreeMap::new();
    for (sequence, items) in later {
        let taken = async {
            let backup = open(context, opened, sequence).await?;
            for part in plan.parts_mut() {
                for key in part.take_last_values(&backup, &items).await? {
                    let warning = successor_warning(&backup, &key);
                    successors.extend(warning.map(|text| (key, text)));
                }
            }
            Ok::<(), Error>(())
        };
        let Err(error) = taken.await else { continue };
        let unusable = [Code::Damaged, Code::BundleNotFound, Code::KeyMissing, Code::WrongKey];
        if !unusable.contains(&error.code()) {
            return Err(error);
        }
        let paths = first_names(&Vec::from_iter(items.iter().copied().map(path_of)));
        context.session.observer().warn(&plain(&format!(
            "this restore may write outdated versions of {paths}, because backup {sequence} cannot be read: {error}"
        )));
    }
    successors.values().for_each(|warning| context.session.observer().warn(warning));
    Ok(())
}

/// Returns the backups after `start` in which a secret is soft-deleted and has changed, oldest first.
/// Version numbers cannot rule one out, because they restart if the metadata is deleted. For an entity
/// or group, returns the first backup that lacks it.
fn backups_with_later_values(
    timeline: &Timeline,
    item: &Item,
    start: usize,
    runs: &ItemRuns<'_>,
) -> Vec<usize> {
    let (mut found, mut last, mut was_deleted) = (Vec::new(), item, false);
    for run in runs.iter().rev().filter(|it| it.first < start) {
        if run.change == ItemChangeKind::Deleted {
            let is_complete = |at: &usize| {
                timeline.backups[*at].source_status(&item.key.source)
                    == Some(&bundle::Completeness::Complete)
            };
            match (run.last..=run.first).rev().find(is_complete) {
                Some(place) if is_identity(item) => return vec![place],
                proof => was_deleted |= proof.is_some(),
            }
        } else if is_deleted(run.item) {
            found.extend((!run.item.same_content(last)).then_some(run.first));
            (last, was_deleted) = (run.item, true);
        } else if was_deleted || !run.item.same_value(item) {
            break;
        }
    }
    found
}

/// Names the soft-deleted secret that has taken a removed secret's path, unless its versions are destroyed.
fn successor_warning(backup: &OpenedBackup, key: &ItemKey) -> Option<String> {
    let (info, items) = (backup.info(), &backup.manifest().items);
    let item = history::items::find(items, key)?;
    (version_to_restore(item) != RestorableVersion::Nothing).then_some(())?;
    let folder = [&key.path[..], b"/"].concat();
    let has_children = items.iter().any(|it| it.key.path.starts_with(&folder));
    let args = item_args(item, info, has_children, true);
    Some(plain(&format!(
        "a later secret at {} was also deleted, and this restore does not write its value. To get that \
         value instead, replace the time and the selection in your command with `--backup {} {}`",
        path_of(item),
        info.id(),
        Vec::from_iter(args.iter().map(|arg| quoted(arg))).join(" ")
    )))
}

/// Reads the timeline from `oldest` to the newest backup.
async fn timeline_since(
    context: &RestoreContext<'_>,
    oldest: &OpenedBackup,
    wanted: &HistoryItemFilter,
) -> Result<Timeline> {
    let (repository, info) = (context.session.repository()?, oldest.info());
    let mut backups = repository.backup_infos(&info.cluster_name, Some(info.committed_ms)).await?;
    backups.retain(|it| it.sequence >= info.sequence);
    let heads = repository.heads()?;
    let reader = HistoryReader::with(oldest, vec![context.key.opener()], &heads);
    let (bar, progress) = context.session.manifest_progress();
    let read = backup::timeline::read(&reader, &backups, (wanted, None), &RULES, &progress).await;
    bar.finish();
    let (timeline, unread) = read?;
    for (backup, reason) in unread {
        context
            .session
            .observer()
            .warn(&format!("cannot check backup {backup} for newer items: {reason}"));
    }
    Ok(timeline)
}

/// Returns the newest backup if it has any `wanted` item, or else the one before their last deletion.
async fn find(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    wanted: &HistoryItemFilter,
) -> Result<Option<Sequence>> {
    let timeline = timeline_since(context, opened, wanted).await?;
    let histories = ItemHistories::new(&timeline);
    let place = match histories.runs.values().any(|runs| timeline.is_live(&runs[0])) {
        true => Some(0),
        false => histories
            .events(&histories.lost_versions(&**wanted))
            .first()
            .and_then(|it| it.before(&timeline)),
    };
    Ok(place.map(|it| timeline.backups[it].info.sequence).filter(|it| *it > opened.info().sequence))
}

async fn open(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    sequence: Sequence,
) -> Result<Arc<OpenedBackup>> {
    let (cluster, selector) = (&opened.info().cluster_name, BackupSelector::Sequence(sequence));
    let found = find_backup(context.session, cluster, selector, ReadPurpose::Restore).await?;
    let mut later = found.open(context.key, context.session).await?;
    if later.signer() != opened.signer() && later.origin() != BundleOrigin::Proven {
        origin::confirm(context, &mut later)?;
    }
    Ok(Arc::new(later))
}
