//! Diagnostics for a restore's selection: requested items that are not in the backup, and symlinks
//! whose targets are not selected. Warnings are reported before anything is modified.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

use backup::OpenedBackup;
use backup::patterns::Patterns;
use backup::restore::{DanglingLink, RestoreItemSelection, RestorePlan};
use backup::store::RecencyClaim;
use backup::text::escape::{self, plain};
use bundle::Item;
use proto_types::{Code, LogTime};
use sources::history::ItemNameMatcher;

use super::search::{UnmatchedRestore, other_backups};
use crate::backup::items::targets::{self, is_deleted, target_of};
use crate::backup::require_none_lost;
use crate::restore::RestoreContext;
use crate::{Error, Observer, Result, Session, datetime};

/// Maximum number of dangling symlinks reported individually.
const LINKS_LISTED_MAX: usize = 5;

/// Warns about flags that match nothing in the backup, and returns them.
pub(crate) async fn warn_unmatched(
    opened: &OpenedBackup,
    choice: &RestoreItemSelection,
    plan: &RestorePlan<'_>,
    observer: &dyn Observer,
) -> Result<Vec<String>> {
    let mut unmet = choice.unmatched_flags(opened).await?;
    // The keys inside a Vault or Consul snapshot are not always listed in the manifest.
    for (pattern, glob) in choice.include.each().zip(choice.include.globs()) {
        let flag = format!("--include {glob}");
        let mut planned = plan.parts().flat_map(|part| part.planned());
        if unmet.contains(&flag)
            && planned.any(|item| !item.is_companion && pattern.matches(item.path))
        {
            unmet.retain(|other| *other != flag);
        }
    }
    for option in &unmet {
        observer.warn(&format!("nothing in the backup matches {}", plain(option)));
    }
    let is_lacking = unmet.len() > choice.unused_excludes(opened.manifest()).len();
    if is_lacking && opened.store().offered_as() == RecencyClaim::Newest {
        observer.note("if these items were deleted, restore them with --deleted");
    }
    Ok(unmet)
}

/// Warns about symlinks whose targets are in the backup but were not selected, and returns them.
pub(crate) fn warn_dangling(plan: &RestorePlan<'_>, observer: &dyn Observer) -> Vec<DanglingLink> {
    let left: Vec<DanglingLink> = plan.parts().flat_map(|part| part.dangling()).collect();
    for DanglingLink { link, needs } in left.iter().take(LINKS_LISTED_MAX) {
        let needs = needs.join(", ");
        observer
            .warn(&format!("the symlink {link} points to items that are not selected: {needs}"));
    }
    if left.len() > LINKS_LISTED_MAX {
        observer.warn(&format!(
            "{} more symlinks point to items that are not selected",
            left.len() - LINKS_LISTED_MAX
        ));
    }
    left
}

/// Fails if the backup has no such source, instead of treating it as empty.
pub(crate) fn check_source(opened: &OpenedBackup, source: Option<&str>) -> Result<()> {
    let sources = || opened.manifest().source_statuses.iter().map(|status| status.source.as_str());
    match source {
        Some(source) if !sources().any(|known| known == source) => {
            let known = plain(&sources().collect::<Vec<_>>().join(", "));
            let message =
                format!("the backup has no source {}; its sources are {known}", plain(source));
            Err(Error::new(Code::NothingMatches, message))
        }
        Some(_) | None => Ok(()),
    }
}

