//! Checks across all commands that an option that requires another is rejected without it,
//! regardless of the remaining options.

use std::cell::RefCell;

use clap::error::{ContextKind, ContextValue};
use clap::{Arg, ArgAction, Command};

use super::*;

/// Sample values. Every option accepts at least one of them.
const VALUES: [&str; 14] = [
    "1",
    "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p",
    "a@1",
    "1d",
    "a=b",
    "a:1",
    "[::1]:1",
    "name",
    "1MiB",
    "viewer",
    "ab",
    "a/b",
    "file:///a",
    FINGERPRINT,
];
const FINGERPRINT: &str = "0000000000000000000000000000000000000000000000000000000000000000";

thread_local! {
    /// Building the parser takes much longer than parsing one command line.
    static PARSER: RefCell<Command> = RefCell::new(without_empty_variables(command(), &|_| true));
}

/// A leaf command with its path and options.
struct LeafCommand {
    words: Vec<String>,
    options: Vec<Arg>,
}

fn collect_leaf_commands(command: &Command, words: &[String], found: &mut Vec<LeafCommand>) {
    if command.get_subcommands().next().is_none() {
        let options = command.get_arguments().filter(|arg| !arg.is_global_set());
        let options = options.filter(|arg| arg.get_id() != "help").cloned().collect();
        found.push(LeafCommand { words: words.to_vec(), options });
    }
    for verb in command.get_subcommands() {
        collect_leaf_commands(verb, &[words, &[verb.get_name().to_owned()]].concat(), found);
    }
}

impl LeafCommand {
    /// Returns clap's error for these options, if any.
    fn parse_error(&self, options: &[(&Arg, &str)]) -> Option<clap::Error> {
        let words = options.iter().flat_map(|(option, value)| {
            let name = option.get_long().map(|long| format!("--{long}"));
            let takes = !matches!(option.get_action(), ArgAction::SetTrue | ArgAction::Count);
            name.into_iter().chain(takes.then(|| (*value).to_owned()))
        });
        let words: Vec<OsString> =
            self.words.iter().cloned().chain(words).map(OsString::from).collect();
        PARSER.with_borrow_mut(|parser| try_parse_with(parser, &words).err())
    }

    fn value(&self, option: &Arg) -> String {
        let possible = option.get_possible_values();
        let possible = possible.first().map(|value| value.get_name().to_owned());
        let is_taken = |value: &&str| {
            let kind = self.parse_error(&[(option, value)]).map(|refusal| refusal.kind());
            !matches!(kind, Some(ErrorKind::ValueValidation | ErrorKind::InvalidValue))
        };
        let found = || VALUES.iter().find(|value| is_taken(value)).map(|value| (*value).to_owned());
        possible.or_else(found).unwrap_or_else(|| panic!("{:?} {option}: no value", self.words))
    }
}

/// Formats an option the way clap's errors do.
fn name(option: &Arg) -> String {
    let text = option.to_string();
    if option.is_positional() { text.replace('[', "<").replace(']', ">") } else { text }
}

/// Returns the missing required arguments that an error lists.
fn missing(refusal: Option<&clap::Error>) -> Vec<String> {
    let refusal = refusal.filter(|refusal| refusal.kind() == ErrorKind::MissingRequiredArgument);
    match refusal.and_then(|refusal| refusal.get(ContextKind::InvalidArg)) {
        Some(ContextValue::Strings(names)) => names.clone(),
        _ => Vec::new(),
    }
}

/// Returns whether the command parses with `given` plus any other required options, but without
/// `needed`.
fn parses_without(
    verb: &LeafCommand,
    all: &[(&Arg, &str)],
    given: &[(&Arg, &str)],
    needed: &str,
) -> bool {
    let mut given = given.to_vec();
    loop {
        let Some(refusal) = verb.parse_error(&given) else { return true };
        let asked = missing(Some(&refusal));
        let more = all.iter().find(|(option, _)| {
            let option = name(option);
            let is_needed = option == needed || needed.contains('|') && needed.contains(&option);
            !is_needed && asked.iter().any(|asked| asked.contains(&option))
        });
        match more.filter(|more| given.iter().all(|given| given.0 != more.0)) {
            Some(more) => given.push(*more),
            None => return false,
        }
    }
}

