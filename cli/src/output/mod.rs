//! Command output: tables, JSON or YAML on standard output, and progress bars on standard error if
//! it is a terminal. A closed pipe ends the command silently.

pub(crate) mod color;
mod fit;
mod warnings;
mod wrap;
mod yaml;

pub use proto_types::count;
use std::fs::File;
use std::io::{ErrorKind, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use backup::text::escape::{plain, plain_json, plain_lines};
use client::{Error, Result};
use indicatif::{ProgressBar, ProgressStyle};
use proto_types::Code;
use serde::Serialize;
use zeroize::Zeroizing;

use self::warnings::WarningQueue;
use crate::error::{ErrorExt, stdout_closed};
use crate::global_args::Format;

/// Buffer capacity for secret output. It exceeds the largest output (64 shares), so that no
/// reallocation leaves a copy in memory.
const SECRET_BYTES_MAX: usize = 32 * 1024;

const WARNING_PREFIX: &str = "warning: ";

/// Maximum line width for prose.
const MAX_PROSE_WIDTH: usize = 100;

tokio::task_local! {
    /// Whether the running command was given `-o wide`.
    pub(crate) static WIDE_OUTPUT: bool;
}

/// Whether this process captures the output of commands, which then ignores its terminal.
static CAPTURES_OUTPUT: AtomicBool = AtomicBool::new(false);

/// Whether `-o wide` asks for details that tables hide by default.
pub fn is_wide() -> bool {
    WIDE_OUTPUT.try_get().unwrap_or(false)
}

/// Wraps and colors escaped text if `stream` is a terminal.
fn for_terminal(text: String, stream: &(impl AsFd + IsTerminal)) -> String {
    if CAPTURES_OUTPUT.load(Ordering::Relaxed) {
        return text;
    }
    let text = match width_of(stream) {
        Some(columns) => wrap::prose(&text, columns.into()),
        None => text,
    };
    if color::is_enabled(stream) { color::paint(&text) } else { text }
}

/// A command's handle to standard output and standard error.
#[derive(Debug, Clone)]
pub struct Screen {
    format: Format,
    progress: bool,
    state: Arc<ScreenState>,
}

/// The state that the clones of a [`Screen`] share.
#[derive(Debug, Default)]
struct ScreenState {
    warnings: WarningQueue,
    /// Whether standard output already has a YAML document.
    has_yaml: AtomicBool,
    /// Replaces the process's streams if set.
    captured: Option<Mutex<CapturedOutput>>,
}

/// The bytes that a command would have written to the process's streams.
#[derive(Debug, Default)]
pub struct CapturedOutput {
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
}

impl Screen {
    /// Creates the handle for this process. Progress bars are shown only for table output on a
    /// terminal.
    pub fn for_process(format: Format) -> Self {
        let progress = !format.is_structured() && std::io::stderr().is_terminal();
        Self { format, progress, state: Arc::default() }
    }

    /// Creates a handle that collects the output in memory.
    pub(crate) fn capturing(format: Format) -> Self {
        CAPTURES_OUTPUT.store(true, Ordering::Relaxed);
        let state = ScreenState { captured: Some(Mutex::default()), ..ScreenState::default() };
        Self { format, progress: false, state: Arc::new(state) }
    }

    /// Returns the output so far, if this handle captures it.
    pub(crate) fn captured(&self) -> Option<MutexGuard<'_, CapturedOutput>> {
        Some(self.state.captured.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns what to print before the next YAML document.
    fn yaml_separator(&self) -> &'static str {
        if self.state.has_yaml.swap(true, Ordering::Relaxed) { "---\n" } else { "" }
    }

    /// Returns the final text for standard error: the error, if any, and the warnings that are
    /// still queued.
    pub fn final_report(&self, error: Option<&Error>) -> Option<String> {
        let error = error.and_then(|error| error.render(self.format));
        let report = self.state.warnings.final_report(error)?;
        Some(match self.format {
            // JSON is valid YAML too.
            Format::Yaml => {
                format!("{}{}", self.yaml_separator(), yaml::from_json(&report).unwrap_or(report))
            }
            Format::Json => report,
            Format::Table | Format::Wide | Format::Html => for_terminal(report, &std::io::stderr()),
        })
    }

    /// Returns `true` if the output format is JSON or YAML.
    pub fn is_json(&self) -> bool {
        self.format.is_structured()
    }

    /// Returns `true` if the output format is HTML.
    pub fn is_html(&self) -> bool {
        self.format == Format::Html
    }

    /// Prints text, escaping terminal control characters. Newlines are kept, so pass untrusted
    /// parts through [`plain`] first.
    ///
    /// # Errors
    /// Fails if standard output cannot be written. The error is silent for a closed pipe.
    pub fn text(&self, text: &str) -> Result<()> {
        if self.is_json() {
            return self.data(text);
        }
        self.write(for_terminal(plain_lines(text), &std::io::stdout()).as_bytes())
    }

    /// Prints escaped text without wrapping or coloring it.
    fn data(&self, text: &str) -> Result<()> {
        self.write(plain_lines(text).as_bytes())
    }

    /// Prints a backed-up value: byte for byte to a pipe or file, or as escaped text on a terminal.
    pub fn value(&self, bytes: &[u8]) -> Result<()> {
        match self.state.captured.is_none() && std::io::stdout().is_terminal() {
            true => {
                self.data(&format!("{}\n", String::from_utf8_lossy(bytes).trim_end_matches('\n')))
            }
            false => self.write(bytes),
        }
    }

    fn write(&self, bytes: &[u8]) -> Result<()> {
        if let Some(mut captured) = self.captured() {
            captured.stdout.extend_from_slice(bytes);
            return Ok(());
        }
        let mut out = std::io::stdout().lock();
        out.write_all(bytes).and_then(|()| out.flush()).map_err(|error| {
            if error.kind() == ErrorKind::BrokenPipe {
                stdout_closed()
            } else {
                Error::new(Code::LocalIo, format!("cannot write to standard output: {error}"))
            }
        })
    }

    /// Prints one line.
    pub fn line(&self, line: &str) -> Result<()> {
        self.text(&format!("{line}\n"))
    }

    /// Prints a value as one line of JSON, or as a YAML document. An object also gets the queued
    /// warnings.
    pub fn json(&self, value: &impl Serialize) -> Result<()> {
        self.document(&self.state.warnings.attach(to_json(value)?))
    }

    fn document(&self, json: &str) -> Result<()> {
        let json = plain_json(json);
        if self.format != Format::Yaml {
            return self.line(&json);
        }
        let yaml = yaml::from_json(&json).map_err(encoding_error)?;
        self.text(&format!("{}{yaml}", self.yaml_separator()))
    }

    /// Like [`Screen::show`], for backed-up data such as a Vault secret: never adds a `warnings`
    /// field.
    pub fn show_data<T: Serialize>(
        &self,
        value: &T,
        text: impl FnOnce(&T) -> String,
    ) -> Result<()> {
        if self.is_json() { self.document(&to_json(value)?) } else { self.data(&text(value)) }
    }

    /// Prints `value` as JSON or YAML, or as the text that `people` renders.
    pub fn show<T: Serialize>(&self, value: &T, people: impl FnOnce(&T) -> String) -> Result<()> {
        if self.is_json() { self.json(value) } else { self.text(&people(value)) }
    }

    /// Like [`Screen::show`], for values that contain secrets. Leaves no copy in memory or in the
    /// standard output buffer. The caller must escape terminal control characters.
    ///
    /// # Errors
    /// A closed pipe is also reported as a failure, because a one-time secret was not delivered.
    pub fn show_secret<T: Serialize>(
        &self,
        value: &T,
        people: impl FnOnce(&T) -> Zeroizing<String>,
    ) -> Result<()> {
        let failed = |error: std::io::Error| {
            Error::new(Code::LocalIo, format!("cannot write to standard output: {error}"))
        };
        let mut json = Zeroizing::new(Vec::with_capacity(SECRET_BYTES_MAX));
        let mut text;
        let bytes = if self.is_json() {
            serde_json::to_writer(&mut *json, value).map_err(encoding_error)?;
            json.push(b'\n');
            if self.format == Format::Yaml {
                text = Zeroizing::new(String::with_capacity(2 * SECRET_BYTES_MAX));
                text.push_str(self.yaml_separator());
                yaml::write(&String::from_utf8_lossy(&json), &mut text).map_err(encoding_error)?;
                text.as_bytes()
            } else {
                &json[..]
            }
        } else {
            text = people(value);
            text.as_bytes()
        };
        if self.state.captured.is_some() {
            return self.write(bytes);
        }
        let out = std::io::stdout().as_fd().try_clone_to_owned().map_err(failed)?;
        File::from(out).write_all(bytes).map_err(failed)
    }

    /// Reports a warning: on standard error for table output, or in the `warnings` array of JSON output. Call it
    /// before [`Screen::show`].
    pub fn warn(&self, message: &str) {
        self.note(&format!("{WARNING_PREFIX}{message}"));
    }

    /// Prints a hint or a progress message on standard error. JSON output omits it, unless it starts with
    /// `warning: `, which makes it a [warning](Screen::warn).
    pub fn note(&self, line: &str) {
        if !self.is_json() {
            // A failure to print a note is not an error.
            let stderr = std::io::stderr();
            let line = for_terminal(plain(line), &stderr);
            let _ = match self.captured() {
                Some(mut captured) => writeln!(captured.stderr, "{line}"),
                None => writeln!(stderr.lock(), "{line}"),
            };
        } else if let Some(message) = line.strip_prefix(WARNING_PREFIX) {
            self.state.warnings.push(message);
        }
    }

    /// Creates a progress bar that counts bytes. It is hidden unless the output is interactive.
    pub fn byte_bar(&self) -> ProgressBar {
        self.bar("{spinner} {msg:<12} {bytes:>12} of {total_bytes:<12} {binary_bytes_per_sec} {wide_bar}")
    }

    /// Creates a progress bar that counts items. It is hidden unless the output is interactive.
    pub fn count_bar(&self) -> ProgressBar {
        self.bar("{spinner} {msg:<12} {pos:>8} of {len:<8} {wide_bar}")
    }

    fn bar(&self, template: &str) -> ProgressBar {
        if !self.progress {
            return ProgressBar::hidden();
        }
        let bar = ProgressBar::new(0);
        bar.set_style(
            ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()),
        );
        bar
    }
}

