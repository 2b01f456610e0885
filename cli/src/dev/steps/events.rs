//! Reads events from the servers' JSON logs, so that the demo can check its claims about failover
//! against the coordinators' own records.

use std::path::{Path, PathBuf};

use jiff::Timestamp;
use serde_json::Value;

/// An agent has started.
pub(crate) const AGENT_READY: &str = "agent_ready";
/// The first data of an upload reached a coordinator's disk.
pub(crate) const UPLOAD_PROGRESS: &str = "upload_progress";
/// A coordinator started receiving a bundle.
pub(crate) const UPLOAD_STARTED: &str = "upload_started";
/// A backup's commit was applied.
pub(crate) const BACKUP_COMMITTED: &str = "point_committed";

/// One line of a server's log.
#[derive(Debug, Clone)]
pub(crate) struct ServerLogEvent {
    /// Name of the server that logged the event.
    pub(crate) server: String,
    /// System time at which the line was written.
    pub(crate) at: Timestamp,
    /// The event name, or the log message if there is none.
    pub(crate) name: String,
    fields: Value,
}

impl ServerLogEvent {
    /// Returns a copy with a different timestamp.
    pub(crate) fn at_time(&self, at: Timestamp) -> Self {
        Self { at, ..self.clone() }
    }

    /// Returns a string or number field as text.
    pub(crate) fn text(&self, field: &str) -> Option<String> {
        match self.fields.get(field)? {
            Value::String(text) => Some(text.clone()),
            Value::Number(number) => Some(number.to_string()),
            _ => None,
        }
    }

    /// Returns a field as a number, whether it was logged as a number or a string.
    pub(crate) fn number(&self, field: &str) -> Option<u64> {
        self.text(field)?.parse().ok()
    }
}

/// The log files of several servers.
pub(crate) struct ServerLogs {
    files: Vec<(String, PathBuf)>,
}

impl ServerLogs {
    /// Takes pairs of server name and log path.
    pub(crate) const fn new(files: Vec<(String, PathBuf)>) -> Self {
        Self { files }
    }

    /// Returns all events since `moment`, ordered by time.
    pub(crate) fn since(&self, moment: Timestamp) -> Vec<ServerLogEvent> {
        let mut events: Vec<ServerLogEvent> = self
            .files
            .iter()
            .flat_map(|(server, path)| read(server, path))
            .filter(|event| event.at >= moment)
            .collect();
        events.sort_by_key(|event| event.at);
        events
    }
}

fn read(server: &str, path: &Path) -> Vec<ServerLogEvent> {
    // The log may not exist yet.
    let bytes = std::fs::read(path).unwrap_or_default();
    // A killed server may leave a partial line.
    bytes.split(|byte| *byte == b'\n').filter_map(|line| parse(server, line)).collect()
}

fn parse(server: &str, line: &[u8]) -> Option<ServerLogEvent> {
    let fields: Value = serde_json::from_slice(line).ok()?;
    let at = fields.get("timestamp")?.as_str()?.parse().ok()?;
    let name = fields.get("event").or_else(|| fields.get("message"))?.as_str()?.to_owned();
    Some(ServerLogEvent { server: server.to_owned(), at, name, fields })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_sorted_and_partial_lines_skipped() {
        let directory = tempfile::tempdir().unwrap();
        let (one, two) = (directory.path().join("1"), directory.path().join("2"));
        std::fs::write(
            &one,
            "{\"timestamp\":\"2026-11-21T14:00:02.5Z\",\"message\":\"upload_progress\",\
             \"lease\":\"ab\",\"bytes\":12}\n{\"timestamp\":\"2026-11-21T14:0",
        )
        .unwrap();
        std::fs::write(
            &two,
            "{\"timestamp\":\"2026-11-21T13:00:00Z\",\"message\":\"old\"}\n\
             {\"timestamp\":\"2026-11-21T14:00:01Z\",\"event\":\"upload_started\",\"bytes\":\"7\"}\n",
        )
        .unwrap();
        let logs = ServerLogs::new(vec![
            ("a".into(), one),
            ("b".into(), two),
            ("c".into(), directory.path().join("absent")),
        ]);
        let events = logs.since("2026-11-21T14:00:00Z".parse().unwrap());
        let names: Vec<&str> = events.iter().map(|event| event.name.as_str()).collect();
        assert_eq!(names, [UPLOAD_STARTED, UPLOAD_PROGRESS]);
        assert_eq!(events[0].number("bytes"), Some(7));
        assert_eq!(events[1].number("bytes"), Some(12));
        assert_eq!(events[1].text("lease").as_deref(), Some("ab"));
        assert_eq!(events[1].server, "a");
    }
}
