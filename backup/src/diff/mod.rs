//! Renders the difference between two versions of an item, for restore previews, history and
//! changes: the line diff for plain files, and the interface through which source kinds render
//! their own items. Performs no I/O.

pub mod field_managers;
pub mod fields;
pub mod long_lines;

use std::time::Duration;

use bundle::Item;
use proto_types::{ByteCount, Sequence};
use serde::Serialize;
use similar::{ChangeTag, TextDiff};
use zeroize::Zeroizing;

use self::field_managers::ChangeAttribution;

use crate::keys::external_keys::ExternalKeys;

/// Maximum lines per change, unless full output is requested.
const LINES_MAX: usize = 40;
const CONTEXT_LINES: usize = 2;
/// Time limit for a diff. Very different texts are slow to diff, and get a less precise result
/// after this.
const DIFF_TIMEOUT: Duration = Duration::from_secs(1);

/// The note shown in place of secret content.
pub const HIDDEN: &str = "secret content differs (hidden)";

/// The result of comparing two contents.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ContentComparison {
    Same,
    /// The contents differ only in ways that change automatically.
    Restless,
    #[default]
    Differs,
    /// The contents are encrypted with different keys and were not compared.
    Unknown,
}

/// The namespace or folder and the application to which an item belongs.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct ItemGrouping {
    /// The item's namespace or top-level folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub within: Option<String>,
    /// The application or owner that the item names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app: Option<String>,
}

/// One change, rendered for display. Contains no secret values.
#[derive(Debug, Clone, Default, Serialize)]
pub struct RenderedChange {
    /// Each line starts with `-` (old), `+` (new), `~` (differs), `?` (may differ), `@` (location)
    /// or a space.
    pub lines: Vec<String>,
    /// Number of lines truncated from the end.
    #[serde(skip_serializing_if = "is_zero")]
    pub more_lines: usize,
    /// Explains why the content has no diff lines.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// Result of the content comparison.
    #[serde(skip)]
    pub likeness: ContentComparison,
    /// Whether attributes other than the modification time differ.
    #[serde(skip)]
    pub has_other_attributes: bool,
    /// The Kubernetes field managers that made the change. Meaningful only within one cluster.
    #[serde(skip)]
    pub attribution: ChangeAttribution,
    /// The item's group, if requested.
    #[serde(skip)]
    pub home: ItemGrouping,
    /// Fingerprint that is equal for identical changes, regardless of their position in the item.
    #[serde(skip)]
    pub mark: [u8; 32],
    /// The backup from which the content could not be read, and the reason.
    #[serde(skip)]
    pub unread: Option<(Sequence, String)>,
}

const fn is_zero(number: &usize) -> bool {
    *number == 0
}

impl RenderedChange {
    /// Creates a change with diff lines.
    pub fn of(lines: Vec<String>) -> Self {
        Self { lines, ..Self::default() }
    }

    /// Creates a change with a note instead of diff lines.
    pub fn with_note(likeness: ContentComparison, note: impl Into<String>) -> Self {
        Self { likeness, note: Some(note.into()), ..Self::default() }
    }

    /// Returns whether a user may have made the change, because more than timestamps, counters or
    /// snapshot bytes differ.
    pub fn is_significant(&self) -> bool {
        self.has_other_attributes
            || matches!(self.likeness, ContentComparison::Differs | ContentComparison::Unknown)
    }

    /// Computes the fingerprint, then truncates the lines unless `is_full` is set.
    pub fn finished(mut self, is_full: bool) -> Self {
        let is_changed_line = |line: &&String| !line.starts_with(' ') && !line.starts_with("@@");
        self.mark = fingerprint_lines(&[], self.lines.iter().filter(is_changed_line));
        if !is_full {
            self.more_lines = self.lines.len().saturating_sub(LINES_MAX);
            let shown = 0..self.lines.len().min(LINES_MAX);
            self.lines = shown.map(|at| long_lines::collapse_in_diff(&self.lines, at)).collect();
        }
        self
    }

    /// Prepends the attribute lines and includes them in the fingerprint.
    pub fn add_attributes(&mut self, lines: Vec<String>) {
        self.mark = fingerprint_lines(&self.mark, lines.iter().chain(&self.note));
        self.has_other_attributes = !lines.is_empty();
        self.lines.splice(0..0, lines);
    }
}

