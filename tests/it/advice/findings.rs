//! Follows the advice of the findings about lost files, and of a directory's restore and undo.

use backup::restore::FailureReason;
use tests::wait::until;
use tests::{Agent, Fleet, SharedFleet, text};

use super::driver::{Ending, Printed, Terminal, World, follow};

const FILES: &str = "mkdir docs; for n in $(seq 12); do seq $n 300 > file-$n; done
    for n in $(seq 5); do seq $n 200 > docs/$n; echo $n > $n.key; done; seq 100000 > dump";

/// Each kind of finding, an accident that raises it, and a file that the accident loses.
pub(super) const LOSSES: [(&str, &str, &str); 6] = [
    ("source-emptied", "rm -r ./*", "file-1"),
    ("source-mass-deletion", "rm file-*", "file-1"),
    (
        "source-mass-overwrite",
        "for file in file-*; do head -c 900 /dev/urandom > $file; done",
        "file-1",
    ),
    ("source-part-emptied", "rm docs/*", "docs/1"),
    ("source-files-emptied", ": > dump", "dump"),
    ("source-keys-gone", "rm *.key", "1.key"),
];

/// Returns the flags with which the agent's user logs in, decrypts, and gets JSON.
pub(crate) fn user_flags(agent: &Agent) -> String {
    let command = agent.cli.command(&["--kek", text(&agent.kek())]);
    Vec::from_iter(command.get_args().map(|word| word.to_string_lossy())).join(" ")
}

/// Waits for a finding, and returns it as the agent's user sees it.
pub(crate) async fn finding(agent: &Agent, kind: &str) -> Printed {
    let remedy = until(kind, async || {
        let findings = agent.findings().await;
        let found = findings.as_array()?.iter().find(|it| it["kind"] == kind)?;
        found["remedy"].as_str().map(str::to_owned)
    });
    Printed::of_finding(&remedy.await, &user_flags(agent))
}

/// Backs up the directory `live`, of which `original` is a copy.
async fn start(fleet: &Fleet, cluster: &str) -> (Agent, Terminal) {
    let directory = fleet.scratch(&format!("{cluster}-home"));
    let inventory = "find live -type f -exec cksum {} +".to_owned();
    let terminal = Terminal { directory, inventory, ..Terminal::default() };
    terminal.script(&format!("mkdir live; (cd live; {FILES}); cp -a live original")).await;
    let agent = Agent::enroll(fleet, cluster, &terminal.directory.join("live"), &["*.key"]).await;
    agent.backup().await;
    (agent, terminal)
}

#[tests::second_tier]
async fn findings_recommend_commands_that_restore_the_lost_files() {
    let fleet = SharedFleet::fleet().await;
    for (number, (kind, accident, file)) in LOSSES.into_iter().enumerate() {
        let (agent, mut terminal) = start(&fleet, &format!("{}-{number}", fleet.cluster())).await;
        terminal.script(&format!("cd live; {accident}")).await;
        agent.try_backup().await;
        let printed = finding(&agent, kind).await;
        assert_eq!(follow(&mut terminal, printed, 0).await, Ending::Success, "{kind}");
        terminal.script(&format!("cmp original/{file} restored-*/{file}")).await;
    }
}

#[tests::second_tier]
async fn advice_resolves_obstacles_in_a_directory() {
    let fleet = SharedFleet::fleet().await;
    let (agent, mut terminal) = start(&fleet, fleet.cluster()).await;
    let flags = user_flags(&agent);
    terminal.inventory =
        "find . -path './.local' -prune -o -name notes -type f -exec cksum {} + | cut -d' ' -f1"
            .to_owned();
    for choice in 0..2 {
        let to = format!("'to {choice}'");
        terminal.script(&format!("mkdir -p {to}/dump; echo {choice} > {to}/dump/notes")).await;
        terminal.repair = format!("mv {to}/dump moved");
        let printed =
            terminal.run(&format!("strongroom restore {} --to {to} {flags}", agent.cluster)).await;
        printed.assert_reasons(&[FailureReason::Blocked]);
        assert_eq!(follow(&mut terminal, printed, choice).await, Ending::Success);
        terminal.script(&format!("cmp original/file-1 {to}/file-1")).await;
    }

    terminal.script("echo 2 > 'to 1/docs/notes'").await;
    terminal.repair = "mv 'to 1/docs/notes' .".to_owned();
    let printed = terminal.run(&format!("strongroom undo --yes {flags}")).await;
    printed.assert_reasons(&[FailureReason::Blocked]);
    assert_eq!(follow(&mut terminal, printed, 0).await, Ending::Success);
    assert_eq!(terminal.script("ls 'to 1'").await, "dump\n");

    // No pattern can leave out the target directory, whose mode differs.
    terminal.script("mkdir -m 710 own; echo 3 > own/notes").await;
    let printed =
        terminal.run(&format!("strongroom restore {} --to own {flags}", agent.cluster)).await;
    printed.assert_reasons(&[FailureReason::Conflict]);
    assert_eq!(follow(&mut terminal, printed, 2).await, Ending::Success);
    assert_eq!(terminal.script("cmp {original,own}/dump; stat -c %a own").await, "710\n");

    // Obstacles of several kinds are left out in one step.
    terminal.script("mkdir -p mixed/dump; touch mixed/dump/x mixed/docs mixed/file-1").await;
    let printed =
        terminal.run(&format!("strongroom restore {} --to mixed {flags}", agent.cluster)).await;
    printed.assert_reasons(&[FailureReason::Conflict, FailureReason::Blocked]);
    let rest = terminal.run(printed.advice.lines().last().expect("a command")).await;
    assert!(rest.is_success, "{rest:#?}");
}
