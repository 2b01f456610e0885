//! The data that the pods of the Helm chart share with `login`: `pod.json` and the bootstrap
//! Secret.

use std::collections::BTreeMap;
use std::path::PathBuf;

use proto::ApiError;
use proto_types::Code;
use serde::Deserialize;
use source_kubernetes::SecretData;

use crate::Error;

pub(crate) const GRPC_PORT: u16 = 7401;

/// The configuration that all pods of a release share.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PodConfig {
    /// Name of the StatefulSet, and the prefix of all other objects.
    pub(crate) name: String,
    pub(crate) namespace: String,
    /// Name of the fleet.
    pub(crate) fleet: String,
    pub(crate) replicas: usize,
    /// One `host:port` per pod, or none.
    #[serde(default)]
    pub(crate) external_addresses: Vec<String>,
    /// Whether each pod's external address is that of its Service's load balancer.
    #[serde(default)]
    pub(crate) external_from_load_balancer: bool,
    /// Sections of `coordinator.toml`.
    #[serde(default)]
    pub(crate) settings: toml::Table,
    /// The path of `pod.json`.
    #[serde(skip)]
    pub(crate) path: PathBuf,
}

impl PodConfig {
    /// Returns the name of a pod, which is also the name of its Service and its coordinator.
    pub(crate) fn pod_name(&self, ordinal: usize) -> String {
        format!("{}-{ordinal}", self.name)
    }

    /// Returns a pod's Raft address. Unlike the pod's IP address, its Service's never changes, so
    /// DNS caches cannot keep the other coordinators from reaching a restarted pod.
    pub(crate) fn raft_address(&self, ordinal: usize) -> String {
        format!("{}.{}.svc:{GRPC_PORT}", self.pod_name(ordinal), self.namespace)
    }
}

/// The data of the bootstrap Secret or of a ConfigMap.
pub(crate) type Entries = BTreeMap<String, String>;

/// Converts a Secret's data to text.
pub(crate) fn entries_of(data: SecretData) -> Entries {
    data.into_iter().map(|(key, value)| (key, String::from_utf8_lossy(&value.0).into())).collect()
}

/// The bootstrap Secret's key through which pod 0 tells the other pods and `login` why it does not
/// initialize the fleet. Its value is an error code and a message.
pub(crate) const BLOCKED: &str = "blocked";

pub(crate) fn encode_blocker(reason: &ApiError) -> String {
    format!("{}: {}", reason.code(), reason.message())
}

/// Returns `WRONG_FLEET` for an occupied bucket, and `UNAVAILABLE` for a reason that may pass.
pub(crate) fn decode_blocker(value: &str) -> Error {
    let (code, message) = value.split_once(": ").unwrap_or(("", value));
    let message = backup::text::escape::plain(message);
    match code == Code::WrongFleet.to_string() {
        true => Error::new(Code::WrongFleet, message).with_flags(),
        false => Error::from_api(ApiError::new(Code::Unavailable, message)),
    }
}
