//! The `[[notify]]` and `[heartbeat]` sections. URLs are secrets, so neither an error nor `Debug`
//! shows a value that could be one.

use std::fmt;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use coordinator_core::limits::RECEIVERS_MAX;
use proto::input_file::InputLimit;
use proto::label_selector::LabelSelector;
use proto::web_client::parse_url;
use proto_types::{Severity, check_cluster_name};
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer};
use toml::Value;
use zeroize::Zeroizing;

/// The name of the heartbeat in metrics, findings and test results.
pub const HEARTBEAT_NAME: &str = "heartbeat";
const PAGERDUTY_URL: &str = "https://events.pagerduty.com/v2/enqueue";
const HEARTBEAT_SECONDS: std::ops::RangeInclusive<u64> = 10..=86_400;

/// The receivers and the heartbeat.
#[derive(Debug, Clone, Default)]
pub struct NotificationsConfig {
    pub receivers: Vec<ReceiverConfig>,
    pub heartbeat: Option<HeartbeatConfig>,
}

/// One `[[notify]]` section.
#[derive(Debug, Clone)]
pub struct ReceiverConfig {
    /// Identifies the receiver in the replicated state, metrics and findings.
    pub name: String,
    pub endpoint: WebhookEndpoint,
    pub format: MessageFormat,
    /// The signing secrets. Without any, the key is derived from the URL.
    pub secret: Option<SecretSource>,
    /// The integration key of a PagerDuty service.
    pub routing_key: Option<SecretSource>,
    pub min_severity: Severity,
    /// If it is not empty, the receiver gets only the events of the matching clusters.
    pub selector: LabelSelector,
}

/// The `[heartbeat]` section.
#[derive(Debug, Clone)]
pub struct HeartbeatConfig {
    pub endpoint: WebhookEndpoint,
    pub interval_seconds: u64,
}

/// The destination of requests.
#[derive(Debug, Clone)]
pub struct WebhookEndpoint {
    pub url: SecretSource,
    /// The CA certificates to trust instead of the system's.
    pub ca: Option<PathBuf>,
}

/// The format of a receiver's messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageFormat {
    /// JSON that is signed according to Standard Webhooks.
    Json,
    /// A Slack incoming webhook.
    Slack,
    /// The webhook of a Microsoft Teams workflow.
    Teams,
    /// Version 2 of PagerDuty's Events API.
    PagerDuty,
}

/// A secret in the config, in a file or in an environment variable.
#[derive(Clone)]
pub struct SecretSource {
    /// The config key without its suffix.
    key: &'static str,
    place: SecretPlace,
}

#[derive(Clone)]
enum SecretPlace {
    Inline(String),
    File(PathBuf),
    Variable(String),
}

impl fmt::Debug for SecretSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{}>", self.key)
    }
}

impl SecretSource {
    /// Returns the current value without surrounding whitespace. This may block.
    pub fn read(&self) -> Result<Zeroizing<String>, String> {
        let key = self.key;
        let text = match &self.place {
            SecretPlace::Inline(text) => Zeroizing::new(text.clone()),
            SecretPlace::File(path) => InputLimit::CREDENTIAL
                .read_text(path)
                .map_err(|error| format!("cannot read {key}_file: {error}"))?,
            SecretPlace::Variable(name) => std::env::var(name)
                .map(Zeroizing::new)
                .map_err(|_| format!("the environment variable in {key}_env is not set"))?,
        };
        Ok(Zeroizing::new(text.trim().to_owned()))
    }

