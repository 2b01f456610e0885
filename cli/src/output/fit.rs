//! Lays out tables. Commands, IDs and paths are never broken across lines, so that they can be
//! copied. This module does no I/O.

use comfy_table::{Table, presets};

use super::wrap;

/// Spaces between columns.
const GAP: usize = 2;
/// A column is not wrapped to less than this width.
const WRAPPED_WIDTH_MIN: usize = 20;

/// Returns the text of each row, ending in a newline. In a terminal that is `room` columns wide, the last column is
/// wrapped. If that is not enough, the cells of the widest columns move below their rows. comfy-table's dynamic layout
/// is not used, because it breaks a word that is wider than its column.
pub(super) fn rows(cells: &[Vec<String>], room: Option<usize>) -> Vec<String> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).add_rows(cells);
    let widths: Vec<usize> =
        table.column_max_content_widths().into_iter().map(usize::from).collect();
    let indent: usize = widths.iter().rev().skip(1).map(|width| width + GAP).sum();
    let needed = indent + WRAPPED_WIDTH_MIN.min(widths.last().copied().unwrap_or(0));
    // The first column identifies the row, so it stays.
    let widest =
        (1..widths.len()).filter(|at| widths[*at] > WRAPPED_WIDTH_MIN).max_by_key(|at| widths[*at]);
    if let (Some(room), Some(column)) = (room.filter(|room| *room < needed), widest) {
        return with_column_below(cells, column, room);
    }
    let room = room.filter(|room| needed <= *room);
    // Cells contain no newlines, so each line is one row.
    let row = |(line, row): (String, &Vec<String>)| {
        let line = line.strip_prefix(' ').unwrap_or(&line).trim_end();
        let last = row.last().map_or("", |cell| cell.trim_end());
        match (room, line.strip_suffix(last)) {
            (Some(room), Some(others)) if !last.is_empty() => wrapped(others, last, indent, room),
            _ => format!("{line}\n"),
        }
    };
    table.lines().zip(cells).map(row).collect()
}

fn with_column_below(cells: &[Vec<String>], column: usize, room: usize) -> Vec<String> {
    let mut others = cells.to_vec();
    let take = |row: &mut Vec<String>| (column < row.len()).then(|| row.remove(column));
    let moved: Vec<Option<String>> = others.iter_mut().map(take).collect();
    let join = |(row, cell): (String, Option<String>)| match cell.filter(|cell| !cell.is_empty()) {
        Some(cell) => row + &wrapped(&" ".repeat(GAP), &cell, GAP, room),
        None => row,
    };
    rows(&others, Some(room)).into_iter().zip(moved).map(join).collect()
}

/// Returns the lines of `cell`, which follows `label`.
fn wrapped(label: &str, cell: &str, indent: usize, room: usize) -> String {
    if is_copied(cell) {
        format!("{label}{cell}\n")
    } else {
        wrap::hanging(label, cell, indent, room) + "\n"
    }
}

/// Returns whether a cell starts with a command, or with a path, which may contain spaces.
fn is_copied(cell: &str) -> bool {
    cell.split(' ').next().is_some_and(|it| it.contains('/') || wrap::PROGRAMS.contains(&it))
}

#[cfg(test)]
mod tests {
    fn fitted(rows: &[&str], room: usize) -> String {
        let cells = |row: &&str| row.split('|').map(str::to_owned).collect();
        super::rows(&rows.iter().map(cells).collect::<Vec<_>>(), Some(room)).concat()
    }

    #[test]
    fn the_last_column_wraps_if_it_has_room() {
        let rows = ["SIZE|WHAT", "72.0 MiB|it was there until somebody deleted it", "0 B|"];
        assert_eq!(
            fitted(&rows, 30),
            "SIZE      WHAT\n72.0 MiB  it was there until\n          somebody deleted it\n0 B\n"
        );
    }

    #[test]
    fn a_wide_column_moves_below_its_row() {
        let rows =
            ["KIND|MESSAGE|AGE", "lost|it was there until somebody deleted it|3h", "new||1m"];
        assert_eq!(
            fitted(&rows, 30),
            "KIND  AGE\n  MESSAGE\nlost  3h\n  it was there until somebody\n  deleted it\nnew   1m\n"
        );
        assert_eq!(fitted(&rows, 49).lines().count(), 3);
    }

    #[test]
    fn commands_ids_and_paths_are_never_broken() {
        for (before, copied) in [
            ("", "strongroom restore harbour@4 --to restored"),
            ("", "files/a name with several spaces"),
            ("its ID is ", "0123456789abcdef-0123456789abcdef"),
            ("run ", "`strongroom backup now --cluster harbour`"),
        ] {
            for room in 1..60 {
                let text = fitted(&["A|B", &format!("a|{before}{copied}")], room);
                assert!(text.contains(copied), "{room}:\n{text}");
            }
        }
    }
}
