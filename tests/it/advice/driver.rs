//! Follows printed advice: runs the commands of one message, and then those of each later message.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

use backup::restore::FailureReason;
use serde_json::Value;
use tests::Cli;
use tests::cli::CliOutput;

/// The number of messages that a user may have to follow.
const STEPS_MAX: usize = 3;
/// A notice has one of these words before anything else.
const NOTICE_WORDS: [&str; 3] = ["delet", "erase", "replace"];

/// The result of a command, a request or a finding, as its reader sees it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Printed {
    pub(crate) is_success: bool,
    pub(crate) message: String,
    pub(crate) reasons: Vec<String>,
    /// One sentence on each line. A command follows its sentence, indented.
    pub(crate) advice: String,
}

impl Printed {
    /// Reads the JSON output of a command.
    pub(crate) fn of(output: &CliOutput) -> Self {
        let error = |line: &str| serde_json::from_str::<Value>(line).ok()?.get("error").cloned();
        let source = match output.exit {
            0 => serde_json::from_str(&output.stdout).unwrap_or_default(),
            _ => {
                output.stderr.lines().rev().find_map(error).unwrap_or_else(|| panic!("{output:#?}"))
            }
        };
        let text = |field: &str| source[field].as_str().unwrap_or_default().to_owned();
        Self {
            is_success: output.exit == 0,
            message: text("message"),
            reasons: serde_json::from_value(source["reasons"].clone()).unwrap_or_default(),
            advice: text("remedy").replace("run: strongroom ", "run:\n    strongroom "),
        }
    }

    /// Reads the restore command in a finding's remedy. `flags` give the user's key and login.
    pub(crate) fn of_finding(remedy: &str, flags: &str) -> Self {
        let advice = format!("run:\n    {} {flags}", recommended(remedy, "restore"));
        Self { message: remedy.to_owned(), advice, ..Self::default() }
    }

    #[track_caller]
    pub(crate) fn assert_reasons(&self, expected: &[FailureReason]) {
        assert_eq!(
            self.reasons,
            Vec::from_iter(expected.iter().map(|it| it.as_str())),
            "{self:#?}"
        );
    }

    /// Returns the alternatives that have something to run.
    pub(crate) fn alternatives(&self) -> Vec<Alternative> {
        let (mut all, mut sentences) = (Vec::new(), Vec::<String>::new());
        for line in self.advice.lines().filter(|line| !line.starts_with("to undo this restore")) {
            if let Some(command) = line.strip_prefix("    ") {
                all.push(Alternative {
                    sentences: std::mem::take(&mut sentences),
                    command: Some(command.to_owned()),
                });
            } else if !is_statement(line) {
                sentences.push(line.to_owned());
            }
        }
        let last = Alternative { sentences, command: None };
        all.extend(Some(last).filter(|it| !it.other_commands().is_empty()));
        all
    }
}

fn is_statement(line: &str) -> bool {
    ["cannot be restored", "cannot be put back", "delete them yourself"]
        .iter()
        .any(|it| line.contains(it))
}

/// One way to continue.
#[derive(Debug, Clone)]
pub(crate) struct Alternative {
    sentences: Vec<String>,
    command: Option<String>,
}

impl Alternative {
    /// Returns the kubectl commands within the sentences.
    fn other_commands(&self) -> Vec<&str> {
        let quoted = self.sentences.iter().flat_map(|it| it.split('`').skip(1).step_by(2));
        quoted.filter(|it| it.contains("kubectl ")).collect()
    }

    fn has_step(&self) -> bool {
        self.sentences.iter().any(|it| it.contains("Then "))
    }

    /// Returns whether it only shows something.
    pub(crate) fn is_preview(&self) -> bool {
        self.command.as_ref().is_some_and(|it| it.ends_with(" --diff"))
    }

    fn has_notice(&self) -> bool {
        let notices = self.sentences.iter().filter_map(|it| it.split_once("; "));
        notices.into_iter().any(|(first, _)| NOTICE_WORDS.iter().any(|word| first.contains(word)))
    }
}

/// The system in which the advice is followed.
pub(crate) trait World {
    /// Runs a printed command unchanged.
    async fn run(&mut self, command: &str) -> Printed;

    /// Takes the step in another system that the advice names, or brings about the awaited condition.
    async fn repair(&mut self) {
        panic!("the advice has a step that this scenario does not expect");
    }

    /// Lists everything whose disappearance would be a loss.
    async fn inventory(&mut self) -> BTreeSet<String>;
}

/// How following the advice ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Success,
    /// The last message states what cannot be restored or removed, and has nothing to run.
    Statement,
}