fn to_json(value: &impl Serialize) -> Result<String> {
    serde_json::to_string(value).map_err(encoding_error)
}

fn encoding_error(error: serde_json::Error) -> Error {
    Error::new(Code::Internal, format!("cannot encode the result: {error}"))
}

/// A borderless table with a header, in the style of `kubectl`.
pub struct TextTable {
    /// The header, followed by the rows.
    cells: Vec<Vec<String>>,
    /// For each of `cells`, the lines to print below it.
    details: Vec<String>,
    /// For each column that `push` takes, whether it is printed.
    visible: Vec<bool>,
}

impl TextTable {
    /// Creates an empty table with these column names.
    pub fn new(head: &[&str]) -> Self {
        Self {
            cells: vec![head.iter().map(|name| (*name).to_owned()).collect()],
            details: vec![String::new()],
            visible: vec![true; head.len()],
        }
    }

    /// Hides these columns unless the output is `-o wide`. Call it once, before adding rows, and still push a cell
    /// for every column.
    #[must_use]
    pub fn wide_only(mut self, columns: &[&str]) -> Self {
        let is_visible = |name: &String| is_wide() || !columns.contains(&name.as_str());
        self.visible = self.cells[0].iter().map(is_visible).collect();
        self.cells[0].retain(is_visible);
        self
    }

