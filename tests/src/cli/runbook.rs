//! Executes a runbook from the manual verbatim. Its command blocks run in order, in bash,
//! on the host that the test chooses. The test itself performs the steps that the page describes in
//! prose.
//!
//! The hosts have no systemd. A fake `systemctl` starts and stops each host's real coordinator
//! according to its unit in `deploy/systemd`, with the host's directory as the root.

use std::collections::VecDeque;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cli::dialog::Dialog;
use crate::cli::{Cli, clear_inherited_env};
use crate::fleet::{Fleet, Node};
use crate::host::binary::{strongroom, workspace, write_program};
use crate::host::process::wait_for_all_threads;

/// The fake `systemctl`. If the tests run as root, so do the runbooks, and the `nobody` account
/// represents the unit's user. Files that root leaves for the service must then belong to that
/// user.
const SYSTEMCTL: &str = r#"#!/usr/bin/env bash
set -euo pipefail
verb=$1; shift
if [ "$verb $1" = "enable --now" ]; then verb=start; shift; fi
unit="$RUNBOOK_UNITS/$1.service"
[ -f "$unit" ] || { echo "Unit $1 not found." >&2; exit 5; }
pidfile="$RUNBOOK_HOST/pid"
says() { sed -n "s/^$1=//p" "$unit"; }
states=$(says StateDirectory)
home="$RUNBOOK_HOST/var/lib/${states##* }/"
is_root() { [ "$(id -u)" = 0 ]; }
# Locks and sockets are held until the last thread has ended, which need not be the first.
active() {
  [ -f "$pidfile" ] && grep -qs '^State:[[:space:]]*[^ZX[:space:]]' "/proc/$(cat "$pidfile")"/task/*/status
}
case "$verb" in
  start)
    active && exit 0
    # Skipped without a word, and no failure.
    [ -e "$RUNBOOK_HOST$(says ConditionPathExists)" ] || exit 0
    if is_root; then
      # A directory that is another's is given to the user with all that is in it, any other is left as it is.
      [ "$(stat -c %U "$home")" = nobody ] || chown -R nobody "$home"
      others=$(find "$home" -path "${home}operator" -prune -o ! -type l ! -user nobody -print)
      [ -z "$others" ] || { echo "The unit's user cannot read $others" >&2; exit 1; }
    fi
    read -ra words <<<"$(says ExecStart)"
    words=("${words[@]/#\/usr\/bin\//}")
    setsid "${words[@]/#\/var\//"$RUNBOOK_HOST/var/"}" >>"$RUNBOOK_HOST/log.json" 2>&1 </dev/null &
    echo $! >"$pidfile" ;;
  stop)
    if active; then kill -TERM "$(cat "$pidfile")"; fi
    while active; do sleep 0.02; done
    # What it wrote is its user's.
    if is_root && [ -d "$home" ]; then chown -R nobody "$home"; fi ;;
  is-active) active ;;
  *) echo "Unknown command verb $verb." >&2; exit 1 ;;
esac
"#;

/// A runbook page that is being executed.
pub struct Runbook {
    page: String,
    all: VecDeque<RunbookBlock>,
    /// Blocks that have not run yet.
    blocks: VecDeque<RunbookBlock>,
    bin: PathBuf,
    user_dir: PathBuf,
    /// Host directories with the PID files of the processes that the page started.
    hosts: Vec<PathBuf>,
}

/// A block of commands from a page.
#[derive(Debug, Clone)]
pub struct RunbookBlock {
    /// Line number at which the block starts.
    pub line: usize,
    /// The commands.
    pub text: String,
}

impl Runbook {
    /// Opens a runbook (see [`read`]), with an admin's `operator.toml` for these coordinators.
    /// Panics if the page has no blocks or an unterminated one.
    pub fn open(fleet: &Fleet, page: &str, addresses: &[String]) -> Self {
        let text = read(page);
        // Tests that share a fleet may run the same page.
        let name = page.split('#').next().unwrap_or(page);
        let directory = tempfile::tempdir_in(fleet.scratch(&format!("runbook-{name}")));
        let directory = directory.expect("a directory can be made").keep();
        let user_dir = directory.join("operator");
        let admin = fleet.user(proto::identity::Role::Admin);
        std::fs::create_dir_all(&user_dir).expect("a directory can be made");
        // If all coordinators are lost, there are no addresses to list.
        if !addresses.is_empty() {
            let _ = Cli::for_fleet(&user_dir, addresses, admin.files());
        }
        let bin = directory.join("bin");
        std::fs::create_dir_all(&bin).expect("a directory can be made");
        install_tools(&bin);
        let blocks = blocks(&text);
        assert!(!blocks.is_empty(), "{page} has no block of commands");
        let (page, all) = (page.to_owned(), blocks.clone());
        Self { page, all, blocks, bin, user_dir, hosts: Vec::new() }
    }

    /// Opens a page that sets up its own hosts. Panics like [`Runbook::open`].
    pub fn for_new_hosts(directory: &Path, page: &str) -> Self {
        let text = read(page);
        let bin = directory.join("bin");
        std::fs::create_dir_all(&bin).expect("a directory can be made");
        install_tools(&bin);
        let blocks = blocks(&text);
        assert!(!blocks.is_empty(), "{page} has no block of commands");
        let user_dir = directory.join("operator");
        let (page, all) = (page.to_owned(), blocks.clone());
        Self { page, all, blocks, bin, user_dir, hosts: Vec::new() }
    }

    /// Opens some sections of a page in `docs/`, without a login. Panics like [`section_blocks`].
    pub fn for_sections(directory: &Path, page: &str, headings: &[&str]) -> Self {
        let (bin, user_dir) = (directory.join("bin"), directory.join("operator"));
        std::fs::create_dir_all(&bin).expect("a directory can be made");
        std::fs::create_dir_all(&user_dir).expect("a directory can be made");
        install_tools(&bin);
        let blocks: VecDeque<RunbookBlock> =
            headings.iter().flat_map(|heading| section_blocks(page, heading)).collect();
        let (page, all) = (page.to_owned(), blocks.clone());
        Self { page, all, blocks, bin, user_dir, hosts: Vec::new() }
    }

    /// Runs the next block on a host that is only a directory, which holds its `systemctl` state
    /// and files. Panics if a command fails.
    pub async fn run_in(&mut self, host: &Path, variables: &[(&str, &str)]) -> String {
        let block = self.next();
        std::fs::create_dir_all(host).expect("a directory can be made");
        self.hosts.push(host.to_owned());
        let at = |name: &str| host_path(host, &documented_path(name)).display().to_string();
        let (config, data) = (at("CONFIG"), at("DATA_DIR"));
        let mut all = vec![("RUNBOOK_HOST", host.to_str().expect("a plain path"))];
        all.extend([("CONFIG", &*config), ("DATA_DIR", &*data)]);
        all.extend(variables);
        self.run_block(&block, None, &all).await
    }

    /// Returns a host's coordinator directory, at the path that the pages and the unit use.
    pub fn coordinator_of(host: &Path) -> PathBuf {
        let config = host_path(host, &documented_path("CONFIG"));
        config.parent().expect("a file has a directory").to_owned()
    }

    /// Links a host's coordinator directory to an existing directory.
    pub fn link_coordinator_dir(host: &Path, directory: &Path) {
        let link = Self::coordinator_of(host);
        if !link.is_symlink() {
            std::fs::create_dir_all(link.parent().expect("not the root")).expect("a directory");
            symlink(directory, &link).expect("a link");
        }
    }

    /// Returns the path of the admin's `operator.toml`.
    pub fn user_file(&self) -> PathBuf {
        self.user_dir.join("operator.toml")
    }

    /// Returns the next block. Panics if there is none.
    fn next(&mut self) -> RunbookBlock {
        self.blocks.pop_front().unwrap_or_else(|| panic!("{} has no block left", self.page))
    }

    /// Runs the next block with only the user's directory, and returns its output. Panics if a
    /// command fails.
    pub async fn run(&mut self, variables: &[(&str, &str)]) -> String {
        let block = self.next();
        self.run_block(&block, None, variables).await
    }

    /// Runs the next block on a coordinator's host. Panics if a command fails.
    pub async fn run_on(&mut self, node: &Node, variables: &[(&str, &str)]) -> String {
        let block = self.next();
        self.run_block(&block, Some(node), variables).await
    }

    /// Runs the next block once per row, with that row's host and variables. Panics if a command
    /// fails.
    pub async fn run_each(&mut self, rows: &[(&Node, Vec<(&str, &str)>)]) {
        let block = self.next();
        for (node, variables) in rows {
            self.run_block(&block, Some(node), variables).await;
        }
    }

    /// Starts a host's coordinator through `systemctl`, so that the page can stop it.
    pub async fn start(&mut self, node: &Node) {
        let text = "systemctl start strongroom-coordinator\n".to_owned();
        self.run_block(&RunbookBlock { line: 0, text }, Some(node), &[]).await;
    }

    async fn run_block(
        &mut self,
        block: &RunbookBlock,
        node: Option<&Node>,
        variables: &[(&str, &str)],
    ) -> String {
        let mut command = Command::new("bash");
        command.args(["-c", &format!("set -euo pipefail\n{}", block.text)]);
        clear_inherited_env(&mut command);
        let path = std::env::var("PATH").unwrap_or_default();
        command.env("PATH", format!("{}:{path}", self.bin.display()));
        command.env("STRONGROOM_USER_DIR", &self.user_dir);
        command.env("RUNBOOK_UNITS", units());
        if let Some(node) = node {
            self.hosts.push(node.directory().to_owned());
            Self::link_coordinator_dir(node.directory(), node.directory());
            command.env("RUNBOOK_HOST", node.directory());
            command.env("CONFIG", host_path(node.directory(), &documented_path("CONFIG")));
            command.env("DATA_DIR", node.data());
            command.env("NODE", format!("coordinator-{}", node.id));
        }
        command.envs(variables.iter().copied());
        let done = match block.text.contains("recover --finish") {
            true => Dialog::start(&command).agree().await,
            false => Cli::finish(command).await,
        };
        assert!(
            done.exit == 0,
            "{}:{}: exit {}\n{}\n--- printed:\n{}{}",
            self.page,
            block.line,
            done.exit,
            block.text,
            done.stdout,
            done.stderr
        );
        done.stdout + &done.stderr
    }

    /// Splits off the next `blocks` blocks as a separate runbook, for steps that the page says to
    /// repeat. Panics if fewer remain.
    pub fn split(&mut self, blocks: usize) -> Self {
        let blocks: VecDeque<RunbookBlock> = (0..blocks).map(|_| self.next()).collect();
        Self {
            page: self.page.clone(),
            all: blocks.clone(),
            blocks,
            bin: self.bin.clone(),
            user_dir: self.user_dir.clone(),
            hosts: Vec::new(),
        }
    }

    /// Opens another runbook that this one links to, with the same user.
    pub fn follow(&self, page: &str) -> Self {
        let blocks = blocks(&read(page));
        Self {
            page: page.to_owned(),
            all: blocks.clone(),
            blocks,
            bin: self.bin.clone(),
            user_dir: self.user_dir.clone(),
            hosts: Vec::new(),
        }
    }

    /// Asserts that all blocks have run, and restarts from the first.
    pub fn rewind(&mut self) {
        self.finish();
        self.blocks = self.all.clone();
    }

    /// Asserts that all blocks have run.
    pub fn finish(&self) {
        let left: Vec<usize> = self.blocks.iter().map(|block| block.line).collect();
        assert!(left.is_empty(), "{}: the blocks in lines {left:?} were not run", self.page);
    }
}

impl Drop for Runbook {
    fn drop(&mut self) {
        for host in &self.hosts {
            kill(host);
        }
    }
}

/// Installs the programs that the blocks expect on their `PATH`.
pub(crate) fn install_tools(bin: &Path) {
    symlink(strongroom(), bin.join("strongroom")).expect("a link");
    write_program(&bin.join("systemctl"), SYSTEMCTL.as_bytes());
}

pub(crate) fn units() -> PathBuf {
    workspace().join("deploy/systemd")
}

/// Returns the text of a runbook. `PAGE.md` is a page in `docs/operations/`. `PAGE.md#anchor` is a
/// `##` section of a page in `docs/`, after blank lines that preserve its line numbers. Panics if
/// the page or the section does not exist.
pub fn read(page: &str) -> String {
    let text_of = |directory: &str, file: &str| {
        let path = workspace().join(directory).join(file);
        std::fs::read_to_string(&path)
            .unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
    };
    let Some((file, wanted)) = page.split_once('#') else {
        return text_of("docs/operations", page);
    };
    let (mut section, mut is_inside) = (String::new(), false);
    for line in text_of("docs", file).lines() {
        if let Some(heading) = line.strip_prefix("## ") {
            is_inside = anchor(heading) == wanted;
        }
        if is_inside {
            section.push_str(line);
        }
        section.push('\n');
    }
    assert!(!section.trim().is_empty(), "{page} does not exist");
    section
}

/// Returns the path on the coordinator's host that the runbooks document for a variable.
fn documented_path(variable: &str) -> String {
    let text = read("lost-coordinators.md#before-you-begin");
    let row = text.lines().find(|line| line.starts_with(&format!("| `{variable}` |")));
    let row = row.unwrap_or_else(|| panic!("the page does not say what {variable} is"));
    let path = row.split('`').find(|part| part.starts_with('/'));
    path.unwrap_or_else(|| panic!("{row}: no path")).to_owned()
}

/// Resolves an absolute path against a host's root directory.
fn host_path(host: &Path, path: &str) -> PathBuf {
    host.join(path.trim_start_matches('/'))
}

/// Kills the process that a host's `systemctl` started, if it is still running, and waits until it
/// has exited.
pub(crate) fn kill(host: &Path) {
    let pid = std::fs::read_to_string(host.join("pid")).ok();
    let pid =
        pid.and_then(|text| text.trim().parse().ok()).and_then(rustix::process::Pid::from_raw);
    if let Some(pid) = pid {
        // The process may have exited already.
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        wait_for_all_threads(pid);
        let _ = std::fs::remove_file(host.join("pid"));
    }
}

/// Returns the `sh` blocks under a second-level heading of a page in `docs/`. Panics if there are
/// none.
pub fn section_blocks(page: &str, heading: &str) -> VecDeque<RunbookBlock> {
    let found = blocks(&read(&format!("{page}#{}", anchor(heading))));
    assert!(!found.is_empty(), "{page} has no block of commands in {heading:?}");
    found
}

/// Converts a heading to its link anchor.
pub fn anchor(heading: &str) -> String {
    let kept = heading.trim().to_lowercase().replace(' ', "-");
    kept.replace(|it: char| !it.is_alphanumeric() && !"-_".contains(it), "")
}

/// Returns the fenced `sh` blocks in order.
pub fn blocks(text: &str) -> VecDeque<RunbookBlock> {
    let mut found = VecDeque::new();
    let mut open: Option<RunbookBlock> = None;
    for (line, content) in (1..).zip(text.lines()) {
        match (&mut open, content) {
            (None, "```sh") => open = Some(RunbookBlock { line, text: String::new() }),
            (Some(_), "```") => found.extend(open.take()),
            (Some(block), content) => {
                block.text.push_str(content);
                block.text.push('\n');
            }
            (None, _) => {}
        }
    }
    assert!(open.is_none(), "a block does not end");
    found
}

#[cfg(test)]
mod tests {
    use super::{Command, blocks, documented_path, kill, units};

    #[test]
    fn kill_waits_until_host_process_exits() {
        let host = tempfile::tempdir().unwrap();
        for _ in 0..20 {
            let mut child = Command::new("sleep").arg("60").spawn().unwrap();
            std::fs::write(host.path().join("pid"), child.id().to_string()).unwrap();
            kill(host.path());
            let ended = child.try_wait().unwrap();
            child.wait().unwrap();
            assert!(ended.is_some());
        }
    }

    #[test]
    fn runbooks_and_unit_use_same_config_file() {
        let unit = std::fs::read_to_string(units().join("strongroom-coordinator.service")).unwrap();
        let config = documented_path("CONFIG");
        assert!(unit.contains(&format!("\nConditionPathExists={config}\n")), "{config}");
        assert!(unit.contains(&format!(" --config {config}\n")), "{config}");
        // The service cannot write anywhere else.
        let directory = config.strip_suffix("/coordinator.toml").unwrap();
        assert!(documented_path("DATA_DIR").starts_with(directory), "{directory}");
    }

    #[test]
    fn shell_blocks_are_parsed_in_order() {
        let text = "a\n```sh\none\ntwo\n```\n```toml\nx = 1\n```\n```sh\nthree\n```\n";
        let found: Vec<(usize, String)> =
            blocks(text).into_iter().map(|block| (block.line, block.text)).collect();
        assert_eq!(found, [(2, "one\ntwo\n".to_owned()), (9, "three\n".to_owned())]);
    }
}
