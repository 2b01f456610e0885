//! A detected loss, and the finding that reports it. Its plain text has only counts, kinds and backup IDs,
//! unless the configuration discloses namespaces (invariant K1). Performs no I/O.

use std::collections::BTreeSet;

use backup::source::findings::raise_holding;
use backup::source::loss::Damage;
use backup::source::loss_scope::{LossScope, NAMESPACE_KIND};
use backup::source::source_finding_kinds as kinds;
use proto::v1;
use proto_types::shell::quoted;
use proto_types::{BackupId, FindingKind, count};
use serde::{Deserialize, Serialize};

use super::content_counts::SourcePart;
use super::evidence::{CONFIRM_MILLIS, LossRule};
use super::threshold::{GroupId, LostItem};
use super::transition::SourceTransition;
use crate::backup::findings_client::HELD_MAX;

/// The kind of PVCs in a loss's scope.
pub(super) const CLAIM_KIND: &str = "core/PersistentVolumeClaim";
/// Maximum number of backups named in the message about an emptied source.
const NAMED_MAX: usize = 8;
/// Maximum number of namespaces that a message discloses.
const NAMESPACES_MAX: usize = 3;
/// Maximum number of kinds that a message names.
const KINDS_MAX: usize = 6;
/// `restore --deleted` treats deletions that are further apart as separate groups.
const GROUP_GAP_MILLIS: u64 = 600_000;

/// A loss, from its detection until its finding is cleared.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LossIncident {
    /// The part that was emptied, or `None` for a mass deletion or overwrite.
    pub(super) part: Option<SourcePart>,
    pub(super) is_overwrite: bool,
    /// The ID of its record. It is 0 until it is reported, and for a finding without a record.
    pub(super) id: u64,
    /// The backup in which it was detected.
    pub(super) opened_in: u64,
    /// Distinguishes the incidents that were detected in the same backup.
    pub(super) serial: u64,
    /// Set for a loss of objects.
    pub(super) rule: Option<LossRule>,
    /// Whether it is routine only until its evidence has lasted.
    pub(super) is_unconfirmed: bool,
    /// Whether it was dismissed because all of its items returned, or a restore replaced them.
    pub(super) has_returned: bool,
    /// Whether the ledger has all of its items, although it has no `groups`.
    pub(super) is_tracked: bool,
    /// The backups to hold. The first is the last good one. A later one has newer versions of some
    /// lost items.
    pub(super) backups: BTreeSet<u64>,
    /// The first backup that shows all of a mass loss. An emptied part has none.
    pub(super) end: u64,
    /// The period with the commits of the backups that show the loss. `since_ms` is 0 if no known
    /// period selects it, and `until_ms` applies only with an `end`.
    pub(super) since_ms: u64,
    pub(super) until_ms: u64,
    pub(super) scope: LossScope,
    /// Whether the items were short-lived, or in a temporary namespace.
    pub(super) is_routine: bool,
    /// Whether the items were lost over more than an hour.
    pub(super) is_slow: bool,
    /// Whether it may have happened long before the backup that showed it.
    pub(super) is_late: bool,
    /// The number of backups since the last good one that the agent could not decrypt.
    pub(super) undecrypted: usize,
    /// Whether some deleted items exist again with other content, which a restore has to overwrite.
    pub(super) is_recreated: bool,
    /// When it last grew.
    pub(super) last_ms: u64,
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
    /// Whether the lost items have returned. This clears the finding for an emptied part. Only a user can
    /// clear that for a mass loss (invariant B6).
    pub(super) is_undone: bool,
    pub(super) at_ms: u64,
    /// Whether the finding was raised at all, and whether it has the current counts.
    pub(super) is_raised: bool,
    pub(super) is_current: bool,
}

impl LossIncident {
    /// Returns an empty incident that this step detects.
    pub(super) fn opened(step: &SourceTransition<'_>) -> Self {
        let source_kind = step.kind.map(|kind| kind.name.to_owned()).unwrap_or_default();
        let scope = LossScope { source_kind, before_evidence: step.from, ..LossScope::default() };
        Self {
            opened_in: step.to,
            at_ms: step.at_ms,
            last_ms: step.at_ms,
            since_ms: step.earliest_ms(),
            until_ms: step.at_ms,
            is_late: step.is_late(),
            scope,
            ..Self::default()
        }
    }

