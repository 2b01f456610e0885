//! Lays out `--help`: the one-screen overview of all commands, and examples that are never wrapped.

use std::fmt::Write;

use clap::{Arg, Command};

/// Listed first, each with its summary.
const EVERYDAY: [&str; 17] = [
    "login", "status", "ui", "backup", "restore", "undo", "open", "find", "history", "changes",
    "cluster", "finding", "explain", "policy", "agent", "key", "dev",
];

/// Listed by name only. A command that is in no list appears under "Other".
const GROUPS: [(&str, &[&str]); 4] = [
    ("Fleet tasks", &["checklist", "drill", "report", "task", "pending", "volumes"]),
    ("Control plane", &["fleet", "coordinator", "node", "snapshot"]),
    ("Users and audit", &["user", "access", "audit"]),
    ("Backup sources", &["source", "vault", "consul", "neuvector"]),
];

/// The flags of `restore` that come before its sections.
const RESTORE_FLAGS: [&str; 10] = [
    "at",
    "namespace",
    "to_kubernetes",
    "context",
    "to",
    "on_conflict",
    "dry_run",
    "diff",
    "from",
    "shares",
];

/// Replaces the spaces of an example while clap wraps the help text.
const NO_BREAK_SPACE: &str = "\u{a0}";

/// Applies the layout to the top-level command.
pub(crate) fn lay_out(root: Command) -> Command {
    let overview = overview(&root);
    let promote = |flag: Arg| match RESTORE_FLAGS.iter().position(|id| flag.get_id() == id) {
        Some(place) => flag.help_heading(None).display_order(place),
        None => flag,
    };
    let root = root.mut_subcommand("restore", |restore| restore.mut_args(promote));
    let root = root.mut_subcommand("cluster", |group| {
        group.mut_subcommands(|verb| verb.mut_args(mention_cluster_flag))
    });
    root.override_help(overview).mut_subcommands(keep_examples_unwrapped)
}

/// Documents the flag that `move_cluster_flag` accepts, which clap does not know.
fn mention_cluster_flag(argument: Arg) -> Arg {
    if argument.get_value_names().is_none_or(|names| names[0] != "CLUSTER") {
        return argument;
    }
    let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
    argument.help(format!("{help} [or: --cluster <NAME>]"))
}

/// Returns the text of a help page or usage error.
pub(crate) fn render(error: &clap::Error) -> String {
    error.render().to_string().replace(NO_BREAK_SPACE, " ")
}

/// Prevents wrapping of examples. If a wrapped command is pasted into a shell, its first line runs
/// alone.
fn keep_examples_unwrapped(command: Command) -> Command {
    let command = command.mut_subcommands(keep_examples_unwrapped);
    let Some(text) = command.get_after_help().map(ToString::to_string) else { return command };
    let protect = |line: &str| {
        if line.starts_with("  ") { line.replace(' ', NO_BREAK_SPACE) } else { line.to_owned() }
    };
    command.after_help(text.lines().map(protect).collect::<Vec<_>>().join("\n"))
}

fn overview(root: &Command) -> String {
    let summary =
        |command: &Command| command.get_about().map(ToString::to_string).unwrap_or_default();
    let mut text = format!(
        "{}\n\nUsage: strongroom [OPTIONS] <COMMAND>\n\nEveryday commands:\n",
        summary(root)
    );
    for command in EVERYDAY.iter().filter_map(|name| root.find_subcommand(name)) {
        let _ = writeln!(text, "  {:<9} {}", command.get_name(), summary(command));
    }

    text.push_str("\nMore commands:\n");
    let is_listed = |name: &&str| {
        EVERYDAY.contains(name) || GROUPS.iter().any(|(_, names)| names.contains(name))
    };
    let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
    let other: Vec<&str> = visible.map(Command::get_name).filter(|name| !is_listed(name)).collect();
    let mut write_group = |title: &str, names: &[&str]| {
        let _ = writeln!(text, "  {title:<16} {}", names.join(", "));
    };
    for (title, names) in GROUPS {
        write_group(title, names);
    }
    write_group("Other", &other);

    text.push_str("\nCommon options:\n");
    for flag in root.get_arguments() {
        let short = flag.get_short().map_or("    ".to_owned(), |short| format!("-{short}, "));
        let value = flag.get_value_names().and_then(<[_]>::first);
        let value = value.map(|name| format!(" <{name}>")).unwrap_or_default();
        let name = format!("{short}--{}{value}", flag.get_long().unwrap_or_default());
        // The help of each command has the details.
        let help = flag.get_help().map(ToString::to_string).unwrap_or_default();
        let _ = writeln!(text, "  {name:<25} {}", help.split(" [").next().unwrap_or_default());
    }
    text + "  -V, --version             Print the version\n\n\
            Run `strongroom COMMAND --help` for the flags and examples of a command.\n\
            Run `strongroom explain exit-codes` for the exit codes.\n"
}
