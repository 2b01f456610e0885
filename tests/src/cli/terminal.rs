//! Compares a command's output in a pseudo-terminal with its piped output.

use std::process::Command;

use crate::cli::{Cli, clear_inherited_env};

/// The terminal widths that are tested.
pub const WIDTHS: [u16; 4] = [60, 80, 120, 200];
/// A live fleet changes between two runs, so a difference must persist to count.
const ATTEMPTS: usize = 5;

/// Runs a command and returns its standard output, from a pseudo-terminal of the given width or
/// from a pipe. Panics if the command prints nothing.
pub async fn output(cli: &Cli, arguments: &[&str], width: Option<u16>) -> String {
    let mut command = cli.table_command(arguments);
    if let Some(width) = width {
        let words = std::iter::once(command.get_program()).chain(command.get_args());
        let words: Vec<String> = words.map(|word| format!("'{}'", word.display())).collect();
        let line = format!("stty cols {width} rows 24; exec {} 2>/dev/null", words.join(" "));
        command = Command::new("script");
        command.args(["-qec", &line, "/dev/null"]).env("SHELL", "/bin/sh").env("NO_COLOR", "1");
        clear_inherited_env(&mut command);
    }
    let done = Cli::finish(command).await;
    assert!(!done.stdout.is_empty(), "{arguments:?} at {width:?}: {}", done.stderr);
    done.stdout.replace("\r\n", "\n")
}

/// Checks that `run` shows the same rows at every width as with `None`, a pipe. Returns the piped
/// output, or an error with the difference and both outputs.
pub async fn same_rows(mut run: impl AsyncFnMut(Option<u16>) -> String) -> Result<String, String> {
    let mut piped = run(None).await;
    for width in WIDTHS {
        for attempt in 1..=ATTEMPTS {
            let shown = run(Some(width)).await;
            match compare(&piped, &shown) {
                Ok(()) => break,
                Err(reason) if attempt == ATTEMPTS => {
                    return Err(format!("{width} columns: {reason}\n{shown}\npiped:\n{piped}"));
                }
                Err(_) => piped = run(None).await,
            }
        }
    }
    Ok(piped)
}

/// Splits a line of piped output into its cells.
pub fn cells(line: &str) -> impl Iterator<Item = &str> {
    line.split("  ").map(str::trim).filter(|cell| !cell.is_empty())
}

/// Splits a text into words. Short numbers such as ages and free space change between runs, so they
/// are replaced by `#`.
fn words(text: &str) -> Vec<&str> {
    let is_number = |word: &str| {
        word.len() < 8
            && word.trim_start_matches(['+', '-']).starts_with(|c: char| c.is_ascii_digit())
    };
    text.split_whitespace().map(|word| if is_number(word) { "#" } else { word }).collect()
}

/// Removes a word from a list, and returns whether it was there.
fn remove_word(word: &str, list: &mut Vec<&str>) -> bool {
    list.iter().position(|found| *found == word).map(|at| list.remove(at)).is_some()
}

/// A terminal may wrap cells, but must not lose or repeat anything.
fn compare(piped: &str, shown: &str) -> Result<(), String> {
    let mut extra = words(shown);
    if let Some(word) = words(piped).into_iter().find(|word| !remove_word(word, &mut extra)) {
        return Err(format!("{word:?} is missing"));
    }
    if let Some(word) = extra.first() {
        return Err(format!("{word:?} is repeated"));
    }
    // Commands and the indented lines below a row are never wrapped, and keep their order.
    let mut rest = shown;
    for line in piped.lines() {
        let command = cells(line).find(|cell| cell.starts_with("strongroom "));
        let is_detail =
            line.strip_prefix("    ").is_some_and(|text| text.starts_with(['+', '-', '(']));
        let Some(text) = command.or(is_detail.then_some(line)) else { continue };
        let found = rest.split_once(text).ok_or(format!("{text:?} is wrapped or out of order"))?;
        rest = found.1;
    }
    Ok(())
}
