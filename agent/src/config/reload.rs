//! Watches `agent.toml`, and decides which of its changes the running agent can apply.
//!
//! The file is polled by content, which also detects a replaced file or symlink. A change is used
//! only after it has settled, because the first half of a file can be a valid configuration.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use proto::env::Env;
use proto::input_file::{InputLimit, decode, open_regular};
use proto::v1;
use tokio::sync::{Notify, watch};
use zeroize::Zeroizing;

use crate::config::{Config, ConfigError};
use crate::finding_kinds::AGENT_CONFIG_REJECTED;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the content must stay the same before it is used.
const SETTLE_MILLIS: u64 = 3_000;
/// The same after a reload signal, which normally follows the last write.
const REQUESTED_SETTLE_MILLIS: u64 = 200;
/// How long an on-demand backup waits for a change to be applied or rejected.
const PENDING_CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

/// The file's content, or the reason why it is unreadable.
type FileContent = Result<Zeroizing<String>, String>;

/// The config file of a running agent.
pub struct ConfigFile {
    path: PathBuf,
    reload_requests: Notify,
    /// The content that was last applied or rejected. `None` if the file is not watched.
    handled: watch::Sender<Option<FileContent>>,
    is_rejected: AtomicBool,
}

impl ConfigFile {
    /// Creates the handle without reading the file.
    pub fn new(path: &Path) -> Arc<Self> {
        Arc::new(Self {
            path: path.to_owned(),
            reload_requests: Notify::new(),
            handled: watch::Sender::new(None),
            is_rejected: AtomicBool::new(false),
        })
    }

    /// Reads and validates the initial configuration.
    pub fn load(&self) -> Result<Config, ConfigError> {
        let text = InputLimit::CONFIG
            .read_text(&self.path)
            .map_err(|source| ConfigError::Read { path: self.path.clone(), source })?;
        // A pipe can be read only once.
        if self.path.is_file() {
            self.handled.send_replace(Some(Ok(text.clone())));
        }
        Config::parse(&self.path, &text)
    }

    /// Makes the agent check the file now, and retry a change that it rejected.
    pub fn request_reload(&self) {
        self.reload_requests.notify_one();
    }

    /// Returns the finding for a rejected file. The cause can quote the file, so it is only logged.
    pub(crate) fn finding(&self) -> Option<v1::Finding> {
        let message = "the agent cannot apply its changed agent.toml, and still uses the previous \
                       configuration";
        let is_rejected = self.is_rejected.load(Ordering::Relaxed);
        is_rejected.then(|| backup::source::findings::raise(&AGENT_CONFIG_REJECTED, "", message))
    }

    /// Waits until a recent edit has been applied or rejected, so that the next backup includes it.
    pub(crate) async fn wait_for_pending_change(&self, env: &Env) {
        let mut handled = self.handled.subscribe();
        if handled.borrow().is_none() {
            return;
        }
        let content = Some(self.read(env).await);
        let waiting = handled.wait_for(|handled| *handled == content);
        let _ = tokio::time::timeout(PENDING_CHANGE_TIMEOUT, waiting).await;
    }

    async fn read(&self, env: &Env) -> FileContent {
        let path = self.path.clone();
        let read = move || {
            let read = open_regular(&path).and_then(|file| InputLimit::CONFIG.read_file(file));
            read.and_then(|bytes| decode(&bytes))
                .map_err(|source| ConfigError::Read { path, source }.to_string())
        };
        env.blocking("read the config", read).await.map_err(|error| error.to_string())?
    }

    fn parse(&self, content: &FileContent) -> Result<Config, String> {
        Config::parse(&self.path, content.as_ref()?).map_err(|error| error.to_string())
    }
}

/// Tracks how long a polled value has stayed the same.
struct Debouncer<T> {
    latest: T,
    since_millis: u64,
}

impl<T: PartialEq> Debouncer<T> {
    /// Records the current value, and returns its age.
    fn observe(&mut self, value: T, now_millis: u64) -> u64 {
        if value != self.latest {
            (self.latest, self.since_millis) = (value, now_millis);
        }
        now_millis.saturating_sub(self.since_millis)
    }
}

