//! Matches item names and renders diffs for each kind of source, and gives [`backup::timeline`] the rules
//! of all kinds.

mod diff;
mod labels;
#[cfg(test)]
mod model_tests;
mod name_matcher;
mod name_search;
mod render;
#[cfg(test)]
mod tests;

use backup::timeline::ItemRules;
use bundle::Item;
use source_vault::{RestorableVersion, version_to_restore};

pub use diff::{BackupDiff, ChangedItem, diff};
pub use labels::matching_labels;
pub use name_matcher::{ItemNameMatcher, nearest};
pub use name_search::NameSearch;
pub(crate) use render::CONTEXT_BYTES_MAX;
use render::context_items;
pub use render::{BackupComparison, ComparedBackup, DiffDetail, TEXT_BYTES_MAX, render_changes};
pub use source_vault::is_undecrypted;

/// The rules for a timeline with sources of any kind.
pub static RULES: ItemRules = ItemRules {
    is_deleted,
    last_version: source_vault::last_version,
    is_undecrypted: |items, source| is_undecrypted(items.of_source(source)),
    context_items: |pairs, items| context_items(pairs, |key| items.get(key)),
    ..source_kubernetes::TIMELINE_RULES
};

/// Returns whether a backup lists an item although it was deleted: a terminating Kubernetes object,
/// or a Vault secret whose newest version has no value.
pub fn is_deleted(item: &Item) -> bool {
    source_kubernetes::is_marked_terminating(item)
        || version_to_restore(item) != RestorableVersion::Whole
}
