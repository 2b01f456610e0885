//! Reads objects from the backups, to find out whether their loss does harm and whether they have
//! been restored.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Mutex};

use backup::source::loss::{Damage, LossRules, ObjectRole, ObjectRules};
use bundle::{Item, ItemKey, Manifest};
use futures::future::try_join_all;
use proto_types::lock;
use zeroize::Zeroizing;

use super::diff::{ItemDiff, SampleResult, of_source};
use super::evidence::LossRule;
use super::ledger::SourceLedger;
use super::reader::{BackupReader, list_backups};
use super::threshold::LostItem;
use super::{CONCURRENT_SAMPLES_MAX, DOCUMENT_BYTES_MAX, LossCheck, skip_unreadable};
use crate::backup::BackupError;
use crate::backup::previous::{BackupHead, PreviousBackup};

/// Number of workloads at which the cache starts again.
const CACHED_MAX: usize = 50_000;

/// The hashed names of the objects that a workload requires, or `None` if it runs no pods.
type Requirements = Option<Arc<[u64]>>;
/// The requirements of workloads, by the hash of their content.
pub(super) type RequirementCache = Mutex<HashMap<u64, Requirements>>;

/// The objects of one source in one backup.
struct Objects<'a> {
    items: &'a [Item],
    rules: &'static LossRules,
    objects: ObjectRules,
    reader: &'a BackupReader<'a>,
}

impl Objects<'_> {
    fn find(&self, path: &[u8]) -> Option<&Item> {
        let index = self.items.binary_search_by(|it| it.key.path[..].cmp(path)).ok()?;
        self.items.get(index)
    }

    fn is_live(&self, item: &Item) -> bool {
        let containers = (self.rules.containers)(&item.key.path);
        let containers = containers.iter().filter_map(|path| self.find(path));
        !containers.chain([item]).any(self.rules.is_terminating)
    }
}

async fn read(
    reader: &BackupReader<'_>,
    item: &Item,
) -> Result<Option<Zeroizing<Vec<u8>>>, BackupError> {
    skip_unreadable(reader.content(item, DOCUMENT_BYTES_MAX).await)
}

