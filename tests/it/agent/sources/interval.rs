//! Integration test for sources that are read at an interval, between scheduled backups.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use agent::interval::ReadInterval;
use backup::source::{
    MemorySource, SettingsFingerprint, Source, SourceConfig, SourceError, SourceOpenContext,
    SourceSettings, StorageClass,
};
use bundle::ItemKind;
use proto::v1::{self, ProofState};
use tests::wait::{until, until_true};
use tokio_util::sync::CancellationToken;

use crate::agent::fixture::AgentFixture;
use crate::agent::tree;

/// A server whose every snapshot is different.
#[derive(Debug, Default)]
struct FakeSnapshotServer {
    attempts: AtomicU64,
    is_down: AtomicBool,
}

impl SourceSettings for FakeSnapshotServer {
    fn fingerprint(&self, _: &mut SettingsFingerprint) {}

    fn is_costly(&self) -> bool {
        true
    }

    fn auto_interval(&self) -> Option<Duration> {
        Some(Duration::from_secs(5))
    }

    fn open(&self, name: &str, _: &SourceOpenContext<'_>) -> Result<Arc<dyn Source>, SourceError> {
        let snapshot = self.attempts.fetch_add(1, Ordering::Relaxed).to_string().into_bytes();
        if self.is_down.load(Ordering::Relaxed) {
            return Err(SourceError::stopped_responding(name));
        }
        let entry = (b"snapshot".to_vec(), (ItemKind::File, StorageClass::Config, snapshot.into()));
        Ok(Arc::new(MemorySource::new(name, [entry].into())))
    }
}

#[tests::simulated]
async fn interval_needs_retention_and_reads_only_the_due_source() {
    let mut story = AgentFixture::with_keys(&[]).await;
    tree::write(&story.source(), "early", b"1");
    let server = Arc::new(FakeSnapshotServer::default());
    let attempts = || server.attempts.load(Ordering::Relaxed);
    let mut config = story.config();
    config.sources.push(SourceConfig {
        name: "server".into(),
        kind: None,
        settings: server.clone(),
    });
    config.intervals.insert("server".into(), ReadInterval { millis: 5000, is_auto: true });
    story.start_agent_with(config.clone());
    story.backup().await;
    story.engine = None;
    tree::write(&story.source(), "late", b"2");

    let stop = CancellationToken::new();
    let running = tokio::spawn(agent::run(config, story.env.clone(), stop.clone()));
    let key = ("interval-stretched".to_owned(), String::new());
    let finding = until("the finding", async || story.findings().await.remove(&key)).await;
    // Let the interval pass, in simulated time.
    tokio::time::sleep(Duration::from_secs(12)).await;
    assert_eq!((finding.severity(), attempts()), (v1::Severity::Info, 1));
    assert!(finding.message.contains("no retention policy"), "{}", finding.message);

    story.proxy.rewrite("Attend", |it: &mut v1::AttendResponse| {
        it.coordinators.clear();
        it.assignment.iter_mut().for_each(|assignment| assignment.has_retention = true);
    });
    until_true("two reads", async || story.backups().await.len() >= 3).await;
    assert!(!story.findings().await.contains_key(&key));
    let opened = story.open(3).await;
    let has = |path: &[u8]| opened.manifest().items.iter().any(|item| item.key.path == path);
    assert!(has(b"early") && has(b"snapshot") && !has(b"late"));

    // A failed read commits nothing, so it makes no other backup incomplete.
    server.is_down.store(true, Ordering::Relaxed);
    let before = attempts();
    until_true("two attempts", async || attempts() >= before + 2).await;
    let backups = story.backups().await;
    assert!(backups.iter().flat_map(|it| &it.proofs).all(|it| it.state() == ProofState::Proved));
    server.is_down.store(false, Ordering::Relaxed);
    until_true("another read", async || story.backups().await.len() > backups.len()).await;
    stop.cancel();
    running.await.unwrap().unwrap();
}
