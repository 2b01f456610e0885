//! Merges the Helm values into `coordinator.toml`. The file keeps the coordinator's identity, and
//! everything else is replaced at each start.

use std::path::Path;

use coordinator::config::Config;
use proto::input_file::InputLimit;
use proto::serving::wildcard_address;
use proto_types::Code;
use toml::{Table, Value};

use super::config::STATUS_PORT;
use crate::access::login::helm_chart::GRPC_PORT;
use crate::{Error, Result};

/// The keys that `fleet init` and `coordinator join` write, and that the values cannot set. `trial`
/// is kept so that the merged config is refused.
const IDENTITY_KEYS: [&str; 9] =
    ["node_id", "name", "data_dir", "join", "tls", "authority", "fleet", "members", "trial"];
const EXTERNAL_ADDRESS: &str = "external_address";
/// The keys that [`merge`] sets itself.
const MANAGED_KEYS: [&str; 4] = ["listen", "metrics_listen", "membership", EXTERNAL_ADDRESS];

/// Returns the text of the config with the identity in `current` and the given settings.
fn merge(mut current: Table, settings: &Table, external_address: Option<&str>) -> String {
    current.retain(|key, _| IDENTITY_KEYS.contains(&key));
    current.extend(settings.clone());
    let mut set = |key: &str, value: Value| current.insert(key.to_owned(), value);
    set("listen", wildcard_address(GRPC_PORT).to_string().into());
    set("metrics_listen", wildcard_address(STATUS_PORT).to_string().into());
    set("membership", toml::toml! { auto_promote = true }.into());
    if let Some(address) = external_address {
        set(EXTERNAL_ADDRESS, address.into());
    }
    format!("# Rewritten from the Helm values at each start.\n{current}")
}

/// Checks the settings before the pod has an identity. The error names each key.
pub(super) fn validate(settings: &Table) -> std::result::Result<(), String> {
    let is_reserved =
        |key: &&String| IDENTITY_KEYS.iter().chain(&MANAGED_KEYS).any(|reserved| reserved == key);
    if let Some(key) = settings.keys().find(is_reserved) {
        return Err(format!("{key}: the chart sets this key itself; remove it"));
    }
    let (id, key) = ("1".repeat(32), "1".repeat(64));
    let placeholder = toml::toml! {
        node_id = 1
        name = "placeholder"
        data_dir = "data"
        join = true
        members = []
        tls = { ca = "ca", certificate = "certificate", key = "key" }
        [fleet]
        id = id
        name = "placeholder"
        recovery_hpke = (key.clone())
        recovery_signing = key
    };
    let text = merge(placeholder, settings, None);
    let config = Config::parse_generated(&text, Path::new("/"), |line| key_at(&text, line));
    config.map(drop).map_err(|problems| problems.join("; "))
}

/// Returns the key on a line of the generated file.
fn key_at(text: &str, line: usize) -> String {
    let lines: Vec<&str> = text.lines().take(line).collect();
    let section = lines.iter().rfind(|line| line.starts_with('['));
    let section = section.map(|header| header.trim_matches(['[', ']']));
    let key = lines.last().and_then(|line| line.split_once(" = ")).map(|(key, _)| key);
    section.into_iter().chain(key).collect::<Vec<_>>().join(".")
}

fn read(path: &Path) -> Result<Table> {
    let text =
        InputLimit::CONFIG.read_text(path).map_err(|error| Error::io("read", path, &error))?;
    text.parse().map_err(|error| {
        Error::new(Code::InvalidConfig, format!("{}: {error}", backup::text::escape::path(path)))
    })
}

/// Returns the external address that the coordinator had at its last start.
pub(super) fn previous_external_address(path: &Path) -> Result<Option<String>> {
    Ok(read(path)?.get(EXTERNAL_ADDRESS).and_then(Value::as_str).map(str::to_owned))
}

/// Updates the config file at `path`. Writes nothing if it is current, so that a coordinator with a
/// full disk can start.
pub(super) fn apply(path: &Path, settings: &Table, external_address: Option<&str>) -> Result<()> {
    let current = read(path)?;
    let text = merge(current.clone(), settings, external_address);
    if text.parse::<Table>().ok() != Some(current) {
        proto::atomic_file::write_atomically(path, text.as_bytes())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn invalid_settings_are_reported_by_key() {
        let check = |settings| validate(&serde_json::from_value(settings).unwrap());
        assert_eq!(check(json!({})), Ok(()));
        assert_eq!(check(json!({"upgrade": {"level_max": 11}})), Ok(()));
        for (settings, key) in [
            (json!({"raft": {"heartbeat_ms": "fast"}}), "raft.heartbeat_ms: "),
            (json!({"limits": {"upload_max": 1}}), "limits.upload_max: "),
            (json!({"bucket": {"url": "ftp://x"}}), "bucket.url"),
            (json!({"bucket": {"region": "x"}}), "bucket: "),
            (json!({"node_id": 2}), "node_id: "),
            (json!({"membership": {}}), "membership: "),
        ] {
            let problem = check(settings).unwrap_err();
            assert!(problem.starts_with(key), "{problem}");
        }
    }

    #[test]
    fn settings_removed_from_the_values_leave_the_config() {
        let current = toml::toml! {
            node_id = 2
            external_address = "old.example:7401"
            [snapshots]
            to = "s3://old"
        };
        let settings = toml::toml! { scrub = { interval_hours = 1 } };
        let merged: Table = merge(current, &settings, None).parse().unwrap();
        let keys: Vec<&str> = merged.keys().map(String::as_str).collect();
        for (key, expected) in
            [("node_id", true), ("scrub", true), ("snapshots", false), (EXTERNAL_ADDRESS, false)]
        {
            assert_eq!(keys.contains(&key), expected, "{key}");
        }
    }
}
