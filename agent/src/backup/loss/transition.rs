//! One source's change from one backup to a later one, as the loss rules see it. An item is absent
//! from the time its deletion begins, because a restore skips it. Performs no I/O.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use backup::items::records::needs_full_restore;
use backup::source::SourceKind;
use backup::source::loss::{Comparison, FILE_RULES, GroupScope, LossRules};
use backup::source::loss_scope::ItemPlace;
use bundle::{Completeness, Item, ItemKey, ItemKind, Manifest, Piece};

use super::diff::{ItemDiff, SampleResult, of_source};
use super::evidence::LossRule;
use super::threshold::GroupId;
use crate::config::LossDetectionConfig;

/// The paths of the items whose deletion has begun.
pub(super) type TerminatingPaths = BTreeSet<Vec<u8>>;

/// A time that is off by less than this is reported as exact.
pub(super) const PROMPT_MILLIS: u64 = 120_000;

/// Identifies names and contents by keyed hashes, so that the ledger reveals neither.
#[derive(Clone, Copy)]
pub(super) struct ItemHasher(pub(super) [u8; 32]);

impl ItemHasher {
    pub(super) fn hash<'b>(&self, parts: impl IntoIterator<Item = &'b [u8]>) -> u64 {
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        parts.into_iter().for_each(|part| _ = hasher.update(part));
        let digest = hasher.finalize();
        u64::from_le_bytes(std::array::from_fn(|index| digest.as_bytes()[index]))
    }

    pub(super) fn name(&self, item: &Item) -> u64 {
        self.hash([&item.key.path[..]])
    }

    pub(super) fn content(&self, item: &Item) -> u64 {
        if let Some(value) = item.record_value() {
            return self.hash([value]);
        }
        let blobs = item.content.iter().filter_map(|piece| match piece {
            Piece::Blob { id, .. } => Some(&id.as_bytes()[..]),
            Piece::Hole { .. } => None,
        });
        // A record has no content: its attributes identify its value.
        let attributes = item.xattrs.iter().filter(|_| item.content.is_empty());
        self.hash(blobs.chain(attributes.map(|it| &it.value[..])).chain([&item.link_target[..]]))
    }
}

impl std::ops::Deref for BackupTransition<'_> {
    type Target = ItemHasher;

    fn deref(&self) -> &Self::Target {
        &self.hasher
    }
}

/// The change of all sources from one backup to a later one.
pub(super) struct BackupTransition<'a> {
    pub(super) config: &'a LossDetectionConfig,
    pub(super) hasher: ItemHasher,
    /// Sequence number of the earlier backup.
    pub(super) from: u64,
    /// Sequence number of the later backup.
    pub(super) to: u64,
    /// Commit time of the later backup, by the coordinators' clock.
    pub(super) at_ms: u64,
    /// The earliest time at which a backup can have had the added items. It is before `at_ms` if
    /// the backups in between are not compared.
    pub(super) appeared_ms: u64,
    /// Commit time of the last backup that this process checked as it was made, or 0.
    pub(super) checked_ms: u64,
    /// `None` if the later backup only starts a series of comparisons.
    pub(super) diff: Option<&'a ItemDiff>,
    pub(super) samples: &'a [SampleResult],
    /// The lost items that were running workloads, or that one requires.
    pub(super) suspects: &'a BTreeMap<ItemKey, LossRule>,
    pub(super) current: &'a Manifest,
    /// The sources that are backed up on every change.
    pub(super) watched: &'a [&'a str],
    /// Whether the agent was installed in a pod after the earlier backup. A different cluster is then
    /// a rebuilt one, which should have the same content.
    pub(super) is_reinstalled: bool,
}

impl BackupTransition<'_> {
    /// Returns the earliest commit time that the first backup with one of the changes can have, or 0
    /// if that is unknown.
    pub(super) fn earliest_ms(&self) -> u64 {
        if self.appeared_ms == 0 { 0 } else { self.at_ms.min(self.appeared_ms + 1) }
    }
}

