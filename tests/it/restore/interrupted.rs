//! Tests that a restore interrupted by a signal releases its read lease, which keeps the backup
//! from being deleted, so that the fleet does not wait for the lease to expire.

use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tests::cli::clear_inherited_env;
use tests::wait::{until, until_true};
use tests::{Agent, Fleet, text};

/// Starts a restore and sends `signal` once the first files appear.
async fn restore_and_signal(mut command: Command, to: &Path, signal: Signal) -> ExitStatus {
    let stderr_file = std::fs::File::create(to.with_extension("said")).expect("made");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr_file);
    let mut child: Child = command.spawn().expect("it starts");
    let has_begun =
        || std::fs::read_dir(to.join("many")).is_ok_and(|mut files| files.next().is_some());
    until_true("it writes", async || has_begun()).await;
    let process = Pid::from_raw(child.id().try_into().expect("an id")).expect("not 0");
    kill_process(process, signal).expect("an own process gets signals");
    until("it ends", async || child.try_wait().expect("a child")).await
}

#[tests::second_tier]
async fn an_interrupted_restore_releases_lease_and_reraises_signal() {
    let fleet = Fleet::start_single().await;
    let source = fleet.scratch("source");
    std::fs::create_dir_all(source.join("many")).expect("made");
    for number in 0..6000 {
        std::fs::write(source.join(format!("many/{number}")), number.to_string()).expect("written");
    }
    let agent = Agent::enroll(&fleet, "harbour", &source, &[]).await;
    agent.backup().await;
    let reads = async |name: &str| {
        let file = fleet.scratch("snapshots").join(name);
        agent.cli.json(&["snapshot", "save", text(&file)]).await["state"]["reads"].clone()
    };
    assert_eq!(reads("before").await, 0);
    let restore = |to: &Path| {
        let kek = agent.kek();
        agent.cli.table_command(&[
            "restore",
            "--cluster",
            "harbour",
            "--kek",
            text(&kek),
            "--to",
            text(to),
        ])
    };

    let to = fleet.scratch("targets").join("ended");
    let ended = restore_and_signal(restore(&to), &to, Signal::TERM).await;
    let stderr = std::fs::read_to_string(to.with_extension("said")).expect("written");
    assert!(stderr.contains("resume"), "{stderr}");
    // The files that exist are the ones that it reports, besides the two directories.
    let number = |before: &str| {
        let rest = stderr.split_once(before).map(|(_, rest)| rest);
        rest.and_then(|rest| rest.split(' ').next()?.parse().ok()).unwrap_or(0_usize)
    };
    let (written, unknown) = (number("the restore wrote "), number("may have changed "));
    let existing = (0..6000).filter(|name| to.join(format!("many/{name}")).exists()).count() + 2;
    assert!((written..=written + unknown).contains(&existing), "{existing} exist: {stderr}");
    assert_eq!(ended.signal(), Some(Signal::TERM.as_raw()), "as shells expect: {ended}");
    assert_eq!(reads("after").await, 0, "nobody waits for it");

    // A restore that ignores SIGHUP, as under `nohup`, runs to completion.
    let to = fleet.scratch("targets").join("stays");
    let command = restore(&to);
    let mut ignoring = Command::new("sh");
    ignoring.args(["-c", "trap '' HUP; exec \"$0\" \"$@\""]).arg(command.get_program());
    ignoring.args(command.get_args()).process_group(0);
    clear_inherited_env(&mut ignoring);
    let ended = restore_and_signal(ignoring, &to, Signal::HUP).await;
    assert!(ended.success(), "{ended}");
    assert_eq!(reads("at the end").await, 0);
}