#[test]
fn an_option_is_rejected_without_its_required_option() {
    let all = leaf_commands();
    assert!(all.len() > 60, "{}", all.len());
    let (mut unguarded, mut needs) = (Vec::new(), 0);
    for verb in &all {
        let values: Vec<String> = verb.options.iter().map(|option| verb.value(option)).collect();
        let options: Vec<(&Arg, &str)> =
            verb.options.iter().zip(values.iter().map(String::as_str)).collect();
        let always = missing(verb.parse_error(&[]).as_ref());
        for option in &options {
            let alone = missing(verb.parse_error(&[*option]).as_ref());
            for needed in alone.iter().filter(|name| !always.contains(name)) {
                needs += 1;
                // Try the option with only the always-required arguments, and with each other
                // option. A required group is written as `<--flag|POSITIONAL>`.
                let is_in_group = |other: &str| {
                    needed.contains('|') && needed.contains(other.trim_matches(['<', '>']))
                };
                let beside = options
                    .iter()
                    .filter(|other| name(other.0) != *needed && !is_in_group(&name(other.0)));
                if let Some(other) = beside
                    .clone()
                    .find(|other| parses_without(verb, &options, &[*option, **other], needed))
                {
                    let words = verb.words[1..].join(" ");
                    let (option, other) = (option.0, other.0);
                    unguarded
                        .push(format!("{words}: {option} needs {needed}, and not beside {other}"));
                }
            }
        }
    }
    assert!(needs > 10, "{needs}: nothing was looked at");
    assert!(unguarded.is_empty(), "{}", unguarded.join("\n"));
}

#[test]
fn the_leading_tilde_expands_to_the_home_directory() {
    for (written, expected) in [
        ("--to=~/restored", "--to=/home/ann/restored"),
        ("--out=~", "--out=/home/ann"),
        ("~/s.snap", "/home/ann/s.snap"),
        ("--to=./~/restored", "--to=./~/restored"),
        ("--label=a=~/x", "--label=a=~/x"),
        ("~bob/x", "~bob/x"),
        ("a~/x", "a~/x"),
        ("", ""),
    ] {
        assert_eq!(expand_tilde(written.into(), "/home/ann"), expected, "{written}");
        assert_eq!(expand_tilde(written.into(), ""), written, "without a home");
    }
}

fn leaf_commands() -> Vec<LeafCommand> {
    let (mut command, mut all) = (Cli::command(), Vec::new());
    command.build();
    collect_leaf_commands(&command, &["strongroom".to_owned()], &mut all);
    all
}

#[test]
fn a_cluster_is_an_argument_or_a_flag() {
    let mut tested = 0;
    for command in leaf_commands() {
        let first = command.options.iter().find(|it| it.is_positional());
        let name = first.and_then(|it| it.get_value_names()).map(|names| names[0].as_str());
        if !name.is_some_and(|name| name.starts_with("CLUSTER") && name != "CLUSTER@NUMBER") {
            continue;
        }
        let command = command.words.join(" ");
        let rest = match &command["strongroom ".len()..] {
            "backup export" => "--out file",
            "finding clear" => "--kind kind",
            "cluster label" => "a=b",
            "cluster register" => "--signing-key file",
            _ => "",
        };
        for cluster in ["harbour", "--cluster harbour", "--cluster=harbour"] {
            let line = format!("{command} {cluster} {rest}");
            let ParseOutcome::Run(cli) = parse(line.split_whitespace().map(OsString::from)) else {
                panic!("{line} was refused");
            };
            assert!(format!("{:?}", cli.command).contains("\"harbour\""), "{line}");
        }
        // `restore` and `label` report this when they run.
        let line = format!("{command} harbour {rest} --cluster quay");
        let both = parse(line.split_whitespace().map(OsString::from));
        assert!(
            command.ends_with("restore")
                || command.ends_with("label")
                || matches!(both, ParseOutcome::Refused(..)),
            "{line}"
        );
        tested += 1;
    }
    assert!(tested > 25, "{tested}");
}

