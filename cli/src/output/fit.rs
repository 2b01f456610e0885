//! Lays out tables. Commands, IDs and paths are never broken across lines, so that they can be
//! copied. This module does no I/O.

use comfy_table::ColumnConstraint::LowerBoundary;
use comfy_table::{ContentArrangement, Table, Width, presets};
use textwrap::core::{Word, display_width};

use super::wrap;

/// Spaces between columns.
const GAP: usize = 2;
/// Cells up to this width, such as times and sizes, are not wrapped.
const WRAPPED_WIDTH_MIN: usize = 20;
/// Stands for a space at which a cell must not be wrapped. Cells contain no control characters.
const FIXED_SPACE: &str = "\0";

/// Returns the lines of a table, each ending in a newline. Cells are wrapped if that makes the table
/// fit in `room` columns. Otherwise each row is one line.
pub(super) fn lines(rows: &[Vec<String>], room: Option<u16>) -> Vec<String> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    let column_width = |at: usize| rows.iter().map(|row| min_width(&row[at]) + GAP).max();
    let widths: Vec<usize> = (0..rows[0].len()).filter_map(column_width).collect();
    match room.filter(|room| widths.iter().sum::<usize>() <= usize::from(*room) + GAP) {
        None => table.add_rows(rows),
        Some(room) => table
            .add_rows(rows.iter().map(|row| row.iter().map(|cell| with_fixed_spaces(cell))))
            .set_content_arrangement(ContentArrangement::Dynamic)
            .set_width(room.saturating_add(GAP as u16))
            .set_constraints(widths.iter().map(|it| LowerBoundary(Width::Fixed(*it as u16)))),
    };
    let trim = |line: String| format!("{}\n", line.strip_prefix(' ').unwrap_or(&line).trim_end());
    table.lines().map(|line| trim(line.replace(FIXED_SPACE, " "))).collect()
}

/// Splits a cell where it may be wrapped. A cell that starts with a command or a path stays whole.
fn pieces(cell: &str) -> Vec<Word<'_>> {
    match wrap::words(cell).next() {
        Some(first) if first.contains('/') || wrap::PROGRAMS.contains(&first.word) => {
            vec![Word::from(cell)]
        }
        _ => wrap::words(cell).collect(),
    }
}

fn min_width(cell: &str) -> usize {
    let widths = pieces(cell).into_iter().map(|piece| display_width(piece.word));
    widths.fold(display_width(cell).min(WRAPPED_WIDTH_MIN), usize::max)
}

fn with_fixed_spaces(cell: &str) -> String {
    pieces(cell).iter().map(|it| it.word.replace(' ', FIXED_SPACE) + it.whitespace).collect()
}

#[cfg(test)]
mod tests {
    use super::lines;

    fn fitted(rows: &[&str], room: u16) -> String {
        let cells = |row: &&str| row.split('|').map(str::to_owned).collect();
        lines(&rows.iter().map(cells).collect::<Vec<_>>(), Some(room)).concat()
    }

    #[test]
    fn sentences_wrap_only_if_the_table_then_fits() {
        let rows = ["SIZE|WHAT", "72.0 MiB|it was there until somebody deleted it"];
        assert_eq!(
            fitted(&rows, 30),
            "SIZE      WHAT\n72.0 MiB  it was there until\n          somebody deleted it\n"
        );
        assert_eq!(fitted(&rows, 29), fitted(&rows, 200));
    }

    #[test]
    fn commands_ids_and_paths_are_never_broken() {
        let cells = [
            "strongroom restore harbour@4 --to restored",
            "0123456789abcdef0123456789abcdef",
            "files/a name with several spaces",
            "2026-11-21 14:05:30",
        ];
        let row = format!("{}|it was there, so run `strongroom undo 1` now", cells.join("|"));
        for room in 1..200 {
            let text = fitted(&["A|B|C|D|E", &row], room);
            assert!(cells.iter().all(|cell| text.contains(cell)), "{room}:\n{text}");
            assert!(text.contains("`strongroom undo 1`"), "{room}:\n{text}");
            let fits = text.lines().all(|line| line.len() <= usize::from(room));
            assert!(fits || text.lines().count() == 2, "{room}:\n{text}");
        }
    }
}
