//! Names the deleted items that a restore omits, or that may not be in their last version.

use std::collections::HashSet;

use backup::text::escape::plain;
use bundle::Item;
use proto_types::{Code, count};
use serde::Serialize;

use crate::backup::UnreadView;
use crate::backup::items::filter::path_of;

use crate::backup::deletions::titles;
use crate::restore::RestoreContext;
use crate::{Error, Result};

/// Why an item is not restored, or perhaps not in the version that the user expects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum DeletionCaveat {
    Unreadable,
    NotSelected,
    OtherTarget,
    MayHaveFinished,
    EarlierRevision,
    RestoredBefore,
    OtherVersions,
    ChangedSince,
    Gap,
    EarlierOwner,
    BeforeBlanking,
    VaultStorage,
}

impl DeletionCaveat {
    fn describe(self, items: &str) -> String {
        match self {
            Self::Unreadable => format!(
                "this restore omits {items} whose last version is not in a backup that it can use"
            ),
            Self::NotSelected => {
                format!(
                    "this restore omits {items} that the history shows as lost outside its window or scope"
                )
            }
            Self::OtherTarget => format!("this restore omits {items} that its target cannot take"),
            Self::MayHaveFinished => {
                format!("this restore omits {items} that may have finished, and would run again")
            }
            Self::EarlierRevision => {
                format!(
                    "this restore omits {items} from the history of Helm releases that still exist"
                )
            }
            Self::RestoredBefore => {
                format!("this restore omits {items} that reappeared and then changed")
            }
            Self::OtherVersions => {
                format!("this restore omits other lost versions of {items}")
            }
            Self::ChangedSince => format!(
                "overwriting also reverts the changes that were made after the loss to {items}"
            ),
            Self::EarlierOwner => {
                format!(
                    "this restore omits {items} of an earlier cluster, or of an earlier owner of their namespace"
                )
            }
            Self::BeforeBlanking => {
                format!("this restore takes {items} from before their values were emptied")
            }
            Self::VaultStorage => {
                format!(
                    "this restore omits {items} of Vault's storage, which could revive revoked tokens"
                )
            }
            Self::Gap => format!(
                "backups that are pruned or unreadable may have had later versions of {items}"
            ),
        }
    }
}

/// An item with a caveat.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct DeletionCaveatView {
    pub source: String,
    pub path: String,
    pub reason: DeletionCaveat,
}

/// The details of the selection by `--deleted` or `--loss`.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct DeletionsView {
    /// The number of selected items.
    pub items: usize,
    /// The backups that have their versions, newest first.
    pub points: Vec<String>,
    pub caveats: Vec<DeletionCaveatView>,
    pub unread: Vec<UnreadView>,
}

impl DeletionsView {
    /// Records and reports a caveat. `advice` follows the names.
    pub(super) fn add(
        &mut self,
        context: &RestoreContext<'_>,
        reason: DeletionCaveat,
        items: &[&Item],
        advice: &str,
    ) {
        let named = self.caveats.iter().filter(|it| it.reason == reason);
        let mut seen: HashSet<_> = named.map(|it| (it.source.clone(), it.path.clone())).collect();
        let is_new = |it: &&Item| seen.insert((it.key.source.clone(), path_of(it)));
        let items = Vec::from_iter(items.iter().copied().filter(is_new));
        if !items.is_empty() {
            let text = reason.describe(&count(items.len() as u64, "item"));
            context
                .session
                .observer()
                .warn(&format!("{text}: {}{advice}", titles(items.iter().copied())));
        }
        let view = |it: &&Item| DeletionCaveatView {
            source: it.key.source.clone(),
            path: path_of(it),
            reason,
        };
        self.caveats.extend(items.iter().map(view));
    }

    /// Fails if the history or a version could not be read, so that the result may be incomplete.
    pub(crate) fn require_complete(&self) -> Result<()> {
        let cause = match (
            self.unread.first(),
            self.caveats.iter().find(|it| it.reason == DeletionCaveat::Unreadable),
        ) {
            (Some(backup), _) => {
                format!("backup {} cannot be read: {}", backup.point, backup.reason)
            }
            (_, Some(item)) => format!("the last version of {} cannot be read", item.path),
            _ => return Ok(()),
        };
        Err(Error::new(Code::Partial, plain(&format!("items may be missing from this restore, because {cause}")))
            .with_remedy("no search covers an unreadable backup, so check the target for missing items, and restore each with --include and --backup"))
    }
}
