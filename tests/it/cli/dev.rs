//! Tests that `strongroom dev` prints commands that work as shown, and reuses its directory.

use std::ffi::OsString;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tests::cli::{clear_inherited_env, runbook};
use tests::host::{binary, released};
use tests::servers::peers;
use tests::ui::UiSession;
use tests::wait::until;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

/// Long enough for the demo to finish on a heavily loaded machine.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(300);

/// Held by each test of the interactive demo, which prefers the same ports in every directory.
pub(super) static DEFAULT_PORTS: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Reads lines up to and including the first that starts with `end`.
pub(super) async fn read_until(
    lines: &mut Lines<BufReader<ChildStdout>>,
    end: &str,
) -> Vec<String> {
    let mut printed = Vec::new();
    let all = async {
        while let Some(line) = lines.next_line().await.expect("text") {
            let is_end = line.starts_with(end);
            printed.push(line);
            if is_end {
                return;
            }
        }
        panic!("it ended: {printed:#?}");
    };
    tokio::time::timeout(OUTPUT_TIMEOUT, all).await.expect("it goes on");
    printed
}

/// Returns `PATH` with the tests' kubectl, if it is installed.
fn path_with_kubectl() -> OsString {
    let tools = peers::program("kubectl").ok().and_then(|path| Some(path.parent()?.to_owned()));
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    std::env::join_paths(std::env::split_paths(&inherited).chain(tools)).expect("valid paths")
}

pub(super) fn start_dev(
    directory: &Path,
    flags: &[&str],
) -> (Child, Lines<BufReader<ChildStdout>>) {
    let mut command = std::process::Command::new(binary::strongroom());
    clear_inherited_env(&mut command);
    command.env("PATH", path_with_kubectl());
    command
        .arg("dev")
        .args(flags)
        .current_dir(directory)
        .stdin(Stdio::null())
        .stdout(Stdio::piped());
    let mut dev = Command::from(command).kill_on_drop(true).spawn().expect("it starts");
    let lines = BufReader::new(dev.stdout.take().expect("a pipe")).lines();
    (dev, lines)
}

pub(super) async fn stop_dev(mut dev: Child, mut lines: Lines<BufReader<ChildStdout>>) {
    let process = i32::try_from(dev.id().expect("it runs")).expect("an id");
    kill_process(Pid::from_raw(process).expect("not 0"), Signal::INT).expect("an own process");
    read_until(&mut lines, "Stopped").await;
    assert!(dev.wait().await.expect("it ends").success());
}

/// Runs commands in one shell, and returns their output. Panics if one fails.
pub(super) async fn run_in_shell(commands: &[&str]) -> String {
    let mut shell = std::process::Command::new("bash");
    clear_inherited_env(&mut shell);
    shell.env("PATH", path_with_kubectl());
    shell.args(["-c", &format!("set -e\n{}", commands.join("\n"))]).current_dir("/");
    let done = tests::Cli::finish(shell).await;
    assert_eq!(done.exit, 0, "{commands:#?}\n{}{}", done.stdout, done.stderr);
    done.stdout
}

/// Returns the suggested commands. The first two set up the shell.
pub(super) fn suggested_commands(printed: &[String]) -> Vec<&str> {
    let begin = printed.iter().position(|line| line.starts_with("Try it")).expect("things to try");
    printed[begin + 1..].iter().filter_map(|line| line.strip_prefix("  ")).collect()
}

/// Asserts that the fleet has `clusters` clusters, and no problem except the deleted namespace.
async fn assert_only_problem_is_the_deletion(typed: &[&str], clusters: usize) {
    let status = run_in_shell(&[typed[0], typed[1], "strongroom status -o json"]).await;
    let status: Value = serde_json::from_str(&status).expect("JSON");
    assert_eq!(status["clusters"].as_array().map(Vec::len), Some(clusters), "{status}");
    assert_eq!(status["clusters_with_loss"], json!(["prod-eu"]), "{status}");
    // Findings about coordinators, such as a slow disk, depend on the test machine.
    let needs = status["needs"].as_array().expect("a list").iter();
    let problems: Vec<&str> =
        needs.filter_map(|it| it["what"].as_str()).filter(|it| it.contains("cluster")).collect();
    assert!(
        matches!(problems[..], [only] if only.contains("the last good backup is prod-eu@5")),
        "{status}"
    );
}

