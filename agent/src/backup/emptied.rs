//! Detects sources that suddenly lose all or most of their content, as when a volume is unmounted
//! or a cluster is wiped.
//!
//! The backup is still made. A finding names the last backup that had the content, and that backup
//! is held until the content returns or a user clears the finding.

pub(super) mod census;
mod losses;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bundle::Manifest;
use point::source::SourceConfig;
use point::source_finding_kinds;
use proto::env::Env;
use proto::{ApiError, v1};
use proto_types::{BundleId, FindingKind, Sequence, count};
use serde::{Deserialize, Serialize};

use super::findings_client::{FINDINGS_POLL_MILLIS, FindingsClient, HELD_MAX, HOLD_LEFT_MILLIS};
use super::previous::{BackupHead, PreviousBackup};
use census::{SourceCensus, SourceKinds, SourcePart};
use losses::ItemCountSample;

const FILE: &str = "emptied.json";
const VERSION: u32 = 1;
/// Maximum number of backups named in a finding's message.
const POINTS_MAX: usize = 8;

/// A detected loss of content in a source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ContentLoss {
    source: String,
    part: SourcePart,
    /// Sequence number of the last backup that had the content.
    point: u64,
    held: u64,
    left: u64,
    /// Whether the finding has been reported to the coordinators.
    told: bool,
    /// When the hold on the backup expires.
    until_ms: u64,
    /// The lost paths, if the source was small and none of its content remains.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    gone: Vec<Vec<u8>>,
}

impl ContentLoss {
    const fn kind(&self) -> &'static FindingKind {
        match self.part {
            SourcePart::Whole if self.held == 0 => &source_finding_kinds::EMPTY,
            SourcePart::Whole => &source_finding_kinds::EMPTIED,
            SourcePart::Keys => &source_finding_kinds::KEYS_GONE,
            SourcePart::Top(_) => &source_finding_kinds::PART_EMPTIED,
            SourcePart::Bytes => &source_finding_kinds::FILES_EMPTIED,
            SourcePart::Dropped => &source_finding_kinds::DROPPED,
            SourcePart::Cluster => &source_finding_kinds::OTHER_CLUSTER,
        }
    }

    /// Returns whether the loss persists in a backup that has `left` of this part.
    fn persists(&self, left: u64, census: &SourceCensus, manifest: &Manifest) -> bool {
        let is_back = |path: &Vec<u8>| census::has(manifest, &self.source, path);
        match self.part {
            SourcePart::Whole if self.held == 0 => left == 0,
            SourcePart::Whole if !self.gone.is_empty() && !self.gone.iter().any(is_back) => true,
            SourcePart::Whole | SourcePart::Keys => losses::is_loss(self.held, left, false),
            SourcePart::Top(_) => losses::is_loss(self.held, left, true),
            SourcePart::Bytes => losses::is_loss_of_bytes(self.held, left),
            SourcePart::Cluster => {
                let now = census.clusters.get(&self.source);
                now.is_some_and(|now| !self.gone.contains(now))
            }
            SourcePart::Dropped => false,
        }
    }

    /// Returns the kind and subject of the finding. Several losses can share one finding.
    fn key(&self) -> (String, String) {
        (self.kind().name.to_owned(), self.source.clone())
    }
}

/// State that is persisted across agent restarts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct EmptiedSourceState {
    version: u32,
    losses: Vec<ContentLoss>,
    /// Resolved findings that have not been cleared on the coordinators yet.
    over: BTreeSet<(String, String)>,
    /// Approximate item and key counts of each source in the newest backup. An agent that exits
    /// between a commit and saving this state leaves a backup that still has to be compared.
    newest: Vec<(String, SourcePart, u64)>,
    /// Cluster identity of each source that is a cluster.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    clusters: BTreeMap<String, Vec<u8>>,
    /// The key lineage of those identities. The same cluster has a different identity in another
    /// lineage.
    #[serde(default)]
    lineage: u32,
}

