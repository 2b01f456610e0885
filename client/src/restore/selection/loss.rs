//! The window and the scope of a recorded loss, and its overlap with other restores.

use std::collections::HashSet;

use backup::OpenedBackup;
use backup::diff::field_managers::ChangeAttribution;
use backup::source::loss::{Comparison, FILE_RULES, LossRules};
use backup::source::loss_scope::LossScope;
use backup::source::source_finding_kinds::{FILES_EMPTIED, MASS_OVERWRITE};
use backup::store::BackupSelector;
use bundle::{Item, ItemKey};
use proto::v1::{self, ReadPurpose};
use proto_types::{BackupId, Code, LogTime, Sequence, count};
use source_kubernetes::ObjectFilter;

use super::held_backups;
use super::intact_backup::{self, BackupSearch};
use crate::backup::items::targets::is_deleted;
use crate::backup::{BackupLocation, find_backup};
use crate::restore::RestoreContext;
use crate::{Error, Result, Session};

/// Returns the last good backup of a loss, from which [`selected_loss`] restores it.
///
/// [`selected_loss`]: crate::restore::RestoreObserver::selected_loss
#[proto::boxed]
pub async fn before_loss(session: &Session, cluster: &str, id: u64) -> Result<BackupLocation> {
    let (_, loss) = find(session, cluster, id).await?;
    let selector = BackupSelector::Sequence(Sequence::new(loss.last_good_point));
    Ok(BackupLocation::Fleet { cluster: cluster.to_owned(), selector, at: None })
}

async fn find(session: &Session, cluster: &str, id: u64) -> Result<(v1::Finding, v1::Loss)> {
    let findings = session.repository()?.findings(cluster).await?;
    let records = findings.into_iter().filter_map(|it| it.loss.clone().map(|loss| (it, loss)));
    let records = records.filter(|(_, loss)| loss.id == id || loss.merged.contains(&id));
    let message = match records.min_by_key(|(_, loss)| loss.id != id) {
        Some((finding, loss)) if loss.id == id => return Ok((finding, loss)),
        Some((_, loss)) => format!(
            "loss {id} of {cluster} was merged into loss {}, which holds its backup but not its scope",
            loss.id
        ),
        None => format!("{cluster} has no loss {id}; it may have been cleared, or have expired"),
    };
    Err(Error::new(Code::NothingMatches, message).with_remedy(format!(
        "run `strongroom finding list --cluster {cluster}` for the open losses, or `strongroom \
         restore {cluster} --deleted --since TIME` for any deleted items"
    )))
}

async fn open(search: BackupSearch<'_>, cluster: &str, sequence: u64) -> Result<OpenedBackup> {
    let selector = match sequence {
        0 => BackupSelector::Newest,
        _ => BackupSelector::Sequence(Sequence::new(sequence)),
    };
    let located = find_backup(search.session, cluster, selector, ReadPurpose::Read).await?;
    located.open(search.key, search.session).await
}

fn decrypt_scope(finding: &v1::Finding, backups: &[&OpenedBackup]) -> Option<LossScope> {
    let loss = finding.loss.as_ref()?;
    backups.iter().find_map(|it| LossScope::decrypt(it.keyring(), loss.id, &loss.scope))
}

fn item_in<'a>(backup: &'a OpenedBackup, key: &ItemKey) -> Option<&'a Item> {
    backup::history::items::find(&backup.manifest().items, key)
}

fn rules_of(scope: &LossScope) -> &'static LossRules {
    sources::kind_named(&scope.source_kind).map_or(&FILE_RULES, |kind| &kind.loss)
}

/// Returns whether a change of an item within the scope's areas may have overwritten it.
fn is_overwritten(scope: &LossScope, old: &Item, new: &Item) -> bool {
    let rules = rules_of(scope);
    match (rules.comparison)(old) {
        None => false,
        Some(Comparison::Presence) => scope.has_edits,
        Some(_) => scope.has_overwrites || (rules.comparison)(new).is_none(),
    }
}

/// Returns whether the deletion of an item belongs to the scope. A release's records count toward no
/// loss, but its objects are useless without them.
fn has_deletion(scope: &LossScope, item: &Item) -> bool {
    let place = (rules_of(scope).place)(&item.key.path);
    !scope.has_only_blanks
        && (scope.has(&place)
            || scope.has_area(&place.area) && ObjectFilter::helm_release_of(item).is_some())
}