impl LossCheck<'_> {
    /// Returns the objects of each checked source that has any.
    fn objects<'a>(
        &'a self,
        manifest: &'a Manifest,
        reader: &'a BackupReader<'a>,
    ) -> Vec<(&'a str, Objects<'a>)> {
        let checked = self
            .config
            .sources
            .iter()
            .filter(|it| !self.config.loss_detection.skip_sources.contains(&it.name));
        let all = checked.filter_map(|source| {
            let (rules, items) = (&source.kind?.loss, of_source(manifest, &source.name));
            Some((source.name.as_str(), Objects { items, rules, objects: rules.objects?, reader }))
        });
        all.collect()
    }

    async fn requirements(
        &self,
        rules: ObjectRules,
        reader: &BackupReader<'_>,
        workloads: &[&Item],
    ) -> Result<Vec<Requirements>, BackupError> {
        let (hasher, cache) = (self.hasher()?, &self.loss.requirements);
        let mut all = Vec::with_capacity(workloads.len());
        for batch in workloads.chunks(CONCURRENT_SAMPLES_MAX) {
            let mut reads = Vec::new();
            for item in batch {
                reads.push(async move {
                    let cached = lock(cache).get(&hasher.content(item)).cloned();
                    if let Some(cached) = cached {
                        return Ok::<_, BackupError>(cached);
                    }
                    // An unreadable workload may have been running.
                    let Some(content) = read(reader, item).await? else {
                        return Ok(Some(Arc::default()));
                    };
                    let paths = (rules.requirements)(&item.key.path, &content);
                    let names: Requirements =
                        paths.map(|all| all.iter().map(|path| hasher.hash([&path[..]])).collect());
                    let mut cache = lock(cache);
                    if cache.len() >= CACHED_MAX {
                        cache.clear();
                    }
                    cache.insert(hasher.content(item), names.clone());
                    Ok(names)
                });
            }
            all.extend(try_join_all(reads).await?);
        }
        Ok(all)
    }

    /// Returns the hashed names of the objects that the workloads in these namespaces require.
    async fn required(
        &self,
        source: &Objects<'_>,
        areas: &BTreeSet<String>,
    ) -> Result<HashSet<u64>, BackupError> {
        if areas.is_empty() {
            return Ok(HashSet::new());
        }
        let runs_pods = |item: &&Item| {
            matches!(
                (source.objects.role)(&item.key.path),
                Some(ObjectRole::Workload | ObjectRole::Runner)
            ) && areas.contains(&(source.rules.place)(&item.key.path).area)
                && source.is_live(item)
        };
        let workloads: Vec<&Item> = source.items.iter().filter(runs_pods).collect();
        let all = self.requirements(source.objects, source.reader, &workloads).await?;
        Ok(all.iter().flatten().flat_map(|names| names.iter().copied()).collect())
    }

    /// Returns the objects that a step has lost, and that were running workloads or are required by one.
    pub(super) async fn find_suspects(
        &self,
        [before, after]: &[BackupReader<'_>; 2],
        (diff, samples): (&ItemDiff, &[SampleResult]),
        current: &Manifest,
    ) -> Result<BTreeMap<ItemKey, LossRule>, BackupError> {
        let (hasher, mut suspects) = (self.hasher()?, BTreeMap::new());
        let blanked = samples.iter().filter(|it| it.damage == Damage::Blanked);
        let blanked: HashSet<usize> = blanked.flat_map(|it| &it.represents).copied().collect();
        for (name, source) in self.objects(current, after) {
            let (mut workloads, mut dependencies) = (Vec::new(), Vec::new());
            for (index, old) in diff.old.iter().enumerate().filter(|it| it.1.key.source == name) {
                let is_lost = blanked.contains(&index)
                    || source.find(&old.key.path).is_none_or(source.rules.is_terminating);
                if !is_lost || (source.rules.comparison)(old).is_none() || !source.is_live(old) {
                    continue;
                }
                match (source.objects.role)(&old.key.path) {
                    Some(ObjectRole::Workload) => workloads.push(old),
                    Some(ObjectRole::Dependency) => dependencies.push(old),
                    _ => {}
                }
            }
            let running = self.requirements(source.objects, before, &workloads).await?;
            let running = workloads.iter().zip(running).filter(|it| it.1.is_some());
            suspects.extend(running.map(|(item, _)| (item.key.clone(), LossRule::Workload)));
            let areas =
                dependencies.iter().map(|it| (source.rules.place)(&it.key.path).area).collect();
            let required = self.required(&source, &areas).await?;
            dependencies.retain(|item| required.contains(&hasher.name(item)));
            suspects.extend(dependencies.iter().map(|it| (it.key.clone(), LossRule::Required)));
        }
        Ok(suspects)
    }

    /// Compares the lost objects that exist again with their old versions, and decides the
    /// unconfirmed losses that are due.
    pub(super) async fn review_objects(&mut self) -> Result<(), BackupError> {
        let Some(PreviousBackup { head, current, keyring, .. }) =
            self.previous.filter(|it| self.loss.is_at(&it.head))
        else {
            return Ok(());
        };
        let now_ms = self.loss.now_ms(self.env);
        let is_due =
            |ledger: &SourceLedger| ledger.confirmation_due_ms().is_some_and(|at| at <= now_ms);
        if self.loss.ledger.sources.values().any(is_due) {
            // Another record may have absorbed that of an unconfirmed loss.
            self.refresh_incidents(true).await?;
        }
        let mut results = Vec::new();
        {
            let (hasher, reader) =
                (self.hasher()?, BackupReader::new(self.loader()?, head.clone(), keyring));
            for (name, source) in self.objects(current, &reader) {
                let Some(ledger) = self.loss.ledger.sources.get(name) else { continue };
                let rewritten =
                    ledger.lost.iter().filter(|it| it.needs_comparison && it.awaited_by.is_some());
                let rewritten: Vec<&LostItem> = rewritten.collect();
                if rewritten.is_empty() && !is_due(ledger) {
                    continue;
                }
                let live = source.items.iter().filter(|it| source.is_live(it));
                let live: HashMap<u64, &Item> = live.map(|it| (hasher.name(it), it)).collect();
                let restored = self.restored(name, &source, (ledger, &rewritten), &live).await?;
                let harmful = match is_due(ledger) {
                    true => Some(self.harmful(&source, ledger, &live).await?),
                    false => None,
                };
                results.push((name.to_owned(), restored, harmful));
            }
        }
        for (name, restored, harmful) in results {
            let Some(ledger) = self.loss.ledger.sources.get_mut(&name) else { continue };
            ledger.forget_restored(&restored);
            ledger.lost.iter_mut().for_each(|lost| lost.needs_comparison = false);
            ledger.check_restored();
            harmful.inspect(|harmful| ledger.confirm(now_ms, harmful));
            self.loss.is_saved = false;
        }
        Ok(())
    }

    /// Returns the names of the suspects that are still missing or blank, and still needed.
    async fn harmful(
        &self,
        source: &Objects<'_>,
        ledger: &SourceLedger,
        live: &HashMap<u64, &Item>,
    ) -> Result<HashSet<u64>, BackupError> {
        let suspects: Vec<&LostItem> = ledger.suspects().collect();
        let areas = suspects.iter().map(|it| it.place.area.clone()).collect();
        let (required, mut harmful) = (self.required(source, &areas).await?, HashSet::new());
        for lost in suspects {
            let is_harmful = match live.get(&lost.name) {
                None => lost.rule == Some(LossRule::Workload) || required.contains(&lost.name),
                Some(item) if required.contains(&lost.name) => {
                    let content = read(source.reader, item).await?;
                    content.is_some_and(|it| (source.objects.is_useless)(&item.key.path, &it))
                }
                Some(_) => false,
            };
            harmful.extend(is_harmful.then_some(lost.name));
        }
        Ok(harmful)
    }

    /// Returns the name and the last good backup of each rewritten object that matches its version in
    /// a held backup.
    async fn restored(
        &self,
        name: &str,
        source: &Objects<'_>,
        (ledger, rewritten): (&SourceLedger, &[&LostItem]),
        live: &HashMap<u64, &Item>,
    ) -> Result<HashMap<u64, u64>, BackupError> {
        let (hasher, mut restored) = (self.hasher()?, HashMap::new());
        let incidents =
            ledger.incidents.iter().filter(|it| rewritten.iter().any(|lost| it.awaits(lost)));
        let held: BTreeSet<u64> = incidents.flat_map(|it| &it.backups).copied().collect();
        let Some(oldest) = held.first().copied() else { return Ok(restored) };
        let mut unchecked: HashMap<(u64, u64), u64> =
            rewritten.iter().map(|it| ((it.name, it.content), it.last_good)).collect();
        let mut backups = list_backups(self.loader()?, |it| it.sequence <= oldest).await?;
        backups.retain(|it| held.contains(&it.sequence));
        // Restoring an early version also undoes the losses of later ones.
        for backup in &backups {
            let reader =
                BackupReader::new(self.loader()?, BackupHead::from_wire(backup)?, self.keyring()?);
            let Some(manifest) = skip_unreadable(reader.manifest().await)? else { continue };
            let mut pairs = Vec::new();
            for old in of_source(&manifest, name) {
                let last_good = unchecked.remove(&(hasher.name(old), hasher.content(old)));
                pairs.extend(
                    last_good
                        .zip(live.get(&hasher.name(old)))
                        .map(|(last_good, new)| (old, *new, last_good)),
                );
            }
            for batch in pairs.chunks(CONCURRENT_SAMPLES_MAX) {
                let mut reads = Vec::new();
                for (old, new, _) in batch {
                    reads.push(futures::future::try_join(
                        read(&reader, old),
                        read(source.reader, new),
                    ));
                }
                for ((item, _, last_good), (old, new)) in
                    batch.iter().zip(try_join_all(reads).await?)
                {
                    if old.zip(new).is_some_and(|(old, new)| {
                        (source.objects.is_restored)(&item.key.path, &old, &new)
                    }) {
                        restored.insert(hasher.name(item), *last_good);
                    }
                }
            }
        }
        Ok(restored)
    }
}
