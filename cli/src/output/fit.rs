//! Lays out tables. Commands, IDs and paths are never broken across lines, so that they can be
//! copied. This module does no I/O.

use comfy_table::{Table, presets};

use super::wrap;

/// Spaces between columns.
const GAP: usize = 2;
/// The last column is not wrapped to less than this width.
const WRAPPED_WIDTH_MIN: usize = 20;

/// Returns the text of each row, ending in a newline. The last column is wrapped to a terminal that is `room` columns
/// wide. comfy-table's dynamic layout is not used, because it breaks a word that is wider than its column.
pub(super) fn rows(cells: &[Vec<String>], room: Option<usize>) -> Vec<String> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).add_rows(cells);
    let widths = table.column_max_content_widths();
    let indent: usize = widths.iter().rev().skip(1).map(|width| usize::from(*width) + GAP).sum();
    let room = room.filter(|room| indent + WRAPPED_WIDTH_MIN <= *room);
    // Cells contain no newlines, so each line is one row.
    let row = |(line, row): (String, &Vec<String>)| {
        let line = line.strip_prefix(' ').unwrap_or(&line).trim_end();
        let last = row.last().map_or("", |cell| cell.trim_end());
        match (room, line.strip_suffix(last)) {
            (Some(room), Some(others)) if !last.is_empty() && !is_copied(last) => {
                wrap::hanging(others, last, indent, room) + "\n"
            }
            _ => format!("{line}\n"),
        }
    };
    table.lines().zip(cells).map(row).collect()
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
        assert_eq!(fitted(&rows, 29), fitted(&rows, 200));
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
