//! Fits tables to a narrow terminal without dropping content. Commands are never wrapped, because
//! the first line would run alone when pasted. This module does no I/O.

use comfy_table::{ColumnConstraint, Table, Width, presets};

use super::lines;

/// Spaces between columns.
const GAP: usize = 2;
/// Cells up to this length, such as `72.0 MiB`, are never wrapped.
const SHORT: usize = 10;
/// Minimum number of words for a cell to count as a sentence.
const SENTENCE_WORDS: usize = 6;
/// Minimum width of a column that contains sentences.
const SENTENCE_MIN: usize = 30;
/// Maximum number of rows for splitting a table by columns. With more, the parts would be too far
/// apart.
const SPLIT_ROWS_MAX: usize = 50;

/// The header followed by the rows, all with the same number of cells.
type Cells = [Vec<String>];

/// Lays out a table for a terminal that is `room` columns wide, or with one line per row. `details` has the lines to
/// print below each of `cells`.
pub(super) fn table(cells: &Cells, details: &[String], room: Option<usize>) -> String {
    let all: Vec<usize> = (0..cells[0].len()).collect();
    let whole = build_table(cells, &all);
    let widths: Vec<usize> =
        whole.column_max_content_widths().into_iter().map(usize::from).collect();
    let Some(room) = room.filter(|room| width(&widths) > *room) else {
        // Cells contain no newlines, so each line is one row.
        return with_details(lines(&whole).split_inclusive('\n').map(str::to_owned), details);
    };
    let narrowed = || {
        let widths = narrowed(cells, &widths, room)?;
        Some(with_details(
            cells.chunks(1).map(|row| render_with_widths(build_table(row, &all), &widths)),
            details,
        ))
    };
    let has_sentences = cells.iter().flatten().any(|cell| is_sentence(cell) || is_command(cell));
    let has_details = details.iter().any(|lines| !lines.is_empty());
    let fitted = narrowed().or_else(|| match has_sentences || has_details {
        true => None,
        // One card per row would be too long to read, so the rows overflow.
        false if cells.len() > SPLIT_ROWS_MAX + 1 => Some(lines(&whole)),
        false => split_by_columns(cells, &widths, room),
    });
    fitted.unwrap_or_else(|| cards(cells, details, room))
}

fn with_details(rows: impl Iterator<Item = String>, details: &[String]) -> String {
    rows.zip(details).map(|(row, details)| row + details).collect()
}

fn build_table(cells: &Cells, columns: &[usize]) -> Table {
    let mut table = Table::new();
    let rows = cells.iter().map(|row| columns.iter().map(|at| &row[*at]).collect::<Vec<_>>());
    table.load_style(presets::NOTHING).add_rows(rows);
    table
}

fn width(columns: &[usize]) -> usize {
    columns.iter().map(|width| width + GAP).sum::<usize>().saturating_sub(GAP)
}

fn is_command(cell: &str) -> bool {
    cell.starts_with("strongroom")
}

fn is_sentence(cell: &str) -> bool {
    cell.split(' ').nth(SENTENCE_WORDS - 1).is_some()
}

fn longest_word(cell: &str) -> usize {
    cell.split(' ').map(|word| word.chars().count()).max().unwrap_or(0)
}

/// Returns column widths that fit after wrapping the widest columns at spaces, if possible.
fn narrowed(cells: &Cells, widths: &[usize], room: usize) -> Option<Vec<usize>> {
    let least = |cell: &String| match cell.chars().count() {
        length if length <= SHORT || is_command(cell) => length,
        _ if is_sentence(cell) => longest_word(cell).max(SENTENCE_MIN),
        _ => longest_word(cell),
    };
    let all: Vec<usize> = (0..widths.len()).collect();
    let least = |at: &usize| cells.iter().map(|row| least(&row[*at])).max().unwrap_or(0);
    let (least, mut widths) = (all.iter().map(least).collect::<Vec<_>>(), widths.to_vec());
    while width(&widths) > room {
        let at = all.iter().filter(|at| widths[**at] > least[**at]).max_by_key(|at| widths[**at]);
        widths[*at?] -= 1;
    }
    Some(widths)
}

