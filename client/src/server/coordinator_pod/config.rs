//! Loads and validates `pod.json`, and selects one of its pods.

use std::path::{Path, PathBuf};

use backup::text::escape;
use proto::input_file::InputLimit;
use proto_types::{Code, check_advertised, check_cluster_name};

use super::settings;
use crate::access::login::helm_chart::PodConfig;
use crate::files::keys;
use crate::fleet::policies;
use crate::{Error, Result};

pub(super) const STATUS_PORT: u16 = 9464;
/// Name of the policy file, both next to `pod.json` and in the chart's ConfigMap.
pub(super) const POLICY_FILE: &str = "policy.yaml";

/// Returns the error for a Helm value that is not valid.
pub(super) fn invalid_value(problem: &str) -> Error {
    Error::new(Code::InvalidConfig, format!("invalid Helm value: {problem}"))
        .with_remedy("correct the value, and run `helm upgrade`")
}

impl PodConfig {
    /// Reads `pod.json`, and validates it and the files next to it. Errors name the Helm value.
    pub fn load(path: &Path) -> Result<Self> {
        let text =
            InputLimit::CONFIG.read_text(path).map_err(|error| Error::io("read", path, &error))?;
        let mut config: Self = serde_json::from_str(&text)
            .map_err(|error| invalid_value(&format!("{}: {error}", escape::path(path))))?;
        path.clone_into(&mut config.path);
        config.validate().map_err(|problem| invalid_value(&problem))?;
        Ok(config)
    }

    /// Adopts the settings that the kubelet has mounted since, if they are valid. A rolling update
    /// does not replace pod 0 while the other pods wait for it.
    pub(super) fn reload_settings(&mut self) {
        if let Ok(current) = Self::load(&self.path) {
            self.settings = current.settings;
        }
    }

    fn validate(&self) -> std::result::Result<(), String> {
        check_cluster_name(&self.fleet).map_err(|error| format!("fleetName: {error}"))?;
        if self.replicas.is_multiple_of(2) {
            return Err(format!("replicas: {} is not an odd number", self.replicas));
        }
        if ![0, self.replicas].contains(&self.external_addresses.len()) {
            return Err("external: set one address for each replica".to_owned());
        }
        for address in &self.external_addresses {
            check_advertised(address).map_err(|error| format!("external: {error}"))?;
        }
        settings::validate(&self.settings)?;
        keys::recovery_public(&self.recovery_key())
            .map_err(|error| format!("recoveryKey: {}", error.cli_message()))?;
        if let Some(path) = self.policy() {
            policies::file::read(&path)
                .map_err(|error| format!("policy: {}", error.cli_message()))?;
        }
        Ok(())
    }

    /// Selects the pod with this name. Fails if the release has no such replica.
    pub fn pod(self, name: &str) -> Result<Pod> {
        match self.ordinal_of(name).filter(|ordinal| *ordinal < self.replicas) {
            Some(ordinal) => Ok(Pod { ordinal, config: self }),
            None => Err(Error::new(
                Code::InvalidConfig,
                format!("pod {name} is not one of the {} replicas of {}", self.replicas, self.name),
            )
            .with_remedy(
                "scale with the Helm value `replicas`, because each pod needs its own Service",
            )),
        }
    }

    /// Returns the ordinal in a pod name of this StatefulSet.
    pub(super) fn ordinal_of(&self, pod: &str) -> Option<usize> {
        let ordinal = pod.rsplit_once('-')?.1.parse().ok()?;
        (self.pod_name(ordinal) == pod).then_some(ordinal)
    }

    /// Returns the name of the headless Service.
    pub(super) fn peers_service(&self) -> String {
        format!("{}-peers", self.name)
    }

    /// Returns the DNS name that resolves to all pods.
    pub(super) fn peers_host(&self) -> String {
        format!("{}.{}.svc", self.peers_service(), self.namespace)
    }

    /// Returns the Helm value `bucket.url`.
    pub(crate) fn bucket_url(&self) -> Option<&str> {
        self.settings.get("bucket")?.get("url")?.as_str()
    }

    /// Returns the Helm value `snapshots.to`.
    pub(crate) fn snapshots_url(&self) -> Option<&str> {
        self.settings.get("snapshots")?.get("to")?.as_str()
    }

    pub(super) fn recovery_key(&self) -> PathBuf {
        self.path.with_file_name("recovery.pub")
    }

    /// Returns the policy file, if the Helm values have one.
    pub(super) fn policy(&self) -> Option<PathBuf> {
        Some(self.path.with_file_name(POLICY_FILE)).filter(|path| path.exists())
    }
}

/// One pod of the StatefulSet.
#[derive(Debug, Clone)]
pub struct Pod {
    pub(super) config: PodConfig,
    pub(super) ordinal: usize,
}

impl Pod {
    pub(super) fn name(&self) -> String {
        self.config.pod_name(self.ordinal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_replicas_of_the_release_are_pods() {
        let json = r#"{"name": "sr-1", "namespace": "ns", "fleet": "home", "replicas": 3}"#;
        let config: PodConfig = serde_json::from_str(json).unwrap();
        assert_eq!(config.raft_address(2), "sr-1-2.ns.svc:7401");
        assert_eq!(config.clone().pod("sr-1-2").unwrap().ordinal, 2);
        for name in ["sr-1-3", "sr-1", "sr-1-02", "sr-1-+1", "other-0", ""] {
            assert!(config.clone().pod(name).is_err(), "{name}");
        }
    }
}