    /// Returns whether the command that caused it may still be running.
    pub(super) const fn is_active(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.last_ms) <= CONFIRM_MILLIS
    }

    /// Returns the number by which its lost items refer to it.
    pub(super) fn key(&self) -> u64 {
        self.opened_in.max(self.serial)
    }

    /// Returns whether it was never confirmed, because its evidence did not last.
    pub(super) fn is_dismissed(&self) -> bool {
        self.is_routine && !self.is_unconfirmed && self.rule.is_some_and(LossRule::waits)
    }

    /// Gives up noticing a restore, because the ledger has forgotten some of the lost items.
    pub(super) fn stop_tracking(&mut self) {
        self.groups.clear();
        self.is_tracked = false;
    }

    /// Returns whether the item must be restored before the incident is undone.
    pub(super) fn awaits(&self, lost: &LostItem) -> bool {
        (!self.is_routine || self.is_unconfirmed)
            && (lost.awaited_by, lost.incident) == (Some(self.is_overwrite), self.key())
    }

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
            Damage::Corrupted | Damage::Replaced | Damage::Blanked => self.overwritten += 1,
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
        open.iter().find(|it| self.is_alike(source, it) && id_of(it) == self.id)
    }

    pub(super) fn is_alike(&self, source: &str, finding: &v1::Finding) -> bool {
        finding.kind == self.kind().name && finding.subject == source
    }

    /// Returns whether a record from an earlier run of the agent is of this same loss: its window
    /// has the backup that showed it. An earlier loss ended before that backup.
    pub(super) fn is_recorded_as(&self, source: &str, finding: &v1::Finding) -> bool {
        let Some(loss) = &finding.loss else { return false };
        let end = if loss.end_point == 0 { loss.id } else { loss.end_point };
        self.is_alike(source, finding)
            && (loss.routine == self.is_routine || self.is_unconfirmed)
            && (loss.last_good_point + 1..=end).contains(&self.opened_in)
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

    /// Returns the sentence with which a notification starts.
    fn summary(&self, context: &FindingContext<'_>) -> String {
        let Self { deleted, overwritten, total, .. } = *self;
        let time = format_time(self.at_ms, "%H:%M UTC");
        let time = match (self.is_slow, self.is_late) {
            (true, _) => format!("over time, by {time}"),
            (_, true) => format!("before {time}"),
            _ => format!("at {time}"),
        };
        let areas =
            self.scope.areas.iter().filter(|(area, kinds)| !area.is_empty() && !kinds.is_empty());
        let (whole, partly): (Vec<_>, Vec<_>) = areas
            .filter(|_| context.discloses_namespaces)
            .partition(|(_, kinds)| kinds.contains(NAMESPACE_KIND));
        let [whole, partly] =
            [whole, partly].map(|all| Vec::from_iter(all.into_iter().map(|it| &**it.0)));
        let verb = |number: usize| if number == 1 { "was" } else { "were" };
        let (lost, items) = (deleted + overwritten, count(total, "item"));
        let action = match (deleted, overwritten) {
            (_, 0) => "deleted",
            (0, _) if self.scope.has_only_blanks => "blanked",
            (0, _) => "overwritten",
            _ => "deleted or overwritten",
        };
        let action = format!("{} {action} {time}", verb(usize::from(lost == 1)));
        match (&whole[..], &partly[..]) {
            _ if self.is_in_bytes => {
                format!("the output shrank from {total} to {} bytes {time}", total - deleted)
            }
            ([], []) => format!("{lost} of {items} in source {} {action}", context.source),
            (_, []) => format!(
                "{} {} deleted {time}; that is {lost} of the source's {items}",
                namespaces(&whole),
                verb(whole.len())
            ),
            _ => format!(
                "{} in {} {action}",
                count(lost, "item"),
                namespaces(&[whole, partly].concat())
            ),
        }
    }

    /// Returns the rule and the kinds of a loss of objects, to follow its summary.
    fn evidence(&self) -> String {
        let kinds = self.scope.areas.values().flatten().filter_map(|it| it.rsplit('/').next());
        let kinds = Vec::from_iter(BTreeSet::from_iter(kinds));
        let rule =
            self.rule.filter(|_| !self.is_routine).map(|it| format!("rule: {}", it.description()));
        match kinds.is_empty() {
            true => rule.map(|rule| format!(" ({rule})")).unwrap_or_default(),
            false => {
                let rule = rule.map(|rule| rule + ", ");
                format!(" ({}kinds: {})", rule.unwrap_or_default(), first_of(&kinds, KINDS_MAX))
            }
        }
    }

    fn mass_loss_message(&self, context: &FindingContext<'_>) -> String {
        let held = self.backups.iter().map(|it| BackupId::new(context.cluster, *it).to_string());
        let held: Vec<String> = held.collect();
        let backups = match (self.is_pruned, &held[..]) {
            (false, [last_good, .., newest]) if self.undecrypted > 0 => format!(
                "the last good backup is {last_good}, but the later ones up to {newest}, which the agent could \
                 not decrypt, may have newer versions of the items. {} Restore from the newest one that has \
                 the right values, with its keys, and then clear this finding",
                match held.len() > self.undecrypted {
                    true => "They are held too.",
                    false => "Only some of them are held, so the others can be pruned.",
                }
            ),
            (false, [last_good, ..]) => format!("the last good backup is {last_good}"),
            _ => {
                format!("the last good backup was pruned, and the nearest are {}", held.join(", "))
            }
        };
        let summary = self.summary(context) + &self.evidence();
        match (self.is_undone, self.is_routine) {
            (true, _) if self.is_in_bytes => {
                format!("the output has its size again after a loss: {summary}; {backups}")
            }
            (true, _) => {
                format!("the items match the backup again after a loss: {summary}; {backups}")
            }
            _ if self.is_unconfirmed => {
                format!("{summary}; this becomes a warning if it lasts for two minutes; {backups}")
            }
            _ if self.has_returned => {
                format!("{summary}; they were recreated within two minutes; {backups}")
            }
            _ if self.is_dismissed() => {
                format!("{summary}; no workload was harmed for two minutes; {backups}")
            }
            (_, true) => format!("{summary}; they were new or temporary; {backups}"),
            _ if self.is_recreated => {
                format!("{summary}; some were recreated with other content; {backups}")
            }
            _ => format!("{summary}; {backups}"),
        }
    }

    /// Returns the flags of `restore` that select the lost items.
    pub(super) fn selection(&self) -> String {
        let has_overwrites = self.is_overwrite || self.overwritten > 0 || self.scope.has_overwrites;
        if has_overwrites || self.since_ms == 0 {
            return format!("--loss {}", self.id);
        }
        let [since, until] =
            [self.since_ms, self.until_ms].map(|ms| format_time(ms, "%Y-%m-%dT%H:%M:%S.%3fZ"));
        if self.end == 0 {
            return format!("--deleted --since {since}");
        }
        let is_long = self.until_ms.saturating_sub(self.since_ms) > GROUP_GAP_MILLIS;
        let groups = if is_long { " --all-groups" } else { "" };
        format!("--deleted --since {since} --until {until}{groups}")
    }

    /// Returns the arguments of the `restore` command that undoes the loss.
    fn restore_arguments(&self, context: &FindingContext<'_>, last_good: u64) -> String {
        let FindingContext { cluster, source, .. } = context;
        let flag = sources::kind_named(&self.scope.source_kind).and_then(|it| it.loss.target_flag);
        let whole =
            format!("--backup {} --source {}", BackupId::new(cluster, last_good), quoted(source));
        if let Some(flag) = flag.filter(|_| self.rule == Some(LossRule::Mount)) {
            return format!("{whole} {flag} --on-conflict overwrite --dry-run");
        }
        if self.id == 0 {
            return format!("{whole} --to restored-{cluster}-{last_good}");
        }
        let target = match flag {
            // A server's keys are files.
            Some(flag) if self.part != Some(SourcePart::Keys) || flag == "--to-kubernetes" => {
                let overwrite = if self.scope.has_overwrites || self.is_recreated {
                    " --on-conflict overwrite"
                } else {
                    ""
                };
                format!("{flag}{overwrite}")
            }
            _ => format!("--to restored-{cluster}-loss-{}", self.id),
        };
        format!("{cluster} {} {target}", self.selection())
    }
}

