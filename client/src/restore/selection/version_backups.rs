//! Opens the backups that have the chosen versions of lost items, and narrows the restore to them.
//!
//! Files and objects are combined into one view of the newest backup, so that owners and
//! dependencies are planned together. A server's items need the snapshot of their own backup, so
//! each such backup is a separate part of the plan, unless the target can combine them.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use backup::OpenedBackup;
use backup::history::item_comparison::have_same_keys;
use backup::history::items::find;
use backup::patterns::Patterns;
use backup::restore::{
    RestoreError, RestoreFilter, RestoreOptions, RestorePlan, assign_sources, contents,
};
use backup::store::BackupSelector;
use bundle::{BundleOrigin, Item, ItemKey, ItemKind};
use proto::v1::ReadPurpose;
use source_kubernetes::backed_up_owner;

use super::deleted::ChosenVersions;
use super::deletion_caveats::{DeletionCaveat, DeletionsView};
use super::request::patterns;
use crate::Result;
use crate::backup::find_backup;
use crate::backup::items::targets::{
    is_deleted, is_server_target, object_name, pattern, target_of,
};
use crate::backup::readings::SourceAge;
use crate::restore::{DeletionWindow, RestoreContext, origin};

/// The chosen versions of a restore, ready to be planned.
pub(crate) struct VersionBackups {
    /// The items of the combined backup, by target.
    combined: Vec<Arc<HashSet<ItemKey>>>,
    /// The index of a server's target, a backup, and the options that select its items.
    servers: Vec<(usize, OpenedBackup, RestoreOptions)>,
    pub(crate) view: DeletionsView,
    pub(crate) ages: Vec<SourceAge>,
    pub(crate) carried: Vec<Item>,
    pub(crate) window: Option<DeletionWindow>,
}

/// Adds the lost items to `base`, which is the newest of their backups.
pub(crate) async fn combine(
    context: &mut RestoreContext<'_>,
    lost: ChosenVersions,
    base: &mut OpenedBackup,
) -> Result<VersionBackups> {
    let ChosenVersions { backups, loss, mut view, ages, carried, window } = lost;
    if let Some(loss) = &loss {
        context.options.choice.sources = Some([loss.finding.subject.clone()].into());
    }
    let (targets, mut servers) = (&context.request.targets, Vec::new());
    let (mut combined, mut unreadable) = (vec![HashSet::new(); targets.len()], Vec::new());
    for (sequence, items) in &backups {
        let mut opened = base.clone();
        if *sequence != base.info().sequence {
            let (cluster, selector) =
                (&base.info().cluster_name, BackupSelector::Sequence(*sequence));
            let found =
                find_backup(context.session, cluster, selector, ReadPurpose::Restore).await?;
            opened = found.open(context.key, context.session).await?;
            if opened.signer() != base.signer() && opened.origin() != BundleOrigin::Proven {
                origin::confirm(context, &mut opened)?;
                context.trust(&opened).warn_of_problems(context.session.observer());
            }
        }
        let can_combine = have_same_keys(opened.info(), base.info());
        let reassigned = reassigned_namespaces(&opened, base, items).await?;
        let (foreign, items): (Vec<&Item>, Vec<&Item>) = items.iter().partition(|it| {
            is_of_other_cluster(it, &opened, base)
                || namespace_key(it).is_some_and(|key| reassigned.contains(&key))
        });
        view.add(context, DeletionCaveat::EarlierOwner, &foreign, "");
        let mut taken: HashSet<&ItemKey> = HashSet::new();
        for (index, target) in targets.iter().enumerate() {
            let is_server = is_server_target(target.kind());
            let own = items.iter().copied().filter(|it| target_of(targets, it) == Some(index));
            let (own, missing): (Vec<&Item>, Vec<_>) = own.partition(|it| {
                (is_server || can_combine) && find(&opened.manifest().items, &it.key).is_some()
            });
            unreadable.extend(missing);
            taken.extend(own.iter().map(|it| &it.key));
            combined[index].extend(own.iter().map(|it| it.key.clone()));
            let sources: BTreeSet<&String> =
                own.iter().map(|it| &it.key.source).filter(|_| is_server).collect();
            for source in sources {
                servers.push((
                    index,
                    opened.clone(),
                    server_options(context, &opened, source, &own)?,
                ));
            }
        }
        if *sequence != base.info().sequence && can_combine {
            // The items may depend on others that are gone by now, such as their namespace.
            base.take_versions(&opened, &|item, own| {
                taken.contains(&item.key)
                    || !is_deleted(item)
                        && own.is_none_or(|own| {
                            is_deleted(own)
                                || own.kind != item.kind && item.kind == ItemKind::Directory
                        })
                        && !combined.iter().any(|keys| keys.contains(&item.key))
            });
        }
    }
    // A path may have been a file in one backup, and a directory in another.
    let is_file = |it: &&Item| matches!(it.kind, ItemKind::File | ItemKind::Symlink);
    let files: HashSet<ItemKey> =
        base.manifest().items.iter().filter(is_file).map(|it| it.key.clone()).collect();
    let has_place = |item: &Item| {
        let ends = item.key.path.iter().enumerate().filter(|it| *it.1 == b'/');
        let mut parents = ends.map(|(end, _)| ItemKey {
            source: item.key.source.clone(),
            path: item.key.path[..end].into(),
        });
        !parents.any(|it| files.contains(&it))
    };
    if backups.len() > 1 && !files.is_empty() {
        *base = base.clone().with_only(&has_place);
        for item in backups.iter().flat_map(|it| &it.1).filter(|it| !has_place(it)) {
            unreadable
                .extend(combined.iter_mut().any(|keys| keys.remove(&item.key)).then_some(item));
        }
    }
    view.add(context, DeletionCaveat::Unreadable, &unreadable, "");
    if combined.iter().all(HashSet::is_empty) {
        view.require_complete()?;
    }

    // A mount or a group is restored before the items that were added to it later.
    servers.reverse();
    let combined = combined.into_iter().map(Arc::new).collect();
    Ok(VersionBackups { combined, servers, view, ages, carried, window })
}

