//! The window and the scope of a recorded loss, and the versions that belong to it.

use std::collections::HashSet;

use backup::OpenedBackup;
use backup::diff::field_managers::ChangeAttribution;
use backup::source::loss::{Comparison, Damage, FILE_RULES, LossRules};
use backup::source::loss_scope::LossScope;
use backup::source::source_finding_kinds::{FILES_EMPTIED, MASS_OVERWRITE};
use backup::store::BackupSelector;
use backup::timeline::{LostItems, LostVersion};
use bundle::Item;
use proto::v1::{self, ReadPurpose};
use proto_types::{BackupId, Code, Sequence};
use source_kubernetes::ObjectFilter;

use crate::backup::{BackupLocation, find_backup};
use crate::restore::RestoreContext;
use crate::{Error, Result};

fn decrypt_scope(finding: &v1::Finding, backup: &OpenedBackup) -> Option<LossScope> {
    let loss = finding.loss.as_ref()?;
    LossScope::decrypt(backup.keyring(), loss.id, &loss.scope)
}

fn rules_of(scope: &LossScope) -> &'static LossRules {
    sources::kind_named(&scope.source_kind).map_or(&FILE_RULES, |kind| &kind.loss)
}

/// Returns whether a change of an item within the scope's areas may have overwritten it.
fn is_overwritten(scope: &LossScope, old: &Item, new: &Item) -> bool {
    let rules = rules_of(scope);
    match (rules.comparison)(old) {
        None => false,
        Some(Comparison::Presence) => scope.has_edits,
        Some(_) => scope.has_overwrites || (rules.comparison)(new).is_none(),
    }
}

/// Returns whether the deletion of an item belongs to the scope. A release's records count toward no
/// loss, but its objects are useless without them.
fn has_deletion(scope: &LossScope, item: &Item) -> bool {
    let place = (rules_of(scope).place)(&item.key.path);
    !scope.has_only_blanks
        && (scope.has(&place)
            || scope.has_area(&place.area) && ObjectFilter::helm_release_of(item).is_some())
}

/// A loss with its scope.
pub(crate) struct RecordedLoss {
    pub(crate) finding: v1::Finding,
    pub(super) scope: LossScope,
    /// The backup before its window, and the last one in it.
    pub(crate) start: u64,
    pub(crate) end: u64,
}

impl RecordedLoss {
    /// Describes a finding that holds backups. If `backup` cannot decrypt its scope, that is the whole source.
    pub(crate) fn of(finding: v1::Finding, backup: &OpenedBackup) -> Self {
        let scope = decrypt_scope(&finding, backup).unwrap_or_else(|| {
            let mut own =
                backup.manifest().items.iter().filter(|it| it.key.source == finding.subject);
            LossScope {
                source_kind: own
                    .find_map(sources::kind_of_object)
                    .map_or("", |it| it.name)
                    .to_owned(),
                has_overwrites: [MASS_OVERWRITE.name, FILES_EMPTIED.name].contains(&&*finding.kind),
                ..LossScope::default()
            }
        });
        // A record can hold a backup from before its last good one, if it began earlier than first reported.
        let record = finding.loss.clone().unwrap_or_default();
        let held = finding.held_points.iter().copied().filter(|_| record.merged.is_empty());
        let start =
            held.chain(Some(record.last_good_point).filter(|it| *it > 0)).min().unwrap_or(0);
        let end = if record.end_point == 0 { u64::MAX } else { record.end_point };
        Self { finding, scope, start, end }
    }