    /// Adds a row. Newlines and control characters in cells are escaped.
    pub fn push<S: ToString>(&mut self, cells: impl IntoIterator<Item = S>) {
        let cells = cells.into_iter().zip(&self.visible).filter(|(_, visible)| **visible);
        let mut row: Vec<String> = cells.map(|(cell, _)| plain(&cell.to_string())).collect();
        row.resize(self.cells[0].len(), String::new());
        self.cells.push(row);
        self.details.push(String::new());
    }

    /// Adds lines, each ending in a newline, to print unchanged below the last row. Do not split the rendered
    /// table to insert them: on a terminal, a row can take any number of lines.
    pub fn push_details(&mut self, lines: &str) {
        if let Some(details) = self.details.last_mut() {
            details.push_str(lines);
        }
    }

    /// Returns `true` if the table has no rows.
    pub fn is_empty(&self) -> bool {
        self.cells.len() == 1
    }

    /// Renders the table with trimmed, newline-terminated lines. On a terminal, it is fitted to
    /// the width. Otherwise each row is one line.
    pub fn render(&self) -> String {
        self.render_for(columns().map(usize::from))
    }

    /// Renders each row on one line even on a terminal, for values that users copy.
    pub fn render_unbroken(&self) -> String {
        self.render_for(None)
    }

