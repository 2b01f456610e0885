//! Client for Vault's KV secrets engines, versions 1 and 2.

use std::collections::BTreeMap;
use std::time::Duration;

use backon::{ConstantBuilder, Retryable};
use backup::restore::FailureReason;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use source_http::{ServerClient, ServerError, ServerResponse, Token, WriteFailure};
use vault_format::vault::{
    ConfigFields, KvSecret, KvSecretVersion, KvSettings, KvVersionState, VaultMount,
    VaultSealConfig, config_changes,
};

use super::decide::{KvWrite, LiveKvSecret};
use crate::api::{closed_namespace, parse_vault_duration};
use crate::records::REPLAY_MARKER;

/// Retry policy for a newly mounted KV version 2 engine, which is briefly unavailable.
const UPGRADE_RETRY: ConstantBuilder =
    ConstantBuilder::new().with_delay(Duration::from_millis(100)).with_max_times(150);

/// Retry policy for a check-and-set that a lagging node refuses although it is current.
const STALE_CAS_RETRY: ConstantBuilder =
    ConstantBuilder::new().with_delay(Duration::from_millis(100)).with_max_times(30);

/// The failure of an item that another client wrote during the restore.
pub(super) const MODIFIED: &str = "modified after the restore was planned; not overwritten";

/// The failure of one write to a secret.
#[derive(Debug, thiserror::Error)]
pub(super) enum KvWriteError {
    #[error("{MODIFIED}")]
    Modified,
    #[error(transparent)]
    Server(#[from] ServerError),
}

impl From<KvWriteError> for WriteFailure {
    fn from(error: KvWriteError) -> Self {
        match error {
            KvWriteError::Modified => {
                Self { reason: FailureReason::Changed, note: error.to_string() }
            }
            KvWriteError::Server(error) => error.into(),
        }
    }
}

/// The live state of a mount path from the backup.
#[derive(Clone)]
pub(super) enum LiveMountState {
    /// A KV engine. Its mount path may be a parent of the backed-up path.
    Engine {
        path: String,
        is_versioned: bool,
        /// The engine's own settings, if the token can read them.
        settings: Option<KvSettings>,
    },
    Nothing,
    /// The path cannot be written, for the given reason.
    Unfit(String),
}

#[derive(Deserialize)]
struct KvResponse<T> {
    data: T,
}

#[derive(Deserialize)]
struct KvVersionedData {
    data: Option<Box<RawValue>>,
    metadata: KvVersionMetadata,
}

#[derive(Deserialize)]
struct KvVersionMetadata {
    #[serde(default)]
    version: u64,
    #[serde(default)]
    created_time: String,
    #[serde(default)]
    deletion_time: String,
    #[serde(default)]
    destroyed: bool,
    custom_metadata: Option<BTreeMap<String, String>>,
}

impl KvVersionMetadata {
    fn of(&self, number: u64) -> KvSecretVersion {
        let [created, deleted] = [&self.created_time, &self.deletion_time]
            .map(|time| time.parse::<jiff::Timestamp>().ok());
        let state = match deleted {
            _ if self.destroyed => KvVersionState::Destroyed,
            Some(time) if time <= jiff::Timestamp::now() => KvVersionState::Deleted,
            _ => KvVersionState::There,
        };
        let created_ms = created.and_then(|time| time.as_millisecond().try_into().ok());
        let is_expiring = state == KvVersionState::There && deleted.is_some();
        KvSecretVersion { number, created_ms, state, is_expiring, data: None }
    }
}

#[derive(Deserialize)]
struct KvSecretSettings {
    max_versions: u32,
    cas_required: bool,
    delete_version_after: String,
    #[serde(default)]
    metadata_cas_required: bool,
    #[serde(default)]
    current_version: u64,
    versions: Option<BTreeMap<u64, KvVersionMetadata>>,
    custom_metadata: Option<BTreeMap<String, String>>,
}

/// A Vault server and the token for writing secrets.
pub(super) struct KvClient {
    pub(super) server: ServerClient,
    pub(super) token: Token,
    pub(super) is_openbao: bool,
    /// Whether the server compares a policy's denied values with each element of a list.
    pub(super) checks_list_elements: bool,
    /// The backed-up seals of the namespaces that have their own, by path.
    pub(super) namespace_seals: BTreeMap<String, VaultSealConfig>,
}

/// The location of a secret.
pub(super) struct KvSecretLocation {
    pub(super) mount: String,
    /// Path within the mount.
    pub(super) path: String,
    pub(super) is_versioned: bool,
}

impl KvSecretLocation {
    pub(super) fn api_path(&self, what: &str) -> String {
        match self.is_versioned {
            true => format!("{}{what}/{}", self.mount, self.path),
            false => format!("{}{}", self.mount, self.path),
        }
    }
}

/// Returns a mount's namespace, and its path within that namespace without the trailing `/`.
fn within_namespace(mount: &VaultMount) -> (&str, &str) {
    let own = mount.path.strip_prefix(&mount.namespace).unwrap_or(&mount.path);
    (&mount.namespace, own.trim_end_matches('/'))
}

fn settings_json(settings: KvSettings) -> Value {
    json!({
        "max_versions": settings.max_versions,
        "cas_required": settings.cas_required,
        "delete_version_after": format!("{}s", settings.delete_version_after),
        "metadata_cas_required": settings.metadata_cas_required,
    })
}

impl KvSecretSettings {
    fn keeping(&self) -> KvSettings {
        // A negative duration turns the expiry off.
        let after = Some(self.delete_version_after.as_str()).filter(|it| !it.starts_with('-'));
        let after = after.and_then(parse_vault_duration).unwrap_or_default();
        KvSettings {
            max_versions: self.max_versions,
            cas_required: self.cas_required,
            delete_version_after: after.as_secs(),
            metadata_cas_required: self.metadata_cas_required,
        }
    }
}

fn mentions(error: &ServerError, text: &str) -> bool {
    matches!(error, ServerError::Refused { message, .. } if message.contains(text))
}

/// The reason for refusing an item that cannot be replaced through the API.
pub(super) const DAMAGED: &str =
    "Vault cannot decrypt the live item; delete it there and retry, or restore the full state";

/// Returns whether Vault failed to decrypt one of its storage entries.
pub(super) fn is_damaged(error: &ServerError) -> bool {
    mentions(error, "decryption failed")
}

/// Returns whether a new mount is still being set up, or has not reached this node yet.
fn is_mount_pending(error: &ServerError) -> bool {
    mentions(error, "pgrad") || mentions(error, "no handler for route")
}

impl KvClient {
    async fn get(&self, path: &str) -> Result<ServerResponse, ServerError> {
        self.server.get(path, Some(&self.token)).await
    }

