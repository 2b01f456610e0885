//! Decides whether enough items of a group were deleted or overwritten to count as a mass loss, and
//! which backups precede that loss. Performs no I/O.

use backup::source::loss::{Damage, GroupScope};
use backup::source::loss_scope::ItemPlace;
use serde::{Deserialize, Serialize};

use super::evidence::LossRule;
use crate::config::LossDetectionConfig;

/// Percentage points added to the threshold for replaced values, broad groups and streams.
const MOST_MARGIN: u64 = 20;
/// Percentage points added to the threshold for folders.
const NEARLY_ALL_MARGIN: u64 = 50;
/// Losses within this time before a mass loss are treated as its beginning.
pub(super) const ONSET_MILLIS: u64 = 3_600_000;
/// Losing fewer bytes than this says nothing about the size of a source.
const LOST_BYTES_MIN: u64 = 4096;

/// A group's scope and the hash of its name.
pub(super) type GroupId = (GroupScope, u64);

/// An item that was deleted or overwritten.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LostItem {
    pub(super) name: u64,
    pub(super) content: u64,

    pub(super) groups: Vec<GroupId>,
    pub(super) damage: Damage,
    /// The first and the last backup that contain it.
    pub(super) since: u64,
    pub(super) last_good: u64,
    pub(super) at_ms: u64,
    /// No backup before this time shows the loss. 0 if that is unknown.
    #[serde(default)]
    pub(super) earliest_ms: u64,
    /// Whether a finding covers it or a user accepted it, so that it no longer counts.
    pub(super) is_settled: bool,
    /// The size of a file that was deleted, corrupted or truncated.
    #[serde(default)]
    pub(super) bytes: u64,
    /// The hash of a deleted item's series.
    #[serde(default)]
    pub(super) series: Option<u64>,
    /// While an incident waits for the item to be restored, whether that incident is an overwrite.
    #[serde(default)]
    pub(super) awaited_by: Option<bool>,
    /// The [key](super::incident::LossIncident::key) of that incident.
    #[serde(default)]
    pub(super) incident: u64,
    #[serde(default)]
    pub(super) place: ItemPlace,
    /// The first backup that has its last good version.
    #[serde(default)]
    pub(super) modified: u64,
    /// Whether it was short-lived, or in a temporary namespace.
    #[serde(default)]
    pub(super) is_routine: bool,
    /// The rule by which this item alone is a loss.
    #[serde(default)]
    pub(super) rule: Option<LossRule>,
    /// Whether it has been written again, with other bytes than before the loss.
    #[serde(default)]
    pub(super) is_rewritten: bool,
    /// Whether those bytes may be a restored object, and have yet to be compared.
    #[serde(default)]
    pub(super) needs_comparison: bool,
}

impl LostItem {
    pub(super) fn is_in(&self, backup: u64) -> bool {
        (self.since..=self.last_good).contains(&backup)
    }
}

/// Sums the weights of the items that a backup contains, from the first and last backup of each.
struct Lifetimes {
    /// Backups in ascending order, each with the total weight so far.
    first: Vec<(u64, u64)>,
    last: Vec<(u64, u64)>,
}

impl Lifetimes {
    fn new(items: impl Iterator<Item = (u64, u64, u64)>) -> Self {
        let items = items.map(|(first, last, weight)| ((first, weight), (last, weight)));
        let (mut first, mut last): (Vec<_>, Vec<_>) = items.unzip();
        let lists: [&mut Vec<(u64, u64)>; 2] = [&mut first, &mut last];
        for list in lists {
            list.sort_unstable();
            (1..list.len()).for_each(|at| list[at].1 += list[at - 1].1);
        }
        Self { first, last }
    }

    fn count(&self, backup: u64) -> u64 {
        let before = |list: &[(u64, u64)], end: u64| {
            list[..list.partition_point(|it| it.0 < end)].last().map_or(0, |it| it.1)
        };
        before(&self.first, backup + 1).saturating_sub(before(&self.last, backup))
    }
}

fn reaches(lost: u64, total: u64, percent: u64) -> bool {
    u128::from(lost) * 100 >= u128::from(total) * u128::from(percent.min(100))
}

/// Returns whether `lost` reaches the higher threshold, which applies to weaker evidence.
pub(super) fn reaches_high_threshold(lost: u64, total: u64, config: &LossDetectionConfig) -> bool {
    reaches(lost, total, config.threshold_percent + MOST_MARGIN)
}