/// A loss whose scope has been decrypted.
pub(super) struct RecordedLoss {
    pub(super) finding: v1::Finding,
    pub(super) scope: LossScope,
    /// The backup before its window, and the last one in it.
    start: u64,
    end: u64,
    pub(super) start_time: LogTime,
}

impl RecordedLoss {
    pub(super) async fn find(context: &RestoreContext<'_>, cluster: &str, id: u64) -> Result<Self> {
        let ((finding, loss), search) =
            (find(context.session, cluster, id).await?, BackupSearch::of(context));
        let last_good = BackupId::new(cluster, loss.last_good_point);
        if let BackupLocation::Fleet { selector: BackupSelector::Sequence(given), .. } =
            context.backup
            && !finding.held_points.contains(&given.get())
        {
            let message = format!(
                "{} is not the last good backup of loss {id}",
                BackupId::new(cluster, *given)
            );
            return Err(Error::usage(message).with_remedy(format!("restore it from {last_good}")));
        }
        // Agents of 0.4.0 can add an earlier beginning to an existing record.
        let held = finding.held_points.iter().copied().filter(|_| loss.merged.is_empty());
        let start = held.fold(loss.last_good_point, u64::min);
        let before = open(search, cluster, start).await?;
        let scope = match decrypt_scope(&finding, &[&before]) {
            None => decrypt_scope(&finding, &[&open(search, cluster, loss.end_point).await?]),
            scope => scope,
        };
        let Some(scope) = scope else {
            let message = format!("cannot decrypt the scope of loss {id} of {cluster}");
            return Err(Error::new(Code::KeyMissing, message).with_remedy(format!(
                "run `strongroom backup diff {last_good} {cluster}` to see what is missing, and restore \
                 that from {last_good}"
            )));
        };
        let end = if loss.end_point == 0 { u64::MAX } else { loss.end_point };
        Ok(Self { finding, scope, start, end, start_time: before.info().committed_ms })
    }

    pub(super) fn id(&self) -> u64 {
        self.finding.loss.as_ref().map_or(0, |loss| loss.id)
    }

    pub(super) fn rules(&self) -> &'static LossRules {
        rules_of(&self.scope)
    }

    /// Returns whether a backup is in the window.
    pub(super) const fn has(&self, backup: Sequence) -> bool {
        self.start < backup.get() && !self.precedes(backup)
    }

    pub(super) const fn precedes(&self, backup: Sequence) -> bool {
        self.end < backup.get()
    }

    pub(super) fn has_deletion(&self, item: &Item) -> bool {
        has_deletion(&self.scope, item)
    }

    /// Returns whether an item that is not part of the loss is in one of its namespaces or folders.
    pub(super) fn is_near(&self, item: &Item) -> bool {
        let place = (self.rules().place)(&item.key.path);
        (self.rules().comparison)(item).is_some()
            && (self.scope.has(&place)
                || !place.area.is_empty() && self.scope.has_area(&place.area))
    }

    /// Returns the test for whether a change belongs to the loss, given all changes in its window. An
    /// edit of an object's spec does, unless it is known to come from another program.
    pub(super) fn overwrites(
        &self,
        changes: Vec<(&Item, &Item)>,
    ) -> impl Fn(&Item, &Item) -> bool + use<'_> {
        let writers = |old: &Item, new: &Item| {
            ChangeAttribution::of_writes([&*old.field_managers, &*new.field_managers])
                .field_managers
        };
        let place = |item: &Item| (self.rules().place)(&item.key.path);
        let overwritten = changes
            .into_iter()
            .filter(|(old, _)| self.scope.has_edits && self.scope.has(&place(old)));
        let culprits: HashSet<String> =
            overwritten.flat_map(|(old, new)| writers(old, new)).collect();
        move |old, new| {
            let is_edit = matches!((self.rules().comparison)(old), Some(Comparison::Presence));
            let own = writers(old, new);
            let is_by_culprit =
                own.is_empty() || culprits.is_empty() || own.iter().any(|it| culprits.contains(it));
            self.scope.has_area(&place(old).area)
                && is_overwritten(&self.scope, old, new)
                && (!is_edit || is_by_culprit)
        }
    }
}

