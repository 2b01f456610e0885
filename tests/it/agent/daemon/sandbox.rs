//! Tests an agent in a sandbox that hides `/proc/sys`, as systemd's `ProcSubset=pid` does.

use std::process::Command;

use tests::host::process::Process;
use tests::skip::skip;
use tests::wait::until;
use tests::{Agent, SharedFleet};

/// Wraps a command so that it runs with the mount of `ProcSubset=pid`, under the process ID of the wrapper.
fn sandboxed(inner: &Command) -> Command {
    let mut command = Command::new("unshare");
    let script = "mount -t proc -o subset=pid proc /proc && test ! -e /proc/sys && exec \"$@\"";
    command
        .args(["--mount", "sh", "-c", script, "sh"])
        .arg(inner.get_program())
        .args(inner.get_args());
    tests::cli::clear_inherited_env(&mut command);
    command
}

#[tests::second_tier]
async fn sandboxed_agent_restart_is_not_mistaken_for_a_copy() {
    if !sandboxed(&Command::new("true")).output().is_ok_and(|done| done.status.success()) {
        return skip(
            "sandboxed_agent_restart_is_not_mistaken_for_a_copy",
            "mounting /proc is not permitted to this user",
        );
    }
    let fleet = SharedFleet::fleet().await;
    let files = fleet.scratch("files");
    std::fs::write(files.join("conf"), "a = 1\n").expect("a file");
    let mut agent = Agent::enroll(&fleet, fleet.cluster(), &files, &[]).await;
    agent.kill();
    // Start as a new installation, so that the agent does not wait for the instance that ran
    // outside the sandbox.
    std::fs::remove_file(agent.directory().join("instance")).expect("removed");
    for _ in 0..2 {
        let log = agent.directory().join("log.json");
        let process = Process::start("agent", &mut sandboxed(&agent.run_command()), &log);
        until("the agent takes a backup", async || {
            let done = agent.try_backup().await;
            assert!(!done.stderr.contains("standby"), "{}", done.stderr);
            (done.exit == 0).then_some(())
        })
        .await;
        process.kill();
    }
}

#[test]
fn sandboxed_agent_unit_does_not_hide_the_boot_id() {
    let unit = tests::host::binary::workspace().join("deploy/systemd/strongroom-agent.service");
    let unit = std::fs::read_to_string(unit).expect("the unit");
    assert!(!unit.lines().any(|line| line.starts_with("ProcSubset=")));
}
