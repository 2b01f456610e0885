//! Shortens lists of names for messages.

/// Maximum number of names to show.
pub const NAMED_MAX: usize = 3;

/// Formats the first few names and the number of remaining names.
pub fn first_names(names: &[String]) -> String {
    let named = names[..names.len().min(NAMED_MAX)].join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}
