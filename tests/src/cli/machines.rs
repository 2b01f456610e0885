//! Runs the commands of an installation guide on simulated machines, each of which is a directory
//! that acts as its root.
//!
//! Commands run as written, except that addresses become loopback ports and paths move under the
//! machine's directory.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cli::runbook::{RunbookBlock, blocks, install_tools, kill, units};
use crate::cli::{Cli, CliOutput, clear_inherited_env};
use crate::host::binary::write_program;

/// Fake `scp [-r] FROM TO` for the simulated machines, where one operand is `root@MACHINE:PATH`.
const SCP: &str = r#"#!/usr/bin/env bash
set -euo pipefail
place() {
  case "$1" in
    root@*:/*) echo "$MACHINES/${1#root@}" | sed 's/://' ;;
    root@*:*) echo "$MACHINES/${1#root@}" | sed 's,:,/root/,' ;;
    *) echo "$1" ;;
  esac
}
options=()
if [ "$1" = -r ]; then options=(-r); shift; fi
exec cp "${options[@]}" -- "$(place "$1")" "$(place "$2")"
"#;

/// Fake `ssh root@MACHINE COMMAND`, which resolves absolute paths on that machine.
const SSH: &str = r#"#!/usr/bin/env bash
set -euo pipefail
machine=$MACHINES/${1#root@}; shift
exec "${@/#\//$machine/}"
"#;

/// A documentation page being executed on initially empty machines and the reader's workstation.
pub struct SimulatedMachines {
    page: String,
    root: PathBuf,
    blocks: std::vec::IntoIter<RunbookBlock>,
    /// Substitutions, as pairs of the text in the page and its replacement.
    places: Vec<(String, String)>,
    environment: Vec<(&'static str, String)>,
}

impl SimulatedMachines {
    /// Opens a page under `docs`, with its machines under `root`.
    pub fn for_page(page: &str, root: &Path) -> Self {
        let path = crate::host::binary::workspace().join("docs").join(page);
        let text = std::fs::read_to_string(&path).expect("the page can be read");
        let bin = root.join("bin");
        std::fs::create_dir_all(&bin).expect("a directory can be made");
        install_tools(&bin);
        for (name, text) in [("scp", SCP), ("ssh", SSH)] {
            write_program(&bin.join(name), text.as_bytes());
        }
        // That runbook has a test of its own.
        let guide = text.split("\n## Restore a lost machine\n").next().unwrap_or_default();
        let blocks: Vec<RunbookBlock> = blocks(guide).into();
        assert!(!blocks.is_empty(), "{page} has no commands");
        let (page, root) = (page.to_owned(), root.to_owned());
        Self { page, root, blocks: blocks.into_iter(), places: Vec::new(), environment: Vec::new() }
    }

    /// Replaces `written` with `here` in all later commands.
    pub fn substitute(&mut self, written: &str, here: &str) {
        self.places.retain(|(before, _)| before != written);
        self.places.push((written.to_owned(), here.to_owned()));
    }

    /// Sets the environment of all later commands, and of the services that they start.
    pub fn set_environment(&mut self, environment: Vec<(&'static str, String)>) {
        self.environment = environment;
    }

    /// Installs a program on all machines.
    pub fn install(&self, program: &Path) {
        let name = program.file_name().expect("a program has a name");
        std::os::unix::fs::symlink(program, self.root.join("bin").join(name)).expect("a link");
    }

    /// Returns a machine's root directory. The name `home` selects the reader's home directory.
    pub fn root_of(&self, machine: &str) -> PathBuf {
        self.root.join(machine)
    }

    /// Runs the page's next command block on the reader's workstation.
    pub async fn run_on_workstation(&mut self) -> String {
        self.on("home").await
    }

    /// Runs the page's next command block as root on a machine.
    pub async fn on(&mut self, machine: &str) -> String {
        let block = self.take();
        self.run_block_on(&block, machine).await
    }

    /// Runs a block on a machine, for steps that the page says to repeat.
    pub async fn run_block_on(&self, block: &RunbookBlock, machine: &str) -> String {
        let done = self.shell(machine, &block.text).await;
        let (page, RunbookBlock { line, text }) = (&self.page, block);
        let printed = done.stdout + &done.stderr;
        assert!(done.exit == 0, "{page}:{line}: exit {}\n{text}\n{printed}", done.exit);
        printed
    }

    /// Returns the next command block. Panics if there is none.
    pub fn take(&mut self) -> RunbookBlock {
        self.blocks.next().unwrap_or_else(|| panic!("{} has no commands left", self.page))
    }

    /// Runs shell commands on a machine, until one fails.
    pub async fn shell(&self, machine: &str, text: &str) -> CliOutput {
        let root = self.root_of(machine);
        let (home, text) = match machine {
            "home" => (root.clone(), text.to_owned()),
            _ => {
                let state = format!("{}/var/lib/", root.display());
                (root.join("root"), text.replace("/var/lib/", &state))
            }
        };
        std::fs::create_dir_all(&home).expect("a directory can be made");
        let text = self.places.iter().fold(text, |text, (from, to)| text.replace(from, to));
        let mut command = Command::new("bash");
        clear_inherited_env(&mut command);
        let path = std::env::var("PATH").unwrap_or_default();
        command
            .args(["-c", &format!("set -euo pipefail\n{text}")])
            .current_dir(&home)
            .envs(self.environment.clone())
            .env("HOME", &home)
            .env_remove("XDG_CONFIG_HOME")
            .env_remove("XDG_STATE_HOME")
            .env_remove("KUBECONFIG")
            .env("PATH", format!("{}:{path}", self.root.join("bin").display()))
            .env("MACHINES", &self.root)
            .env("RUNBOOK_HOST", root)
            .env("RUNBOOK_UNITS", units());
        Cli::finish(command).await
    }

    /// Asserts that all of the page's command blocks were run.
    pub fn finish(&self) {
        let left: Vec<usize> = self.blocks.as_slice().iter().map(|block| block.line).collect();
        assert!(left.is_empty(), "{}: the commands in lines {left:?} were not run", self.page);
    }
}

impl Drop for SimulatedMachines {
    fn drop(&mut self) {
        for machine in std::fs::read_dir(&self.root).into_iter().flatten().flatten() {
            kill(&machine.path());
        }
    }
}