/// Follows the alternative `choice` of the first message, and the first one of each later message.
pub(crate) async fn follow(world: &mut impl World, mut printed: Printed, choice: usize) -> Ending {
    let mut seen: Vec<String> = Vec::new();
    loop {
        let alternatives = printed.alternatives();
        let next = match seen.is_empty() {
            true => alternatives.get(choice),
            false => alternatives.iter().find(|it| !it.is_preview()),
        };
        let Some(next) = next else {
            assert!(
                printed.is_success || printed.advice.lines().any(is_statement),
                "a dead end: {printed:#?}"
            );
            return if printed.is_success { Ending::Success } else { Ending::Statement };
        };
        assert!(!seen.contains(&printed.advice), "the same advice appears twice: {printed:#?}");
        assert!(seen.len() < STEPS_MAX, "too many steps: {seen:#?}\n{printed:#?}");
        seen.push(printed.advice.clone());
        eprintln!("{}\n  following {next:#?}", printed.message);

        let before = world.inventory().await;
        for command in next.other_commands() {
            printed = world.run(command).await;
            assert!(printed.is_success, "{printed:#?}");
        }
        if next.has_step() && next.other_commands().is_empty() {
            world.repair().await;
        }
        if let Some(command) = &next.command {
            printed = world.run(command).await;
        }
        let lost = &before - &world.inventory().await;
        assert!(
            lost.is_empty() || next.has_notice(),
            "destroyed without notice: {lost:?}\n{next:#?}"
        );
    }
}

/// A user's terminal, with the commands that check and repair one scenario.
#[derive(Clone, Default)]
pub(crate) struct Terminal {
    pub(crate) directory: PathBuf,
    /// The commands that precede every script.
    pub(crate) prelude: String,
    pub(crate) repair: String,
    /// Prints one line for each thing that could be lost.
    pub(crate) inventory: String,
}

impl Terminal {
    pub(crate) async fn attempt(&self, script: &str) -> CliOutput {
        let program = tests::host::binary::strongroom();
        let script = format!("strongroom() {{ {program:?} \"$@\"; }}\n{}\n{script}", self.prelude);
        let mut shell = Command::new("bash");
        tests::cli::clear_inherited_env(&mut shell);
        shell.args(["-euo", "pipefail", "-c", &script]).current_dir(&self.directory);
        shell.env("HOME", &self.directory).env_remove("XDG_STATE_HOME");
        Cli::finish(shell).await
    }

    /// Runs a script that must succeed, and returns its output.
    pub(crate) async fn script(&self, script: &str) -> String {
        let done = self.attempt(script).await;
        assert_eq!(done.exit, 0, "{script}\n{}{}", done.stdout, done.stderr);
        done.stdout
    }
}

impl World for Terminal {
    async fn run(&mut self, command: &str) -> Printed {
        Printed::of(&self.attempt(command).await)
    }

    async fn repair(&mut self) {
        assert!(
            !self.repair.is_empty(),
            "the advice has a step that this scenario does not expect"
        );
        self.script(&self.repair).await;
    }

    async fn inventory(&mut self) -> BTreeSet<String> {
        self.script(&self.inventory).await.lines().map(str::to_owned).collect()
    }
}

/// Returns the first `strongroom` command in a message that starts with `command`.
#[track_caller]
pub(crate) fn recommended(message: &str, command: &str) -> String {
    let start = message.find(&format!("strongroom {command}"));
    let start = start.unwrap_or_else(|| panic!("`{command}` is not recommended: {message}"));
    message[start..].split(['`', '\n']).next().expect("a command").to_owned()
}

/// A product whose messages are given in advance, and whose every command destroys a file.
struct ScriptedWorld(Vec<String>);

impl World for ScriptedWorld {
    async fn run(&mut self, _: &str) -> Printed {
        let advice = self.0.pop().unwrap_or_default();
        Printed { is_success: advice.is_empty(), advice, ..Printed::default() }
    }

    async fn inventory(&mut self) -> BTreeSet<String> {
        (0..self.0.len()).map(|number| number.to_string()).collect()
    }
}

#[test]
fn driver_rejects_loops_detours_dead_ends_and_silent_losses() {
    let step = |name: &str| format!("it deletes a file; run:\n    {name}");
    for (messages, problem) in [
        (vec![step("a"), step("b"), step("c")], None),
        (vec![step("a"), "it cannot be restored".to_owned()], None),
        (vec![step("a"), step("a")], Some("twice")),
        (vec![step("a"), step("b"), step("c"), step("d")], Some("too many")),
        (vec![step("a"), "try again".to_owned()], Some("dead end")),
        (vec!["run:\n    a".to_owned(), step("b")], Some("without notice")),
    ] {
        let panic = std::panic::catch_unwind(|| {
            futures::FutureExt::now_or_never(async {
                let mut world = ScriptedWorld(messages.into_iter().rev().collect());
                let first = world.run("").await;
                follow(&mut world, first, 0).await
            })
        });
        let message = panic.err().and_then(|it| it.downcast::<String>().ok());
        assert_eq!(message.is_some(), problem.is_some(), "{message:?}");
        assert!(message.zip(problem).is_none_or(|(message, problem)| message.contains(problem)));
    }
}
