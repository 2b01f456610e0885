//! Selects the items of a recorded loss: those within its scope that are in its last good backup, and
//! that its end lacks.

use std::collections::HashSet;
use std::sync::Arc;

use backup::OpenedBackup;
use backup::diff::field_managers::ChangeAttribution;
use backup::patterns::Patterns;
use backup::restore::RestoreFilter;
use backup::source::loss::{Comparison, FILE_RULES};
use backup::source::loss_scope::LossScope;
use backup::source::source_finding_kinds::{FILES_EMPTIED, MASS_OVERWRITE};
use backup::store::BackupSelector;
use backup::text::escape::plain;
use bundle::{Item, ItemKey, ItemKind};
use proto::v1::{self, ReadPurpose};
use proto_types::{BackupId, Code, Sequence, count};
use source_kubernetes::ObjectFilter;

use super::held_backups;
use super::intact_backup::{self, BackupSearch};
use super::request::patterns;
use crate::backup::items::targets::{is_deleted, is_server_target, origin_flags, pattern};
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
    let mut records = findings.into_iter().filter_map(|it| it.loss.clone().map(|loss| (it, loss)));
    let message = match records.find(|(_, loss)| loss.id == id || loss.merged.contains(&id)) {
        Some((finding, loss)) if loss.id == id => return Ok((finding, loss)),
        Some((_, loss)) => format!(
            "loss {id} of {cluster} was merged into loss {}, which holds its backup but not its scope",
            loss.id
        ),
        None => format!("{cluster} has no loss {id}; it may have been cleared, or have expired"),
    };
    Err(Error::new(Code::NothingMatches, message).with_remedy(format!(
        "run `strongroom finding list --cluster {cluster}` for the open losses, or `strongroom \
         changes {cluster}` for the backup to restore"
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

/// Returns the items of `before` within the scope that `after` lacks, or has overwritten.
fn lost_items<'a>(
    source: &str,
    scope: &LossScope,
    before: &'a OpenedBackup,
    after: &OpenedBackup,
) -> Vec<&'a Item> {
    let rules = sources::kind_named(&scope.source_kind).map_or(&FILE_RULES, |kind| &kind.loss);
    let is_terminating = |item: &Item| {
        let key = |path| ItemKey { source: source.to_owned(), path };
        let mut containers = (rules.containers)(&item.key.path).into_iter();
        containers.any(|path| item_in(after, &key(path)).is_some_and(is_deleted))
    };
    let writers = |old: &Item| {
        let new = item_in(after, &old.key).filter(|new| !new.same_content(old));
        let records = new.map(|new| [&*old.field_managers, &*new.field_managers]);
        records.map(ChangeAttribution::of_writes).unwrap_or_default().field_managers
    };
    let items = || before.manifest().items.iter().filter(|it| it.key.source == source);
    let overwritten =
        items().filter(|it| scope.has_edits && scope.has(&(rules.place)(&it.key.path)));
    let culprits: HashSet<String> = overwritten.flat_map(writers).collect();
    // An edit belongs to the loss unless it is known to come from another program.
    let is_by_culprit = |old: &Item| {
        let own = writers(old);
        own.is_empty() || culprits.is_empty() || own.iter().any(|it| culprits.contains(it))
    };
    let is_lost = |old: &&Item| {
        let (place, comparison) = ((rules.place)(&old.key.path), (rules.comparison)(old));
        if !scope.has_area(&place.area) {
            return false;
        }
        match item_in(after, &old.key).filter(|new| !is_deleted(new) && !is_terminating(new)) {
            // A release's records count toward no loss, but its objects are useless without them.
            None => scope.has(&place) || ObjectFilter::helm_release_of(old).is_some(),
            Some(new)
                if new.same_content(old)
                    && (old.kind != ItemKind::Record || new.xattrs == old.xattrs) =>
            {
                false
            }
            Some(new) => match comparison {
                None => false,
                Some(Comparison::Presence) => scope.has_edits && is_by_culprit(old),
                Some(_) => scope.has_overwrites || (rules.comparison)(new).is_none(),
            },
        }
    };
    items().filter(|it| !it.key.path.is_empty()).filter(is_lost).collect()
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
        let is_replaced = item_in(chosen, &item.key).is_some_and(|now| !now.same_content(item));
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

/// Warns if an earlier loss had already damaged the lost items, or if they have been changed since.
async fn warn_of_other_versions(
    search: BackupSearch<'_>,
    (finding, lost): (&v1::Finding, &[&Item]),
    before: &OpenedBackup,
    after: &OpenedBackup,
) -> Result<()> {
    let (cluster, observer) = (&before.info().cluster_name, search.session.observer());
    let lost_keys: HashSet<&ItemKey> = lost.iter().map(|item| &item.key).collect();
    let others = held_backups::open_losses(search, cluster).await?;
    for other in others.iter().filter(|it| it.subject == finding.subject) {
        let is_earlier = |it: &&v1::Loss| it.last_good_point < before.info().sequence.get();
        let Some(loss) =
            other.loss.as_ref().filter(|_| other.loss != finding.loss).filter(is_earlier)
        else {
            continue;
        };
        // Damage to that loss's backups must not prevent this restore.
        let damaged =
            overlap(search, other, loss.last_good_point, before).await.unwrap_or_default();
        let number = damaged.iter().filter(|key| lost_keys.contains(key)).count();
        if number > 0 {
            observer.warn(&format!(
                "loss {0} had already replaced {1} in this backup. For the earlier versions, restore \
                 afterward with `--loss {0} --on-conflict overwrite`",
                loss.id,
                count(number as u64, "selected item")
            ));
        }
    }
    let Ok(newest) = open(search, cluster, 0).await else { return Ok(()) };
    let is_changed = |old: &&&Item| {
        item_in(&newest, &old.key).is_some_and(|now| {
            let is_same = |other: &Item| other.same_content(now);
            !is_same(old)
                && item_in(after, &old.key).is_some_and(|it| !is_deleted(it) && !is_same(it))
                && !is_deleted(now)
        })
    };
    let changed: Vec<_> = lost.iter().filter(is_changed).collect();
    if let Some(first) = changed.first() {
        observer.warn(&format!(
            "overwriting also reverts the changes that were made after the loss to {}, such as {}. \
             To keep an item, pass --exclude",
            count(changed.len() as u64, "item"),
            plain(&String::from_utf8_lossy(&first.key.path))
        ));
    }
    Ok(())
}

/// Narrows the restore to the items of the requested loss, if there is one.
pub(crate) async fn select(context: &mut RestoreContext<'_>, opened: &OpenedBackup) -> Result<()> {
    let Some(id) = context.observer.selected_loss() else { return Ok(()) };
    if context.backup.is_file() {
        return Err(Error::usage("an export file has no record of a loss"));
    }
    let (info, search) = (opened.info(), BackupSearch::of(context));
    let cluster = &info.cluster_name;
    let (finding, loss) = find(context.session, cluster, id).await?;
    let backup = info.id();
    let last_good = BackupId::new(cluster, loss.last_good_point);
    if !finding.held_points.contains(&info.sequence.get()) {
        let message = format!("{backup} is not the last good backup of loss {id}");
        return Err(Error::usage(message).with_remedy(format!("restore it from {last_good}")));
    }
    let after = open(search, cluster, loss.end_point).await?;
    let Some(scope) = decrypt_scope(&finding, &[&after, opened]) else {
        let message = format!("cannot decrypt the scope of loss {id} of {cluster}");
        return Err(Error::new(Code::KeyMissing, message).with_remedy(format!(
            "run `strongroom backup diff {last_good} {cluster}` to see what is missing, and restore \
             that from {last_good}"
        )));
    };
    let selected = intact_backup::survey(&context.request, opened).await?.selected;
    let selected: HashSet<_> =
        selected.iter().map(|it| &opened.manifest().items[*it].key).collect();
    let mut lost = lost_items(&finding.subject, &scope, opened, &after);
    let is_unfiltered = context.options.choice.selects_everything();
    lost.retain(|it| {
        !is_deleted(it)
            && (selected.contains(&it.key) || is_unfiltered && it.kind == ItemKind::Directory)
    });
    if lost.iter().all(|item| item.kind == ItemKind::Directory) {
        let message = format!("no item of loss {id} in {backup} is selected");
        let remedy = "use the target that the finding names, and omit any other filters";
        return Err(Error::new(Code::NothingMatches, message).with_remedy(remedy));
    }
    let newer = finding.held_points.iter().filter(|_| loss.merged.is_empty()).max();
    if let Some(newer) = newer.filter(|newer| **newer > info.sequence.get()) {
        let newer = BackupId::new(cluster, *newer);
        context.session.observer().warn(&format!(
            "some items were added or changed while the loss was under way. For their last \
             versions, restore the same loss from {newer} afterward"
        ));
    }
    warn_of_other_versions(search, (&finding, &lost), opened, &after).await?;
    let items = count(lost.len() as u64, "selected item");
    context.session.observer().note(&format!("loss {id} has {items} in {backup}"));

    let choice = &mut context.options.choice;
    choice.sources = Some([finding.subject.clone()].into());
    let keys: HashSet<ItemKey> = lost.iter().map(|item| item.key.clone()).collect();
    // The targets for servers select only by pattern, and without one they replace all data.
    let is_on_server = |item: &&Item| {
        sources::kind_of_object(item).is_none() && origin_flags(item, false).is_some()
    };
    let is_for_server = context.request.targets.iter().any(|it| is_server_target(it.kind()));
    if is_for_server {
        let exact = |flag, items: Vec<&Item>| {
            let globs: Vec<String> = items.into_iter().map(|item| pattern(item, info)).collect();
            patterns(flag, Patterns::new(&globs))
        };
        lost.retain(is_on_server);
        if lost.is_empty() {
            let message = format!("loss {id} has no items for this target");
            return Err(Error::new(Code::NothingMatches, message)
                .with_remedy("use the target that the finding names"));
        }
        choice.include = exact("--loss", lost)?;
        // A pattern also matches the items below its path.
        let others = opened.manifest().items.iter().filter(is_on_server);
        let others = others.filter(|it| {
            !keys.contains(&it.key)
                && it.key.source == finding.subject
                && choice.include.matches(&it.key.path)
        });
        choice.exclude = exact("--loss", others.collect())?;
    } else {
        choice.filter = Some(Arc::new(LostItems(keys)));
    }
    Ok(())
}

/// The filter that passes exactly these items.
#[derive(Debug)]
struct LostItems(HashSet<ItemKey>);

impl RestoreFilter for LostItems {
    fn matches_name(&self, item: &Item) -> bool {
        self.0.contains(&item.key)
    }

    fn needs_content(&self) -> bool {
        false
    }

    fn matches_content(&self, _content: &[u8]) -> bool {
        true
    }

    fn unmatched_flags(&self, _selected: &[&Item]) -> Vec<String> {
        Vec::new()
    }
}
