//! Integration tests for the `command` source, which backs up a command's output.

use std::path::Path;

use agent::backup::BackupRequest;
use backup::progress::NoProgress;
use proto::v1::{self, ProofState};
use tests::until;

use crate::agent::fixture::AgentFixture;
use crate::agent::tree;

/// A command that counts its runs and reads its exit code from a file.
const DUMP: &str = r#"
[[sources]]
name = "database"
kind = "command"
command = ["sh", "-c", "echo run >> runs; cat dump; exit $(cat code)"]
file = "shop.dump"
min_bytes = 4
"#;

fn source_status(backup: &v1::Point) -> ProofState {
    backup.proofs.iter().find(|status| status.source == "database").unwrap().state()
}

fn runs(story: &AgentFixture) -> usize {
    std::fs::read_to_string(story.path("runs")).unwrap().lines().count()
}

#[tests::second_tier(flavor = "multi_thread")]
async fn command_failure_keeps_the_previous_output() {
    let mut story = AgentFixture::with_keys(&[]).await;
    story.tables = DUMP;
    story.start_agent();
    let put = |name: &str, text: &str| std::fs::write(story.path(name), text).unwrap();
    put("dump", "all of it");
    put("code", "0");
    tree::write(&story.source(), "a", b"1");
    let first = story.backup().await;
    assert_eq!(source_status(&first), ProofState::Proved);

    // After a failure or too little output, the previous data is kept and the source is incomplete.
    for (dump, code) in [("all", "1"), ("all", "0")] {
        std::fs::write(story.path("dump"), dump).unwrap();
        std::fs::write(story.path("code"), code).unwrap();
        let failed = story.backup().await;
        assert_eq!(source_status(&failed), ProofState::Unproved, "{dump} {code}");
        let kind = ("source-incomplete".to_owned(), "database".to_owned());
        assert!(story.findings().await.contains_key(&kind));
        let copy = story.path(&format!("copy-{}", failed.sequence));
        story.restore(failed.sequence, &copy).await;
        assert_eq!(std::fs::read(copy.join("database/shop.dump")).unwrap(), b"all of it");
    }

    // A change in another source does not run the command or change its status.
    let before = runs(&story);
    tree::write(&story.source(), "a", b"2");
    let request = BackupRequest { changes_only: true, ..BackupRequest::default() };
    let engine = story.engine.as_mut().unwrap();
    let changed = engine.run(request, std::sync::Arc::new(NoProgress)).await.unwrap();
    assert_eq!((runs(&story), source_status(&changed)), (before, ProofState::Unproved));
    assert!(!changed.unchanged);

    std::fs::write(story.path("dump"), "all of it, and more").unwrap();
    let last = story.backup().await;
    assert_eq!((runs(&story), source_status(&last)), (before + 1, ProofState::Proved));
    assert!(story.findings().await.is_empty());
    let again = story.backup().await;
    assert!(again.unchanged, "the same output is no change");
}

/// A command that writes a secret, starts a child process, and does not exit.
const SLOW: &str = r#"
[[sources]]
kind = "command"
command = ["sh", "-c", "echo secret > {output}; sleep 100 & echo $! {output} > begun; mv begun running; wait"]
"#;

/// A stopping agent does not wait for the command, and Ctrl-C does not reach the command's separate
/// process group.
#[tests::second_tier(flavor = "multi_thread")]
async fn command_is_killed_on_interrupt_and_leaves_no_plaintext() {
    let mut story = AgentFixture::with_keys(&[]).await;
    story.tables = SLOW;
    story.start_agent();
    let running = story.path("running");
    let contents = tokio::select! {
        ended = story.try_backup(false) => panic!("{ended:?}"),
        contents = until("it runs", async || std::fs::read_to_string(&running).ok()) => contents,
    };
    let (process, output) = contents.trim().split_once(' ').unwrap();
    assert!(!Path::new(output).exists());
    until("what it began has ended", async || {
        let state = std::fs::read_to_string(format!("/proc/{process}/stat"));
        // The process may remain a zombie if nothing reaps it.
        state.ok().is_none_or(|state| state.contains(") Z ")).then_some(())
    })
    .await;
}
