//! What is told of one change, how a kind of source takes part in that, and the lines of plain files. Pure.

use std::time::Duration;

use bundle::Item;
use proto_types::{ByteCount, Sequence};
use serde::Serialize;
use similar::{ChangeTag, TextDiff};

use super::reader::Content;

/// Lines of one change, and characters of one line, unless all are asked for.
const LINES_MAX: usize = 40;
const CHARS_MAX: usize = 200;
/// What stays of the beginning of a long line, and of what is before its first difference.
const CHARS_KEPT: usize = 60;
const CONTEXT_LINES: usize = 2;
/// Two texts that have little in common take long to compare well; then they are compared less well.
const COMPARING_MAX: Duration = Duration::from_secs(1);

/// What is said in the place of lines that are secret.
pub(crate) const HIDDEN: &str = "secret content differs (hidden)";

/// How two contents stand to each other.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Likeness {
    /// They are equal.
    Same,
    /// They differ in what changes with nobody's doing.
    Restless,
    /// They differ.
    #[default]
    Differs,
    /// They are sealed under other keys, and were not compared.
    Unknown,
}

/// Where an item belongs within its source.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct Home {
    /// Its namespace, or its topmost folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub within: Option<String>,
    /// The application or the owner that it names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app: Option<String>,
}

/// One change, for people. No secret value is in it.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Told {
    /// Each begins with `-` (was), `+` (is), `~` (differs), `?` (may differ), `@` (where) or a space.
    pub lines: Vec<String>,
    /// How many lines were left out at the end.
    #[serde(skip_serializing_if = "is_zero")]
    pub more_lines: usize,
    /// Why its content has no lines.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// Of its content.
    #[serde(skip)]
    pub likeness: Likeness,
    /// Whether other attributes than its time differ.
    #[serde(skip)]
    pub has_other_attributes: bool,
    /// Where it belongs, if that was asked for.
    #[serde(skip)]
    pub home: Home,
    /// Equal for changes that read the same, wherever in their items they are.
    #[serde(skip)]
    pub mark: [u8; 32],
    /// The point of which its content could not be had, and why.
    #[serde(skip)]
    pub unread: Option<(Sequence, String)>,
}

const fn is_zero(number: &usize) -> bool {
    *number == 0
}

impl Told {
    /// Of contents that differ in these lines.
    pub(crate) fn of(lines: Vec<String>) -> Self {
        Self { lines, ..Self::default() }
    }

    /// Of contents that have no lines.
    pub(crate) fn noted(likeness: Likeness, note: impl Into<String>) -> Self {
        Self { likeness, note: Some(note.into()), ..Self::default() }
    }

    /// Whether it may be somebody's doing: more than times, counters, or bytes of a snapshot.
    #[must_use]
    pub fn is_act(&self) -> bool {
        self.has_other_attributes || matches!(self.likeness, Likeness::Differs | Likeness::Unknown)
    }

    /// With the mark of its lines, and then cut down unless all is asked for.
    pub(super) fn finished(mut self, is_full: bool) -> Self {
        let is_telling = |line: &&String| !line.starts_with(' ') && !line.starts_with("@@");
        self.mark = mark(&[], self.lines.iter().filter(is_telling));
        if !is_full {
            self.more_lines = self.lines.len().saturating_sub(LINES_MAX);
            self.lines.truncate(LINES_MAX);
            self.lines = (0..self.lines.len()).map(|place| shortened(&self.lines, place)).collect();
        }
        self
    }

    /// Puts the lines of its attributes first, and completes its mark.
    pub(super) fn add_attributes(&mut self, lines: Vec<String>) {
        self.mark = mark(&self.mark, lines.iter().chain(&self.note));
        self.has_other_attributes = !lines.is_empty();
        self.lines.splice(0..0, lines);
    }
}

fn mark<'l>(before: &[u8], lines: impl Iterator<Item = &'l String>) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(before);
    // No text has this byte.
    lines.for_each(|line| _ = hasher.update(line.as_bytes()).update(&[0xff]));
    hasher.finalize().into()
}

/// A line of at most some hundred characters. Of one that replaces another, those where they begin to differ.
fn shortened(lines: &[String], place: usize) -> String {
    let line = &lines[place];
    let length = line.chars().count();
    if length <= CHARS_MAX {
        return line.clone();
    }
    let other = match line.chars().next() {
        Some('-') => lines.get(place + 1).filter(|next| next.starts_with('+')),
        Some('+') => lines[..place].last().filter(|before| before.starts_with('-')),
        _ => None,
    };
    let both = line.chars().zip(other.map_or("", String::as_str).chars()).skip(1);
    let from = both.take_while(|(one, other)| one == other).count().saturating_sub(CHARS_KEPT);
    let part = |from: usize, most: usize| line.chars().skip(from).take(most).collect::<String>();
    let (text, end) = match from > CHARS_KEPT {
        true => {
            let rest = CHARS_MAX - CHARS_KEPT;
            (format!("{}[...]{}", part(0, CHARS_KEPT), part(from, rest)), from + rest)
        }
        false => (part(0, CHARS_MAX), CHARS_MAX),
    };
    if end < length { text + "[...]" } else { text }
}

/// An item whose contents differ in two points.
pub(crate) struct Differing {
    /// As the newer has it.
    pub(crate) item: Item,
    /// The older and the newer.
    pub(crate) contents: [Content; 2],
    /// Whether it is kept among the keys.
    pub(crate) is_key: bool,
}

