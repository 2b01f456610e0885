//! Formats lists of paths for messages.

use backup::text::escape::plain;

/// Lists the first names and counts the others. Returns `None` if there are none.
pub(crate) fn list<S: AsRef<str>>(names: impl IntoIterator<Item = S>) -> Option<String> {
    let mut names = names.into_iter();
    let first: Vec<String> = names.by_ref().take(20).map(|name| plain(name.as_ref())).collect();
    match names.count() {
        _ if first.is_empty() => None,
        0 => Some(first.join(", ")),
        more => Some(format!("{} and {more} more", first.join(", "))),
    }
}
