//! The registry of all kinds of backup source, such as directory, Kubernetes and Vault, with
//! lookups by name and by item. The `history` module compares items across backups.

pub mod content_search;
pub mod documents;
pub mod history;

use backup::source::{SourceIssue, SourceItemType, SourceKind};
use bundle::Item;

/// The registry of source kinds.
pub const KINDS: [&SourceKind; 6] = [
    &source_directory::KIND,
    &source_kubernetes::KIND,
    &source_directory::command::KIND,
    &source_vault::KIND,
    &source_vault::consul::KIND,
    &source_neuvector::KIND,
];

/// Returns the description of items of this item's kind. Returns `None` for files, directories and
/// links, which any source can have.
pub fn item_type_of(item: &Item) -> Option<&'static SourceItemType> {
    let mut all = KINDS.into_iter().filter_map(|kind| kind.items.as_ref());
    all.find(|items| items.kind == item.kind)
}

/// Returns the kind of source that an API object comes from. Returns `None` for other items, which
/// do not identify their source.
pub fn kind_of_object(item: &Item) -> Option<&'static SourceKind> {
    (item.kind == bundle::ItemKind::Object).then_some(&source_kubernetes::KIND)
}

/// Looks up a kind by name.
pub fn kind_named(name: &str) -> Option<&'static SourceKind> {
    KINDS.into_iter().find(|kind| kind.name == name)
}

/// Formats all kind names as a list for messages.
pub fn kind_names() -> String {
    let names: Vec<String> = KINDS.iter().map(|kind| format!("{:?}", kind.name)).collect();
    match names.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
}

/// Returns all defined issues.
pub fn all_issues() -> impl Iterator<Item = SourceIssue> {
    let of_kinds = KINDS.into_iter().flat_map(|kind| kind.source_issues);
    SourceIssue::COMMON.into_iter().chain(of_kinds.copied())
}

#[cfg(test)]
mod tests {

    use super::*;
    use backup::source::IssueScope;
    use backup::text::stored_text;

    #[test]
    fn every_counted_reason_has_a_displayed_form() {
        let source_issues = all_issues().filter(|issue| issue.extent() == IssueScope::Items);
        for stored in source_issues.filter_map(|issue| issue.details().incomplete_reason) {
            let stored = format!("2 {stored}");
            assert_ne!(stored_text::reason(&stored), stored);
        }
    }
}
