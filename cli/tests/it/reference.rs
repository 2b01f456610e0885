//! Generates and checks `docs/reference/commands.md`, and tests the examples in `--help`.

use std::ffi::OsString;
use std::fmt::Write;

use clap::builder::StyledStr;
use clap::{Arg, Command, CommandFactory};
use cli::args::{self, Cli, ParseOutcome};
use cli::error::ErrorExt;
use cli::global_args::Format;
use proto_types::Code;

use crate::explain::check_generated_page;

/// Returns the top-level command, with usage lines and global flags filled in.
fn root() -> Command {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    root
}

/// Returns every visible command below `parent`, depth first.
fn descendants(parent: &Command) -> Vec<&Command> {
    let children = parent.get_subcommands().filter(|command| !command.is_hide_set());
    children.flat_map(|child| std::iter::once(child).chain(descendants(child))).collect()
}

/// Returns a name such as `strongroom backup list`.
fn full_name(command: &Command) -> &str {
    command.get_bin_name().expect("the command is built")
}

fn text(styled: Option<&StyledStr>) -> String {
    styled.map(ToString::to_string).unwrap_or_default()
}

/// Returns the `strongroom` command lines among the examples of a command, without pipes and redirections.
fn examples(command: &Command) -> Vec<Vec<String>> {
    let help = text(command.get_after_help()).replace("\\\n", " ");
    let (_, examples) = help.split_once("Examples:\n").unwrap_or_default();
    let mut found = Vec::new();
    for line in examples.lines().filter(|line| line.starts_with("  ")) {
        let words = shlex::split(line).unwrap_or_else(|| panic!("unbalanced quotes: {line}"));
        let parts =
            words.split(|word| ["|", ">", ">>", "<", "2>", "&&", "||"].contains(&word.as_str()));
        // A variable assignment or `sudo` may come first.
        let parts = parts.map(|part| {
            let words = part.iter().skip_while(|word| word.contains('=') || *word == "sudo");
            words.cloned().collect::<Vec<_>>()
        });
        found.extend(parts.filter(|part| part.first().is_some_and(|word| word == "strongroom")));
    }
    found
}