/// Checks each new backup for emptied sources.
#[derive(Debug, Default)]
pub(super) struct EmptiedSourceDetector {
    path: PathBuf,
    kinds: SourceKinds,
    seen: BTreeMap<(String, SourcePart), Vec<ItemCountSample>>,
    census: SourceCensus,
    /// The most recently checked manifest.
    manifest: Option<BundleId>,
    notes: EmptiedSourceState,
    written: EmptiedSourceState,
    asked_millis: Option<u64>,
    /// Whether the coordinators hold the backups named by open findings, which makes timed holds
    /// unnecessary.
    coordinators_hold: bool,
    /// For each source in a mass deletion, the backup and item count from before the deletion
    /// began.
    before_deletions: BTreeMap<String, (u64, u64)>,
}

impl EmptiedSourceDetector {
    /// Loads the persisted state. If it is unreadable, only the comparison with the previous backup
    /// is lost.
    pub(super) fn load(directory: &Path, sources: &[SourceConfig]) -> Self {
        let path = point::state_files::versioned_path(directory, FILE, VERSION);
        let read = std::fs::read(&path).ok();
        let notes =
            read.and_then(|bytes| serde_json::from_slice::<EmptiedSourceState>(&bytes).ok());
        let notes = notes.filter(|notes| notes.version == VERSION).unwrap_or_default();
        let notes = EmptiedSourceState { version: VERSION, ..notes };
        let mut seen = BTreeMap::new();
        // Older agents that did not count bytes also did not report sources that were always empty.
        let is_reported = |of: &str| {
            notes.newest.iter().any(|(s, part, _)| s == of && *part == SourcePart::Bytes)
        };
        for (source, part, items) in notes.newest.clone() {
            if items == 0 && part == SourcePart::Whole && !is_reported(&source) {
                continue;
            }
            seen.insert((source, part), vec![ItemCountSample { point: 0, at_millis: 0, items }]);
        }
        let kinds = sources.iter().filter_map(|source| Some((source.name.clone(), source.kind?)));
        Self {
            path,
            kinds: kinds.collect(),
            seen,
            written: notes.clone(),
            notes,
            ..Self::default()
        }
    }

    /// Returns whether no agent has recorded a backup in this state directory.
    pub(super) fn is_new(&self) -> bool {
        self.manifest.is_none() && self.notes.newest.is_empty()
    }

    /// Seeds a reinstalled agent with the second-newest backup, because its predecessor may not
    /// have reported the losses since then.
    pub(super) fn seed(&mut self, head: &BackupHead, manifest: &Manifest, now: u64) {
        if self.is_new() {
            self.observe(head.sequence, head.manifest, manifest, now);
        }
    }

    /// Returns whether a backup needs protection that the coordinators do not know about yet.
    pub(super) fn has_unreported_loss(&self) -> bool {
        self.notes.losses.iter().any(|loss| !loss.told && loss.held > 0)
    }

    /// Forgets the cluster identities if the key lineage has changed. An open finding stays until a
    /// user clears it.
    fn set_lineage(&mut self, lineage: u32) {
        if self.notes.lineage != lineage {
            self.notes.lineage = lineage;
            self.notes.clusters.clear();
        }
    }

    /// Checks the newest backup for losses. `before_deletions` comes from mass loss detection.
    pub(super) fn check(
        &mut self,
        newest: &PreviousBackup,
        lineage: Option<u32>,
        before_deletions: BTreeMap<String, (u64, u64)>,
        now: u64,
    ) {
        if let Some(lineage) = lineage {
            self.set_lineage(lineage);
        }
        self.before_deletions = before_deletions;
        self.observe(newest.head.sequence, newest.head.manifest, &newest.current, now);
    }

