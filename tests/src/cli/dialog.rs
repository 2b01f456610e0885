//! Runs a command on a pseudo-terminal, and answers its questions.

use std::process::{Command, Stdio};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Child;

use super::{CliOutput, DEADLINE};

const YES_OR_NO: &str = "[y/N] ";

/// A command that is running on its own terminal.
pub struct Dialog {
    child: Child,
    shown: Vec<u8>,
}

impl Dialog {
    /// Starts `command` with its environment and directory.
    pub fn start(command: &Command) -> Self {
        let words = std::iter::once(command.get_program()).chain(command.get_args());
        let words = words.map(|word| client::shell::quoted(&word.to_string_lossy()).to_string());
        let mut script = tokio::process::Command::new("script");
        script.args(["-qec", &Vec::from_iter(words).join(" "), "/dev/null"]);
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => script.env(name, value),
                None => script.env_remove(name),
            };
        }
        if let Some(directory) = command.get_current_dir() {
            script.current_dir(directory);
        }
        script.env("SHELL", "/bin/sh").env("NO_COLOR", "1");
        script.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        Self { child: script.spawn().expect("`script` starts"), shown: Vec::new() }
    }

    /// Returns the new output up to the first of `ends`, or `None` if the command ends first.
    async fn read(&mut self, ends: &[&str]) -> Option<String> {
        let (start, output) = (self.shown.len(), self.child.stdout.as_mut().expect("a pipe"));
        while !ends.iter().any(|end| self.shown[start..].ends_with(end.as_bytes())) {
            let byte = tokio::time::timeout(DEADLINE, output.read_u8()).await;
            let stuck = |_| panic!("no {ends:?} in {}", String::from_utf8_lossy(&self.shown));
            self.shown.push(byte.unwrap_or_else(stuck).ok()?);
        }
        Some(String::from_utf8_lossy(&self.shown[start..]).into_owned())
    }

    /// Returns the new output up to `text`. Panics if another question or the end comes first.
    pub async fn expect(&mut self, text: &str) -> String {
        let shown = self.read(&[text, YES_OR_NO]).await.filter(|it| it.ends_with(text));
        shown.unwrap_or_else(|| panic!("no {text:?} in {}", String::from_utf8_lossy(&self.shown)))
    }

    pub async fn type_line(&mut self, line: &str) {
        let input = self.child.stdin.as_mut().expect("a pipe");
        input.write_all(format!("{line}\n").as_bytes()).await.expect("written");
    }

    /// Answers the next question, which must contain `part`, and returns the output up to it.
    pub async fn answer(&mut self, part: &str, answer: &str) -> String {
        let shown = self.expect(part).await + &self.expect(YES_OR_NO).await;
        self.type_line(answer).await;
        shown
    }

    /// Agrees to everything except replacing an agent, and returns all output as `stdout`.
    pub async fn agree(mut self) -> CliOutput {
        while let Some(question) = self.read(&[YES_OR_NO]).await {
            self.type_line(if question.contains("Was it lost") { "n" } else { "y" }).await;
        }
        let exit = self.child.wait().await.expect("it ends").code().expect("an exit code");
        let stdout = String::from_utf8_lossy(&self.shown).replace("\r\n", "\n");
        CliOutput { exit, stdout, stderr: String::new() }
    }
}