/// Returns whether an object's source has been reading another cluster in the `later` backup.
fn is_of_other_cluster(item: &Item, earlier: &OpenedBackup, later: &OpenedBackup) -> bool {
    let Some(path) = sources::kind_of_object(item).and_then(|kind| kind.identity) else {
        return false;
    };
    let key = ItemKey { source: item.key.source.clone(), path: path.into() };
    let [then, now] = [earlier, later].map(|it| find(&it.manifest().items, &key));
    have_same_keys(earlier.info(), later.info())
        && then.zip(now).is_some_and(|(then, now)| !then.same_value(now))
}

/// Returns the key of an object's Namespace, which may be the object itself.
fn namespace_key(item: &Item) -> Option<ItemKey> {
    let name = object_name(item)?;
    let namespace = if name.kind.is("", "Namespace") { name.name } else { name.namespace? };
    Some(ItemKey {
        source: item.key.source.clone(),
        path: format!("core/Namespace/{namespace}").into(),
    })
}

/// Returns the namespaces of these items that have another owner in the `later` backup. The planner
/// compares only that one with the cluster.
async fn reassigned_namespaces(
    earlier: &OpenedBackup,
    later: &OpenedBackup,
    items: &[Item],
) -> Result<HashSet<ItemKey>> {
    let owner = async |backup: &OpenedBackup, key: &ItemKey| -> Result<Option<String>> {
        let place = backup.manifest().items.binary_search_by(|it| it.key.cmp(key));
        let Ok(place) = place else { return Ok(None) };
        Ok(contents(backup, &[place]).await?.get(&place).and_then(|it| backed_up_owner(it)))
    };
    let mut reassigned = HashSet::new();
    for key in BTreeSet::from_iter(items.iter().filter_map(namespace_key)) {
        let [then, now] = [earlier, later].map(|it| find(&it.manifest().items, &key));
        if then.zip(now).is_some_and(|(then, now)| !then.same_value(now))
            && owner(earlier, &key)
                .await?
                .zip(owner(later, &key).await?)
                .is_some_and(|(then, now)| then != now)
        {
            reassigned.insert(key);
        }
    }
    Ok(reassigned)
}

