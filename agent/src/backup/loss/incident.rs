//! A detected loss, and the finding that reports it. Findings contain only counts and backup IDs
//! (invariant K1). Performs no I/O.

use std::collections::BTreeSet;

use point::source::findings::raise_holding;
use point::source::loss::Damage;
use point::source::source_finding_kinds as kinds;
use proto::v1;
use proto_types::{FindingKind, count};
use serde::{Deserialize, Serialize};

use super::content_counts::SourcePart;
use super::threshold::GroupId;
use crate::backup::findings_client::HELD_MAX;

/// Maximum number of backups named in the message about an emptied source.
const NAMED_MAX: usize = 8;

/// A loss, from its detection until its finding is cleared.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LossIncident {
    /// The part that was emptied, or `None` for a mass deletion or overwrite.
    pub(super) part: Option<SourcePart>,
    pub(super) is_overwrite: bool,
    /// The backups to hold.
    pub(super) backups: BTreeSet<u64>,
    pub(super) deleted: u64,
    pub(super) overwritten: u64,
    /// The size of the source or part before the loss.
    pub(super) total: u64,
    /// The size of an emptied part after the loss.
    pub(super) left: u64,
    /// The lost paths of a small source, or the identity of the original cluster.
    pub(super) gone: Vec<Vec<u8>>,
    /// The groups that reached a threshold. Empty if the ledger does not have all the lost items.
    pub(super) groups: Vec<GroupId>,
    /// Whether the counts are bytes instead of items.
    pub(super) is_in_bytes: bool,
    /// Whether the backup that was to be held had already been pruned.
    pub(super) is_pruned: bool,
    /// Whether the lost data is back. This clears the finding for an emptied part. Only a user can
    /// clear that for a mass loss (invariant B6).
    pub(super) is_undone: bool,
    pub(super) at_ms: u64,
    /// Whether the finding was raised at all, and whether it has the current counts.
    pub(super) is_raised: bool,
    pub(super) is_current: bool,
    /// Expiry of the timed holds, which older coordinators need.
    pub(super) held_until_ms: u64,
}

impl LossIncident {
    pub(super) const fn kind(&self) -> &'static FindingKind {
        match self.part {
            None if self.is_overwrite => &kinds::MASS_OVERWRITE,
            None => &kinds::MASS_DELETION,
            Some(SourcePart::Whole) if self.total == 0 => &kinds::EMPTY,
            Some(SourcePart::Whole) => &kinds::EMPTIED,
            Some(SourcePart::Keys) => &kinds::KEYS_GONE,
            Some(SourcePart::Top(_)) => &kinds::PART_EMPTIED,
            Some(SourcePart::Bytes) => &kinds::FILES_EMPTIED,
            Some(SourcePart::Dropped) => &kinds::DROPPED,
            Some(SourcePart::Cluster) => &kinds::OTHER_CLUSTER,
        }
    }

    pub(super) fn count(&mut self, damage: Damage) {
        match damage {
            Damage::Deleted => self.deleted += 1,
            Damage::Corrupted | Damage::Replaced => self.overwritten += 1,
        }
        self.total = self.total.max(self.deleted + self.overwritten);
        self.is_current = false;
    }

    pub(super) const fn undo(&mut self) {
        (self.is_undone, self.is_current) = (true, false);
    }

    /// Returns whether the agent is to clear the finding.
    pub(super) const fn is_over(&self) -> bool {
        self.is_undone && self.part.is_some()
    }

    /// Returns the backups that need protection. A source that never had content has none.
    pub(super) fn held(&self) -> impl Iterator<Item = u64> {
        self.backups
            .iter()
            .copied()
            .filter(|_| self.total > 0 || self.part != Some(SourcePart::Whole))
    }

    pub(super) fn find<'a>(
        &self,
        source: &str,
        open: &'a [v1::Finding],
    ) -> Option<&'a v1::Finding> {
        open.iter().find(|finding| finding.kind == self.kind().name && finding.subject == source)
    }

    /// Replaces each pruned backup with its nearest neighbors among the `stored` ones.
    pub(super) fn replace_pruned(&mut self, stored: &BTreeSet<u64>) {
        let pruned: Vec<u64> = self.backups.difference(stored).copied().collect();
        for backup in pruned {
            self.is_pruned = true;
            self.backups.remove(&backup);
            self.backups.extend(stored.range(..backup).next_back());
            self.backups.extend(stored.range(backup..).next());
        }
    }

    fn mass_loss_message(&self, cluster: &str) -> String {
        let Self { deleted, overwritten, total, .. } = *self;
        let items = count(total, "item");
        let loss = match (deleted, overwritten) {
            _ if self.is_in_bytes => {
                format!("the output shrank from {total} to {} bytes", total - deleted)
            }
            (_, 0) => format!("{deleted} of {items} deleted"),
            (0, _) => format!("{overwritten} of {items} overwritten"),
            _ => format!("{deleted} of {items} deleted and {overwritten} overwritten"),
        };
        let held: Vec<String> = self.backups.iter().map(|it| format!("{cluster}@{it}")).collect();
        let label = match self.is_pruned {
            true => "the last backup before the loss was already pruned; nearest backups held",
            false => "held from before the loss",
        };
        let undone = if self.is_undone { "the data is back after a loss: " } else { "" };
        format!("{undone}{loss}; {label}: {}", held.join(", "))
    }
}