#[test]
fn a_flag_takes_a_value_everywhere_or_nowhere() {
    let mut seen = std::collections::BTreeMap::new();
    for command in leaf_commands() {
        for (long, flag) in command.options.iter().filter_map(|it| Some((it.get_long()?, it))) {
            let here = (flag.get_action().takes_values(), command.words.join(" "));
            let first = seen.entry(long.to_owned()).or_insert(here.clone());
            assert_eq!(first.0, here.0, "--{long} in `{}` and `{}`", first.1, here.1);
            let aliases = flag.get_visible_aliases().unwrap_or_default();
            assert!(aliases.is_empty(), "--{long} has two spellings");
        }
    }
}

#[test]
fn a_flag_has_the_same_short_form_and_separator_everywhere() {
    let mut seen = std::collections::BTreeMap::new();
    for command in leaf_commands() {
        for (long, flag) in command.options.iter().filter_map(|it| Some((it.get_long()?, it))) {
            let here = (flag.get_short(), command.words.join(" "));
            let first = seen.entry(long.to_owned()).or_insert(here.clone());
            assert_eq!(first.0, here.0, "--{long} in `{}` and `{}`", first.1, here.1);
            if long == "cluster" && matches!(flag.get_action(), clap::ArgAction::Append) {
                assert_eq!(flag.get_value_delimiter(), Some(','), "{}", here.1);
            }
        }
    }
}

#[test]
fn restore_help_starts_with_ten_flags() {
    let error = command().term_width(80).try_get_matches_from(["strongroom", "restore", "--help"]);
    let help = help::render(&error.unwrap_err());
    let (first, _) = help.split_once("\nBackup selection:").unwrap();
    let flags = first.lines().filter(|line| line.len() > 8 && line[6..].starts_with("--"));
    assert_eq!(flags.filter(|line| !line.contains("--help")).count(), 10, "{first}");
    assert!(first.lines().count() <= 40, "{first}");
}

/// The values in a finding's commands that only the user can supply.
const USER_VALUES: [&str; 9] =
    ["FILE", "DIR", "URL", "HOST:PORT", "SHARE", "ADMIN", "PATH", "NEW_NAME", "NUMBER"];

#[test]
fn every_command_of_a_finding_is_complete() {
    let mut problems = Vec::new();
    for (_, kind) in crate::finding_kinds::all() {
        let finding = proto::v1::Finding {
            kind: kind.name.to_owned(),
            cluster_name: "harbour".to_owned(),
            subject: "17".to_owned(),
            remedy: kind.remedy.to_owned(),
            held_points: vec![4],
            ..Default::default()
        };
        let remedy = client::fleet::findings::FindingView::from(&finding).remedy;
        for line in remedy.split('`').skip(1).step_by(2).filter(|it| it.starts_with("strongroom "))
        {
            let words = shlex::split(line.split(" | ").next().unwrap()).unwrap();
            let is_open = |word: &&String| {
                word.len() > 1 && word.chars().all(|c| c.is_ascii_uppercase() || "_:".contains(c))
            };
            let open = words.iter().filter(is_open).find(|it| !USER_VALUES.contains(&it.as_str()));
            let words: Vec<String> = words
                .iter()
                .map(|it| it.replace("HOST:PORT", "a:1").replace("NUMBER", "1"))
                .collect();
            let arguments: Vec<OsString> = words.iter().map(OsString::from).collect();
            let problem = match PARSER.with_borrow_mut(|parser| try_parse_with(parser, &arguments))
            {
                _ if open.is_some() => Some(format!("{open:?} is not filled in")),
                Err(error) => Some(error.to_string()),
                Ok(_) if words[1] == "restore" => {
                    restore::parse_request(&words[2..]).err().map(|error| error.to_string())
                }
                Ok(_) => None,
            };
            problems.extend(
                problem.map(|it| format!("{}: {line}: {:.90}", kind.name, it.replace('\n', " "))),
            );
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}