fn format_time(ms: u64, format: &str) -> String {
    let time = i64::try_from(ms).ok().map(jiff::Timestamp::from_millisecond);
    time.and_then(Result::ok).unwrap_or_default().strftime(format).to_string()
}

pub(super) fn id_of(finding: &v1::Finding) -> u64 {
    finding.loss.as_ref().map_or(0, |loss| loss.id)
}

fn first_of(names: &[&str], count_max: usize) -> String {
    let (shown, rest) = names.split_at(names.len().min(count_max));
    let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
    shown.join(", ") + &more
}

fn namespaces(names: &[&str]) -> String {
    format!(
        "namespace{} {}",
        if names.len() == 1 { "" } else { "s" },
        first_of(names, NAMESPACES_MAX)
    )
}

/// The inputs of a finding besides its incidents.
pub(super) struct FindingContext<'a> {
    pub(super) cluster: &'a str,
    pub(super) source: &'a str,
    pub(super) discloses_namespaces: bool,
    /// Encrypts the scope of the loss with this ID.
    pub(super) encrypt: &'a dyn Fn(&LossScope, u64) -> Vec<u8>,
}

/// Builds the finding for incidents with the same kind and ID. There are several if directories were
/// emptied together, or if the coordinators keep no records.
pub(super) fn finding(context: &FindingContext<'_>, all: &[&LossIncident]) -> Option<v1::Finding> {
    let first = all.iter().rfind(|it| !it.is_undone).or(all.last())?;
    let named: BTreeSet<u64> = all.iter().flat_map(|it| &it.backups).copied().collect();
    let named: Vec<String> = named.iter().rev().take(NAMED_MAX).map(u64::to_string).collect();
    let (named, total) = (named.join(", "), all.iter().map(|it| it.total).sum::<u64>());
    let (items, left) = (count(total, "item"), first.left);
    // Coordinators parse the backup numbers after "last full point: ", "last point with that: " and
    // "last point of the first one: ". Do not reword these phrases.
    let last = format!("last full point: {named}");
    let message = match first.part {
        None => first.mass_loss_message(context),
        Some(SourcePart::Top(_)) => {
            let parts = match all.len() {
                1 => "1 directory is now empty; it".to_owned(),
                several => format!("{several} directories are now empty; they"),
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
    let last_good = if first.id == 0 { first.held().next() } else { held.first().copied() };
    let mut finding =
        raise_holding(first.kind(), context.source, message, held.into_iter().collect());
    finding.held_points.drain(..finding.held_points.len().saturating_sub(HELD_MAX));
    if first.is_undone || first.is_routine {
        finding.set_severity(v1::Severity::Info);
    }
    let Some(last_good) = last_good else { return Some(finding) };
    // Directories that were emptied together can have begun to lose files at different times.
    let earliest = all.iter().min_by_key(|it| it.since_ms).filter(|_| first.id != 0);
    let arguments = earliest.unwrap_or(first).restore_arguments(context, last_good);
    let has_volumes = first.scope.areas.values().any(|kinds| kinds.contains(CLAIM_KIND));
    let server = sources::kind_named(&first.scope.source_kind).and_then(|it| it.loss.server);
    finding.remedy = match (first.is_undone, first.is_routine) {
        _ if first.has_returned => "no action is needed".to_owned(),
 (true, _) if has_volumes => {
            "check the data in the volumes, which backups do not include. To release the backup now, run `strongroom finding clear`".to_owned()
        }
        (true, _) => {
            "no action is needed. To release the backup now, run `strongroom finding clear`"
                .to_owned()
        }
        (_, true) => {
            format!("if this was not intended, run `strongroom restore {arguments}`")
        }
        _ if let (Some(SourcePart::Cluster), Some(server)) = (&first.part, server) => {
            server.remedy.replace("BACKUP_ID", &BackupId::new(context.cluster, last_good).to_string())
        }
        _ if first.rule == Some(LossRule::Mount) => format!(
            "only a full restore recovers such an item, and it discards all later changes. If this \
             was not intended, preview one with `strongroom restore {arguments}`. If it was, run \
             `strongroom finding clear`"
        ),
        _ if first.part.is_none() && first.is_recreated => format!(
            "if this was not intended, run `strongroom restore {arguments}`. If it was, or if that restore \
             succeeds without changing anything, run `strongroom finding clear`"
        ),
        _ if first.part.is_none() => format!(
            "if this was not intended, run `strongroom restore {arguments}`. If it was, run \
             `strongroom finding clear`"
        ),
        _ => finding.remedy.replace("--backup ID", &arguments),
    };
    if first.id != 0 {
        let mut scope = first.scope.clone();
        scope.areas.extend(all.iter().flat_map(|it| it.scope.areas.clone()));
        finding.loss = Some(v1::Loss {
            id: first.id,
            last_good_point: last_good,
            end_point: first.end,
            items: match first.part {
                Some(SourcePart::Bytes) => first.gone.len() as u64,
                Some(_) => total.saturating_sub(left),
                None if first.is_in_bytes => 1,
                None => first.deleted + first.overwritten,
            },
            routine: first.is_routine,
            scope: (context.encrypt)(&scope, first.id).into(),
            ..v1::Loss::default()
        });
    }
    Some(finding)
}