    fn render_for(&self, columns: Option<usize>) -> String {
        let rows = fit::rows(&self.cells, columns).into_iter().zip(&self.details);
        rows.map(|(row, details)| row + details).collect()
    }
}

/// Returns the terminal width of standard output, if it is a terminal.
pub(crate) fn columns() -> Option<u16> {
    width_of(&std::io::stdout())
}

fn width_of(stream: &impl AsFd) -> Option<u16> {
    if cfg!(test) || CAPTURES_OUTPUT.load(Ordering::Relaxed) {
        return None;
    }
    let size = rustix::termios::tcgetwinsize(stream).ok()?;
    Some(size.ws_col).filter(|columns| *columns > 0)
}

/// Formats a label and a sentence, wrapped to the terminal with a hanging indent.
pub fn labeled(label: &str, sentence: &str) -> String {
    labeled_rows(&[(label, sentence)])
}

/// Formats several labeled sentences with aligned labels.
pub fn labeled_rows(rows: &[(&str, &str)]) -> String {
    wrapped(rows, columns())
}

fn wrapped(rows: &[(&str, &str)], columns: Option<u16>) -> String {
    let indent = rows.iter().map(|(label, _)| label.chars().count()).max().unwrap_or(0) + 2;
    let columns = columns.map_or(usize::MAX, |columns| usize::from(columns).min(MAX_PROSE_WIDTH));
    let row = |(label, sentence): &(&str, &str)| {
        let text = wrap::hanging(&format!("{label:indent$}"), sentence, indent, columns);
        format!("{}\n", text.trim_end())
    };
    rows.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_sentence_wraps_with_hanging_indent() {
        let wrapped = |columns| wrapped(&[("[1 s]", "one two three four")], columns);
        assert_eq!(wrapped(None), "[1 s]  one two three four\n");
        assert_eq!(wrapped(Some(19)), "[1 s]  one two\n       three four\n");
    }

    #[test]
    fn numbers_pluralize_their_nouns() {
        assert_eq!(count(0_u64, "item"), "0 items");
        assert_eq!(count(1_u64, "item"), "1 item");
        assert_eq!(count(2_u32, "finding"), "2 findings");
    }

    #[test]
    fn a_cell_escapes_newlines_and_control_characters() {
        let mut rows = TextTable::new(&["NAME", "POINTS"]);
        rows.push(["a\u{1b}[2J\nno findings", "1"]);
        assert_eq!(
            rows.render_unbroken(),
            "NAME                     POINTS\na\\u{1b}[2J\\nno findings  1\n"
        );
    }

    #[test]
    fn wide_columns_are_hidden_by_default() {
        let mut rows = TextTable::new(&["NAME", "EPOCH", "AGE"]).wide_only(&["EPOCH"]);
        rows.push(["a", "7", "1h"]);
        assert_eq!(rows.render_unbroken(), "NAME  AGE\na     1h\n");
    }

    #[test]
    fn tables_are_plain_lines() {
        let mut rows = TextTable::new(&["NAME", "POINTS"]);
        assert!(rows.is_empty());
        rows.push(["harbour", "12"]);
        rows.push(["a-much-longer-name", "3"]);
        assert_eq!(
            rows.render_unbroken(),
            "NAME                POINTS\nharbour             12\na-much-longer-name  3\n"
        );
    }
}
