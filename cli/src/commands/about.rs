//! `strongroom version`, `completion` and `manual`. None of them contacts a fleet.

use std::path::{Path, PathBuf};

use backup::text::escape;
use clap::builder::Resettable;
use clap::{Args, Command};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};
use client::{Error, Result};
use proto_types::Level;
use serde::Serialize;

use crate::commands::completion_script::{self, Shell};
use crate::context::Context;
use crate::output::count;

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Set by `build.rs`; empty if unknown.
const COMMIT: &str = env!("VERSION_COMMIT");

/// Returns the version, followed by the commit if it is known.
pub(crate) const fn version_text() -> &'static str {
    if COMMIT.is_empty() {
        VERSION
    } else {
        concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("VERSION_COMMIT"), ")")
    }
}

/// Arguments of `completion`.
#[derive(Debug, Args)]
#[command(after_help = "\
The packages install completion for you. Otherwise, add one line to your shell's startup file:
  ~/.bashrc                   source <(strongroom completion bash)
  ~/.zshrc, after compinit    source <(strongroom completion zsh)
  ~/.config/fish/config.fish  strongroom completion fish | source

Examples:
  # In fish, enable completion of commands, flags, cluster names and backup IDs
  strongroom completion fish > ~/.config/fish/completions/strongroom.fish")]
pub struct CompletionArgs {
    /// Shell to print the script for
    #[arg(value_enum, hide_possible_values = true, value_name = "bash|zsh|fish")]
    pub shell: Shell,
}

/// Arguments of `manual`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Install the manual pages for the current user
  strongroom manual --out ~/.local/share/man/man1")]
pub struct ManualArgs {
    /// Directory to write the pages to; existing pages are replaced
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
}

#[derive(Serialize)]
struct VersionView {
    version: &'static str,
    commit: Option<&'static str>,
    /// The highest feature level that this binary supports.
    level: Level,
}

pub(crate) fn version(context: &Context) -> Result<()> {
    let commit = Some(COMMIT).filter(|commit| !commit.is_empty());
    let view = VersionView { version: VERSION, commit, level: Level::NEWEST };
    context.screen.show(&view, |_| format!("strongroom {}\n", version_text()))
}

pub(crate) fn completion(arguments: &CompletionArgs, context: &Context) -> Result<()> {
    context.screen.text(&completion_script::script(arguments.shell))
}

#[derive(Serialize)]
struct ManualView {
    pages: Vec<PathBuf>,
}

pub(crate) fn manual(arguments: &ManualArgs, context: &Context) -> Result<()> {
    let out = &arguments.out;
    std::fs::create_dir_all(out).map_err(|error| Error::io("create", out, &error))?;
    let mut command = (context.root_command)().disable_help_subcommand(true);
    command.build();
    let mut pages = Vec::new();
    write_pages(&command, out, &mut pages)?;
    context.screen.show(&ManualView { pages }, |view| {
        format!("wrote {} to {}\n", count(view.pages.len() as u64, "page"), escape::path(out))
    })
}

/// Writes the manual page of a command and, recursively, of its subcommands.
fn write_pages(verb: &Command, out: &Path, pages: &mut Vec<PathBuf>) -> Result<()> {
    // Use the usage and notes from `--help`. `clap_mangen` omits values from the synopsis and
    // reflows tables.
    let usage = verb.clone().render_usage().to_string().replacen("Usage: ", "", 1);
    let mut end = Roff::new();
    if let Some(notes) = verb.get_after_help() {
        end.control("SH", ["NOTES"]).control("nf", []);
        for line in notes.to_string().lines() {
            end.text([roman(line)]);
        }
        end.control("fi", []);
    }
    let more = "strongroom(1), and docs/reference/commands.md in /usr/share/doc/strongroom";
    end.control("SH", ["SEE ALSO"]).text([roman(more)]);
    let page = Man::new(verb.clone().override_usage(usage).after_help(Resettable::Reset))
        // A blank date keeps the output reproducible. An empty string would drop the field.
        .date(" ")
        .source(format!("strongroom {VERSION}"))
        .manual("strongroom manual");
    let path = out.join(page.get_filename());
    let mut text = Vec::new();
    page.render(&mut text)
        .and_then(|()| end.to_writer(&mut text))
        .and_then(|()| std::fs::write(&path, text))
        .map_err(|error| Error::io("write", &path, &error))?;
    pages.push(path);
    let mut below = verb.get_subcommands().filter(|verb| !verb.is_hide_set());
    below.try_for_each(|verb| write_pages(verb, out, pages))
}