    /// Compares a backup with the preceding ones.
    pub(super) fn observe(&mut self, point: Sequence, id: BundleId, manifest: &Manifest, now: u64) {
        let point = point.get();
        if self.manifest == Some(id) {
            // Same manifest, so this is now the newest backup with that content.
            for held in self.seen.values_mut().filter_map(|seen| seen.last_mut()) {
                (held.point, held.at_millis) = (point, now);
            }
            return;
        }
        if self.manifest.is_none() {
            // The persisted counts describe the preceding backup.
            let noted = self.seen.values_mut().flatten();
            noted.for_each(|held| held.point = point.saturating_sub(1));
        }
        let census = SourceCensus::of(manifest, &self.kinds);
        self.check_cluster_identity(point, now, &census);
        let mut lost: Vec<&(String, SourcePart)> = Vec::new();
        for (key, items) in &census.counts {
            let (source, part) = key;
            // An unreachable source has not lost anything.
            if census.failed.contains(source) {
                continue;
            }
            if *part == SourcePart::Whole && *items == 0 && !self.seen.contains_key(key) {
                // The source was read only partially, so it may not be empty.
                if census.partial.contains(source) {
                    continue;
                }
                self.record_loss(
                    key,
                    ItemCountSample { point, at_millis: now, items: 0 },
                    0,
                    Vec::new(),
                );
            }
            let gone = match part {
                SourcePart::Whole => self.census.replaced(source, &census, manifest),
                SourcePart::Bytes => self.census.truncated_files(source, manifest),
                SourcePart::Keys
                | SourcePart::Top(_)
                | SourcePart::Dropped
                | SourcePart::Cluster => Vec::new(),
            };
            let seen = self.seen.entry(key.clone()).or_default();
            if *part == SourcePart::Keys && self.census.is_reclassified(source, manifest) {
                seen.clear();
            }
            let now = ItemCountSample { point, at_millis: now, items: *items };
            let full = losses::track_count(seen, now, |most| match part {
                SourcePart::Whole => !gone.is_empty() || losses::is_loss(most, *items, false),
                SourcePart::Keys => losses::is_loss(most, *items, false),
                SourcePart::Top(_) => losses::is_loss(most, *items, true),
                SourcePart::Bytes => !gone.is_empty() && losses::is_loss_of_bytes(most, *items),
                SourcePart::Dropped | SourcePart::Cluster => false,
            });
            // The whole source sorts first, and its loss covers its parts. The same goes for a
            // directory.
            let is_reported = || lost.iter().any(|(of, lost)| of == source && lost.covers(part));
            if let Some(full) = full.filter(|_| !is_reported()) {
                lost.push(key);
                self.record_loss(key, full, *items, gone);
            }
        }
        let is_in_config =
            |source: &str| census.counts.contains_key(&(source.to_owned(), SourcePart::Whole));
        let dropped = self.seen.iter().filter_map(|((source, part), seen)| {
            let last =
                *seen.last().filter(|_| *part == SourcePart::Whole && !is_in_config(source))?;
            let mut losses = self.notes.losses.iter();
            let was_emptied = losses.any(|l| l.source == *source && l.part == *part && l.held > 0);
            (last.items > 0 || was_emptied).then(|| (source.clone(), last))
        });
        for (source, last) in dropped.collect::<Vec<_>>() {
            self.record_loss(&(source, SourcePart::Dropped), last, 0, Vec::new());
        }
        self.seen
            .retain(|key, _| census.counts.contains_key(key) || census.failed.contains(&key.0));
        let left =
            |loss: &ContentLoss| census.counts.get(&(loss.source.clone(), loss.part.clone()));
        let is_active = |loss: &ContentLoss| {
            let is_failed = census.failed.contains(&loss.source);
            let is_dropped = loss.part == SourcePart::Dropped && !is_in_config(&loss.source);
            let is_elsewhere =
                loss.part == SourcePart::Cluster && loss.persists(0, &census, manifest);
            is_failed
                || is_dropped
                || is_elsewhere
                || left(loss).is_some_and(|left| loss.persists(*left, &census, manifest))
        };
        let over = self.notes.losses.extract_if(.., |loss| !is_active(loss));
        let over: Vec<(String, String)> = over.map(|loss| loss.key()).collect();
        self.resolve_findings(over);
        self.update_saved_counts();
        (self.census, self.manifest) = (census, Some(id));
    }

