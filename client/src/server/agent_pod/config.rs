//! Parses an agent pod's `pod.json`, and renders `agent.toml` from it. Errors name each key as it is
//! written in the Helm values.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ::agent::config::{Config, ConfigError};
use ::agent::keys::identity_secret::{CA, CERTIFICATE, KEY, RECOVERY_KEY};
use backup::text::escape;
use proto::input_file::InputLimit;
use proto_types::{Code, check_cluster_name};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use source_kubernetes::{KubeConnection, SecretLocation};

use crate::server::agent_enrollment::{CONFIG, STATE};
use crate::{Error, Result};

const METRICS_PORT: u16 = 9464;

/// The validated content of an agent pod's `pod.json`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AgentPodConfig {
    /// The prefix of the Secrets' names.
    name: String,
    namespace: String,
    /// The cluster name. Empty if the token sets it.
    #[serde(default)]
    pub(super) cluster: String,
    pub(super) token_file: PathBuf,
    /// The kubeconfig for the Secrets, instead of the pod's ServiceAccount.
    kubeconfig: Option<PathBuf>,
    /// Keys of `agent.toml`.
    #[serde(default)]
    settings: Map<String, Value>,
}

/// Returns the error for an invalid Helm value. `problem` starts with the key.
pub(super) fn invalid_value(problem: impl std::fmt::Display) -> Error {
    Error::new(Code::InvalidConfig, format!("invalid agent settings: {problem}"))
        .with_remedy("correct the Helm values, and run `helm upgrade`")
}

impl AgentPodConfig {
    /// Reads and validates the file.
    pub fn load(path: &Path) -> Result<Self> {
        let text = InputLimit::CONFIG.read_text(path);
        let text = text.map_err(|error| Error::io("read", path, &error))?;
        let config: Self = serde_json::from_str(&text).map_err(|error| {
            Error::new(Code::InvalidConfig, format!("{}: {error}", escape::path(path)))
                .with_key_suggestion()
        })?;
        config.validated()
    }

    fn validated(mut self) -> Result<Self> {
        remove_nulls(&mut self.settings);
        self.settings.retain(|key, value| key != "coordinators" || *value != json!([]));
        let cluster = if self.cluster.is_empty() { "unknown" } else { &self.cluster };
        check_cluster_name(cluster).map_err(|error| invalid_value(format!("cluster: {error}")))?;
        let text = self.agent_toml(cluster, &["localhost:7401".to_owned()])?;
        match Config::parse(Path::new(CONFIG), &text) {
            Ok(_) => Ok(self),
            Err(ConfigError::Syntax { line, problem, .. }) => match key_at(&text, line) {
                key if key.is_empty() => Err(invalid_value(problem)),
                key => Err(invalid_value(format!("{key}: {problem}"))),
            },
            Err(ConfigError::Values { problems, .. }) => Err(invalid_value(problems.join("; "))),
            Err(error) => Err(error.into()),
        }
    }

    fn secret(&self, suffix: &str) -> SecretLocation {
        SecretLocation {
            connection: KubeConnection { kubeconfig: self.kubeconfig.clone(), context: None },
            namespace: self.namespace.clone(),
            name: format!("{}-{suffix}", self.name),
        }
    }

    pub(super) fn identity_secret(&self) -> SecretLocation {
        self.secret("identity")
    }

    pub(super) fn key_secret(&self) -> SecretLocation {
        self.secret("key")
    }

    /// Returns the addresses that replace those from the token and the enrollment, if any.
    pub(super) fn coordinators(&self) -> Option<Vec<String>> {
        Deserialize::deserialize(self.settings.get("coordinators")?).ok()
    }

    /// Renders the agent's config file.
    pub(super) fn agent_toml(&self, cluster: &str, coordinators: &[String]) -> Result<String> {
        let SecretLocation { namespace, name, .. } = self.key_secret();
        let mut config = self.settings.clone();
        for (key, value) in [
            ("cluster", json!(cluster)),
            ("state_dir", json!(STATE)),
            ("socket", Value::Null),
            ("recovery_key", json!(RECOVERY_KEY)),
            ("tls", json!({"ca": CA, "certificate": CERTIFICATE, "key": KEY})),
            (
                "store_secret",
                json!({"namespace": namespace, "name": name, "kubeconfig": self.kubeconfig}),
            ),
        ] {
            if config.insert(key.to_owned(), value).is_some() {
                return Err(invalid_value(format!("{key}: cannot be set in a pod: remove it")));
            }
        }
        config.entry("coordinators").or_insert_with(|| json!(coordinators));
        config
            .entry("metrics_listen")
            .or_insert_with(|| json!(proto::serving::wildcard_address(METRICS_PORT)));
        remove_nulls(&mut config);
        let table: toml::Table =
            serde_json::from_str(&Value::Object(config).to_string()).map_err(invalid_value)?;
        let text = toml::to_string(&table).map_err(invalid_value)?;
        Ok(format!("# Generated by `strongroom agent up` at every start.\n{text}"))
    }
}

