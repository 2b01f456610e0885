//! Integration tests for sources whose configuration in `agent.toml` changed since the last backup.

use agent::config::Config;
use source_directory::DirectoryConfig;
use tokio_util::sync::CancellationToken;

use crate::agent::fixture::AgentFixture;
use crate::agent::tree;

/// Restarts the agent, and returns whether it would start a backup automatically.
async fn needs_backup(story: &mut AgentFixture) -> bool {
    story.start_agent();
    let engine = story.engine.as_mut().unwrap();
    engine.ensure_session().await.unwrap();
    engine.status().lacks_a_source
}

#[tests::simulated]
async fn a_source_config_change_triggers_one_backup() {
    let mut story = AgentFixture::begin().await;
    tree::rich(&story.source());
    story.backup().await;
    assert!(!needs_backup(&mut story).await, "nothing changed");
    story.keys = &[];
    assert!(needs_backup(&mut story).await);
    assert!(needs_backup(&mut story).await, "it was not made yet");
    story.backup().await;
    assert!(!needs_backup(&mut story).await, "it was made");

    // Older agents did not write this file, and an upgrade must not trigger a backup.
    std::fs::remove_file(story.path("state/tables.json")).unwrap();
    assert!(!needs_backup(&mut story).await);
    story.backup().await;
    assert!(story.path("state/tables.json").exists(), "from now on it is known");
}

/// Runs an agent until a condition holds.
async fn run_until(
    story: &AgentFixture,
    config: &Config,
    what: &str,
    condition: impl AsyncFnMut() -> bool,
) {
    let stop = CancellationToken::new();
    let running = tokio::spawn(agent::run(config.clone(), story.env.clone(), stop.clone()));
    tests::wait::until_true(what, condition).await;
    stop.cancel();
    running.await.unwrap().unwrap();
}

#[tests::simulated]
async fn a_moved_source_is_checked_at_startup() {
    let mut story = AgentFixture::with_keys(&[]).await;
    tree::write(&story.source(), "conf", b"a = 1");
    story.backup().await;
    story.engine = None;
    let mut config = story.config();
    config.is_schedule_disabled = false;
    let directory: &DirectoryConfig = config.sources[0].settings().unwrap();
    let moved = DirectoryConfig { path: story.path("moved"), ..directory.clone() };
    config.sources[0] = moved.named("directory");
    run_until(&story, &config, "a finding that it is not there", async || {
        let kind = ("source-out-of-reach".to_owned(), "directory".to_owned());
        story.findings().await.contains_key(&kind)
    })
    .await;
    std::fs::rename(story.source(), story.path("moved")).unwrap();
    tree::write(&story.path("moved"), "more", b"b = 2");
    run_until(&story, &config, "a point", async || story.backups().await.len() == 2).await;
    let newest = story.open(2).await;
    assert!(newest.manifest().items.iter().any(|item| item.key.path == b"more"));
}