    /// Checks that each source is still the same cluster, because switching the kubeconfig context
    /// can point it elsewhere. A different cluster is not compared with the original.
    fn check_cluster_identity(&mut self, point: u64, now: u64, census: &SourceCensus) {
        let sources = census.counts.keys().filter(|(_, part)| *part == SourcePart::Whole);
        for (source, _) in sources.filter(|(source, _)| !census.failed.contains(source)) {
            let Some(cluster) = census.clusters.get(source) else { continue };
            let before = self.notes.clusters.insert(source.clone(), cluster.clone());
            let Some(before) = before.filter(|before| before != cluster) else { continue };
            let whole = (source.clone(), SourcePart::Whole);
            let last = self.seen.get(&whole).and_then(|seen| seen.last().copied());
            let is_back = |loss: &ContentLoss| {
                loss.source == *source
                    && loss.part == SourcePart::Cluster
                    && loss.gone.contains(cluster)
            };
            if !self.notes.losses.iter().any(is_back) {
                let before_it =
                    ItemCountSample { point: point.saturating_sub(1), at_millis: now, items: 1 };
                let left = census.counts.get(&whole).copied().unwrap_or(0);
                let part = (source.clone(), SourcePart::Cluster);
                self.record_loss(&part, last.unwrap_or(before_it), left, vec![before]);
            }
            self.seen.retain(|(of, _), _| of != source);
        }
    }

    /// Updates the persisted counts, skipping small changes to avoid a write.
    fn update_saved_counts(&mut self) {
        let kept = self.seen.iter().filter(|((_, part), _)| !matches!(part, SourcePart::Top(_)));
        let newest = kept.filter_map(|((source, part), seen)| {
            seen.last().map(|held| (source.clone(), part.clone(), held.items))
        });
        let newest: Vec<(String, SourcePart, u64)> = newest.collect();
        let noted = &self.notes.newest;
        let is_close = noted.len() == newest.len()
            && noted.iter().zip(&newest).all(|(old, new)| {
                (&old.0, &old.1) == (&new.0, &new.1) && losses::is_close(old.2, new.2)
            });
        if !is_close {
            self.notes.newest = newest;
        }
    }

    fn record_loss(
        &mut self,
        (source, part): &(String, SourcePart),
        full: ItemCountSample,
        left: u64,
        mut gone: Vec<Vec<u8>>,
    ) {
        let before = self.notes.losses.extract_if(.., |loss| {
            loss.source == *source && (loss.part == *part || part.covers(&loss.part))
        });
        // If the source was emptied in steps and the first finding was not cleared, keep the
        // earlier backup.
        let before: Vec<ContentLoss> = before.collect();
        let is_of_all = |loss: &&ContentLoss| loss.part == *part || loss.part == SourcePart::Whole;
        let before_full = before.iter().filter(is_of_all).find(|loss| loss.held > full.items);
        let (point, held, until_ms) = before_full
            .map_or((full.point, full.items, 0), |loss| (loss.point, loss.held, loss.until_ms));
        let earlier = self.before_deletions.get(source).filter(|_| *part == SourcePart::Whole);
        let (point, held, until_ms) = match earlier {
            Some(&(earlier, items)) if held > 0 && earlier < point => (earlier, items.max(held), 0),
            _ => (point, held, until_ms),
        };
        let ended = before.iter().filter(|loss| loss.part != *part).map(ContentLoss::key).collect();
        let names =
            gone.iter().map(|path| SourcePart::Top(path.clone()).shown()).collect::<Vec<_>>();
        match held {
            _ if *part == SourcePart::Cluster => {
                tracing::warn!(source, point, "source now points to a different cluster");
            }
            0 => tracing::warn!(source, point, "source has nothing to back up"),
            _ if gone.is_empty() => {
                tracing::warn!(
                    source,
                    part = part.shown(),
                    held,
                    left,
                    point,
                    "source lost most of its content"
                );
            }
            _ => tracing::warn!(
                source,
                ?names,
                held,
                left,
                point,
                "parts of the source were deleted or emptied"
            ),
        }
        gone.extend(before.into_iter().filter(|l| l.part == *part).flat_map(|loss| loss.gone));
        let (source, part) = (source.clone(), part.clone());
        let loss = ContentLoss { source, part, point, held, left, told: false, until_ms, gone };
        self.notes.over.remove(&loss.key());
        self.notes.losses.push(loss);
        self.resolve_findings(ended);
    }

