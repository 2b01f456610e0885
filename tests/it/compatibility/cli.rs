//! Checks that what the manual of the previous release shows keeps working: its commands and flags, and the
//! exit codes, error codes, JSON fields and metrics of the calls in `cli.txt`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use futures::future::join3;
use serde_json::{Value, json};
use tests::cli::{CliOutput, TableTestFailures, clear_inherited_env};
use tests::fleet::metrics;
use tests::host::binary::{strongroom, workspace};
use tests::host::ports::Port;
use tests::host::process::Process;
use tests::host::released;
use tests::{Cli, until};

/// Results that were changed on purpose: the start of the call, this build's exit code, and the reason.
/// Each is also listed in `CHANGELOG.md`.
///
/// The script reaches neither of two other changes. `user revoke` exits with 6 while the grant remains,
/// because 0 told scripts that the access had ended. Without a terminal or `--yes`, a command that has
/// something to confirm exits with 2, because it used to act without consent.
const CORRECTED: &[(&str, i32, &str)] = &[
    ("backup verify --from keys/", 6, "the reader cannot tell another file from a damaged export"),
    ("snapshot inspect two.srx", 6, "the reader cannot tell another file from a damaged snapshot"),
];

/// Flags that were removed on purpose: the command, the flag and the reason. Each is also listed in
/// `CHANGELOG.md`.
const REMOVED: &[(&str, &str, &str)] =
    &[("fleet init", "trial", "a trial's admin could act in the original fleet")];

/// The result of one line of the script.
struct Step {
    call: String,
    exit: i32,
    /// The error code of a failed call.
    code: Option<String>,
    /// The JSON output, or for a scrape the label names of each metric.
    output: Value,
}

impl Step {
    fn of(call: &str, done: &CliOutput) -> Self {
        // Some commands print one JSON document per line.
        let documents = serde_json::Deserializer::from_str(&done.stdout).into_iter::<Value>();
        let output = documents.map_while(Result::ok).last().unwrap_or_default();
        let code = (done.exit != 0).then(|| done.error().0);
        Self { call: call.to_owned(), exit: done.exit, code, output }
    }
}

/// One execution of the script, with its own directory and fleet.
struct ScriptRun<'a> {
    /// The binary of the CLI and the agent.
    client: &'a Path,
    coordinator: &'a Path,
    servers: BTreeMap<String, Process>,
    variables: BTreeMap<String, String>,
    directory: tempfile::TempDir,
}

async fn run_script(client: &Path, coordinator: &Path) -> Vec<Step> {
    let ports: Vec<Port> = (0..5).map(|_| Port::reserve()).collect();
    let mut variables: BTreeMap<_, _> =
        (1..).zip(&ports).map(|(n, port)| (format!("$PORT{n}"), port.address())).collect();
    let data = workspace().join("../shared/data").display().to_string();
    variables.insert("$DATA".into(), data.clone());
    let directory = tempfile::tempdir().expect("a directory");
    let mut run = ScriptRun { client, coordinator, servers: BTreeMap::new(), variables, directory };
    let script = workspace().join("tests/it/compatibility/cli.txt");
    let script = std::fs::read_to_string(script).expect("the script");
    let mut steps = Vec::new();
    let has_inputs = |line: &&str| !line.contains("$DATA") || Path::new(&data).is_dir();
    for line in
        script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).filter(has_inputs)
    {
        steps.extend(run.line(line).await);
    }
    steps
}