#[test]
fn every_command_has_examples_that_parse() {
    let root = root();
    let commands = descendants(&root);
    assert!(commands.len() > 60, "{}", commands.len());
    let mut problems = Vec::new();
    for command in commands {
        let examples = examples(command);
        if examples.is_empty() && !command.has_subcommands() {
            problems.push(format!("{} has no example\n", full_name(command)));
        }
        for words in examples {
            if let ParseOutcome::Refused(error, _) = args::parse(words.iter().map(OsString::from)) {
                let error = error.render(Format::Table).unwrap_or_default();
                problems.push(format!("{}\n{error}", words.join(" ")));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn commands_do_not_share_their_examples() {
    let root = root();
    let mut owners = std::collections::BTreeMap::new();
    for command in descendants(&root).into_iter().filter(|command| !command.has_subcommands()) {
        let other = owners.insert(examples(command), full_name(command));
        assert_eq!(other, None, "{} has the same examples", full_name(command));
    }
}

#[test]
fn command_reference_matches_the_help() {
    check_generated_page("docs/reference/commands.md", &page());
}

fn page() -> String {
    let root = root();
    let mut page = String::from(
        "# Command reference

<!-- Generated from --help. To update it, run: STRONGROOM_WRITE_PAGES=1 cargo test -p strongroom --test it command_reference -->

This page lists every `strongroom` command with its flags and examples. `strongroom COMMAND --help`
prints the same text. For JSON output and other details that scripts need, see
[Scripting](../commands.md). All commands share the [common options](#common-options) and
[exit codes](#exit-codes).

",
    );
    page += &command_table(&root);
    page += "\n## Common options\n\n";
    page += &flag_table(root.get_arguments().filter(|flag| flag.is_global_set()));
    page += "\n## Exit codes\n\n[Findings and error codes](../findings.md#error-codes) explains each error code.\n\n";
    page += "| Exit code | Meaning | Error codes |\n| --- | --- | --- |\n";
    for (exit_code, meaning) in cli::exit_codes::MEANINGS {
        let codes = Code::ALL.iter().filter(|code| code.exit_code() == exit_code);
        let codes: Vec<String> = codes.map(|code| format!("`{code}`")).collect();
        let _ = writeln!(page, "| {exit_code} | {meaning} | {} |", codes.join(", "));
    }
    for command in descendants(&root) {
        page += &section(command);
    }
    page
}

fn section(command: &Command) -> String {
    let name = full_name(command);
    let level = if name.split(' ').count() == 2 { "##" } else { "###" };
    let about = text(command.get_long_about().or(command.get_about()));
    let mut section = format!("\n{level} {name}\n\n{}.\n", escaped(about.trim_end_matches('.')));
    for alias in command.get_visible_aliases() {
        let _ = writeln!(section, "\nAlias: `{alias}`");
    }
    if command.has_subcommands() {
        let _ = write!(section, "\n{}", command_table(command));
    } else {
        let usage = command.clone().render_usage().to_string().replacen("Usage: ", "", 1);
        let usage: Vec<&str> = usage.lines().map(str::trim).collect();
        let _ = writeln!(section, "\n```text\n{}\n```", usage.join("\n"));
    }
    let is_own =
        |flag: &&Arg| !flag.is_global_set() && !flag.is_hide_set() && flag.get_id() != "help";
    let mut flags: Vec<&Arg> = command.get_arguments().filter(is_own).collect();
    flags.sort_by_key(|flag| !flag.is_positional());
    if !flags.is_empty() {
        let _ = write!(section, "\n{}", flag_table(flags.into_iter()));
    }
    let after = text(command.get_after_help());
    let (notes, examples) = after.split_once("Examples:\n").unwrap_or((&after, ""));
    if !notes.trim().is_empty() {
        let _ = writeln!(section, "\n```text\n{}\n```", notes.trim());
    }
    if !examples.is_empty() {
        let lines = examples.lines().map(|line| line.strip_prefix("  ").unwrap_or(line));
        let _ = writeln!(section, "\n```sh\n{}\n```", lines.collect::<Vec<_>>().join("\n"));
    }
    section
}

fn command_table(parent: &Command) -> String {
    let mut table = String::from("| Command | Description |\n| --- | --- |\n");
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        let anchor = full_name(command).replace(' ', "-");
        let about = cell(&text(command.get_about()));
        let _ = writeln!(table, "| [`{}`](#{anchor}) | {about} |", command.get_name());
    }
    table
}

fn flag_table<'a>(flags: impl Iterator<Item = &'a Arg>) -> String {
    let mut table = String::from("| Argument | Description |\n| --- | --- |\n");
    for flag in flags {
        let mut names: Vec<String> =
            flag.get_short().iter().map(|short| format!("`-{short}`")).collect();
        names.push(format!("`{flag}`"));
        names.extend(
            flag.get_visible_aliases().into_iter().flatten().map(|alias| format!("`--{alias}`")),
        );

        let help = text(flag.get_long_help().or(flag.get_help()));
        let mut sentences = vec![help.trim_end_matches('.').to_owned()];
        if flag.get_action().takes_values() {
            let values = flag.get_possible_values();
            let values = values.iter().filter(|value| !value.is_hide_set()).map(|value| {
                let help = value.get_help().map(|help| format!(" ({help})")).unwrap_or_default();
                format!("`{}`{help}", value.get_name())
            });
            let values: Vec<String> = values.collect();
            if !values.is_empty() && !flag.is_hide_possible_values_set() {
                sentences.push(format!("Values: {}", values.join(", ")));
            }
            let defaults = flag.get_default_values().iter().filter(|value| !value.is_empty());
            sentences.extend(defaults.map(|value| format!("Default: `{}`", value.display())));
        }
        sentences.extend(flag.get_env().map(|name| format!("Environment: `{}`", name.display())));
        let _ =
            writeln!(table, "| {} | {} |", cell(&names.join(", ")), cell(&sentences.join(". ")));
    }
    table
}

fn cell(text: &str) -> String {
    escaped(&text.split_whitespace().collect::<Vec<_>>().join(" ")).replace('|', "\\|")
}

/// Escapes Markdown syntax outside code spans.
fn escaped(text: &str) -> String {
    let parts = text.split('`').enumerate().map(|(index, part)| match index % 2 {
        0 => part.replace('<', "&lt;").replace('*', "\\*"),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}
