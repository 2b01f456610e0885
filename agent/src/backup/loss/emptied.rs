//! The rules for a source, or a part of it, that suddenly loses all or most of its content, as when
//! a volume is unmounted. These incidents end when the content returns. Performs no I/O.

use std::collections::BTreeMap;

use backup::source::loss_scope::ItemPlace;
use serde::{Deserialize, Serialize, Serializer};

use super::content_counts::{SourceCensus, SourcePart};
use super::incident::LossIncident;
use super::threshold::ONSET_MILLIS;
use super::transition::SourceTransition;

/// Losing fewer items than this is a normal change, unless none remain.
const LOST_MIN: u64 = 5;

/// The size of a part in one backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PartSize {
    pub(super) backup: u64,
    pub(super) size: u64,
    pub(super) at_ms: u64,
}

type PartSizes = BTreeMap<SourcePart, Vec<PartSize>>;

/// The recent sizes of a source's parts, and the parts that were emptied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EmptiedParts {
    pub(super) incidents: Vec<LossIncident>,
    /// For each part, its latest size and the larger ones shortly before, oldest first.
    #[serde(serialize_with = "without_names")]
    pub(super) sizes: PartSizes,
    /// Whether the content of the last backup was unknown.
    is_stale: bool,
    /// The last backup's census.
    #[serde(skip)]
    pub(super) census: SourceCensus,
}

fn without_names<S: Serializer>(sizes: &PartSizes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(sizes.iter().filter(|(part, _)| !matches!(part, SourcePart::Top(_))))
}

/// Returns whether a size is at least 95% of an earlier one.
pub(super) const fn is_full(size: u64, earlier: u64) -> bool {
    size >= earlier - earlier / 20
}

/// Returns whether a drop in size is abnormal. Directories vary more than whole sources, so they
/// count only if nothing is left.
const fn is_loss(part: &SourcePart, before: u64, left: u64) -> bool {
    let lost = before.saturating_sub(left);
    match part {
        SourcePart::Top(_) => left == 0 && lost >= LOST_MIN,
        SourcePart::Bytes => lost > left,
        _ => lost > left && (left == 0 || lost >= LOST_MIN),
    }
}

impl EmptiedParts {
    /// Compares a backup with the preceding ones. `before_deletion` describes the backup before a
    /// mass deletion that this step continues. `routine` has an entry for each part of each item whose
    /// removal is routine, with the item's first backup.
    pub(super) fn record(
        &mut self,
        step: &SourceTransition<'_>,
        before_deletion: Option<PartSize>,
        routine: &[(SourcePart, u64)],
    ) {
        let now = SourceCensus::of(step);
        let before = std::mem::take(&mut self.census);
        for sizes in self.sizes.values_mut() {
            // Unchanged backups may have followed the last one that was recorded.
            if let Some(last) = sizes.last_mut().filter(|it| !self.is_stale && it.backup < step.to)
            {
                (last.backup, last.at_ms) = (step.from, step.at_ms);
            }
            // A replay may start before the last recorded backup.
            sizes.retain(|size| size.backup < step.to);
        }
        let last = self.sizes.get(&SourcePart::Whole).and_then(|sizes| sizes.last().copied());
        if step.state().is_none() {
            let had_content =
                |it: &LossIncident| it.part == Some(SourcePart::Whole) && it.total > 0;
            if let Some(last) =
                last.filter(|it| it.size > 0 || self.incidents.iter().any(had_content))
            {
                self.open(step, SourcePart::Dropped, last, 0, Vec::new());
            }
        } else if let (Some(old), Some(new)) = (&before.cluster, &now.cluster)
            && old != new
            && (!step.is_reinstalled || step.rules.server.is_some())
        {
            // Switching the kubeconfig context can point a source elsewhere. A different cluster is
            // not compared with the original.
            if !self.incidents.iter().any(|it| it.gone.contains(new)) {
                let last = last.unwrap_or(PartSize { backup: step.from, ..PartSize::default() });
                self.open(step, SourcePart::Cluster, last, 0, vec![old.clone()]);
            }
            self.sizes.clear();
        }
        // An unreachable source has not lost anything.
        self.is_stale = now.is_unknown;
        if !now.is_unknown {
            self.sizes.retain(|part, _| now.sizes.contains_key(part));
            self.discount(routine);
            self.compare(step, &before, &now, before_deletion);
            let is_past = |it: &&mut LossIncident| it.backups.last() < Some(&step.to);
            let past = self.incidents.iter_mut().filter(is_past);
            past.filter(|it| !persists(it, step, &now)).for_each(LossIncident::undo);
        }
        self.census = now;
        self.census.cluster = self.census.cluster.take().or(before.cluster);
    }

    /// Lowers the earlier sizes, as if the routine items had never existed. A source that had no other
    /// items, or no other keys, has still lost them all.
    fn discount(&mut self, routine: &[(SourcePart, u64)]) {
        let mut by_part: BTreeMap<&SourcePart, Vec<u64>> = BTreeMap::new();
        routine.iter().for_each(|(part, since)| by_part.entry(part).or_default().push(*since));
        for (part, first_backups) in by_part {
            for earlier in self.sizes.get_mut(part).into_iter().flatten() {
                let count = first_backups.iter().filter(|since| **since <= earlier.backup).count();
                if matches!(part, SourcePart::Top(_)) || earlier.size > count as u64 {
                    earlier.size = earlier.size.saturating_sub(count as u64);
                }
            }
        }
    }