    /// Marks findings as resolved. A finding that other losses still share is reported again
    /// instead.
    fn resolve_findings(&mut self, keys: Vec<(String, String)>) {
        for key in keys {
            let mut others = self.notes.losses.iter_mut().filter(|loss| loss.key() == key);
            match others.next() {
                Some(other) => other.told = false,
                None => {
                    self.notes.over.insert(key);
                }
            }
        }
    }

    /// Returns the findings that have not been reported yet.
    fn unreported_findings(&self) -> Vec<v1::Finding> {
        let losses = &self.notes.losses;
        let keys: BTreeSet<_> = losses.iter().filter(|l| !l.told).map(ContentLoss::key).collect();
        let of = |key: &(String, String)| -> Vec<&ContentLoss> {
            losses.iter().filter(|loss| loss.key() == *key).collect()
        };
        keys.iter().filter_map(|key| finding(&of(key))).collect()
    }

    /// Forgets the losses whose findings a user has cleared, which accepts the source's current
    /// content.
    fn forget_cleared(&mut self, standing: &[v1::Finding]) {
        let is_active = |loss: &ContentLoss| {
            let (kind, subject) = loss.key();
            standing.iter().any(|finding| finding.kind == kind && finding.subject == subject)
        };
        self.notes.losses.retain(|loss| !loss.told || is_active(loss));
        // A finding raised before the coordinators were upgraded does not hold any backups yet.
        for finding in
            standing.iter().filter(|it| self.coordinators_hold && it.held_points.is_empty())
        {
            let key = (finding.kind.clone(), finding.subject.clone());
            let losses = self.notes.losses.iter_mut();
            losses
                .filter(|loss| loss.held > 0 && loss.key() == key)
                .for_each(|loss| loss.told = false);
        }
    }

    /// Reports new and resolved losses, and places holds on the last backups with the content.
    /// Failures are retried with the next backup.
    pub(super) async fn report(&mut self, findings: &FindingsClient, env: &Env) {
        self.save(env).await;
        if let Err(error) = self.try_report(findings, env).await {
            tracing::warn!(%error, "cannot report an emptied source");
        }
        self.save(env).await;
    }

    async fn save(&mut self, env: &Env) {
        if self.notes == self.written {
            return;
        }
        let (path, notes) = (self.path.clone(), self.notes.clone());
        let bytes = serde_json::to_vec(&notes).unwrap_or_default();
        let writing = move || point::files::replace(&path, &bytes);
        match env.blocking("save source item counts", writing).await {
            Ok(Ok(())) => self.written = notes,
            Ok(Err(error)) => tracing::warn!(%error, "cannot save source item counts"),
            Err(error) => tracing::warn!(%error, "cannot save source item counts"),
        }
    }