/// Asserts that the restore that `find` suggests does not use the user's own kubeconfig.
async fn assert_own_kubeconfig_is_ignored(typed: &[&str], directory: &Path) {
    let own = directory.join("own.kubeconfig");
    std::fs::write(&own, "clusters: [").expect("a file");
    let before = format!("export KUBECONFIG={}", own.display());
    let restore = "! strongroom restore prod-eu@5 -n payments --to-kubernetes 2>&1";
    let error = run_in_shell(&[&before, typed[0], typed[1], restore]).await;
    assert!(error.contains("context") && !error.contains("own.kubeconfig"), "{error}");
}

/// Follows the Restore button of the demo's problem, and accepts the form's default directory.
async fn restore_payments_in_ui(ui: &UiSession) {
    let after = |page: &str, start: &str| {
        let rest = page.split_once(start).unwrap_or_else(|| panic!("{start}: {page}")).1;
        rest.split(['"', '<']).next().unwrap_or_default().replace("&#38;", "&")
    };
    let fleet = until("the UI names the deleted namespace", async || {
        Some(ui.page("/").await).filter(|page| page.contains("Namespace payments was deleted"))
    })
    .await;
    let query = after(&fleet, "href=\"/restores?");
    let form = ui.page(&format!("/restores?{query}")).await;
    assert!(form.contains("value=\"yaml\" checked"), "{form}");
    let directory = after(&form, "value=\"restored/");
    let fields = format!("{}&to=restored/{directory}", query.replace("to-kubernetes", "yaml"));
    let (job, preview) = ui.preview(&fields).await;
    assert!(preview.contains("deployment.apps/gateway.yaml"), "{preview}");
    let (status, page) =
        ui.post(&job, &format!("confirm={}", after(&preview, "name: <code>"))).await;
    assert_eq!(status, 200, "{page}");
    let result = ui.finished(&job).await;
    assert!(result.contains("Restore complete") && result.contains("compared 6 items"), "{result}");
}

#[tokio::test]
async fn dev_prints_commands_that_work_verbatim() {
    let _ports = DEFAULT_PORTS.lock().await;
    let directory = tempfile::tempdir().expect("a directory can be made");
    let (dev, mut lines) = start_dev(directory.path(), &[]);
    let printed = read_until(&mut lines, "Ctrl-C ").await;
    assert!(
        printed[0].starts_with("strongroom makes encrypted backups "),
        "it says what it is: {}",
        printed[0]
    );
    let typed = suggested_commands(&printed);
    assert_only_problem_is_the_deletion(&typed, 4).await;
    assert_own_kubeconfig_is_ignored(&typed, directory.path()).await;
    // Skip the first two lines, whose length depends on the test directory's path.
    let long: Vec<_> = typed.iter().skip(2).filter(|line| line.len() > 100).collect();
    assert!(typed.len() >= 7 && long.is_empty(), "{long:?} of {typed:#?}");
    let output = run_in_shell(&typed).await;
    for expected in ["source-mass-deletion", "by kubectl-edit", "by external-secrets"] {
        assert!(output.contains(expected), "{expected}: {output}");
    }
    let mistyped = "strongroom find --kind cm,deploymnet -n berths,tarifs 2>&1";
    let warnings = run_in_shell(&[typed[0], typed[1], mistyped]).await;
    let warnings: Vec<_> = warnings.lines().filter(|it| it.starts_with("warning: ")).collect();
    assert_eq!(
        warnings,
        ["warning: -n tarifs matches nothing", "warning: --kind deploymnet matches nothing"]
    );
    for (command, expected) in [
        ("changes --kind cm,secrt", "--kind secrt matches nothing"),
        ("restore prod-eu -n payments --at before-deletion --to raw", "without encryption"),
    ] {
        let output =
            run_in_shell(&[typed[0], typed[1], &format!("strongroom {command} 2>&1")]).await;
        let warnings: Vec<_> = output.lines().filter(|it| it.contains("warning: ")).collect();
        assert!(matches!(warnings[..], [only] if only.contains(expected)), "{output}");
    }
    assert!(output.contains("6 items compared, all equal"), "{output}");
    let has_kubectl = typed.iter().any(|line| line.contains("kubectl"));
    assert!(has_kubectl || peers::program("kubectl").is_err(), "{typed:#?}");
    assert!(!has_kubectl || output.contains("CARGO"), "the CRD's printer columns: {output}");
    let readme = std::fs::read_to_string(binary::workspace().join("README.md")).expect("a page");
    let block = runbook::blocks(&readme).into_iter().find(|block| block.text.contains("prod-eu"));
    for line in block.expect("the README's demo commands").text.lines() {
        assert!(typed.contains(&line) || (!has_kubectl && line.contains("kubectl")), "{line}");
    }

    let ui = UiSession::sign_in(&printed.join("\n")).await;
    assert_eq!(ui.page("/").await.matches("card tile").count(), 4);
    let history = "/clusters/prod-eu/history?item=kubernetes/apps/Deployment/berths/api";
    assert!(ui.page(history).await.contains("3 versions"));
    restore_payments_in_ui(&ui).await;
    stop_dev(dev, lines).await;

    // Deleted configs must not make the demo replace its fleet.
    delete_two_configs(&directory.path().join("state/dev"));
    restart_elsewhere(
        directory.path(),
        &[],
        4,
        "examples/prod-eu/agent",
        "nothing changed, complete",
    )
    .await;
}