/// Extends a `NOTHING_MATCHES` error with where the requested items can be found.
pub(crate) async fn explain_no_match(
    error: Error,
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
) -> Error {
    if error.code() != Code::NothingMatches || context.versions.is_some() {
        return error;
    }
    let RestoreContext { request, options, .. } = context;
    if let Err(damage) = require_none_lost(&options.choice.lost_in(opened)) {
        return damage;
    }
    let choice = options.choice.clone();
    let (is_by_label, exclude) = (choice.needs_content(), choice.exclude.clone());
    let named = |text: &String| ItemNameMatcher::new(text, None, &[]);
    let named: Vec<ItemNameMatcher> = request.include.iter().map(named).collect();
    let is_asked_for = move |item: &Item| {
        let is_named =
            named.iter().any(|named| named.matches(item)) || choice.include.matches(&item.key.path);
        (named.is_empty() || is_named) && choice.matches_name(item)
    };
    let is_of_several = opened.manifest().source_statuses.len() > 1;
    let mut items = opened.manifest().items.iter().filter(|item| !item.key.path.is_empty());
    let is_hidden =
        |item: &&Item| is_asked_for(item) && matches_item(item, &exclude, is_of_several);
    if let Some(item) = items.find(is_hidden).filter(|_| !is_by_label) {
        let path = escape::path(OsStr::from_bytes(&item.key.path));
        let mut each = exclude.each().zip(exclude.globs());
        let by = each.find(|(pattern, _)| matches_item(item, pattern, is_of_several));
        let by = by.map(|(_, glob)| plain(glob)).unwrap_or_default();
        let message = format!(
            "{}; the backup has {path}, but --exclude {by} excludes it",
            error.cli_message()
        );
        return Error::new(error.code(), message)
            .with_flags_in("but --exclude")
            .with_remedy("remove that flag, or use a narrower pattern");
    }
    let items = opened.manifest().items.iter().filter(|item| !item.key.path.is_empty());
    if let Some(message) = items
        .filter(|item| is_asked_for(item))
        .find_map(|item| targets::wrong_target_hint(&request.targets, item))
    {
        return error.with_remedy(plain(&message));
    }
    let wanted =
        move |item: &Item| is_asked_for(item) && !matches_item(item, &exclude, is_of_several);
    let lost = UnmatchedRestore {
        opened,
        wanted: Arc::new(wanted),
        names: &request.include,
        context,
        is_by_label,
        unknown_kinds: options
            .choice
            .filter
            .iter()
            .flat_map(|filter| filter.unknown_kinds())
            .collect(),
    };
    lost.explain(error).await
}

/// Adds the command for a backup from before the deletion, if a restore did nothing because the
/// backup has only the remains of the selection: an emptied source, or deleted Vault secrets.
pub(crate) async fn explain_remains(
    error: Error,
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
) -> Error {
    if error.code() != Code::NothingMatches || !error.choices().is_empty() {
        return error;
    }
    let selected = context.options.choice.matching_indexes(opened).await.unwrap_or_default();
    let mut selected = selected.into_iter().map(|index| &opened.manifest().items[index]);
    if selected.any(|it| {
        !is_deleted(it)
            && !it.key.path.is_empty()
            && target_of(&context.request.targets, it).is_some()
    }) {
        return error;
    }
    error.with_choices(other_backups(context, opened, &|_| true).await.choices)
}

/// Returns whether a pattern matches an item. With several sources, a directory restore prefixes
/// each path with the source name, so that form also matches.
pub(crate) fn matches_item(item: &Item, patterns: &Patterns, is_of_several: bool) -> bool {
    let (path, kind) = (&item.key.path, item.kind);
    let in_source = || [item.key.source.as_bytes(), b"/", path].concat();
    patterns.matches_item(path, kind) || is_of_several && patterns.matches_item(&in_source(), kind)
}

/// Reports a hint if a restore from the latest backup changed nothing.
pub(crate) fn note_if_unchanged(opened: &OpenedBackup, is_idle: bool, session: &Session) {
    let committed = opened.info().committed_ms;
    let age = datetime::age(committed, LogTime::max(session.env().clock.now(), committed));
    if let Some(message) = unchanged_hint(opened.store().offered_as(), is_idle, &age) {
        session.observer().note(&session.adapt_advice(&message));
    }
}

/// Returns a hint that the item may have been deleted before the latest backup. It is unnecessary
/// if the user chose a backup or a time.
fn unchanged_hint(offered: RecencyClaim, is_idle: bool, age: &str) -> Option<String> {
    (is_idle && offered == RecencyClaim::Newest).then(|| {
        format!(
            "nothing to restore: the target already matches the newest backup, made {age} ago. To restore an \
             item that was deleted before then, pass --deleted, or run \
             `strongroom history NAME`"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchanged_restore_from_latest_backup_suggests_history() {
        let at = RecencyClaim::At(LogTime::from_millis(1));
        for (offered, is_idle, expects_hint) in [
            (RecencyClaim::Newest, true, true),
            (RecencyClaim::Newest, false, false),
            (at, true, false),
            (RecencyClaim::Exactly, true, false),
        ] {
            let message = unchanged_hint(offered, is_idle, "4s");
            assert_eq!(
                message.is_some_and(|message| message.contains("strongroom history")),
                expects_hint
            );
        }
    }
}