    async fn try_report(&mut self, findings: &FindingsClient, env: &Env) -> Result<(), ApiError> {
        let (elapsed, now) = (env.clock.elapsed_millis(), env.clock.now().as_millis());
        let is_reported = self.notes.losses.iter().any(|loss| loss.told);
        let is_long_ago = |asked: u64| elapsed.saturating_sub(asked) >= FINDINGS_POLL_MILLIS;
        // Extend a hold only if the finding is known to be open, so that no backup is held forever.
        let mut is_known = false;
        if is_reported && self.asked_millis.is_none_or(is_long_ago) {
            let response = findings.query().await?;
            self.coordinators_hold = response.holds_points;
            if response.answered {
                self.forget_cleared(&response.standing);
                is_known = true;
            }
            self.asked_millis = Some(elapsed);
        }
        let over = self.notes.over.iter();
        let over = over.map(|(kind, subject)| point::findings::clear(kind, subject));
        let (raise, clear) = (self.unreported_findings(), over.collect::<Vec<_>>());
        if !raise.is_empty() || !clear.is_empty() {
            findings.send(raise, clear).await?;
            self.notes.over.clear();
            self.notes.losses.iter_mut().for_each(|loss| loss.told = true);
        }
        // A namespace that is being deleted is briefly empty, which does not justify a hold.
        let is_first =
            |loss: &ContentLoss| loss.until_ms == 0 && !matches!(loss.part, SourcePart::Top(_));
        let is_due = |loss: &&ContentLoss| {
            let left = loss.until_ms.saturating_sub(now);
            loss.held > 0 && left < HOLD_LEFT_MILLIS && (is_known || is_first(loss))
        };
        let due: BTreeSet<u64> =
            self.notes.losses.iter().filter(is_due).map(|loss| loss.point).collect();
        if !due.is_empty() && !is_known && !self.coordinators_hold {
            self.coordinators_hold = findings.query().await?.holds_points;
        }
        if self.coordinators_hold {
            return Ok(());
        }
        for point in due {
            let until_ms = findings.place_timed_hold(point).await?;
            let of = self.notes.losses.iter_mut().filter(|loss| loss.point == point);
            of.for_each(|loss| loss.until_ms = until_ms);
        }
        Ok(())
    }
}

/// Builds the finding for losses that share one. It never names anything inside the source
/// (invariant K1).
fn finding(losses: &[&ContentLoss]) -> Option<v1::Finding> {
    let first = losses.first()?;
    let points: BTreeSet<u64> = losses.iter().map(|loss| loss.point).collect();
    let points: Vec<String> = points.iter().rev().take(POINTS_MAX).map(u64::to_string).collect();
    let (points, held) = (points.join(", "), losses.iter().map(|loss| loss.held).sum::<u64>());
    let left: u64 = losses.iter().map(|loss| loss.left).sum();
    // Coordinators parse the backup numbers after "last full point: ", "last point with that: " and
    // "last point of the first one: ". Do not reword these phrases.
    let message = match &first.part {
        SourcePart::Top(_) => format!(
            "{} now empty; {} had {}; last full point: {points}; see the agent's log for names",
            match losses.len() {
                1 => "1 directory or namespace is".to_owned(),
                several => format!("{several} directories or namespaces are"),
            },
            if losses.len() == 1 { "it" } else { "they" },
            count(held, "item")
        ),
        SourcePart::Keys => {
            format!(
                "the source had {} and now has {left}; last full point: {points}",
                count(held, "key")
            )
        }
        SourcePart::Bytes => format!(
            "large files are now almost empty: the source had {held} bytes and now has {left}; \
             last full point: {points}; see the agent's log for names"
        ),
        SourcePart::Dropped => format!(
            "the source was removed from agent.toml; it had {}; last point with that: {points}",
            count(held, "item")
        ),
        SourcePart::Cluster => {
            format!(
                "the source now points to a different cluster; last point of the first one: {points}"
            )
        }
        SourcePart::Whole if held == 0 => {
            format!("the source has been empty since backup {points}")
        }
        SourcePart::Whole if left > 0 && !first.gone.is_empty() => format!(
            "the source lost all of its {} and now has {}; last full point: {points}",
            count(held, "item"),
            count(left, "new item")
        ),
        SourcePart::Whole => {
            format!(
                "the source had {} and now has {left}; last full point: {points}",
                count(held, "item")
            )
        }
    };
    let to_hold = losses.iter().filter(|loss| loss.held > 0).map(|loss| loss.point);
    let held_points = to_hold.collect::<BTreeSet<u64>>().into_iter().take(HELD_MAX).collect();
    Some(point::findings::raise_holding(first.kind(), &first.source, message, held_points))
}

#[cfg(test)]
#[path = "emptied_tests.rs"]
mod tests;