fn render_with_widths(mut table: Table, widths: &[usize]) -> String {
    let fixed = |width: &usize| Width::Fixed(u16::try_from(width + GAP).unwrap_or(u16::MAX));
    table.set_constraints(widths.iter().map(fixed).map(ColumnConstraint::Absolute));
    lines(&table)
}

/// Splits the table into stacked tables that each repeat the first column. Requires that column to
/// be unique.
fn split_by_columns(cells: &Cells, widths: &[usize], room: usize) -> Option<String> {
    let names: std::collections::BTreeSet<&String> = cells.iter().map(|row| &row[0]).collect();
    if names.len() < cells.len() {
        return None;
    }
    let mut parts = vec![vec![0]];
    for at in 1..widths.len() {
        let fits = |part: &[usize]| {
            width(&part.iter().chain([&at]).map(|at| widths[*at]).collect::<Vec<_>>()) <= room
        };
        match parts.last_mut() {
            Some(part) if fits(part) => part.push(at),
            _ if fits(&[0]) => parts.push(vec![0, at]),
            _ => return None,
        }
    }
    Some(parts.iter().map(|part| lines(&build_table(cells, part))).collect::<Vec<_>>().join("\n"))
}

/// Renders each row as a card with one line per cell. Unbreakable text overflows, so that it can be
/// copied.
fn cards(cells: &Cells, details: &[String], room: usize) -> String {
    let head = &cells[0];
    let label = head.iter().map(|name| name.chars().count()).max().unwrap_or(0);
    let room = room.saturating_sub(label + GAP);
    let line = |(name, cell): (&String, &String)| match is_command(cell) {
        true => format!("{name:label$}  {cell}\n"),
        false => {
            let table = build_table(&[vec![name.clone(), cell.clone()]], &[0, 1]);
            render_with_widths(table, &[label, room.max(longest_word(cell))])
        }
    };
    let card = |(row, details): (&Vec<String>, &String)| {
        head.iter().zip(row).filter(|(_, cell)| !cell.is_empty()).map(line).collect::<String>()
            + details
    };
    if cells.len() == 1 {
        table(cells, details, None)
    } else {
        cells.iter().zip(details).skip(1).map(card).collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fitted(rows: &[&str], room: usize) -> String {
        let cells: Vec<Vec<String>> =
            rows.iter().map(|row| row.split('|').map(str::to_owned).collect()).collect();
        table(&cells, &vec![String::new(); cells.len()], Some(room))
    }

    #[test]
    fn a_narrow_table_wraps_then_splits_by_columns() {
        let rows = ["NAME|SINCE|SIZE|ID", "a|2026-11-21 14:05:30|72.0 MiB|0123456789abcdef"];
        let lines = |room| fitted(&rows, room).lines().map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(lines(53)[1..], ["a     2026-11-21 14:05:30  72.0 MiB  0123456789abcdef"]);
        assert_eq!(
            lines(44)[1..],
            ["a     2026-11-21  72.0 MiB  0123456789abcdef", "      14:05:30"]
        );
        assert_eq!(
            lines(43)[1..],
            ["a     2026-11-21 14:05:30  72.0 MiB", "", "NAME  ID", "a     0123456789abcdef"]
        );
        for room in 24..60 {
            let text = fitted(&rows, room);
            assert!(text.lines().all(|line| line.len() <= room), "{room}:\n{text}");
            assert!(text.contains("0123456789abcdef") && text.contains("72.0 MiB"), "{text}");
        }
    }

    #[test]
    fn sentences_render_as_cards_without_wrapping_commands() {
        let command = "strongroom restore --backup harbour@4 --to restored --include menu";
        let row = format!("gone|it was there until somebody deleted it for good|{command}");
        assert_eq!(
            fitted(&["KIND|WHAT|HELP", &row, "new||-"], 40),
            format!(
                "KIND  gone\nWHAT  it was there until somebody\n      deleted it for good\n\
                 HELP  {command}\n\nKIND  new\nHELP  -\n"
            )
        );
    }

    #[test]
    fn long_words_are_not_broken() {
        let text = fitted(&["KIND|PATH", "file|a", "file|0123456789/0123456789/0123456789"], 28);
        assert_eq!(
            text,
            "KIND  file\nPATH  a\n\nKIND  file\nPATH  0123456789/0123456789/0123456789\n"
        );
    }
}
