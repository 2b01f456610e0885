//! Which changes belong together: those of one application or folder at one moment, and the same ones in other
//! clusters. Pure.

use std::collections::{BTreeMap, HashMap};

use proto_types::{LogTime, Sequence};

use super::{Change, Home, Pair, Told};

/// A change that follows another within so long is of the same moment,
const PAUSE_MILLIS_MAX: u64 = 60_000;
/// which lasts no longer than this.
const BURST_MILLIS_MAX: u64 = 5 * 60_000;
/// A rollout reaches the next cluster within so long.
const ROLLOUT_PAUSE_MILLIS_MAX: u64 = 60 * 60_000;

/// One change in one cluster.
#[derive(Debug, Clone)]
pub struct Event<'e> {
    /// The cluster's name.
    pub cluster: &'e str,
    /// The last point without it, and the first with it.
    pub points: [Sequence; 2],
    /// When the first with it was committed.
    pub at: LogTime,
    /// Where points between the two are gone: when the last without it was.
    pub after: Option<LogTime>,
    /// What kind of change it is.
    pub change: Change,
    /// The item.
    pub pair: &'e Pair,
    /// What it reads as.
    pub told: &'e Told,
}

/// Changes of one moment with one home in one cluster, newest first; never none.
pub type Burst<'e> = Vec<Event<'e>>;

type Place<'e> = (&'e str, &'e Home);

impl<'e> Event<'e> {
    fn place(&self) -> Place<'e> {
        (&self.pair.item.key.source, &self.told.home)
    }
}

/// Groups, newest first. Each has bursts of different clusters that read the same, newest first.
#[must_use]
pub fn groups(mut events: Vec<Event<'_>>) -> Vec<Vec<Burst<'_>>> {
    events.sort_by(|one, other| {
        let order = (other.at, other.points[1]).cmp(&(one.at, one.points[1]));
        order.then_with(|| {
            (one.cluster, &one.pair.item.key).cmp(&(other.cluster, &other.pair.item.key))
        })
    });
    let mut bursts: Vec<Burst<'_>> = Vec::new();
    let mut open: BTreeMap<(&str, Place<'_>), usize> = BTreeMap::new();
    for event in events {
        let is_near = |burst: &Burst<'_>| {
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
    let mut groups: Vec<Vec<Burst<'_>>> = Vec::new();
    let mut alike: HashMap<_, Vec<usize>> = HashMap::new();
    for burst in bursts {
        // In which points each change came does not count; the order of those of one item does.
        let mut reads: Vec<_> =
            burst.iter().map(|of| (&of.pair.item.key.path, of.change, of.told.mark)).collect();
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

    use super::super::tests::item;
    use super::*;

    /// Of changes as cluster, second, application, path and a number for their lines.
    fn grouped(changes: &[(&str, u64, &str, &str, u8)]) -> Vec<String> {
        let parts = changes.iter().map(|(_, _, app, path, mark)| {
            let item = item("prod", path, ItemKind::File, 1);
            let home = Home { within: None, app: Some((*app).to_owned()) };
            let told = Told { home, mark: [*mark; 32], ..Told::default() };
            (Pair { item, before: None, change: Change::Changed }, told)
        });
        let parts: Vec<(Pair, Told)> = parts.collect();
        let events =
            changes.iter().zip(&parts).map(|((cluster, second, ..), (pair, told))| Event {
                cluster,
                points: [second - 1, *second].map(Sequence::new),
                at: LogTime::from_millis(second * 1000),
                after: None,
                change: pair.change,
                pair,
                told,
            });
        let burst = |burst: &Burst<'_>| {
            let paths = burst.iter().map(|of| String::from_utf8_lossy(&of.pair.item.key.path));
            format!("{}:{}", burst[0].cluster, paths.collect::<String>())
        };
        let group = |group: &Vec<Burst<'_>>| group.iter().map(burst).collect::<Vec<_>>().join(" ");
        groups(events.collect()).iter().map(group).collect()
    }

    #[test]
    fn changes_of_one_application_at_one_moment_are_one_group() {
        let changes = [
            ("quay", 10, "web", "a", 1),
            ("quay", 500, "web", "b", 1),
            ("quay", 510, "till", "c", 1),
            ("quay", 530, "web", "d", 1),
        ];
        assert_eq!(grouped(&changes), ["quay:db", "quay:c", "quay:a"]);
        // What never comes to rest does not swallow the day.
        let restless: Vec<_> = (1..=8).map(|minute| ("quay", minute * 60, "web", "a", 1)).collect();
        assert_eq!(grouped(&restless), ["quay:aaaaaa", "quay:aa"]);
    }

    #[test]
    fn the_same_change_in_several_clusters_is_one_group() {
        let changes = [
            // A day before; in two points; in one; other lines; once more in the same cluster.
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