    /// Selects among the values of `KEY`, `KEY_file` and `KEY_env`. Files and variables are read when
    /// they are needed, so only an inline value is checked now.
    fn select(
        key: &'static str,
        values: [Option<String>; 3],
        directory: &Path,
        check: impl Fn(&str) -> Result<(), String>,
    ) -> Result<Option<Self>, String> {
        let place = match values {
            [None, None, None] => return Ok(None),
            [Some(text), None, None] => {
                check(text.trim()).map_err(|problem| format!("{key}: {problem}"))?;
                SecretPlace::Inline(text)
            }
            [None, Some(path), None] => SecretPlace::File(directory.join(path)),
            [None, None, Some(name)] => SecretPlace::Variable(name),
            _ => return Err(format!("set only one of {key}, {key}_file and {key}_env")),
        };
        Ok(Some(Self { key, place }))
    }
}

/// Decodes Standard Webhooks secrets. Several, separated by whitespace, allow a rotation.
pub fn signing_keys(text: &str) -> Result<Vec<Zeroizing<Vec<u8>>>, String> {
    let decode = |secret: &str| {
        let key = Zeroizing::new(STANDARD.decode(secret.strip_prefix("whsec_")?).ok()?);
        (24..=64).contains(&key.len()).then_some(key)
    };
    let keys: Option<Vec<_>> = text.split_whitespace().map(decode).collect();
    keys.filter(|keys| !keys.is_empty()).ok_or_else(|| {
        "a signing secret must be whsec_ followed by 24 to 64 bytes in base64; create one with \
         `echo whsec_$(openssl rand -base64 32)`"
            .to_owned()
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ReceiverFile {
    name: Option<String>,
    url: Option<String>,
    url_file: Option<String>,
    url_env: Option<String>,
    ca: Option<PathBuf>,
    format: Option<String>,
    secret: Option<String>,
    secret_file: Option<String>,
    secret_env: Option<String>,
    routing_key: Option<String>,
    routing_key_file: Option<String>,
    routing_key_env: Option<String>,
    min_severity: Option<String>,
    selector: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct HeartbeatFile {
    url: Option<String>,
    url_file: Option<String>,
    url_env: Option<String>,
    ca: Option<PathBuf>,
    interval_seconds: Option<u64>,
}

impl NotificationsConfig {
    /// Validates the sections, and adds a message to `problems` for each that is invalid.
    pub(super) fn check(
        sections: Vec<ReceiverFile>,
        heartbeat: Option<HeartbeatFile>,
        directory: &Path,
        problems: &mut Vec<String>,
    ) -> Self {
        let mut receivers: Vec<ReceiverConfig> = Vec::new();
        for (index, section) in sections.into_iter().enumerate() {
            match check_receiver(section, directory) {
                Ok(new) if receivers.iter().any(|known| known.name == new.name) => problems.push(
                    format!("notify[{index}]: name: {} is taken; set a unique name", new.name),
                ),
                Ok(new) => receivers.push(new),
                Err(problem) => problems.push(format!("notify[{index}]: {problem}")),
            }
        }
        let heartbeat = heartbeat.and_then(|section| {
            let checked = check_heartbeat(section, directory);
            checked.map_err(|problem| problems.push(format!("heartbeat: {problem}"))).ok()
        });
        Self { receivers, heartbeat }
    }
}

/// Deserializes `[[notify]]`. serde's own error would quote a URL given instead of a table.
pub(super) fn receiver_files<'de, D: Deserializer<'de>>(
    input: D,
) -> Result<Vec<ReceiverFile>, D::Error> {
    match Value::deserialize(input)? {
        Value::Array(sections) if sections.len() <= RECEIVERS_MAX => {
            sections.into_iter().map(|section| parse_table("notify", section)).collect()
        }
        _ => Err(D::Error::custom(format!(
            "notify: expected at most {RECEIVERS_MAX} tables; start each with [[notify]]"
        ))),
    }
}

/// Deserializes `[heartbeat]`, like [`receiver_files`].
pub(super) fn heartbeat_file<'de, D: Deserializer<'de>>(
    input: D,
) -> Result<Option<HeartbeatFile>, D::Error> {
    parse_table("heartbeat", Value::deserialize(input)?).map(Some)
}

fn parse_table<T: DeserializeOwned, E: Error>(name: &str, section: Value) -> Result<T, E> {
    if !section.is_table() {
        return Err(E::custom(format!("{name}: expected a table with the key url")));
    }
    T::deserialize(section).map_err(|error| E::custom(format!("{name}: {}", error.message())))
}

fn check_endpoint(
    url: [Option<String>; 3],
    ca: Option<PathBuf>,
    directory: &Path,
) -> Result<WebhookEndpoint, String> {
    let check = |text: &str| parse_url(text).map(drop).map_err(|error| error.to_string());
    let url = SecretSource::select("url", url, directory, check)?;
    let url = url.ok_or("set url, url_file or url_env")?;
    Ok(WebhookEndpoint { url, ca: ca.map(|path| directory.join(path)) })
}

fn check_receiver(file: ReceiverFile, directory: &Path) -> Result<ReceiverConfig, String> {
    let name = file.name.unwrap_or_else(|| "default".to_owned());
    if check_cluster_name(&name).is_err() || name == HEARTBEAT_NAME {
        return Err(format!(
            "name: use up to 63 lowercase letters, digits and hyphens, other than {HEARTBEAT_NAME}"
        ));
    }
    let format = match file.format.as_deref() {
        None | Some("json") => MessageFormat::Json,
        Some("slack") => MessageFormat::Slack,
        Some("teams") => MessageFormat::Teams,
        Some("pagerduty") => MessageFormat::PagerDuty,
        Some(_) => return Err("format: use json, slack, teams or pagerduty".to_owned()),
    };
    let wanted = file.min_severity.as_deref().unwrap_or("warning");
    let mut severities = [Severity::Info, Severity::Warning, Severity::Critical].into_iter();
    let min_severity = severities.find(|severity| severity.as_str() == wanted);
    let min_severity = min_severity.ok_or("min_severity: use info, warning or critical")?;
    let secret = [file.secret, file.secret_file, file.secret_env];
    let secret =
        SecretSource::select("secret", secret, directory, |it| signing_keys(it).map(drop))?;
    if secret.is_some() && format != MessageFormat::Json {
        return Err("secret: only the format json is signed; remove the key".to_owned());
    }
    let routing_key = [file.routing_key, file.routing_key_file, file.routing_key_env];
    let routing_key = SecretSource::select("routing_key", routing_key, directory, |_| Ok(()))?;
    let mut url = [file.url, file.url_file, file.url_env];
    match (format == MessageFormat::PagerDuty, routing_key.is_some()) {
        (true, false) => {
            return Err("set routing_key, routing_key_file or routing_key_env to the integration \
                        key of the PagerDuty service"
                .to_owned());
        }
        (false, true) => {
            return Err("routing_key: only the format pagerduty uses it; remove the key".to_owned());
        }
        (true, true) if url.iter().all(Option::is_none) => url[0] = Some(PAGERDUTY_URL.to_owned()),
        _ => {}
    }
    let selector = file.selector.as_deref().map(str::parse::<LabelSelector>).transpose();
    let selector = selector.map_err(|error| format!("selector: {error}"))?.unwrap_or_default();
    let endpoint = check_endpoint(url, file.ca, directory)?;
    Ok(ReceiverConfig { name, endpoint, format, secret, routing_key, min_severity, selector })
}

fn check_heartbeat(file: HeartbeatFile, directory: &Path) -> Result<HeartbeatConfig, String> {
    let interval_seconds = file.interval_seconds.unwrap_or(60);
    if !HEARTBEAT_SECONDS.contains(&interval_seconds) {
        let (min, max) = HEARTBEAT_SECONDS.into_inner();
        return Err(format!("interval_seconds: use a value from {min} to {max}"));
    }
    let endpoint = check_endpoint([file.url, file.url_file, file.url_env], file.ca, directory)?;
    Ok(HeartbeatConfig { endpoint, interval_seconds })
}
