//! Reads servers' JSON logs, so that tests can verify internal behavior through the servers' own
//! events.

use std::path::{Path, PathBuf};

use serde_json::Value;

/// One line of a server's log.
#[derive(Debug, Clone)]
pub struct ServerLogEvent(Value);

impl ServerLogEvent {
    /// Returns the event's stable name, or an empty string if it has none.
    pub fn name(&self) -> &str {
        self.0["event"].as_str().unwrap_or("")
    }
    /// Returns whether the event's name or message equals `name`.
    pub fn is(&self, name: &str) -> bool {
        self.name() == name || self.field("message") == name
    }
    /// Returns `ERROR`, `WARN`, `INFO` or `DEBUG`.
    pub fn level(&self) -> &str {
        self.0["level"].as_str().unwrap_or("")
    }
    /// Returns a field as text, or an empty string if it is missing.
    pub fn field(&self, name: &str) -> String {
        match &self.0[name] {
            Value::String(text) => text.clone(),
            Value::Null => String::new(),
            other => other.to_string(),
        }
    }
    /// Returns the entire line as JSON.
    pub fn line(&self) -> String {
        self.0.to_string()
    }
}

/// A server's log file.
#[derive(Debug, Clone)]
pub struct ServerLog(PathBuf);

impl ServerLog {
    /// Creates a reader for the log at `path`, which need not exist yet.
    pub fn at(path: &Path) -> Self {
        Self(path.to_owned())
    }

    /// Returns the log's contents.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.0).unwrap_or_default()).into_owned()
    }

    /// Returns all events, skipping partially written lines.
    pub fn events(&self) -> Vec<ServerLogEvent> {
        self.text()
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok().map(ServerLogEvent))
            .collect()
    }

    /// Returns the events with this name.
    pub fn named(&self, name: &str) -> Vec<ServerLogEvent> {
        self.events().into_iter().filter(|event| event.name() == name).collect()
    }

    /// Waits for an event with this name that satisfies `is`. Panics on a timeout.
    pub async fn wait_for(
        &self,
        name: &str,
        is: impl Fn(&ServerLogEvent) -> bool,
    ) -> ServerLogEvent {
        let what = format!("event {name} in {}", self.0.display());
        crate::wait::until(&what, async || self.named(name).into_iter().find(|event| is(event)))
            .await
    }

    /// Returns the last lines, for use in failure messages.
    pub fn tail(&self) -> String {
        let text = self.text();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(12)..].join("\n")
    }
}