/// Finds the changes to a [`ConfigFile`], and records their outcome.
pub(crate) struct ConfigWatcher {
    file: Arc<ConfigFile>,
    env: Env,
    /// The content with which the agent runs.
    active: FileContent,
    content: Debouncer<FileContent>,
}

impl ConfigWatcher {
    /// Returns `None` if the file cannot be read again.
    pub(crate) fn new(file: Arc<ConfigFile>, env: &Env) -> Option<Self> {
        let active = file.handled.borrow().clone()?;
        let content = Debouncer { latest: active.clone(), since_millis: 0 };
        Some(Self { file, env: env.clone(), active, content })
    }

    /// Waits for a valid configuration that can replace `running`. The caller then applies or
    /// rejects it. Otherwise, the next call returns it again.
    pub(crate) async fn next_change(&mut self, running: &Config) -> Config {
        loop {
            self.wait_until_settled().await;
            if self.content.latest == self.active {
                tracing::info!(event = "config_unchanged", "configuration is unchanged");
                self.record(false);
                continue;
            }
            match self.file.parse(&self.content.latest) {
                Ok(config) => match key_that_needs_restart(running, &config) {
                    None => return config,
                    Some(key) => self.reject(&format!(
                        "`{key}` cannot change while the agent runs: restart the agent to apply it"
                    )),
                },
                Err(error) => self.reject(&error),
            }
        }
    }

    /// Waits until the file has settled after a change or a reload request.
    async fn wait_until_settled(&mut self) {
        let mut is_requested = false;
        loop {
            let (interval, settle_millis) = match is_requested {
                true => (Duration::from_millis(REQUESTED_SETTLE_MILLIS), REQUESTED_SETTLE_MILLIS),
                false => (POLL_INTERVAL, SETTLE_MILLIS),
            };
            let request = self.file.reload_requests.notified();
            is_requested |= tokio::time::timeout(interval, request).await.is_ok();
            let age_millis = self.poll().await;
            let is_new = self.file.handled.borrow().as_ref() != Some(&self.content.latest);
            if (is_new || is_requested) && age_millis >= settle_millis {
                return;
            }
        }
    }

    /// Reads the file, and returns how long its content has been the same.
    async fn poll(&mut self) -> u64 {
        let content = self.file.read(&self.env).await;
        self.content.observe(content, self.env.clock.elapsed_millis())
    }

    /// Returns whether the file has changed again since [`Self::next_change`] returned.
    pub(crate) async fn is_outdated(&self) -> bool {
        self.file.read(&self.env).await != self.content.latest
    }

    /// Records that the agent runs with the change.
    pub(crate) fn accept(&mut self) {
        tracing::info!(event = "config_reloaded", "configuration reloaded");
        self.active = self.content.latest.clone();
        self.record(false);
    }

    /// Records that the change cannot be applied.
    pub(crate) fn reject(&self, error: &dyn Display) {
        tracing::warn!(
            event = "config_refused",
            %error,
            "cannot apply the changed configuration; the agent keeps running with the previous one"
        );
        self.record(true);
    }

    fn record(&self, is_rejected: bool) {
        self.file.is_rejected.store(is_rejected, Ordering::Relaxed);
        self.file.handled.send_replace(Some(self.content.latest.clone()));
    }
}

/// Returns a changed key that defines the agent's identity, its keys or an open listener.
fn key_that_needs_restart(running: &Config, new: &Config) -> Option<&'static str> {
    let has_metrics = running.metrics_listen.is_some();
    let keys = [
        ("cluster", running.cluster != new.cluster),
        ("state_dir", running.state_dir != new.state_dir),
        ("recovery_key", running.recovery_key != new.recovery_key),
        ("store_secret", running.store_secret != new.store_secret),
        ("socket", running.socket != new.socket),
        ("metrics_listen", has_metrics && running.metrics_listen != new.metrics_listen),
    ];
    keys.into_iter().find_map(|(key, has_changed)| has_changed.then_some(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_write_restarts_the_settling_time() {
        let mut file = Debouncer { latest: "old", since_millis: 0 };
        let polls = [("old", 5), ("", 6), ("half", 7), ("half", 8), ("full", 9), ("full", 12)];
        assert_eq!(polls.map(|(content, now)| file.observe(content, now)), [5, 0, 0, 1, 0, 3]);
    }
}