/// One source's share of a [`BackupTransition`].
pub(super) struct SourceTransition<'a> {
    backups: &'a BackupTransition<'a>,
    pub(super) source: &'a str,
    pub(super) kind: Option<&'static SourceKind>,
    pub(super) rules: &'static LossRules,
    pub(super) terminating: TerminatingPaths,
    /// The items of the later backup that are not being deleted, sorted.
    pub(super) live: Vec<&'a Item>,
    /// Computed at most once, because it takes time in proportion to the whole source.
    pub(super) intact: OnceCell<Vec<IntactItems>>,
}

/// Some groups, and the first backup and the size of items that are in all of them.
pub(super) type IntactItems = (Vec<GroupId>, Vec<(u64, u64)>);

impl<'a> std::ops::Deref for SourceTransition<'a> {
    type Target = BackupTransition<'a>;

    fn deref(&self) -> &Self::Target {
        self.backups
    }
}

/// Returns whether an item counts as content. Directories remain when all else is gone, and empty
/// files are as good as lost. An entry that needs a full restore counts toward no threshold.
pub(super) fn is_content(item: &Item) -> bool {
    item.kind != ItemKind::Directory
        && (item.kind != ItemKind::File || item.size > 0)
        && !needs_full_restore(item)
}

impl<'a> SourceTransition<'a> {
    pub(super) fn new(
        backups: &'a BackupTransition<'a>,
        source: &'a str,
        kind: Option<&'static SourceKind>,
    ) -> Self {
        let (rules, items) =
            (kind.map_or(&FILE_RULES, |kind| &kind.loss), of_source(backups.current, source));
        let ending = items
            .iter()
            .filter(|it| (rules.is_terminating)(it) && (rules.comparison)(it).is_some());
        let terminating = ending.map(|item| item.key.path.clone()).collect();
        let (live, intact) = Default::default();
        let mut step = Self { backups, source, kind, rules, terminating, live, intact };
        step.live = items.iter().filter(|item| step.is_live(item, &step.terminating)).collect();
        step
    }

    fn is_live(&self, item: &Item, terminating: &TerminatingPaths) -> bool {
        let path = &item.key.path;
        terminating.is_empty()
            || !terminating.contains(path)
                && !(self.rules.containers)(path).iter().any(|it| terminating.contains(it))
    }