impl ScriptRun<'_> {
    fn expand(&self, text: &str) -> String {
        self.variables.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value))
    }

    fn command(&self, program: &Path, arguments: &str) -> Command {
        let mut command = Command::new(program);
        clear_inherited_env(&mut command);
        command.current_dir(&self.directory).env("HOME", self.directory.path());
        command.env("STRONGROOM_USER_DIR", "c1/operator").args(["--output", "json"]);
        command.args(arguments.split(' ').map(|argument| self.expand(argument)));
        command
    }

    async fn call(&self, program: &Path, call: &str, must_succeed: bool) -> Step {
        let done = Cli::finish(self.command(program, call)).await;
        // Otherwise the script could decay into calls that fail in the same way with every binary.
        if self.client == strongroom() {
            assert_eq!(done.exit == 0, must_succeed, "{call}: {done:?}");
        }
        Step::of(call, &done)
    }

    async fn line(&mut self, line: &str) -> Option<Step> {
        let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
        let (name, text) = rest.split_once(' ').unwrap_or((rest, ""));
        match first {
            "@write" | "@prepend" => {
                let path = self.directory.path().join(name);
                let mut content = self.expand(text).replace("\\n", "\n");
                if first == "@prepend" {
                    content += &std::fs::read_to_string(&path).expect("the file exists");
                }
                std::fs::create_dir_all(path.parent().expect("a parent")).expect("created");
                std::fs::write(path, content).expect("written");
                None
            }
            "@start" => {
                let program =
                    if text.starts_with("agent") { self.client } else { self.coordinator };
                let mut command = self.command(program, &format!("{text} --stop-with-stdin"));
                let log = self.directory.path().join(format!("{name}.log"));
                self.servers.insert(name.to_owned(), Process::start(name, &mut command, &log));
                None
            }
            "@stop" => {
                self.servers.remove(name).expect("it was started").kill();
                None
            }
            "@metrics" => {
                let address = self.expand(name);
                let scrape = async || {
                    let found = metric_labels(&metrics::get(&address, "/metrics").await.ok()?);
                    text.split(' ').all(|name| found.get(name).is_some()).then_some(found)
                };
                let output = until(line, scrape).await;
                Some(Step { call: line.to_owned(), exit: 0, code: None, output })
            }
            "@until" => {
                let attempt = async || {
                    let done = Cli::finish(self.command(self.client, rest)).await;
                    (done.exit == 0).then(|| Step::of(rest, &done))
                };
                Some(until(line, attempt).await)
            }
            "@host" => Some(self.call(self.coordinator, rest, true).await),
            "!" => Some(self.call(self.client, rest, false).await),
            _ => {
                let Some((variable, pointer)) = first.split_once('=') else {
                    return Some(self.call(self.client, line, true).await);
                };
                let step = self.call(self.client, rest, true).await;
                let value = step.output.pointer(pointer);
                let value = value.unwrap_or_else(|| panic!("{line}: {:?}", step.code));
                let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                self.variables.insert(format!("${variable}"), value);
                Some(step)
            }
        }
    }
}

/// Converts a Prometheus text page to `{metric: {label: true}}`.
fn metric_labels(page: &str) -> Value {
    let mut metrics = json!({});
    for sample in page.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (name, rest) = sample.split_at(sample.find(['{', ' ']).expect("a sample has a value"));
        metrics[name]["__name__"] = true.into();
        for (before, _) in rest.split('"').filter_map(|part| part.rsplit_once('=')) {
            metrics[name][before.trim_start_matches(['{', ','])] = true.into();
        }
    }
    metrics
}

/// Adds to `lost` the path of each field of `old` that none of the values in `new` has with the same type.
/// Nulls and empty arrays depend on timing, so nothing below them counts as lost.
fn find_lost(path: &str, old: &Value, new: &[&Value], lost: &mut BTreeSet<String>) {
    let present: Vec<&Value> = new.iter().copied().filter(|value| !value.is_null()).collect();
    if old.is_null() || present.is_empty() {
        return;
    }
    if present.iter().all(|new| std::mem::discriminant(*new) != std::mem::discriminant(old)) {
        lost.insert(format!("{path} (type changed)"));
    } else if let Value::Array(items) = old {
        let new: Vec<&Value> = present.iter().filter_map(|new| new.as_array()).flatten().collect();
        items.iter().for_each(|item| find_lost(&format!("{path}[]"), item, &new, lost));
    } else if let Value::Object(fields) = old {
        for (name, value) in fields {
            let new: Vec<&Value> = present.iter().filter_map(|new| new.get(name)).collect();
            if new.is_empty() {
                lost.insert(format!("{path}.{name}"));
            }
            find_lost(&format!("{path}.{name}"), value, &new, lost);
        }
    }
}

/// Describes how `new` would break a script that was written against `old`.
fn compare(old: &Step, new: &Step) -> Result<(), String> {
    if CORRECTED.iter().any(|(call, exit, _)| old.call.starts_with(call) && *exit == new.exit) {
        return Ok(());
    }
    if (old.exit, &old.code) != (new.exit, &new.code) {
        return Err(format!("exit {} {:?} became {} {:?}", old.exit, old.code, new.exit, new.code));
    }
    let mut lost = BTreeSet::new();
    if new.output.is_null() && !old.output.is_null() {
        lost.insert("the whole output".to_owned());
    }
    find_lost("", &old.output, &[&new.output], &mut lost);
    if lost.is_empty() { Ok(()) } else { Err(format!("lost {lost:?}")) }
}

