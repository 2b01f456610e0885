//! Reads events from the servers' JSON logs.

use std::path::Path;

use serde_json::Value;

/// Returns the lines of `log` whose event, or message if they have no event, is `name`.
pub(super) fn named(log: &Path, name: &str) -> Vec<Value> {
    // The log may not exist yet, and a killed server may leave a partial line.
    let bytes = std::fs::read(log).unwrap_or_default();
    bytes
        .split(|byte| *byte == b'\n')
        .filter_map(|line| serde_json::from_slice::<Value>(line).ok())
        .filter(|line| line.get("event").unwrap_or(&line["message"]).as_str() == Some(name))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_events_and_partial_lines_are_skipped() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("log");
        assert!(named(&log, "a").is_empty());
        let lines = [
            r#"{"message":"a"}"#,
            r#"{"event":"b","message":"a"}"#,
            r#"{"event":"a","message":"b"}"#,
            r#"{"event":"a","mess"#,
        ];
        std::fs::write(&log, lines.join("\n")).unwrap();
        let found: Vec<String> = named(&log, "a").iter().map(Value::to_string).collect();
        assert_eq!(found, [lines[0], lines[2]]);
    }
}