/// Builds the finding for a source's incidents of one kind. Only emptied directories and namespaces
/// have several.
pub(super) fn finding(cluster: &str, source: &str, all: &[&LossIncident]) -> Option<v1::Finding> {
    let first = all.first()?;
    let named: BTreeSet<u64> = all.iter().flat_map(|it| &it.backups).copied().collect();
    let named: Vec<String> = named.iter().rev().take(NAMED_MAX).map(u64::to_string).collect();
    let (named, total) = (named.join(", "), all.iter().map(|it| it.total).sum::<u64>());
    let (items, left) = (count(total, "item"), first.left);
    // Coordinators parse the backup numbers after "last full point: ", "last point with that: " and
    // "last point of the first one: ". Do not reword these phrases.
    let last = format!("last full point: {named}");
    let message = match first.part {
        None => first.mass_loss_message(cluster),
        Some(SourcePart::Top(_)) => {
            let parts = match all.len() {
                1 => "1 directory or namespace is now empty; it".to_owned(),
                several => format!("{several} directories or namespaces are now empty; they"),
            };
            format!("{parts} had {items}; {last}; see the agent's log for names")
        }
        Some(SourcePart::Keys) => {
            format!("the source had {} and now has {left}; {last}", count(total, "key"))
        }
        Some(SourcePart::Bytes) => format!(
            "large files are now almost empty: the source had {total} bytes and now has {left}; \
             {last}; see the agent's log for names"
        ),
        Some(SourcePart::Dropped) => format!(
            "the source was removed from agent.toml; it had {items}; last point with that: {named}"
        ),
        Some(SourcePart::Cluster) => format!(
            "the source now points to a different cluster; last point of the first one: {named}"
        ),
        Some(SourcePart::Whole) if total == 0 => {
            format!("the source has been empty since backup {named}")
        }
        Some(SourcePart::Whole) if left > 0 && !first.gone.is_empty() => {
            let left = count(left, "new item");
            format!("the source lost all of its {items} and now has {left}; {last}")
        }
        Some(SourcePart::Whole) => format!("the source had {items} and now has {left}; {last}"),
    };
    let held: BTreeSet<u64> = all.iter().flat_map(|it| it.held()).collect();
    let mut finding =
        raise_holding(first.kind(), source, message, held.into_iter().take(HELD_MAX).collect());
    if first.is_undone {
        finding.set_severity(v1::Severity::Info);
    }
    Some(finding)
}
