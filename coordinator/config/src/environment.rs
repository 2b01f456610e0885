//! Config overrides from environment variables, for containers. Variables override the config file
//! or replace it entirely.
//!
//! A variable's name is `STRONGROOM_COORDINATOR_` followed by the key in uppercase, with `__`
//! between a table and its key. For example, `STRONGROOM_COORDINATOR_RAFT__HEARTBEAT_MS=100` sets
//! `heartbeat_ms = 100` in `[raft]`.
//!
//! Integers, booleans, lists and tables use TOML syntax (`STRONGROOM_COORDINATOR_MEMBERS='[{id = 1,
//! name = "one", address = "one:7401"}]'`). Any other value is a literal string, and a string that
//! looks like a number must be quoted. Empty variables are ignored. Secrets stay in files, which
//! the keys name.

use toml::{Table, Value};

/// Prefix of the coordinator's environment variables.
pub const PREFIX: &str = "STRONGROOM_COORDINATOR_";

/// A config key set by an environment variable.
#[derive(Debug, PartialEq)]
pub(super) struct EnvConfigOverride {
    name: String,
    path: Vec<String>,
    value: Value,
}

/// Extracts the coordinator's overrides from a list of environment variables.
pub(super) fn overrides(
    variables: impl IntoIterator<Item = (String, String)>,
) -> Vec<EnvConfigOverride> {
    let mut found: Vec<EnvConfigOverride> = variables
        .into_iter()
        .filter(|(name, value)| !value.is_empty() && !is_service_link(name, value))
        .filter_map(|(name, value)| {
            let key = name.strip_prefix(PREFIX)?.to_lowercase();
            let path = key.split("__").map(str::to_owned).collect();
            Some(EnvConfigOverride { path, value: value_of(&value), name })
        })
        .collect();
    // Sorting puts a table before the keys that are set in it.
    found.sort_by(|a, b| a.name.cmp(&b.name));
    found
}

/// Returns whether this is a service link variable, which Kubernetes injects for a Service whose
/// name begins with `strongroom`.
pub fn is_service_link(name: &str, value: &str) -> bool {
    let of_port = |rest: &str| {
        let protocol = rest.trim_start_matches(|c: char| c.is_ascii_digit());
        protocol.len() < rest.len()
            && ["_TCP", "_UDP", "_SCTP"].iter().any(|known| protocol.starts_with(known))
    };
    name.ends_with("_SERVICE_HOST")
        || name.ends_with("_SERVICE_PORT")
        || name.contains("_SERVICE_PORT_")
        || name.ends_with("_PORT") && value.contains("://")
        || name.match_indices("_PORT_").any(|(at, found)| of_port(&name[at + found.len()..]))
}

fn value_of(text: &str) -> Value {
    let parsed = toml::from_str::<Table>(&format!("value = {text}")).ok();
    match parsed.and_then(|mut table| table.remove("value").filter(|_| table.is_empty())) {
        // Hexadecimal IDs can look like floats with an exponent, and names can look like dates.
        Some(Value::Float(_) | Value::Datetime(_)) | None => Value::String(text.to_owned()),
        Some(value) => value,
    }
}

/// Merges the overrides into the config table.
pub(super) fn apply(
    table: &mut Table,
    overrides: Vec<EnvConfigOverride>,
) -> Result<(), Vec<String>> {
    let mut problems = Vec::new();
    for EnvConfigOverride { name, path, value } in overrides {
        if put(table, &path, value).is_none() {
            problems.push(format!("{name}: unknown config key; check the variable's name"));
        }
    }
    if problems.is_empty() { Ok(()) } else { Err(problems) }
}

fn put(table: &mut Table, path: &[String], value: Value) -> Option<()> {
    let (last, tables) = path.split_last()?;
    let mut table = table;
    for name in tables {
        let inner = table.entry(name).or_insert_with(|| Value::Table(Table::new()));
        table = inner.as_table_mut()?;
    }
    if last.is_empty() {
        return None;
    }
    table.insert(last.clone(), value);
    Some(())
}

/// Lists the variable names for use in an error message.
pub(super) fn names(overrides: &[EnvConfigOverride]) -> String {
    overrides.iter().map(|found| found.name.as_str()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_variables_become_typed_keys() {
        let variables = [
            ("STRONGROOM_COORDINATOR_NAME", "one"),
            ("STRONGROOM_COORDINATOR_NODE_ID", "7"),
            ("STRONGROOM_COORDINATOR_JOIN", "true"),
            ("STRONGROOM_COORDINATOR_RAFT__HEARTBEAT_MS", "100"),
            ("STRONGROOM_COORDINATOR_FLEET__ID", "12e45678901234567890123456789012"),
            ("STRONGROOM_COORDINATOR_FLEET__NAME", "\"7\""),
            ("STRONGROOM_COORDINATOR_LISTEN", "10.0.0.1:7401"),
            ("STRONGROOM_COORDINATOR_METRICS_LISTEN", ""),
            ("STRONGROOM_COORDINATOR_DATA_DIR", "a # b"),
            ("STRONGROOM_COORDINATOR_MEMBERS", "[{id = 1, name = \"one\", address = \"one:1\"}]"),
            ("STRONGROOM_OUTPUT", "json"),
            ("STRONGROOM_COORDINATOR_SERVICE_HOST", "10.1.0.1"),
            ("STRONGROOM_COORDINATOR_SERVICE_PORT_GRPC", "7401"),
            ("STRONGROOM_COORDINATOR_PORT", "tcp://10.1.0.1:7401"),
            ("STRONGROOM_COORDINATOR_PORT_7401_TCP_ADDR", "10.1.0.1"),
            ("PATH", "/bin"),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut table: Table =
            toml::from_str("name = \"file\"\nlisten = \"x\"\n[raft]\nheartbeat_ms = 1\nx = 2")
                .unwrap();
        apply(&mut table, overrides(variables)).unwrap();
        let expected: Table = toml::from_str(
            "name = \"one\"\nnode_id = 7\njoin = true\nlisten = \"10.0.0.1:7401\"\ndata_dir = \"a # b\"\n\
             members = [{id = 1, name = \"one\", address = \"one:1\"}]\n\
             [raft]\nheartbeat_ms = 100\nx = 2\n\
             [fleet]\nid = \"12e45678901234567890123456789012\"\nname = \"7\"\n",
        )
        .unwrap();
        assert_eq!(table, expected);
        for name in ["STRONGROOM_COORDINATOR_", "STRONGROOM_COORDINATOR_NAME__X"] {
            let found = overrides([(name.to_owned(), "1".to_owned())]);
            let problems = apply(&mut table, found).unwrap_err();
            assert!(problems[0].starts_with(&format!("{name}: ")), "{problems:?}");
        }
    }
}