fn fingerprint_lines<'l>(before: &[u8], lines: impl Iterator<Item = &'l String>) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(before);
    // This byte never occurs in UTF-8, so it separates the lines.
    lines.for_each(|line| _ = hasher.update(line.as_bytes()).update(&[0xff]));
    hasher.finalize().into()
}

/// The plaintext of an item.
pub type ItemPlaintext = Zeroizing<Vec<u8>>;

/// An item whose content differs between two backups.
pub struct DifferingItem {
    /// The item in the newer backup.
    pub item: Item,
    /// The field managers of the item in the older backup.
    pub old_field_managers: Box<[u8]>,
    /// The old and the new content. One is empty for an added or deleted Kubernetes object.
    pub contents: [ItemPlaintext; 2],
    /// Whether the item is stored as a key.
    pub is_key: bool,
}

/// Other items of the same source that a renderer needs from a backup.
#[derive(Default)]
pub struct DiffContext {
    /// The source's root record.
    pub root: Option<Item>,
    /// The files listed in [`DiffRenderer::beside`] that exist.
    pub files: Vec<(&'static str, ItemPlaintext)>,
    /// The keys that the user supplied in addition to those in the backup.
    pub external_keys: ExternalKeys,
}

impl DiffContext {
    /// Creates a context without files.
    pub fn new(root: Option<&Item>, external_keys: &ExternalKeys) -> Self {
        Self { root: root.cloned(), files: Vec::new(), external_keys: external_keys.clone() }
    }

    pub fn file(&self, name: &str) -> Option<&[u8]> {
        self.files.iter().find(|(of, _)| *of == name).map(|(_, content)| &content[..])
    }
}

/// Renders the changes to the items of one source kind.
#[derive(Debug)]
pub struct DiffRenderer {
    /// Returns whether this renderer handles an item, given the root record of its source.
    pub knows: fn(&Item, Option<&Item>) -> bool,
    /// Files of the same source that rendering needs.
    pub beside: &'static [&'static str],
    /// Renders each of the given items of one source, using context from the older and the newer
    /// backup.
    pub render: fn(&[DifferingItem], &[DiffContext; 2]) -> Vec<RenderedChange>,
    /// Returns an item's group. The content argument is empty unless `home_reads` is set.
    pub home: fn(&Item, &[u8]) -> ItemGrouping,
    pub home_reads: bool,
}

/// The fallback renderer, for items that no source kind handles.
pub static FILE_RENDERER: DiffRenderer = DiffRenderer {
    knows: |_, _| true,
    beside: &[],
    render: |all, _| all.iter().map(render_file_diff).collect(),
    home: |item, _| in_folder(item, 1),
    home_reads: false,
};

/// Groups an item by the first `depth` folders of its path.
pub fn in_folder(item: &Item, depth: usize) -> ItemGrouping {
    let path = String::from_utf8_lossy(&item.key.path);
    let mut parts: Vec<&str> = path.split('/').collect();
    if item.kind != bundle::ItemKind::Directory {
        parts.pop();
    }
    parts.truncate(depth);
    ItemGrouping { within: Some(parts.join("/")).filter(|folder| !folder.is_empty()), app: None }
}

fn render_file_diff(file: &DifferingItem) -> RenderedChange {
    match file.is_key {
        true => RenderedChange::with_note(ContentComparison::Differs, HIDDEN),
        false => diff_contents(&file.contents[0], &file.contents[1]),
    }
}

/// Compares two versions of unstructured content that is not secret.
pub fn diff_contents(old: &[u8], new: &[u8]) -> RenderedChange {
    match text_of(old).zip(text_of(new)) {
        Some((old, new)) => RenderedChange::of(line_diff(old, new)),
        None => {
            let sizes = sizes([old.len() as u64, new.len() as u64]);
            let note = format!("binary content differs, {sizes}");
            RenderedChange::with_note(ContentComparison::Differs, note)
        }
    }
}

