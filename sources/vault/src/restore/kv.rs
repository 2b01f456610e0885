//! Client for Vault's KV secrets engines, versions 1 and 2.

use std::collections::BTreeMap;
use std::time::Duration;

use backon::{ConstantBuilder, Retryable};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use source_http::{ServerClient, ServerError, ServerResponse, Token};
use vault_format::vault::{KvSecret, KvSettings, VaultMount};

use super::decide::{KvWrite, LiveKvSecret};
use crate::api::parse_vault_duration;

/// Retry policy for a newly mounted KV version 2 engine, which is briefly unavailable.
const UPGRADE_RETRY: ConstantBuilder =
    ConstantBuilder::new().with_delay(Duration::from_millis(100)).with_max_times(150);

/// The live state of a mount path from the backup.
#[derive(Clone)]
pub(super) enum LiveMountState {
    /// A KV engine. Its mount path may be a parent of the backed-up path.
    Engine {
        path: String,
        is_versioned: bool,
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
    version: u64,
    custom_metadata: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
struct KvSecretSettings {
    max_versions: u32,
    cas_required: bool,
    delete_version_after: String,
    custom_metadata: Option<BTreeMap<String, String>>,
}

/// A Vault server and the token for writing secrets.
pub(super) struct KvClient {
    pub(super) server: ServerClient,
    pub(super) token: Token,
}

/// The location of a secret.
pub(super) struct KvSecretLocation {
    pub(super) mount: String,
    /// Path within the mount.
    pub(super) path: String,
    pub(super) is_versioned: bool,
}

impl KvSecretLocation {
    fn api_path(&self, what: &str) -> String {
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

fn settings_json(
    KvSettings { max_versions, cas_required, delete_version_after }: KvSettings,
) -> Value {
    let after = format!("{delete_version_after}s");
    json!({"max_versions": max_versions, "cas_required": cas_required, "delete_version_after": after})
}

fn is_upgrading(error: &ServerError) -> bool {
    matches!(error, ServerError::Refused { words, .. } if words.contains("pgrad"))
}

impl KvClient {
    async fn get(&self, path: &str) -> Result<ServerResponse, ServerError> {
        self.server.get(path, Some(&self.token)).await
    }

    async fn post(&self, path: &str, body: &impl Serialize) -> Result<(), ServerError> {
        let post =
            || async { self.server.post(path, Some(&self.token), body).await?.ok().map(drop) };
        post.retry(UPGRADE_RETRY).when(is_upgrading).await
    }

    pub(super) async fn find(&self, mount: &VaultMount) -> Result<LiveMountState, ServerError> {
        let (whole, (namespace, own)) = (&mount.path, within_namespace(mount));
        // Any token with a permission under the mount can read this endpoint. A missing mount gives
        // the same response as a denied request.
        let answer = self.get(&format!("{namespace}sys/internal/ui/mounts/{own}")).await?;
        if answer.status.is_client_error() {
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
        let KvResponse::<Value> { data } = answer.json()?;
        let path = data["path"].as_str().map_or(whole.clone(), |path| format!("{namespace}{path}"));
        let engine = data["type"].as_str().unwrap_or("?");
        Ok(match ["kv", "generic"].contains(&engine) && whole.starts_with(&path) {
            true => {
                LiveMountState::Engine { path, is_versioned: data["options"]["version"] == "2" }
            }
            false => LiveMountState::Unfit(format!("{path} is now a mount of type {engine}")),
        })
    }

    pub(super) async fn mount(&self, mount: &VaultMount) -> Result<(), ServerError> {
        let ((namespace, own), version) = (within_namespace(mount), mount.kv_version.unwrap_or(1));
        let body = json!({"type": "kv", "description": mount.description, "local": mount.is_local,
            "options": {"version": version.to_string()}});
        self.post(&format!("{namespace}sys/mounts/{own}"), &body).await?;
        match mount.keeping == KvSettings::default() {
            true => Ok(()),
            false => {
                self.post(&format!("{}config", mount.path), &settings_json(mount.keeping)).await
            }
        }
    }

    pub(super) async fn read(&self, place: &KvSecretLocation) -> Result<LiveKvSecret, ServerError> {
        let answer = self.get(&place.api_path("data")).await?;
        // A deleted version also returns 404, but the body has its version number.
        let found = match (answer.is_not_found(), place.is_versioned) {
            (true, true) => answer.body::<KvResponse<KvVersionedData>>().ok(),
            (true, false) => None,
            (false, true) => Some(answer.json()?),
            (false, false) => {
                return Ok(LiveKvSecret {
                    data: Some(answer.json::<KvResponse<_>>()?.data),
                    ..LiveKvSecret::default()
                });
            }
        };
        let mut live = LiveKvSecret { is_rounded: place.is_versioned, ..LiveKvSecret::default() };
        if let Some(KvResponse { data: KvVersionedData { data, metadata } }) = found {
            (live.current, live.data) = (metadata.version, data);
            live.custom_metadata = metadata.custom_metadata.unwrap_or_default();
        }
        if place.is_versioned {
            let answer = self.get(&place.api_path("metadata")).await?;
            if !answer.status.is_client_error() {
                let KvResponse::<KvSecretSettings> { data } = answer.json()?;
                let KvSecretSettings { max_versions, cas_required, .. } = data;
                let delete_version_after =
                    parse_vault_duration(&data.delete_version_after).unwrap_or_default().as_secs();
                live.keeping =
                    Some(KvSettings { max_versions, cas_required, delete_version_after });
                live.custom_metadata = data.custom_metadata.unwrap_or_default();
            }
        }
        Ok(live)
    }

    /// Returns whether the engine still has this version of a secret, even if it is deleted.
    pub(super) async fn has_version(
        &self,
        place: &KvSecretLocation,
        version: u64,
    ) -> Result<bool, ServerError> {
        let request =
            self.server.request(http::Method::GET, &place.api_path("data"), Some(&self.token));
        let answer = request.query("version", version).send().await?;
        match answer.is_not_found() {
            true => Ok(answer.body::<KvResponse<KvVersionedData>>().is_ok()),
            false => answer.ok().map(|_| true),
        }
    }

    pub(super) async fn write(
        &self,
        place: &KvSecretLocation,
        secret: &KvSecret,
        write: &KvWrite,
    ) -> Result<(), ServerError> {
        #[derive(Serialize)]
        struct CheckAndSetRequest<'d> {
            options: Value,
            data: &'d RawValue,
        }
        let custom = &secret.custom_metadata;
        match write {
            KvWrite::Data { version, after } => {
                let empty = RawValue::from_string("{}".to_owned()).unwrap_or_default();
                let data =
                    secret.version(Some(*version)).and_then(|version| version.data.as_deref());
                let data = data.unwrap_or(&empty);
                match place.is_versioned {
                    true => {
                        self.post(
                            &place.api_path("data"),
                            &CheckAndSetRequest { options: json!({"cas": after}), data },
                        )
                        .await
                    }
                    false => self.post(&place.api_path("data"), &data).await,
                }
            }
            KvWrite::Delete(versions) => {
                self.post(&place.api_path("delete"), &json!({"versions": versions})).await
            }
            KvWrite::Destroy(versions) => {
                self.post(&place.api_path("destroy"), &json!({"versions": versions})).await
            }
            KvWrite::Meanwhile(keeping) => {
                match self.post(&place.api_path("metadata"), &settings_json(*keeping)).await {
                    Err(error) if error.is_forbidden() => Ok(()),
                    done => done,
                }
            }
            KvWrite::Metadata => {
                let mut settings = settings_json(secret.keeping);
                settings["custom_metadata"] = json!(custom);
                self.post(&place.api_path("metadata"), &settings).await
            }
        }
    }
}