/// What a point has beside an item, of the same source.
#[derive(Default)]
pub(crate) struct Beside {
    /// The record at its root.
    pub(crate) root: Option<Item>,
    /// Those of [`Telling::beside`] that are there.
    pub(crate) files: Vec<(&'static str, Content)>,
}

impl Beside {
    pub(crate) fn file(&self, name: &str) -> Option<&[u8]> {
        self.files.iter().find(|(of, _)| *of == name).map(|(_, content)| &content[..])
    }
}

/// How a kind of source tells the changes of its items.
#[derive(Debug)]
pub(crate) struct Telling {
    /// Whether an item is one of these, in a source with this record at its root.
    pub(crate) knows: fn(&Item, Option<&Item>) -> bool,
    /// Files of the same source that `tell` needs.
    pub(crate) beside: &'static [&'static str],
    /// One for each of some items of one source, from the older and the newer point.
    pub(crate) tell: fn(&[Differing], &[Beside; 2]) -> Vec<Told>,
    /// Where an item belongs; its content is empty unless `home_reads`.
    pub(crate) home: fn(&Item, &[u8]) -> Home,
    pub(crate) home_reads: bool,
}

/// Of all that no kind knows better.
pub(super) static FILES: Telling = Telling {
    knows: |_, _| true,
    beside: &[],
    tell: |all, _| all.iter().map(of_file).collect(),
    home: |item, _| in_folder(item, 1),
    home_reads: false,
};

/// Within the first folders of its path, so many at most.
pub(crate) fn in_folder(item: &Item, depth: usize) -> Home {
    let path = String::from_utf8_lossy(&item.key.path);
    let mut parts: Vec<&str> = path.split('/').collect();
    if item.kind != bundle::ItemKind::Directory {
        parts.pop();
    }
    parts.truncate(depth);
    Home { within: Some(parts.join("/")).filter(|folder| !folder.is_empty()), app: None }
}

fn of_file(file: &Differing) -> Told {
    let [old, new] = file.contents.each_ref().map(|bytes| text_of(bytes));
    match old.zip(new) {
        _ if file.is_key => Told::noted(Likeness::Differs, HIDDEN),
        Some((old, new)) => Told::of(of_texts(old, new)),
        None => {
            let sizes = sizes(file.contents.each_ref().map(|bytes| bytes.len() as u64));
            Told::noted(Likeness::Differs, format!("binary content differs, {sizes}"))
        }
    }
}

/// An older and a newer size.
pub(super) fn sizes([old, new]: [u64; 2]) -> String {
    match old == new {
        true => format!("same size, {}", ByteCount::new(new)),
        false => format!("{} -> {}", ByteCount::new(old), ByteCount::new(new)),
    }
}

fn text_of(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'))
}

/// The lines that differ, among some that do not.
pub(super) fn of_texts(old: &str, new: &str) -> Vec<String> {
    let diff = TextDiff::configure().timeout(COMPARING_MAX).diff_lines(old, new);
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

    use super::super::tests::item;
    use super::*;

    fn told(old: &[u8], new: &[u8], is_key: bool) -> Told {
        let contents = [old, new].map(|bytes| bytes.to_vec().into());
        let item = item("a", "b", ItemKind::File, 1);
        of_file(&Differing { item, contents, is_key }).finished(false)
    }

    #[test]
    fn a_file_has_lines_unless_it_is_secret_or_binary() {
        let lines = told(b"1\n2\n3\n4\nsoup\n", b"1\n2\n3\n4\nstew\n", false).lines;
        assert_eq!(lines, ["@@ line 3", "  3", "  4", "- soup", "+ stew"]);
        assert_eq!(
            told(b"a", b"a\n", false).lines[1..],
            ["- a [no newline at end of file]", "+ a"]
        );
        for (told, note) in [
            (told(b"soup\n", b"stew\n", true), HIDDEN),
            (told(b"soup\n", b"\0", false), "binary content differs, 5 B -> 1 B"),
            (told(b"\xff", b"\xfe", false), "binary content differs, same size, 1 B"),
        ] {
            assert_eq!((told.lines.len(), told.note.as_deref()), (0, Some(note)));
        }
    }

    #[test]
    fn what_is_cut_down_still_shows_the_difference() {
        let many = told(b"", "line\n".repeat(100).as_bytes(), false);
        assert_eq!((many.lines.len(), many.more_lines), (LINES_MAX, 101 - LINES_MAX));
        let long = |word: &str| format!("name{0}{word}{0}\n", "ü".repeat(5000));
        let lines = told(long("soup").as_bytes(), long("stew").as_bytes(), false).lines;
        for (line, word) in lines[1..].iter().zip(["soup", "stew"]) {
            assert!(line[2..].starts_with("name") && line.contains(word), "{line}");
            assert!(line.chars().count() <= CHARS_MAX + 10, "{line}");
        }
    }

    #[test]
    fn the_same_lines_in_another_place_have_the_same_mark() {
        let mark = |old: &[u8], new: &[u8]| told(old, new, false).mark;
        assert_eq!(mark(b"a\n", b"b\n"), mark(b"1\n2\n3\na\n", b"1\n2\n3\nb\n"));
        assert_ne!(mark(b"a\n", b"b\n"), mark(b"a\n", b"c\n"));
    }
}
