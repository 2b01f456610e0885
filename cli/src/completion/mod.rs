//! Dynamic shell completion. On each Tab, the script from `strongroom completion` runs the program
//! with an environment variable set. The program then prints the candidates and never reports an
//! error.

mod fleet;

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use clap::{Arg, Command, CommandFactory, ValueEnum, ValueHint};
use clap_complete::engine::{self, ArgValueCandidates, ArgValueCompleter, CompletionCandidate};
use clap_complete::env::{EnvCompleter, Fish, Zsh};
use proto_types::Code;

use self::fleet::FleetCompleter;
use crate::args::arg_kinds::{self, ArgValueKind};
use crate::args::{self, Cli};
use crate::commands::completion_script::{COMPLETE_ENV_VAR, Shell};
use crate::finding_kinds;

/// Placeholder for any path, and for the cursor position in a line. Arguments cannot contain NUL.
const PLACEHOLDER: &str = "\0";

/// Returns the completion output, or `None` if this invocation is not a completion request.
pub fn complete_if_requested() -> Option<Vec<u8>> {
    let shell = Shell::from_str(&std::env::var(COMPLETE_ENV_VAR).ok()?, false).ok()?;
    let words: Vec<OsString> = std::env::args_os().skip(2).collect();
    let answer = match shell {
        Shell::Bash => complete_for_bash(&words).map(String::into_bytes),
        Shell::Zsh => {
            let at = std::env::var("_CLAP_COMPLETE_INDEX").ok().and_then(|at| at.parse().ok());
            at.and_then(|at| complete_with_clap(&Zsh, words, at))
        }
        Shell::Fish => {
            words.len().checked_sub(1).and_then(|at| complete_with_clap(&Fish, words, at))
        }
    };
    Some(answer.unwrap_or_default())
}

fn complete_with_clap(
    shell: &dyn EnvCompleter,
    words: Vec<OsString>,
    at: usize,
) -> Option<Vec<u8>> {
    let (mut command, mut answer) = (command(&words, at, false), Vec::new());
    let here = std::env::current_dir().ok();
    shell.write_complete(&mut command, words, here.as_deref(), &mut answer).ok()?;
    Some(answer)
}

/// Completes for bash. `asked` holds the line up to the cursor and the suffix of its last word that
/// bash will replace.
fn complete_for_bash(asked: &[OsString]) -> Option<String> {
    let [line, replaced] = asked else { return None };
    // The line may end inside an unclosed quote.
    let line = line.to_str()?;
    let split = |quote| shlex::split(&format!("{line}{PLACEHOLDER}{quote}"));
    let words = ["", "'", "\""].into_iter().find_map(split)?;
    let stays = words.last()?.strip_suffix(PLACEHOLDER)?;
    let stays = stays.strip_suffix(replaced.to_str()?).unwrap_or_default();
    let words: Vec<OsString> =
        words.iter().map(|word| word.replace(PLACEHOLDER, "").into()).collect();
    let at = words.len() - 1;
    let found = engine::complete(&mut command(&words, at, true), words, at, None).ok()?;
    let found: Vec<&str> = found.iter().filter_map(|found| found.get_value().to_str()).collect();
    if found.iter().any(|found| found.ends_with(PLACEHOLDER)) {
        return Some("\n".to_owned());
    }
    Some(
        found
            .iter()
            .filter_map(|found| Some(format!("{}\n", found.strip_prefix(stays)?)))
            .collect(),
    )
}

/// Builds the clap command with completers attached, for completing `words[at]`.
fn command(words: &[OsString], at: usize, marks_paths: bool) -> Command {
    let home = std::env::var("HOME").unwrap_or_default();
    let set = std::env::var_os(crate::global_args::USER_DIR_VARIABLE).filter(|set| !set.is_empty());
    let directory = value_of("--user-dir", words).map(OsString::from).or(set);
    let directory = directory.unwrap_or_else(|| "~/.config/strongroom".into());
    let offers = CompletionContext {
        fleet: FleetCompleter { directory: PathBuf::from(args::expand_tilde(directory, &home)) },
        cluster: value_of("--cluster", words).map(str::to_owned),
        // As in kubectl, flags are offered only after a hyphen or when there are no other
        // candidates.
        has_options: words.get(at).is_some_and(|word| word.as_encoded_bytes().starts_with(b"-")),
        marks_paths,
    };
    let command = offers.attach_to_command(Cli::command(), "");
    command.disable_help_flag(!offers.has_options).disable_version_flag(!offers.has_options)
}

/// Returns the value of `option` on the command line.
fn value_of<'w>(option: &str, words: &'w [OsString]) -> Option<&'w str> {
    words.iter().enumerate().find_map(|(at, word)| match word.to_str()?.strip_prefix(option)? {
        "" => words.get(at + 1)?.to_str(),
        rest => rest.strip_prefix('='),
    })
}

struct CompletionContext {
    fleet: FleetCompleter,
    /// The value of `--cluster`.
    cluster: Option<String>,
    has_options: bool,
    marks_paths: bool,
}

impl CompletionContext {
    fn attach_to_command(&self, command: Command, verb: &str) -> Command {
        command.mut_args(|option| self.attach_to_option(option, verb)).mut_subcommands(|inner| {
            let verb = format!("{verb} {}", inner.get_name());
            self.attach_to_command(inner, verb.trim())
        })
    }

    fn attach_to_option(&self, option: Arg, verb: &str) -> Arg {
        let option = if self.has_options { option } else { option.hide(true) };
        let (fleet, cluster) = (self.fleet.clone(), self.cluster.clone());
        let kinds = || finding_kinds::all().map(|(_, kind)| CompletionCandidate::new(kind.name));
        let codes = || Code::ALL.iter().map(|code| CompletionCandidate::new(code.as_str()));
        let takes = arg_kinds::value_kind(verb, &option);
        let is_path = matches!(takes, Some(ArgValueKind::File | ArgValueKind::Archive))
            || option.get_value_hint() == ValueHint::AnyPath;
        match takes {
            Some(ArgValueKind::Cluster) => {
                option.add(ArgValueCompleter::new(move |typed: &OsStr| {
                    fleet.clusters(&typed.to_string_lossy())
                }))
            }
            Some(ArgValueKind::Backup) => {
                option.add(ArgValueCompleter::new(move |typed: &OsStr| {
                    fleet.backups(&typed.to_string_lossy(), cluster.as_deref())
                }))
            }
            Some(ArgValueKind::Finding) => {
                option.add(ArgValueCandidates::new(move || kinds().collect()))
            }
            Some(ArgValueKind::FindingOrCode) => {
                let topics = || [CompletionCandidate::new("exit-codes")];
                option.add(ArgValueCandidates::new(move || {
                    kinds().chain(codes()).chain(topics()).collect()
                }))
            }
            _ if is_path && self.marks_paths => {
                option.add(ArgValueCompleter::new(|typed: &OsStr| {
                    let is_option = typed.as_encoded_bytes().starts_with(b"-");
                    if is_option { Vec::new() } else { vec![CompletionCandidate::new(PLACEHOLDER)] }
                }))
            }
            _ if is_path => option.value_hint(ValueHint::AnyPath),
            _ => option,
        }
    }
}