/// Returns the items of `before` within the scope that `after` lacks, or has overwritten.
fn lost_items<'a>(
    source: &str,
    scope: &LossScope,
    before: &'a OpenedBackup,
    after: &OpenedBackup,
) -> Vec<&'a Item> {
    let rules = rules_of(scope);
    let is_terminating = |item: &Item| {
        let key = |path| ItemKey { source: source.to_owned(), path };
        let mut containers = (rules.containers)(&item.key.path).into_iter();
        containers.any(|path| item_in(after, &key(path)).is_some_and(is_deleted))
    };
    let is_lost = |old: &&Item| match item_in(after, &old.key)
        .filter(|new| !is_deleted(new) && !is_terminating(new))
    {
        None => has_deletion(scope, old),
        Some(new) => {
            !new.same_value(old)
                && scope.has_area(&(rules.place)(&old.key.path).area)
                && is_overwritten(scope, old, new)
        }
    };
    let items = before.manifest().items.iter();
    items.filter(|it| it.key.source == source && !it.key.path.is_empty()).filter(is_lost).collect()
}

/// Returns the selected items that a loss took from its backup `held`, and that `chosen` still lacks.
pub(super) async fn overlap(
    search: BackupSearch<'_>,
    finding: &v1::Finding,
    held: u64,
    chosen: &OpenedBackup,
) -> Result<Vec<ItemKey>> {
    let (cluster, query) = (&chosen.info().cluster_name, &search.request.objects);
    // A named object may be cluster-scoped, whatever the namespace.
    if let Some(scope) = decrypt_scope(finding, &[chosen]).filter(|_| query.names.is_empty())
        && !query.namespaces.is_empty()
        && !query.namespaces.iter().any(|name| scope.has_area(name))
    {
        return Ok(Vec::new());
    }
    let before = open(search, cluster, held).await?;
    let end = match finding.loss.as_ref().map_or(0, |loss| loss.end_point) {
        end if (1..chosen.info().sequence.get()).contains(&end) => {
            Some(open(search, cluster, end).await?)
        }
        _ => None,
    };
    let after = end.as_ref().unwrap_or(chosen);
    let scope = decrypt_scope(finding, &[after, &before]).unwrap_or_else(|| {
        let mut own = before.manifest().items.iter().filter(|it| it.key.source == finding.subject);
        let kind = own.find_map(sources::kind_of_object);
        LossScope {
            source_kind: kind.map(|kind| kind.name.to_owned()).unwrap_or_default(),
            has_overwrites: [MASS_OVERWRITE.name, FILES_EMPTIED.name].contains(&&*finding.kind),
            ..LossScope::default()
        }
    });
    let keys = |after| {
        let lost = lost_items(&finding.subject, &scope, &before, after).into_iter();
        lost.map(|item| &item.key).collect::<HashSet<_>>()
    };
    let (lost, still_lost) = (keys(after), keys(chosen));
    let is_missing = |item: &&Item| {
        let is_replaced = item_in(chosen, &item.key).is_some_and(|now| !now.same_value(item));
        lost.contains(&item.key) && (is_replaced || still_lost.contains(&item.key))
    };
    let selected = intact_backup::survey(search.request, &before).await?.selected;
    Ok(selected
        .into_iter()
        .map(|index| &before.manifest().items[index])
        .filter(is_missing)
        .map(|item| item.key.clone())
        .collect())
}

/// Warns if an earlier loss had already damaged the versions that are about to be restored. Damage to
/// that loss's backups does not prevent this restore.
pub(super) async fn warn_of_earlier_losses(
    context: &RestoreContext<'_>,
    own: Option<&RecordedLoss>,
    chosen: &OpenedBackup,
    keys: &[HashSet<ItemKey>],
) {
    let (search, info) = (BackupSearch::of(context), chosen.info());
    for other in held_backups::open_losses(search, &info.cluster_name).await.unwrap_or_default() {
        let is_earlier = |it: &&v1::Loss| {
            it.last_good_point.max(it.end_point.saturating_sub(1)) < info.sequence.get()
                && own.is_none_or(|own| own.id() != it.id)
        };
        let Some(loss) = other.loss.as_ref().filter(is_earlier) else { continue };
        let damaged =
            overlap(search, &other, loss.last_good_point, chosen).await.unwrap_or_default();
        let replaced = damaged.iter().filter(|key| item_in(chosen, key).is_some());
        let number = replaced.filter(|key| keys.iter().any(|it| it.contains(key))).count();
        if number > 0 {
            context.session.observer().warn(&format!(
                "loss {0} had already replaced {1} in this backup. For the earlier versions, restore \
                 afterward with `--loss {0} --on-conflict overwrite`",
                loss.id,
                count(number as u64, "selected item")
            ));
        }
    }
}