/// Returns a complete unified diff for programs, or `None` unless both versions are text. With a
/// `path`, it has the header that `patch` needs.
pub fn unified(path: Option<&str>, old: &[u8], new: &[u8]) -> Option<String> {
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(text_of(old)?, text_of(new)?);
    let mut unified = diff.unified_diff();
    // A newline in the path would inject lines into the diff.
    if let Some(path) = path.map(crate::text::escape::plain) {
        unified.header(&format!("a/{path}"), &format!("b/{path}"));
    }
    Some(unified.to_string())
}

/// Formats an old and a new size.
pub fn sizes([old, new]: [u64; 2]) -> String {
    match old == new {
        true => format!("same size, {}", ByteCount::new(new)),
        false => format!("{} -> {}", ByteCount::new(old), ByteCount::new(new)),
    }
}

pub(crate) fn text_of(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'))
}

/// Returns a line diff with context.
fn line_diff(old: &str, new: &str) -> Vec<String> {
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(old, new);
    let is_end_other = old.ends_with('\n') != new.ends_with('\n');
    let mut lines = Vec::new();
    for hunk in diff.grouped_ops(CONTEXT_LINES) {
        lines.extend(hunk.first().map(|first| format!("@@ line {}", first.new_range().start + 1)));
        for change in hunk.iter().flat_map(|op| diff.iter_changes(op)) {
            let sign = match change.tag() {
                ChangeTag::Delete => '-',
                ChangeTag::Insert => '+',
                ChangeTag::Equal => ' ',
            };
            let text = change.value();
            let end = if is_end_other && change.missing_newline() {
                " [no newline at end of file]"
            } else {
                ""
            };
            lines.push(format!("{sign} {}{end}", text.strip_suffix('\n').unwrap_or(text)));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use bundle::ItemKind;

    use super::*;
    use crate::testing::item;

    fn render_change(old: &[u8], new: &[u8], is_key: bool) -> RenderedChange {
        let contents = [old, new].map(|bytes| bytes.to_vec().into());
        let item = item("a", "b", ItemKind::File, 1);
        render_file_diff(&DifferingItem {
            item,
            old_field_managers: Box::default(),
            contents,
            is_key,
        })
        .finished(false)
    }

    #[test]
    fn a_file_is_diffed_unless_secret_or_binary() {
        let lines = render_change(b"1\n2\n3\n4\nsoup\n", b"1\n2\n3\n4\nstew\n", false).lines;
        assert_eq!(lines, ["@@ line 3", "  3", "  4", "- soup", "+ stew"]);
        assert_eq!(
            render_change(b"a", b"a\n", false).lines[1..],
            ["- a [no newline at end of file]", "+ a"]
        );
        for (rendered, note) in [
            (render_change(b"soup\n", b"stew\n", true), HIDDEN),
            (render_change(b"soup\n", b"\0", false), "binary content differs, 5 B -> 1 B"),
            (render_change(b"\xff", b"\xfe", false), "binary content differs, same size, 1 B"),
        ] {
            assert_eq!((rendered.lines.len(), rendered.note.as_deref()), (0, Some(note)));
        }
    }

    #[test]
    fn truncated_diff_still_shows_the_difference() {
        let many = render_change(b"", "line\n".repeat(100).as_bytes(), false);
        assert_eq!((many.lines.len(), many.more_lines), (LINES_MAX, 101 - LINES_MAX));
        let long = |word: &str| format!("name{0}{word}{0}\n", "ü".repeat(5000));
        let lines = render_change(long("soup").as_bytes(), long("stew").as_bytes(), false).lines;
        for (line, word) in lines[1..].iter().zip(["soup", "stew"]) {
            assert!(line[2..].starts_with("name") && line.contains(word), "{line}");
            assert!(line.chars().count() <= long_lines::CHARS_MAX + 70, "{line}");
        }
    }

    #[test]
    fn the_same_diff_elsewhere_has_same_fingerprint() {
        let mark = |old: &[u8], new: &[u8]| render_change(old, new, false).mark;
        assert_eq!(mark(b"a\n", b"b\n"), mark(b"1\n2\n3\na\n", b"1\n2\n3\nb\n"));
        assert_ne!(mark(b"a\n", b"b\n"), mark(b"a\n", b"c\n"));
    }
}