/// Selects exactly these items of one source. Without a pattern, a server's data is replaced entirely.
fn server_options(
    context: &RestoreContext<'_>,
    opened: &OpenedBackup,
    source: &str,
    items: &[&Item],
) -> Result<RestoreOptions> {
    let keys: HashSet<&ItemKey> = items.iter().map(|it| &it.key).collect();
    let all = opened
        .manifest()
        .items
        .iter()
        .filter(|it| it.key.source == source && !it.key.path.is_empty());
    let (own, mut others): (Vec<&Item>, Vec<&Item>) = all.partition(|it| keys.contains(&it.key));
    let exact = |items: &[&Item]| {
        let globs: Vec<String> = items.iter().map(|item| pattern(item, opened.info())).collect();
        patterns("--deleted", Patterns::new(&globs))
    };
    let mut options = context.options.clone();
    options.choice.sources = Some([source.to_owned()].into());
    (options.choice.include, options.choice.revives_deleted) = (exact(&own)?, true);
    // A pattern also matches the items below its path.
    others.retain(|it| options.choice.include.matches(&it.key.path));
    (options.choice.exclude, options.choice.filter) = (exact(&others)?, None);
    Ok(options)
}

impl VersionBackups {
    /// Returns the backups with a server's items, oldest first, each with the options that select them.
    pub(crate) fn server_backups(&self) -> Vec<(&OpenedBackup, &RestoreOptions)> {
        self.servers.iter().map(|it| (&it.1, &it.2)).collect()
    }

    /// Returns whether an item is among the chosen ones.
    pub(crate) fn contains(&self, key: &ItemKey) -> bool {
        self.combined.iter().any(|keys| keys.contains(key))
    }

    /// Makes the restore's filter pass only the lost items.
    pub(crate) fn narrow(&self, options: &mut RestoreOptions, base: &OpenedBackup) {
        let (keys, original) = (self.combined.clone(), options.choice.filter.take());
        options.choice.filter =
            Some(Arc::new(OnlyItems { keys, original, manifest: base.manifest().clone() }));
    }

    /// Plans the restore into each target that has lost items.
    pub(crate) async fn plan<'p>(
        &'p self,
        context: &'p RestoreContext<'_>,
        base: &'p OpenedBackup,
    ) -> std::result::Result<RestorePlan<'p>, RestoreError> {
        let (targets, mut plan) = (&context.request.targets, RestorePlan::of(Vec::new()));
        let sources =
            assign_sources(base.manifest(), context.options.choice.sources.as_ref(), targets);
        for (index, (keys, sources)) in self.combined.iter().zip(sources).enumerate() {
            let target = &targets[index..=index];
            if !is_server_target(target[0].kind()) && !keys.is_empty() {
                let mut options = context.options.clone();
                options.choice.sources = Some(sources);
                plan.append(RestorePlan::make(base, &options, target).await?);
            }
            let mut servers = Vec::from_iter(self.servers.iter().filter(|it| it.0 == index));
            servers.sort_by_key(|it| it.2.choice.sources.clone());
            for own in servers.chunk_by(|a, b| a.2.choice.sources == b.2.choice.sources) {
                let versions = Vec::from_iter(own.iter().copied().map(|it| (&it.1, it.2.clone())));
                if versions.len() > 1
                    && let Some(combined) = RestorePlan::of_versions(versions, &*target[0]).await?
                {
                    plan.append(combined);
                    continue;
                }
                for &(_, backup, options) in own {
                    plan.append(RestorePlan::make(backup, options, target).await?);
                }
            }
        }
        Ok(plan)
    }
}

/// The filter that passes exactly these items, which have passed the `original` one.
#[derive(Debug)]
struct OnlyItems {
    keys: Vec<Arc<HashSet<ItemKey>>>,
    original: Option<Arc<dyn RestoreFilter>>,
    manifest: Arc<bundle::Manifest>,
}

impl RestoreFilter for OnlyItems {
    fn matches_name(&self, item: &Item) -> bool {
        let contains = |key: &ItemKey| self.keys.iter().any(|keys| keys.contains(key));
        // A deleted namespace also gets the objects that a plan derives, such as the Secret with the cluster key.
        contains(&item.key)
            || find(&self.manifest.items, &item.key).is_none()
                && namespace_key(item).is_some_and(|key| contains(&key))
                && self
                    .original
                    .as_ref()
                    .is_none_or(|it| it.matches_name(item) && !it.needs_content())
    }

    fn needs_content(&self) -> bool {
        false
    }

    fn matches_content(&self, _content: &[u8]) -> bool {
        true
    }

    fn unmatched_flags(&self, selected: &[&Item]) -> Vec<String> {
        self.original.iter().flat_map(|filter| filter.unmatched_flags(selected)).collect()
    }
}