    /// Returns the `data` of a response, or `None` if the path does not exist.
    pub(super) async fn data(&self, path: &str) -> Result<Option<Value>, ServerError> {
        let answer = self.get(path).await?;
        match answer.is_not_found() {
            true => Ok(None),
            false => Ok(Some(answer.json::<KvResponse<Value>>()?.data)),
        }
    }

    /// Returns an explanation if an OpenBao namespace or one of its parents does not exist. It is
    /// not created, because it may need its own seal.
    pub(super) async fn missing_namespace(
        &self,
        namespace: &str,
    ) -> Result<Option<String>, ServerError> {
        let mut parent = String::new();
        for name in namespace.split_terminator('/') {
            if self.get(&format!("{parent}sys/namespaces/{name}")).await?.is_not_found() {
                let mut flag =
                    if parent.is_empty() { String::new() } else { format!("-namespace={parent} ") };
                if let Some(seal) = self.namespace_seals.get(&format!("{parent}{name}/")) {
                    flag +=
                        &format!("-key-shares={} -key-threshold={} ", seal.shares, seal.threshold);
                }
                return Ok(Some(format!(
                    "the namespace {parent}{name}/ does not exist; run `bao namespace create \
                     {flag}{name}`, and repeat the restore"
                )));
            }
            parent = format!("{parent}{name}/");
        }
        Ok(None)
    }

