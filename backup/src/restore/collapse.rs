//! Shortens the lists of a plan or a report for display.

use std::collections::HashMap;

/// Maximum number of skipped items with the same reason that are listed individually.
const LISTED_MAX: usize = 10;

/// Keeps only the first item of each large group with the same `skip_reason`. Returns each item with
/// the number of others that it represents.
pub fn collapse_skipped<T>(
    items: Vec<T>,
    skip_reason: impl Fn(&T) -> Option<String>,
) -> Vec<(T, usize)> {
    let mut sizes: HashMap<String, usize> = HashMap::new();
    for reason in items.iter().filter_map(&skip_reason) {
        *sizes.entry(reason).or_default() += 1;
    }
    sizes.retain(|_, size| *size > LISTED_MAX);
    let collapse = |item: T| match skip_reason(&item).and_then(|reason| sizes.get_mut(&reason)) {
        None => Some((item, 0)),
        Some(size) => std::mem::take(size).checked_sub(1).map(|others| (item, others)),
    };
    items.into_iter().filter_map(collapse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_groups_of_skipped_items_collapse() {
        let mut items = vec![Some("rare"), None, Some("rare")];
        items.extend([Some("common"); 11]);
        items.extend([None; 11]);
        let collapsed = collapse_skipped(items, |reason| reason.map(str::to_owned));
        let start = [(Some("rare"), 0), (None, 0), (Some("rare"), 0), (Some("common"), 10)];
        assert_eq!(collapsed[..4], start);
        assert_eq!(collapsed[4..], [(None, 0); 11]);
    }
}
