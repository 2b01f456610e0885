//! Tests shell completion in real shells on a terminal, with names from a running fleet and with an
//! unreachable fleet.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use proto::identity::Role;
use tests::skip::{shells, skip};
use tests::wait::until_true;
use tests::{Agent, Cli, SharedFleet, text};

/// Builds a command that uses `home` as its home and working directory, with `strongroom` on its
/// `PATH`.
fn command_in_home(program: &str, home: &Path) -> Command {
    let ours = tests::host::binary::strongroom();
    let path = format!("{}:/usr/bin:/bin", text(ours.parent().expect("a directory")));
    let mut command = Command::new(program);
    command.env_clear().env("PATH", path).env("HOME", home).env("TERM", "dumb").current_dir(home);
    command
}

/// Returns each line as it is after pressing Tab at its end.
async fn completed(shell: &str, home: &Path, lines: &[String]) -> Vec<String> {
    let (start, first) = match shell {
        "bash" => ("bash --norc -i", "source <(strongroom completion bash)"),
        // Load the completion from `fpath`, as the packages install it.
        _ => (
            "zsh -f -i",
            "strongroom completion zsh > _strongroom; fpath+=$PWD; autoload compinit; compinit -uD; bindkey -e",
        ),
    };
    let typed: String = lines.iter().map(|line| format!("{line}\t\x01echo >> lines \n")).collect();
    let mut script = command_in_home("script", home);
    script.args(["-qec", start, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::null());
    let mut child = script.spawn().expect("it starts");
    let mut keys = child.stdin.take().expect("a pipe");
    write!(keys, "{first}; : > lines\n{typed}exit\n").expect("typed");
    until_true("the shell ends", async || child.try_wait().expect("a child").is_some()).await;
    let lines = std::fs::read_to_string(home.join("lines")).expect("written");
    lines.lines().map(str::to_owned).collect()
}

#[tests::second_tier]
async fn shells_complete_commands_flags_paths_clusters_and_backups() {
    if let Err(reason) = shells() {
        return skip("shells_complete_commands_flags_paths_clusters_and_backups", &reason);
    }
    let fleet = SharedFleet::fleet().await;
    let name = format!("quay-{}-east", fleet.cluster());
    let agent = Agent::enroll(&fleet, &name, &fleet.scratch("source"), &[]).await;
    for _ in 0..2 {
        agent.backup().await;
    }
    let home = fleet.scratch("home");
    let viewer = fleet.user(Role::Viewer);
    // The first address is unreachable.
    let addresses = [vec!["127.0.0.1:1".to_owned()], fleet.addresses()].concat();
    let _ = Cli::for_fleet(&home.join(".config/strongroom"), &addresses, viewer.files());
    std::fs::write(home.join("my kek.key"), "").expect("written");

    let begun = name.trim_end_matches("east");
    let cases = [
        ("bac".to_owned(), "backup".to_owned()),
        ("help backup sh".to_owned(), "help backup show".to_owned()),
        ("restore --on-c".to_owned(), "restore --on-conflict".to_owned()),
        ("restore --on-conflict ov".to_owned(), "restore --on-conflict overwrite".to_owned()),
        ("restore --kek my".to_owned(), "restore --kek my kek.key".to_owned()),
        ("explain NO_SP".to_owned(), "explain NO_SPACE".to_owned()),
        (format!("cluster label {begun}"), format!("cluster label {name}")),
        (format!("restore --cluster={begun}"), format!("restore --cluster={name}")),
        (format!("backup show {begun}"), format!("backup show {name}@")),
        (format!("backup diff {name}@1 {name}@2"), format!("backup diff {name}@1 {name}@2")),
        (
            format!("restore --cluster {name} --backup q"),
            format!("restore --cluster {name} --backup {name}@"),
        ),
    ];
    let typed: Vec<String> = cases.iter().map(|case| format!("strongroom {}", case.0)).collect();
    let wanted: Vec<String> = cases.iter().map(|case| format!("strongroom {}", case.1)).collect();
    for shell in ["bash", "zsh"] {
        // A lookup that takes over a second offers nothing and leaves the line as it was typed.
        // Any other difference is wrong at once.
        let mut open: Vec<_> = typed.iter().zip(&wanted).collect();
        until_true(&format!("{shell} has completed every line"), async || {
            let lines: Vec<String> = open.iter().map(|(typed, _)| (*typed).clone()).collect();
            let mut got = completed(shell, &home, &lines).await.into_iter();
            open.retain(|&(typed, wanted)| {
                let got = got.next().expect("a line for each");
                assert!(got == *wanted || got == *typed, "{shell}: {got}, expected {wanted}");
                got != *wanted
            });
            open.is_empty()
        })
        .await;
    }
    let asked = format!(
        "strongroom completion fish | source; complete -C 'strongroom backup show {name}@'"
    );
    until_true("fish offers the points, newest first", async || {
        let mut fish = command_in_home("fish", &home);
        fish.args(["--no-config", "-c", &asked]);
        let offered = Cli::finish(fish).await.success().stdout;
        let backups =
            offered.lines().filter_map(|line| line.split_once('\t')).map(|(backup, _)| backup);
        backups.eq([format!("{name}@2"), format!("{name}@1")])
    })
    .await;
    // Bash replaces only the part of the word that starts at the `@`.
    until_true("bash is offered what it replaces", async || {
        let mut asks = command_in_home("strongroom", &home);
        let line = format!("strongroom backup show {name}@");
        asks.env("STRONGROOM_COMPLETE", "bash").args(["--", &line, "@"]);
        Cli::finish(asks).await.stdout == "@2\n@1\n"
    })
    .await;

    // Try a server that accepts the connection but never responds, one that refuses it, and a
    // missing operator directory.
    let mute = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let away = [mute.local_addr().expect("an address").to_string(), "127.0.0.1:1".to_owned()];
    let _ = Cli::for_fleet(&home.join("away"), &away, viewer.files());
    for directory in ["~/away", "nowhere"] {
        let mut asks = command_in_home("strongroom", &home);
        let line = format!("strongroom --user-dir {directory} restore --cluster ");
        asks.env("STRONGROOM_COMPLETE", "bash").args(["--", &line, ""]);
        let done = Cli::finish(asks).await;
        assert_eq!((done.exit, &*done.stdout, &*done.stderr), (0, "", ""), "{directory}");
    }
    mute.set_nonblocking(true).expect("a socket");
    let attempts = std::iter::from_fn(|| mute.accept().ok()).count();
    assert!(attempts <= 1, "completion must not retry as commands do: {attempts} connections");
}