    pub(super) async fn post(&self, path: &str, body: &impl Serialize) -> Result<(), ServerError> {
        let post =
            || async { self.server.post(path, Some(&self.token), body).await?.ok().map(drop) };
        post.retry(UPGRADE_RETRY).when(is_mount_pending).await
    }

    pub(super) async fn find(&self, mount: &VaultMount) -> Result<LiveMountState, ServerError> {
        let (whole, (namespace, own)) = (&mount.path, within_namespace(mount));
        // Any token with a permission under the mount can read this endpoint. A missing mount gives
        // the same response as a denied request.
        let answer = self.get(&format!("{namespace}sys/internal/ui/mounts/{own}")).await?;
        if answer.status.is_client_error() {
            if let Some(reason) = self.missing_namespace(namespace).await? {
                return Ok(LiveMountState::Unfit(reason));
            }
            let all =
                self.get(&format!("{namespace}sys/mounts")).await?.json::<KvResponse<Value>>();
            return Ok(match all {
                Ok(all) if all.data[format!("{own}/")].is_null() => LiveMountState::Nothing,
                Ok(_) => LiveMountState::Unfit(format!("the token has no permissions on {whole}")),
                Err(_) => LiveMountState::Unfit(format!(
                    "{whole} is not mounted, or the token has no permissions on it"
                )),
            });
        }
        let data = match answer.json::<KvResponse<Value>>() {
            Err(error) if let Some(cause) = closed_namespace(&error, namespace) => {
                return Ok(LiveMountState::Unfit(cause));
            }
            answer => answer?.data,
        };
        let path = data["path"].as_str().map_or(whole.clone(), |path| format!("{namespace}{path}"));
        let engine = data["type"].as_str().unwrap_or("?");
        Ok(match ["kv", "generic"].contains(&engine) && whole.starts_with(&path) {
            true => {
                let is_versioned = data["options"]["version"] == "2";
                let config = match is_versioned {
                    true => self.get(&format!("{path}config")).await.ok(),
                    false => None,
                };
                let config = config.and_then(|it| it.json::<KvResponse<KvSecretSettings>>().ok());
                LiveMountState::Engine {
                    path,
                    is_versioned,
                    settings: config.map(|it| it.data.keeping()),
                }
            }
            false => LiveMountState::Unfit(format!("{path} is now a mount of type {engine}")),
        })
    }

    pub(super) async fn mount(&self, mount: &VaultMount) -> Result<(), ServerError> {
        let ((namespace, own), version) = (within_namespace(mount), mount.kv_version.unwrap_or(1));
        let mut config = mount.tuning.clone();
        for (_, seconds) in config.iter_mut().filter(|(name, _)| name.ends_with("_lease_ttl")) {
            *seconds = format!("{seconds}s").into();
        }
        let body = json!({"type": "kv", "description": mount.description, "local": mount.is_local,
            "config": config, "seal_wrap": mount.seal_wrap,
            "external_entropy_access": mount.external_entropy_access,
            "options": {"version": version.to_string()}});
        self.post(&format!("{namespace}sys/mounts/{own}"), &body).await?;
        match mount.keeping == KvSettings::default() {
            true => Ok(()),
            false => {
                self.post(&format!("{}config", mount.path), &settings_json(mount.keeping)).await
            }
        }
    }