    /// Finds the loss `id`. Fails unless its scope can be decrypted.
    pub(super) async fn find(
        context: &RestoreContext<'_>,
        newest: &OpenedBackup,
        id: u64,
    ) -> Result<Self> {
        let cluster = &newest.info().cluster_name;
        let findings = context.session.repository()?.findings(cluster).await?;
        let records = findings.into_iter().filter_map(|it| it.loss.clone().map(|loss| (it, loss)));
        let records = records.filter(|(_, loss)| loss.id == id || loss.merged.contains(&id));
        let (finding, loss) = match records.min_by_key(|(_, loss)| loss.id != id) {
            Some(found) if found.1.id == id => found,
            other => {
                let message = match other {
                    Some((_, loss)) => format!(
                        "loss {id} of {cluster} was merged into loss {}, which holds its backup but not its scope",
                        loss.id
                    ),
                    None => format!(
                        "{cluster} has no loss {id}; it may have been cleared, or have expired"
                    ),
                };
                return Err(Error::new(Code::NothingMatches, message).with_remedy(format!(
                    "run `strongroom finding list --cluster {cluster}` for the open losses, or `strongroom \
                     restore {cluster} --deleted` for the recent deletions"
                )));
            }
        };
        let last_good = BackupId::new(cluster, loss.last_good_point);
        if let BackupLocation::Fleet { selector: BackupSelector::Sequence(given), .. } =
            context.backup
            && !finding.held_points.contains(&given.get())
        {
            let message = format!(
                "{} is not the last good backup of loss {id}",
                BackupId::new(cluster, *given)
            );
            return Err(Error::usage(message).with_remedy(format!("restore it from {last_good}")));
        }
        if decrypt_scope(&finding, newest).is_some() {
            return Ok(Self::of(finding, newest));
        }
        // The newest backup may have other keys.
        for number in [loss.last_good_point, loss.end_point].into_iter().filter(|it| *it > 0) {
            let selector = BackupSelector::Sequence(Sequence::new(number));
            let located =
                find_backup(context.session, cluster, selector, ReadPurpose::Read).await?;
            let opened = located.open(context.key, context.session).await?;
            if decrypt_scope(&finding, &opened).is_some() {
                return Ok(Self::of(finding, &opened));
            }
        }
        let message = format!("cannot decrypt the scope of loss {id} of {cluster}");
        Err(Error::new(Code::KeyMissing, message).with_remedy(format!(
            "run `strongroom backup diff {last_good} {cluster}` to see what is missing, and restore \
             that from {last_good}"
        )))
    }

    pub(crate) fn id(&self) -> u64 {
        self.finding.loss.as_ref().map_or(0, |loss| loss.id)
    }

    fn rules(&self) -> &'static LossRules {
        rules_of(&self.scope)
    }

    /// Returns whether a backup is in the window.
    pub(super) const fn has(&self, backup: Sequence) -> bool {
        self.start < backup.get() && backup.get() <= self.end
    }

    /// Returns whether an item that is not part of the loss is in one of its namespaces or folders.
    pub(super) fn is_near(&self, item: &Item) -> bool {
        let place = (self.rules().place)(&item.key.path);
        (self.rules().comparison)(item).is_some()
            && (self.scope.has(&place)
                || !place.area.is_empty() && self.scope.has_area(&place.area))
    }

    /// Returns the deletions and overwrites that belong to the loss.
    pub(crate) async fn versions<'t>(&self, lost: &LostItems<'t>) -> Result<Vec<LostVersion<'t>>> {
        let backups = &lost.histories.timeline.backups;
        let inside = lost.versions.iter().filter(|it| {
            it.item.key.source == self.finding.subject && self.has(backups[it.shown].info.sequence)
        });
        let (mut changes, mut deletions): (Vec<_>, Vec<_>) =
            inside.partition(|it| it.successor.is_some());
        deletions.retain(|it| has_deletion(&self.scope, it.item));
        let is_overwrite = self
            .overwrites(changes.iter().filter_map(|it| Some((it.item, it.successor?))).collect());
        changes.retain(|it| it.successor.is_some_and(|new| is_overwrite(it.item, new)));
        if self.scope.has_only_blanks {
            let mut sides = lost.sides(&changes).await?.into_iter();
            changes.retain(|it| {
                match ((self.rules().comparison)(it.item), sides.next().flatten()) {
                    (Some(Comparison::Document(compare)), Some([old, new])) => {
                        compare(&old, &new) == Some(Damage::Blanked)
                    }
                    _ => true,
                }
            });
        }
        Ok(deletions.into_iter().chain(changes).cloned().collect())
    }

    /// Returns the test for whether a change belongs to the loss, given all changes in its window. An
    /// edit of an object's spec does, unless it is known to come from another program.
    fn overwrites(&self, changes: Vec<(&Item, &Item)>) -> impl Fn(&Item, &Item) -> bool + use<'_> {
        let writers = |old: &Item, new: &Item| {
            ChangeAttribution::of_writes([&*old.field_managers, &*new.field_managers])
                .field_managers
        };
        let place = |item: &Item| (self.rules().place)(&item.key.path);
        let overwritten = changes
            .into_iter()
            .filter(|(old, _)| self.scope.has_edits && self.scope.has(&place(old)));
        let culprits: HashSet<String> =
            overwritten.flat_map(|(old, new)| writers(old, new)).collect();
        move |old, new| {
            let is_edit = matches!((self.rules().comparison)(old), Some(Comparison::Presence));
            let own = writers(old, new);
            let is_by_culprit =
                own.is_empty() || culprits.is_empty() || own.iter().any(|it| culprits.contains(it));
            self.scope.has_area(&place(old).area)
                && is_overwritten(&self.scope, old, new)
                && (!is_edit || is_by_culprit)
        }
    }
}