/// Removes null values, with which Helm unsets keys.
fn remove_nulls(object: &mut Map<String, Value>) {
    object.retain(|_, value| !value.is_null());
    for value in object.values_mut() {
        match value {
            Value::Object(inner) => remove_nulls(inner),
            Value::Array(items) => {
                items.iter_mut().filter_map(Value::as_object_mut).for_each(remove_nulls);
            }
            _ => {}
        }
    }
}

/// Returns the path, such as `sources[1].include`, of the key or table on a line of generated TOML.
fn key_at(text: &str, line: usize) -> String {
    // The current index in each array of tables.
    let mut indexes: BTreeMap<&str, usize> = BTreeMap::new();
    let (mut table, mut key) = ("", None);
    for line in text.lines().take(line) {
        if let Some(name) = line.strip_prefix("[[").and_then(|rest| rest.strip_suffix("]]")) {
            indexes.retain(|nested, _| !nested.starts_with(&format!("{name}.")));
            indexes.entry(name).and_modify(|index| *index += 1).or_insert(0);
            (table, key) = (name, None);
        } else if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            (table, key) = (name, None);
        } else if let Some((name, _)) = line.split_once(" = ") {
            key = Some(name);
        }
    }
    let mut end = 0;
    let tables = table.split_terminator('.').map(|part| {
        end += part.len() + 1;
        match indexes.get(&table[..end - 1]) {
            Some(index) => format!("{part}[{index}]"),
            None => part.to_owned(),
        }
    });
    tables.chain(key.map(str::to_owned)).collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(settings: &Value) -> Result<AgentPodConfig> {
        let mut pod = json!({"name": "agent", "namespace": "backup", "token_file": "/token",
            "settings": {"sources": [{"kind": "kubernetes"}]}});
        pod["settings"].as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
        AgentPodConfig::deserialize(pod).unwrap().validated()
    }

    #[test]
    fn agent_pod_errors_name_the_helm_value() {
        let second = |source: Value| json!({"sources": [{"kind": "kubernetes"}, source]});
        for (settings, expected) in [
            (
                json!({"backups": {"shedule": "x"}}),
                "backups.shedule: unknown key `shedule`: did you",
            ),
            (json!({"backups": {"schedule": "x"}}), "backups.schedule"),
            (
                json!({"upload": {"limit_bytes_per_second": "1M"}}),
                "upload.limit_bytes_per_second: ",
            ),
            (
                second(json!({"kind": "kubernetes", "name": "b", "includ": []})),
                "sources[1].includ: ",
            ),
            (second(json!({"name": "b"})), "sources[1]: missing required key `kind`"),
            (json!({"sources": null}), "missing required key `sources`"),
            (json!({"coordinators": ["no-port"]}), "coordinators: "),
            (json!({"state_dir": "/x"}), "state_dir: cannot be set"),
        ] {
            let error = pod(&settings).unwrap_err();
            let problem = error.cli_message().strip_prefix("invalid agent settings: ").unwrap();
            assert!(problem.starts_with(expected), "{problem}");
        }
    }

    #[test]
    fn agent_pod_settings_override_enrolled_addresses() {
        for (configured, expected) in
            [(json!([]), "a:1"), (json!(null), "a:1"), (json!(["b:2"]), "b:2")]
        {
            let pod = pod(&json!({"coordinators": configured})).unwrap();
            let text = pod.agent_toml("harbour", &["a:1".to_owned()]).unwrap();
            let config = Config::parse(Path::new("/agent/agent.toml"), &text).unwrap();
            assert_eq!(config.coordinators, [expected]);
            assert_eq!(config.socket, Path::new("/agent/state/agent.sock"));
            assert_eq!(config.store_secret, Some(pod.key_secret()));
        }
    }
}