    /// Reads a recreated mount back, and lists the settings that differ from the backup.
    pub(super) async fn mount_differences(
        &self,
        mount: &VaultMount,
    ) -> Result<Vec<String>, ServerError> {
        let (namespace, own) = within_namespace(mount);
        let live = self.data(&format!("{namespace}sys/internal/ui/mounts/{own}")).await?;
        let live = live.unwrap_or_default();
        let mut wanted = mount.tuning.clone();
        let mut found: ConfigFields =
            wanted.keys().map(|name| (name.clone(), live["config"][name].clone())).collect();
        for (name, value) in [
            ("seal_wrap", mount.seal_wrap),
            ("external_entropy_access", mount.external_entropy_access),
        ] {
            wanted.insert(name.to_owned(), value.into());
            found.insert(name.to_owned(), live[name].clone());
        }
        if mount.keeping != KvSettings::default() {
            let answer = self.get(&format!("{}config", mount.path)).await?;
            let KvResponse::<KvSecretSettings> { data } = answer.json()?;
            wanted.insert("config".to_owned(), settings_json(mount.keeping));
            found.insert("config".to_owned(), settings_json(data.keeping()));
        }
        Ok(config_changes(&found, &wanted))
    }

    pub(super) async fn read(&self, place: &KvSecretLocation) -> Result<LiveKvSecret, ServerError> {
        let answer = self.get(&place.api_path("data")).await?;
        let mut live = LiveKvSecret { is_rounded: place.is_versioned, ..LiveKvSecret::default() };
        // A deleted version also returns 404, but the body has its version number.
        let found = match (answer.is_not_found(), place.is_versioned) {
            (true, true) => Ok(answer.body::<KvResponse<KvVersionedData>>().ok()),
            (true, false) => Ok(None),
            (false, true) => answer.json().map(Some),
            (false, false) => answer.json().map(|KvResponse { data }| {
                live.data = Some(data);
                None
            }),
        };
        live.is_damaged = found.as_ref().is_err_and(is_damaged);
        let found = if live.is_damaged { None } else { found? };
        if let Some(KvResponse { data: KvVersionedData { data, metadata } }) = found {
            (live.current, live.data) = (metadata.version, data);
            live.is_expiring = live.data.is_some() && !metadata.deletion_time.is_empty();
            live.versions = vec![metadata.of(metadata.version)];
            live.custom_metadata = metadata.custom_metadata.unwrap_or_default();
        }
        if place.is_versioned {
            let answer = self.get(&place.api_path("metadata")).await?;
            if !answer.status.is_client_error() {
                let KvResponse::<KvSecretSettings> { data } = answer.json()?;
                live.keeping = Some(data.keeping());
                live.versions = data.versions.iter().flatten().map(|(at, it)| it.of(*at)).collect();
                if live.is_damaged {
                    live.current = data.current_version;
                }
                live.custom_metadata = data.custom_metadata.unwrap_or_default();
            }
        }
        Ok(live)
    }

    /// Sends a DELETE request.
    pub(super) async fn delete_path(&self, path: &str) -> Result<(), ServerError> {
        let request = self.server.request(http::Method::DELETE, path, Some(&self.token));
        request.send().await?.ok().map(drop)
    }

    /// Deletes a secret that is still as `planned`. A versioned engine keeps its history.
    pub(super) async fn delete(
        &self,
        place: &KvSecretLocation,
        planned: &LiveKvSecret,
    ) -> Result<(), KvWriteError> {
        let now = self.read(place).await?;
        if now.current != planned.current || !now.has_data(planned.data.as_deref()) {
            return Err(KvWriteError::Modified);
        }
        Ok(self.delete_path(&place.api_path("data")).await?)
    }

    /// Returns `None` if the engine no longer has this version of a secret, and else its data, unless it is deleted.
    pub(super) async fn version(
        &self,
        place: &KvSecretLocation,
        version: u64,
    ) -> Result<Option<Option<Box<RawValue>>>, ServerError> {
        let request =
            self.server.request(http::Method::GET, &place.api_path("data"), Some(&self.token));
        let answer = request.query("version", version).send().await?;
        let found: Option<KvResponse<KvVersionedData>> = match answer.is_not_found() {
            true => answer.body().ok(),
            false => Some(answer.json()?),
        };
        Ok(found.map(|it| it.data.data))
    }