    fn compare(
        &mut self,
        step: &SourceTransition<'_>,
        before: &SourceCensus,
        now: &SourceCensus,
        before_deletion: Option<PartSize>,
    ) {
        let mut lost: Vec<&SourcePart> = Vec::new();
        for (part, &left) in &now.sizes {
            let latest = PartSize { backup: step.to, size: left, at_ms: step.at_ms };
            if *part == SourcePart::Whole && left == 0 && !self.sizes.contains_key(part) {
                // A source that was read only partially may not be empty.
                if !step.is_complete() {
                    continue;
                }
                self.open(step, SourcePart::Whole, latest, 0, Vec::new());
            }
            let gone = match part {
                SourcePart::Whole => before.replaced_files(now, step),
                SourcePart::Bytes => before.emptied_files(step),
                _ => Vec::new(),
            };
            let sizes = self.sizes.entry(part.clone()).or_default();
            // Emptying takes time, and change-triggered backups see it in steps.
            let last = sizes.pop();
            sizes.retain(|size| step.at_ms.saturating_sub(size.at_ms) <= ONSET_MILLIS);
            sizes.extend(last);
            let most = sizes.iter().map(|it| it.size).max().unwrap_or(0);
            let is_lost = match part {
                SourcePart::Whole => !gone.is_empty() || is_loss(part, most, left),
                SourcePart::Bytes => !gone.is_empty() && is_loss(part, most, left),
                _ => is_loss(part, most, left),
            };
            let is_reclassified = *part == SourcePart::Keys && before.is_reclassified(step);
            let is_new = is_lost && !is_reclassified;
            let full = sizes.iter().rfind(|it| is_new && is_full(it.size, most));
            let full = full.copied();
            sizes.retain(|it| it.size > left && !is_lost && !is_reclassified);
            sizes.push(latest);
            // The whole source sorts before its parts, and a directory before its subdirectories.
            if let Some(full) = full.filter(|_| !lost.iter().any(|lost| lost.covers(part))) {
                lost.push(part);
                let earlier = before_deletion
                    .filter(|it| *part == SourcePart::Whole && it.backup < full.backup)
                    .map(|it| PartSize { size: it.size.max(full.size), ..it });
                self.open(step, part.clone(), earlier.unwrap_or(full), left, gone);
            }
        }
    }

    /// Adds an incident, which ends those that it covers.
    fn open(
        &mut self,
        step: &SourceTransition<'_>,
        part: SourcePart,
        full: PartSize,
        left: u64,
        gone: Vec<Vec<u8>>,
    ) {
        let names = gone.iter().filter(|_| part != SourcePart::Cluster);
        let names: Vec<String> = names.map(|path| SourcePart::Top(path.clone()).shown()).collect();
        let (source, had) = (step.source, full.size);
        tracing::warn!(source, part = part.shown(), ?names, had, left, "source lacks content");
        // A file that was truncated counts as gone, but it was not deleted.
        let is_blank = |it: &bundle::Item| it.kind == bundle::ItemKind::File && it.size == 0;
        let since_ms = match part {
            SourcePart::Dropped | SourcePart::Cluster => 0,
            _ if super::diff::of_source(step.current, source).iter().any(is_blank) => 0,
            _ if full.backup == step.from => step.earliest_ms(),
            _ => full.at_ms,
        };
        let mut new = LossIncident {
            since_ms,
            part: Some(part.clone()),
            backups: [full.backup].into(),
            total: full.size,
            left,
            gone,
            ..LossIncident::opened(step)
        };
        new.scope.has_overwrites = part == SourcePart::Bytes;
        if let SourcePart::Top(path) = &part {
            new.scope.add(&ItemPlace::in_top_folder(&[&path[..], b"/"].concat(), ""));
        }
        for open in self.incidents.iter_mut().filter(|open| !open.is_undone) {
            let is_same = open.part == new.part;
            if !is_same && !open.part.as_ref().is_some_and(|below| part.covers(below)) {
                continue;
            }
            // A replay has not reached that loss yet.
            if open.backups.last() >= Some(&step.to) {
                return;
            }
            // If the source was emptied in steps, keep the earlier backup.
            if (is_same || open.part == Some(SourcePart::Whole)) && open.total > new.total {
                (new.backups, new.total) = (open.backups.clone(), open.total);
                new.since_ms = new.since_ms.min(open.since_ms);
                if is_same {
                    (new.id, new.is_raised) = (open.id, open.is_raised);
                }
            }
            new.gone.extend(open.gone.iter().filter(|_| is_same).cloned());
            open.undo();
        }
        self.incidents.push(new);
    }
}

/// Returns whether a backup still lacks the content that an incident is about.
fn persists(incident: &LossIncident, step: &SourceTransition<'_>, now: &SourceCensus) -> bool {
    let LossIncident { part: Some(part), total, gone, .. } = incident else { return true };
    match (part, now.sizes.get(part)) {
        (SourcePart::Dropped, _) => step.state().is_none(),
        (SourcePart::Cluster, _) => now.cluster.as_ref().is_some_and(|now| !gone.contains(now)),
        (_, None) => false,
        (SourcePart::Whole, Some(left)) if *total == 0 => *left == 0,
        (SourcePart::Whole, _) if !gone.is_empty() && !gone.iter().any(|it| step.has(it)) => true,
        (_, Some(left)) => is_loss(part, *total, *left),
    }
}

#[cfg(test)]
#[path = "emptied_tests.rs"]
mod tests;