/// Returns whether these losses could reach a threshold in a group of any size.
pub(super) fn is_reachable(lost: &[&LostItem], config: &LossDetectionConfig) -> bool {
    lost.len() as u64 >= config.min_items.div_ceil(2)
        || lost.iter().any(|it| it.damage == Damage::Corrupted)
}

/// Returns a number of intact items beside which `lost` items reach no share of a source.
pub(super) fn diluting_count(lost: u64, config: &LossDetectionConfig) -> u64 {
    (lost * 100 / config.threshold_percent.max(1)).max(10)
}

/// Returns the backups to hold if a group has a mass loss, or an empty list. `intact` has the first
/// backup and the size of each remaining item.
///
/// Every backup that was followed by a loss is a possible baseline, and only its own items count.
/// New items therefore cannot hide a loss. The newest baseline that reaches the threshold is held,
/// and also an older one if the loss began before that. A group that `has_open_loss` has reached its
/// share already.
pub(super) fn backups_to_hold(
    scope: GroupScope,
    has_open_loss: bool,
    intact: &[(u64, u64)],
    lost: &[&LostItem],
    config: &LossDetectionConfig,
) -> Vec<u64> {
    let lifetimes = |weight: fn(&LostItem) -> u64| {
        Lifetimes::new(lost.iter().map(|it| (it.since, it.last_good, weight(it))))
    };
    let all = lifetimes(|_| 1);
    let destroyed = lifetimes(|it| u64::from(it.damage != Damage::Replaced));
    let corrupted = lifetimes(|it| u64::from(it.damage == Damage::Corrupted));
    let (files, bytes) = (lifetimes(|it| u64::from(it.bytes > 0)), lifetimes(|it| it.bytes));
    let intact_bytes = Lifetimes::new(intact.iter().map(|(since, size)| (*since, u64::MAX, *size)));
    let intact = Lifetimes::new(intact.iter().map(|(since, _)| (*since, u64::MAX, 1)));
    // A few large files can be most of a source, but one or two of them also shrink in normal use.
    let has_lost_bytes = |backup: u64| {
        let lost = bytes.count(backup);
        files.count(backup) >= config.min_items.div_ceil(2)
            && lost >= LOST_BYTES_MIN
            && reaches_high_threshold(lost, lost + intact_bytes.count(backup), config)
    };
    let is_mass_loss = |backup: u64| {
        let total = intact.count(backup) + all.count(backup);
        let exceeds = |items: &Lifetimes, margin: u64| {
            let count = items.count(backup);
            count >= config.min_items && reaches(count, total, config.threshold_percent + margin)
        };
        // Corruption is unambiguous, so it also counts in a source that is smaller than the minimum.
        let is_mostly_corrupted = || {
            let count = corrupted.count(backup);
            count * 2 > total && reaches_high_threshold(count, total, config)
        };
        match scope {
            _ if has_open_loss && destroyed.count(backup) >= config.min_items => true,
            GroupScope::Source => {
                exceeds(&destroyed, 0)
                    || exceeds(&all, MOST_MARGIN)
                    || has_lost_bytes(backup)
                    || total < 10 && is_mostly_corrupted()
            }
            GroupScope::Broad | GroupScope::Kind => exceeds(&all, MOST_MARGIN),
            GroupScope::Folder => exceeds(&destroyed, NEARLY_ALL_MARGIN),
        }
    };
    let Some(newest) =
        lost.iter().filter(|it| is_mass_loss(it.last_good)).max_by_key(|it| it.last_good)
    else {
        return Vec::new();
    };
    let count = all.count(newest.last_good);
    let is_earlier_start = |it: &&&LostItem| {
        let more = all.count(it.last_good).saturating_sub(count);
        let is_onset = newest.at_ms.saturating_sub(it.at_ms) <= ONSET_MILLIS;
        // A few new values are routine, and do not make a later deletion begin earlier.
        let is_routine = it.damage == Damage::Replaced
            && newest.damage == Damage::Deleted
            && more < config.min_items.div_ceil(2);
        it.last_good < newest.last_good
            && !is_routine
            && (more * 10 > count.max(10) || more > 0 && is_onset)
    };
    let earlier = lost.iter().filter(is_earlier_start).map(|it| it.last_good);
    let fullest = earlier.max_by_key(|backup| (all.count(*backup), *backup));
    fullest.into_iter().chain([newest.last_good]).collect()
}