    /// Writes a version on top of version `after`. If Vault refuses the check-and-set, the secret
    /// is read again to tell a concurrent write from a lagging node.
    async fn write_version(
        &self,
        place: &KvSecretLocation,
        data: &RawValue,
        after: u64,
    ) -> Result<(), KvWriteError> {
        #[derive(Serialize)]
        struct CheckAndSetRequest<'d> {
            options: Value,
            data: &'d RawValue,
        }
        let request = CheckAndSetRequest { options: json!({"cas": after}), data };
        let attempt = || async {
            match self.post(&place.api_path("data"), &request).await {
                Err(error) if mentions(&error, "check-and-set") => match self.read(place).await? {
                    now if now.current <= after => Err(error.into()),
                    now if now.current == after + 1 && now.has_data(Some(data)) => Ok(()),
                    _ => Err(KvWriteError::Modified),
                },
                done => Ok(done?),
            }
        };
        let is_stale = |error: &KvWriteError| matches!(error, KvWriteError::Server(error) if mentions(error, "check-and-set"));
        attempt.retry(STALE_CAS_RETRY).when(is_stale).await
    }

    /// Writes a secret's metadata, with the current metadata version if OpenBao requires it.
    async fn write_metadata(
        &self,
        place: &KvSecretLocation,
        settings: KvSettings,
        custom: Value,
    ) -> Result<(), ServerError> {
        let (path, mut body) = (place.api_path("metadata"), settings_json(settings));
        body["custom_metadata"] = custom;
        let needs_cas = |error: &ServerError| {
            mentions(error, "check-and-set") || mentions(error, "metadata_cas ")
        };
        match self.post(&path, &body).await {
            Err(error) if needs_cas(&error) => {}
            done => return done,
        }
        let attempt = || async {
            let (now, mut body) = (self.data(&path).await?.unwrap_or_default(), body.clone());
            body["metadata_cas"] = now["current_metadata_version"].as_u64().unwrap_or(0).into();
            self.post(&path, &body).await
        };
        attempt.retry(STALE_CAS_RETRY).when(needs_cas).await
    }

    pub(super) async fn write(
        &self,
        place: &KvSecretLocation,
        secret: &KvSecret,
        write: &KvWrite,
    ) -> Result<(), KvWriteError> {
        let done = match write {
            KvWrite::Data { version, after } => {
                let empty = RawValue::from_string("{}".to_owned()).unwrap_or_default();
                let data =
                    secret.version(Some(*version)).and_then(|version| version.data.as_deref());
                let data = data.unwrap_or(&empty);
                match place.is_versioned {
                    true => return self.write_version(place, data, *after).await,
                    false => self.post(&place.api_path("data"), &data).await,
                }
            }
            KvWrite::Delete(versions) => {
                self.post(&place.api_path("delete"), &json!({"versions": versions})).await
            }
            KvWrite::Destroy(versions) => {
                self.post(&place.api_path("destroy"), &json!({"versions": versions})).await
            }
            KvWrite::Undelete(version) => {
                self.post(&place.api_path("undelete"), &json!({"versions": [version]})).await
            }
            KvWrite::Meanwhile(keeping) => {
                let marker =
                    json!({REPLAY_MARKER: "the value may be outdated; repeat the restore"});
                self.write_metadata(place, *keeping, marker).await
            }
            KvWrite::Metadata | KvWrite::Finish => {
                self.write_metadata(place, secret.keeping, json!(secret.custom_metadata)).await
            }
        };
        let is_optional = matches!(write, KvWrite::Meanwhile(_) | KvWrite::Finish);
        match done {
            Err(error) if is_optional && error.is_forbidden() => Ok(()),
            done => Ok(done?),
        }
    }
}
