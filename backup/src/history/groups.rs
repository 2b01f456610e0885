//! Groups related changes: those made to one application or folder at about the same time, and
//! identical changes in other clusters. Performs no I/O.

use std::collections::{BTreeMap, HashMap};

use proto_types::{LogTime, Sequence};

use super::{ItemChangeKind, ItemPair};
use crate::diff::{ItemGrouping, RenderedChange};
use crate::items::secret_objects::helm_revision;

/// Maximum gap between consecutive changes in one burst.
const PAUSE_MILLIS_MAX: u64 = 60_000;
/// Maximum duration of a burst.
const BURST_MILLIS_MAX: u64 = 5 * 60_000;
/// Maximum gap between clusters in one rollout.
const ROLLOUT_PAUSE_MILLIS_MAX: u64 = 60 * 60_000;

/// One change in one cluster.
#[derive(Debug, Clone)]
pub struct ChangeEvent<'e> {
    pub cluster: &'e str,
    /// The last backup without the change and the first with it.
    pub backups: [Sequence; 2],
    /// Commit time of the first backup with the change.
    pub at: LogTime,
    /// Commit time of the last backup without the change, if backups between the two were pruned.
    pub after: Option<LogTime>,
    pub change: ItemChangeKind,
    /// The changed item.
    pub pair: &'e ItemPair,
    /// The rendered change.
    pub rendered: &'e RenderedChange,
}

/// Changes to one application or folder in one cluster at about the same time, newest first. Never
/// empty.
pub type ChangeBurst<'e> = Vec<ChangeEvent<'e>>;

type ChangeLocation<'e> = (&'e str, &'e ItemGrouping);

impl<'e> ChangeEvent<'e> {
    fn place(&self) -> ChangeLocation<'e> {
        (&self.pair.item.key.source, &self.rendered.home)
    }
}

/// Returns the Helm release and the revision that an event adds.
pub fn added_revision<'e>(event: &ChangeEvent<'e>) -> Option<(&'e str, u64)> {
    helm_revision(&event.pair.item.key.path).filter(|_| event.change == ItemChangeKind::Added)
}