#[tests::second_tier]
async fn dev_tour_runs_once_and_adds_no_problem() {
    let _ports = DEFAULT_PORTS.lock().await;
    let directory = tempfile::tempdir().expect("a directory can be made");
    let (dev, mut lines) = start_dev(directory.path(), &[]);
    read_until(&mut lines, "Ctrl-C ").await;
    stop_dev(dev, lines).await;

    let (dev, mut lines) = start_dev(directory.path(), &["--tour"]);
    let printed = read_until(&mut lines, "Ctrl-C ").await;
    assert!(printed.iter().any(|line| line.contains("Killed the leader")), "{printed:#?}");
    let typed = suggested_commands(&printed);
    run_in_shell(&typed).await;
    assert!(directory.path().join("state/dev/restored/before/apps/berths/secret.yaml").is_file());
    // The tour has restored the Secret without changing another file, and both recoveries agree.
    let examples = binary::workspace().join("deploy/examples/harbour");
    let compare = format!("diff -r -x incompressible.bin '{}' source", examples.display());
    run_in_shell(&[typed[0], compare.as_str(), "diff -r source restored/after-the-loss"]).await;
    assert_only_problem_is_the_deletion(&typed, 6).await;
    stop_dev(dev, lines).await;

    restart_elsewhere(directory.path(), &["--tour"], 6, "agent", ", complete").await;
}

fn delete_two_configs(state: &Path) {
    for config in ["coordinator-1/coordinator.toml", "operator/operator.toml"] {
        std::fs::remove_file(state.join(config)).expect("it exists");
    }
}

/// Moves a stopped demo and starts it again. The agent in the directory `agent` must still find its
/// source, and report `expected` for a backup.
async fn restart_elsewhere(
    directory: &Path,
    flags: &[&str],
    clusters: usize,
    agent: &str,
    expected: &str,
) {
    let moved = tempfile::tempdir().expect("a directory can be made");
    std::fs::rename(directory.join("state"), moved.path().join("state")).expect("moved");
    let (dev, mut lines) = start_dev(moved.path(), flags);
    let printed = read_until(&mut lines, "Ctrl-C ").await;
    let typed = suggested_commands(&printed);
    let back_up = format!("strongroom backup now --config {agent}/agent.toml");
    let output = run_in_shell(&[typed[0], typed[1], back_up.as_str()]).await;
    assert!(output.contains(expected), "{output}");
    assert_only_problem_is_the_deletion(&typed, clusters).await;
    stop_dev(dev, lines).await;
}

#[tests::second_tier]
async fn dev_reuses_a_moved_directory_of_a_release() {
    let test = "dev_reuses_a_moved_directory_of_a_release";
    let Some(release) = released::previous(test) else { return };
    move_and_resume(release.to_owned()).await;
}

/// Runs `creator`, moves its directory, deletes two configs, and resumes with this version.
async fn move_and_resume(creator: std::path::PathBuf) {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let source = binary::workspace().join("deploy/examples/harbour");
    for (program, out, expected) in
        [(creator, "first", "once@1"), (binary::strongroom(), "second", "once-2@1")]
    {
        let mut command = std::process::Command::new(program);
        clear_inherited_env(&mut command);
        command.args(["dev", "--once", "--restore-to", out, "--source-dir"]).arg(&source);
        command.current_dir(&directory).arg("--data").arg(format!("{out}-state"));
        let done = tests::Cli::finish(command).await;
        assert!(done.exit == 0 && done.stdout.contains(expected), "{}{}", done.stdout, done.stderr);
        if out == "first" {
            let [old, new] = ["first-state", "second-state"].map(|it| directory.path().join(it));
            std::fs::rename(old, &new).expect("the directory can be moved");
            delete_two_configs(&new);
        }
    }
}
