//! Formats diffs for restore previews, history and changes.

use backup::diff::RenderedChange;
use backup::text::escape::plain;

use crate::output::count;

/// Formats a diff's lines, indented for printing below the item's name.
pub(crate) fn indented_diff(rendered: &RenderedChange, indent: usize) -> String {
    diff_text(rendered, indent, "--no-truncate")
}

/// Like [`indented_diff`], for a command in which `full_flag` shows the omitted lines.
pub(crate) fn diff_text(rendered: &RenderedChange, indent: usize, full_flag: &str) -> String {
    let more = count(rendered.more_lines as u64, "line");
    let more =
        (rendered.more_lines > 0).then(|| format!("({more} more; use {full_flag} to show all)"));
    let note = rendered.note.as_ref().map(|note| format!("({note})"));
    let lines = rendered.lines.iter().chain(&more).chain(&note);
    lines.map(|line| format!("{:indent$}{}\n", "", plain(line))).collect()
}