/// Groups events, newest first. Each group has the identical bursts of different clusters, newest
/// first.
pub fn groups(mut events: Vec<ChangeEvent<'_>>) -> Vec<Vec<ChangeBurst<'_>>> {
    events.sort_by(|one, other| {
        let order = (other.at, other.backups[1]).cmp(&(one.at, one.backups[1]));
        order.then_with(|| {
            (one.cluster, &one.pair.item.key).cmp(&(other.cluster, &other.pair.item.key))
        })
    });
    let mut bursts: Vec<ChangeBurst<'_>> = Vec::new();
    let mut open: BTreeMap<(&str, ChangeLocation<'_>), usize> = BTreeMap::new();
    for event in events {
        let is_near = |burst: &ChangeBurst<'_>| {
            let (newest, oldest) = (&burst[0], &burst[burst.len() - 1]);
            oldest.at.millis_since(event.at) <= PAUSE_MILLIS_MAX
                && newest.at.millis_since(event.at) <= BURST_MILLIS_MAX
        };
        let key = (event.cluster, event.place());
        match open.get(&key).filter(|place| is_near(&bursts[**place])) {
            Some(place) => bursts[*place].push(event),
            None => {
                open.insert(key, bursts.len());
                bursts.push(vec![event]);
            }
        }
    }
    let mut groups: Vec<Vec<ChangeBurst<'_>>> = Vec::new();
    let mut alike: HashMap<_, Vec<usize>> = HashMap::new();
    for burst in bursts {
        // Ignore which backup has each change, but preserve the order of changes to one item.
        // The same upgrade has another revision number in each cluster.
        let is_record = |of: &ChangeEvent<'_>| helm_revision(&of.pair.item.key.path).is_some();
        let is_upgrade =
            burst.iter().any(|of| added_revision(of).is_some()) && !burst.iter().all(is_record);
        let mut reads: Vec<_> = burst
            .iter()
            .filter(|of| !is_upgrade || !is_record(of))
            .map(|of| {
                (&of.pair.item.key.path, of.change, of.rendered.mark, &of.rendered.attribution)
            })
            .collect();
        reads.sort_by_key(|(path, ..)| *path);
        let candidates = alike.entry((burst[0].place(), reads)).or_default();
        let is_near = |place: &usize| {
            let last = groups[*place].last().map(|last| last[0].at.millis_since(burst[0].at));
            last.is_some_and(|pause| pause <= ROLLOUT_PAUSE_MILLIS_MAX)
        };
        candidates.retain(is_near);
        let lacks =
            |place: &&usize| groups[**place].iter().all(|of| of[0].cluster != burst[0].cluster);
        match candidates.iter().rev().find(lacks) {
            Some(place) => groups[*place].push(burst),
            None => {
                candidates.push(groups.len());
                groups.push(vec![burst]);
            }
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use bundle::ItemKind;

    use super::*;
    use crate::testing::item;

    /// Groups changes given as cluster, second, application, path, and a number that represents the
    /// diff.
    fn grouped(changes: &[(&str, u64, &str, &str, u8)]) -> Vec<String> {
        let parts = changes.iter().map(|(_, _, app, path, mark)| {
            let item = item("prod", path, ItemKind::File, 1);
            let home = ItemGrouping { within: None, app: Some((*app).to_owned()) };
            let rendered = RenderedChange { home, mark: [*mark; 32], ..RenderedChange::default() };
            (ItemPair { item, before: None, change: ItemChangeKind::Changed }, rendered)
        });
        let parts: Vec<(ItemPair, RenderedChange)> = parts.collect();
        let events = changes.iter().zip(&parts).map(|((cluster, second, ..), (pair, rendered))| {
            ChangeEvent {
                cluster,
                backups: [second - 1, *second].map(Sequence::new),
                at: LogTime::from_millis(second * 1000),
                after: None,
                change: pair.change,
                pair,
                rendered,
            }
        });
        let burst = |burst: &ChangeBurst<'_>| {
            let paths = burst.iter().map(|of| String::from_utf8_lossy(&of.pair.item.key.path));
            format!("{}:{}", burst[0].cluster, paths.collect::<String>())
        };
        let group =
            |group: &Vec<ChangeBurst<'_>>| group.iter().map(burst).collect::<Vec<_>>().join(" ");
        groups(events.collect()).iter().map(group).collect()
    }

    #[test]
    fn changes_close_in_time_group_by_application() {
        let changes = [
            ("quay", 10, "web", "a", 1),
            ("quay", 500, "web", "b", 1),
            ("quay", 510, "till", "c", 1),
            ("quay", 530, "web", "d", 1),
        ];
        assert_eq!(grouped(&changes), ["quay:db", "quay:c", "quay:a"]);
        // Continuous changes are split instead of forming one endless burst.
        let restless: Vec<_> = (1..=8).map(|minute| ("quay", minute * 60, "web", "a", 1)).collect();
        assert_eq!(grouped(&restless), ["quay:aaaaaa", "quay:aa"]);
    }

    #[test]
    fn the_same_change_in_several_clusters_is_one_group() {
        let changes = [
            // In order: a day earlier, split over two backups, in one backup, a different diff, and
            // a repeat in the same cluster.
            ("mole", 1, "web", "a", 1),
            ("mole", 1, "web", "b", 1),
            ("quay", 90_000, "web", "a", 1),
            ("quay", 90_005, "web", "b", 1),
            ("dock", 91_000, "web", "a", 1),
            ("dock", 91_000, "web", "b", 1),
            ("pier", 91_500, "web", "a", 2),
            ("pier", 91_500, "web", "b", 1),
            ("dock", 92_000, "web", "a", 1),
            ("dock", 92_000, "web", "b", 1),
        ];
        assert_eq!(grouped(&changes), ["dock:ab", "pier:ab", "dock:ab quay:ba", "mole:ab"]);
    }
}