#[tests::second_tier(flavor = "multi_thread")]
async fn compatibility_exit_codes_json_fields_and_metrics_are_preserved() {
    let test = "compatibility_exit_codes_json_fields_and_metrics_are_preserved";
    let Some(old) = released::previous(test) else { return };
    let new = strongroom();
    // The release also runs as the CLI and agent against upgraded coordinators.
    let (baseline, upgraded, skewed) =
        join3(run_script(old, old), run_script(&new, &new), run_script(old, &new)).await;

    let mut problems = TableTestFailures::default();
    for (what, steps) in [("this build", &upgraded), ("new coordinators", &skewed)] {
        for (old, new) in baseline.iter().zip(steps) {
            let result = compare(old, new);
            problems.record(result.map_err(|problem| format!("{what}: `{}`: {problem}", old.call)));
        }
    }
    problems.assert_none();
}

#[test]
fn compatibility_comparison_finds_lost_fields_and_metrics() {
    let lost = |old: &Value, new: &Value| {
        let mut lost = BTreeSet::new();
        find_lost("", old, &[new], &mut lost);
        lost.into_iter().collect::<Vec<_>>()
    };
    let old = json!({"a": [{"b": 1, "c": null}], "d": 1, "e": [{"f": 1}]});
    let new = json!({"a": [{"b": 2}], "d": "1", "e": [], "added": 1});
    assert_eq!(lost(&old, &new), [".a[].c", ".d (type changed)"]);
    let old = metric_labels("# HELP a\na{x=\"1\",y=\"2\"} 1\nb 2\n");
    assert_eq!(lost(&old, &metric_labels("a{x=\"3\",z=\"4\"} 1\n")), [".a.y", ".b"]);
}

fn released_help(program: &Path, words: &[&str]) -> String {
    let mut command = Command::new(program);
    clear_inherited_env(&mut command);
    let help = command.args(words).arg("--help").output().expect("the release runs").stdout;
    String::from_utf8_lossy(&help).into_owned()
}

/// Tries each word of the release's overview.
fn top_level_commands(program: &Path) -> Vec<String> {
    let help = released_help(program, &[]);
    let words: std::collections::BTreeSet<&str> = help.split([' ', ',', '\n']).collect();
    let is_command = |word: &&str| {
        word.starts_with(char::is_lowercase) && !released_help(program, &[word]).is_empty()
    };
    words.into_iter().filter(is_command).map(str::to_owned).collect()
}

/// Checks that `current` has the flags and commands that a release lists in the help of `words`.
fn check_spellings(program: &Path, words: &[&str], current: &clap::Command) -> usize {
    let help = released_help(program, words);
    let (mut checked, mut lists_commands) = (0, false);
    for line in help.lines().take_while(|line| *line != "Examples:") {
        lists_commands = line == "Commands:" || lists_commands && !line.is_empty();
        let name = line.get(2..).and_then(|rest| rest.split(' ').next()).unwrap_or_default();
        if let Some(flag) = line.get(6..).and_then(|rest| rest.strip_prefix("--")) {
            let flag = flag.split(' ').next().unwrap_or_default();
            if REMOVED.iter().any(|(command, it, _)| *command == words.join(" ") && *it == flag) {
                continue;
            }
            let is_it = |it: &clap::Arg| {
                it.get_long() == Some(flag)
                    || it.get_all_aliases().is_some_and(|all| all.contains(&flag))
            };
            let found = current.get_arguments().find(|it| is_it(it));
            let found = found.unwrap_or_else(|| panic!("{words:?} lost --{flag}"));
            if let Some(short) = name.strip_prefix('-').and_then(|rest| rest.chars().next()) {
                let aliases = found.get_all_short_aliases().unwrap_or_default();
                assert!(
                    found.get_short() == Some(short) || aliases.contains(&short),
                    "{words:?} lost -{short}"
                );
            }
            checked += 1;
        } else if lists_commands && line.starts_with("  ") && !["", "help"].contains(&name) {
            let inner =
                current.find_subcommand(name).unwrap_or_else(|| panic!("{words:?} lost {name}"));
            checked += check_spellings(program, &[words, &[name]].concat(), inner);
        }
    }
    checked
}

#[tests::second_tier]
async fn compatibility_every_released_command_and_flag_exists() {
    let mut root = <cli::args::Cli as clap::CommandFactory>::command();
    root.build();
    let test = "compatibility_every_released_command_and_flag_exists";
    let Some(old) = released::previous(test) else { return };
    // The manual's command reference is generated from the same help.
    let mut checked = 0;
    for name in top_level_commands(old) {
        let command = root.find_subcommand(&name).unwrap_or_else(|| panic!("lost {name}"));
        checked += check_spellings(old, &[&name], command);
    }
    assert!(checked > 200, "{checked} flags");
}