    /// Returns the old and new version of each item that differs, and the index of the old one in
    /// [`ItemDiff::old`]. `before` is from the earlier backup.
    pub(super) fn changes(&self, before: &TerminatingPaths) -> Vec<ItemChange<'a>> {
        let Some(diff) = self.backups.diff else { return Vec::new() };
        let is_unchanged = |item: &&Item| {
            diff.old.binary_search_by(|old| old.key.cmp(&item.key)).is_err()
                && diff.added.binary_search(&item.key).is_err()
        };
        let unchanged = of_source(self.backups.current, self.source).iter();
        let unchanged: Vec<&Item> = match *before == self.terminating {
            true => Vec::new(),
            false => unchanged.filter(is_unchanged).collect(),
        };
        // The earlier backup may be from a release that did not mark terminating items.
        let mut before = before.clone();
        let paths = unchanged.iter().map(|item| &item.key.path);
        before.extend(paths.filter(|path| self.terminating.contains(*path)).cloned());
        let change = |index, old: Option<&'a Item>, path: &[u8]| ItemChange {
            index,
            old: old.filter(|old| self.tracks(old) && self.is_live(old, &before)),
            new: self.find(path).filter(|new| self.tracks(new)),
            removed: old.filter(|old| self.is_live(old, &before) && self.find(path).is_none()),
        };
        let old = diff.old.iter().enumerate().filter(|(_, old)| old.key.source == self.source);
        let old = old.map(|(index, old)| change(Some(index), Some(old), &old.key.path));
        let added = diff.added.iter().filter(|key| key.source == self.source);
        let added = added.map(|key| change(None, None, &key.path));
        let contained = unchanged.into_iter().map(|item| change(None, Some(item), &item.key.path));
        old.chain(added)
            .chain(
                contained.filter(|it| it.old.is_some() != it.new.is_some() || it.removed.is_some()),
            )
            .collect()
    }

    /// Returns the source's status in the later backup, or `None` if it is not in that backup.
    pub(super) fn state(&self) -> Option<&Completeness> {
        self.current
            .source_statuses
            .iter()
            .find(|status| status.source == self.source)
            .map(|it| &it.state)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.state() == Some(&Completeness::Complete)
    }

    /// Returns the live items whose path starts with `prefix`.
    pub(super) fn starting_with(&self, prefix: &[u8]) -> &[&'a Item] {
        let rest = &self.live[self.live.partition_point(|it| it.key.path[..] < *prefix)..];
        &rest[..rest.partition_point(|it| it.key.path.starts_with(prefix))]
    }

    pub(super) fn find(&self, path: &[u8]) -> Option<&'a Item> {
        self.starting_with(path).first().copied().filter(|item| item.key.path == path)
    }

    pub(super) fn has(&self, path: &[u8]) -> bool {
        self.find(path).is_some_and(is_content)
    }

    /// Returns whether the changes may be much older than the backup, because nothing watched the source.
    pub(super) fn is_late(&self) -> bool {
        let is_watched = self.checked_ms > 0 && self.watched.contains(&self.source);
        !is_watched && self.at_ms.saturating_sub(self.checked_ms) > PROMPT_MILLIS
    }

    pub(super) fn groups(&self, item: &Item) -> Vec<GroupId> {
        let groups = (self.rules.groups)(&item.key.path).into_iter();
        let groups = groups.map(|(name, scope)| (scope, self.hash([&name[..]])));
        groups.chain([(GroupScope::Source, 0)]).collect()
    }

    /// Splits the live items into runs that have the same groups.
    pub(super) fn runs(&self) -> impl Iterator<Item = (Vec<GroupId>, &[&'a Item])> {
        let parent = |item: &'a Item| {
            let path = &item.key.path;
            &path[..path.iter().rposition(|byte| *byte == b'/').unwrap_or(0)]
        };
        let siblings = self.live.chunk_by(move |a, b| parent(a) == parent(b));
        let runs = siblings.flat_map(|all| {
            let is_uniform =
                all.len() > 1 && self.groups(all[0]) == self.groups(all[all.len() - 1]);
            all.chunks(if is_uniform { all.len() } else { 1 })
        });
        runs.map(|run| (self.groups(run[0]), run))
    }

    pub(super) fn place(&self, item: &Item) -> ItemPlace {
        (self.rules.place)(&item.key.path)
    }

    /// Returns whether the item is in a namespace that the configuration marks as temporary.
    pub(super) fn is_temporary(&self, item: &Item) -> bool {
        !self.config.temporary_namespaces.is_empty()
            && self.place(item).namespace().is_some_and(|name| self.config.is_temporary(name))
    }

    pub(super) fn counts(&self, item: &Item) -> bool {
        (self.rules.comparison)(item).is_some()
    }

    /// Returns whether an item counts toward a mass loss, or is a loss by itself.
    pub(super) fn tracks(&self, item: &Item) -> bool {
        self.counts(item) || (self.rules.is_irreplaceable)(item)
    }

    /// Returns the ID of the server that the later backup has read.
    pub(super) fn server_id(&self) -> Option<Vec<u8>> {
        (self.rules.server?.id)(self.find(b"")?).map(String::into_bytes)
    }

    /// Returns whether the later backup is the first to list the entries that need a full restore.
    pub(super) fn starts_listing(&self) -> bool {
        let mut listed = self.live.iter().filter(|it| needs_full_restore(it));
        listed.all(|it| self.diff.is_none_or(|diff| diff.added.binary_search(&it.key).is_ok()))
    }

    pub(super) fn is_file(&self, item: &Item) -> bool {
        matches!((self.rules.comparison)(item), Some(Comparison::Head))
    }

    /// Returns the live items that count toward a mass loss.
    pub(super) fn items(&self) -> impl Iterator<Item = &'a Item> {
        self.live.iter().copied().filter(|item| self.counts(item))
    }

    pub(super) fn is_recent(&self, at_ms: u64) -> bool {
        self.at_ms.saturating_sub(at_ms) <= self.config.window_millis()
    }
}

/// An item that was created, changed or deleted.
pub(super) struct ItemChange<'a> {
    pub(super) index: Option<usize>,
    pub(super) old: Option<&'a Item>,
    pub(super) new: Option<&'a Item>,
    /// The item if it is gone, even if it does not count toward a mass loss.
    pub(super) removed: Option<&'a Item>,
}
