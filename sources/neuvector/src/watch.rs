//! Monitors NeuVector's controllers for lost state. Their configuration is not stored in Kubernetes
//! objects, so the monitor queries their API.

use std::sync::Arc;

use backup::patterns::Patterns;
use backup::restore::RestoreTarget;
use backup::source::{GuardContext, SourceGuard};
use bundle::Manifest;
use neuvector_format::ApiKey;
use proto::env::BoxFuture;
use source_http::{ServerError, SnapshotAttemptError};
use source_kubernetes::auto_restore::internal_state::{
    BackedUpState, InternalState, RestoreAttempt,
};
use source_kubernetes::auto_restore::monitor;
use source_kubernetes::{
    KindName, KubeConnection, MonitoredController, ObjectName, ObjectPresence, vendor,
};

use super::cluster::{GROUP, INIT, NeuVectorCluster, kube_error};
use super::items::NeuVectorInstallation;
use super::restore::{NeuVectorTarget, RestoreInitiator};
use super::{NeuVectorConfig, read_api_key};

struct NeuVectorStateProbe {
    source: String,
    config: NeuVectorConfig,
    connection: KubeConnection,
}

pub(super) fn guard(config: &NeuVectorConfig, watch: &GuardContext<'_>) -> Box<dyn SourceGuard> {
    let controller = MonitoredController {
        name: "controller".to_owned(),
        workload: ObjectName {
            kind: KindName::new("apps", "Deployment"),
            namespace: Some(config.namespace.clone()),
            name: vendor::NEUVECTOR_WORKLOAD.to_owned(),
        },
        objects: Patterns::default(),
        defaults: Patterns::default(),
        init_config: None,
        key_secret: None,
        auto_restore: config.auto_restore,
    };
    let connection = config.connection(watch.sources);
    let state = NeuVectorStateProbe {
        source: watch.source.to_owned(),
        config: config.clone(),
        connection: connection.clone(),
    };
    monitor::for_internal_state(&controller, &connection, Arc::new(state), watch)
}

impl NeuVectorStateProbe {
    /// Queries the controllers. They count as empty only if all of them are waiting for the first
    /// login and none knows an API key of the agent. They share their state, so one may be
    /// unreachable.
    async fn probe(&self) -> Result<ObjectPresence, SnapshotAttemptError> {
        let files = [&self.config.api_key_file].into_iter().chain(&self.config.admin_key_file);
        let keys: Vec<ApiKey> = files.filter_map(|file| read_api_key(file).ok()).collect();
        let cluster = NeuVectorCluster::of_agent(self.connection.clone(), self.config.route()?)
            .await
            .map_err(kube_error)?;
        let controllers = cluster.controllers(&cluster.pods().await.map_err(kube_error)?).await?;
        let (mut is_empty, mut lost) = (!keys.is_empty(), 0);
        for controller in &controllers {
            let awaits_first_login = async {
                for key in &keys {
                    if controller.role_of(key).await?.is_some() {
                        return Ok(None);
                    }
                }
                controller.eula().await.map(|eula| Some(eula.awaits_first_login))
            };
            match awaits_first_login.await {
                Ok(None) => return Ok(ObjectPresence::Held),
                Ok(Some(awaits)) => is_empty &= awaits,
                Err(ServerError::Silent { .. }) => lost += 1,
                Err(error) => return Err(error.into()),
            }
        }
        is_empty &= lost <= 1 && lost < controllers.len();
        Ok(if is_empty { ObjectPresence::Empty } else { ObjectPresence::Unknown })
    }
}

impl InternalState for NeuVectorStateProbe {
    fn query(&self) -> BoxFuture<'_, ObjectPresence> {
        Box::pin(async {
            self.probe().await.unwrap_or_else(|miss| {
                tracing::debug!(source = self.source, why = %miss, "cannot determine whether NeuVector is empty");
                ObjectPresence::Unknown
            })
        })
    }

    fn coverage_in(&self, manifest: &Manifest) -> BackedUpState {
        let root = manifest.items.iter().find(|item| item.key.source == self.source);
        let installation = root.and_then(NeuVectorInstallation::of);
        let needs_secret = !root.is_some_and(NeuVectorInstallation::predates_store_secret);
        let objects = || manifest.items.iter().filter(|item| item.kind == bundle::ItemKind::Object);
        let (group, namespace) = (format!("{GROUP}/"), &self.config.namespace);
        let resources =
            objects().filter(|item| item.key.path.starts_with(group.as_bytes())).count();
        let init = ["ConfigMap", "Secret"]
            .map(|kind| format!("core/{kind}/{namespace}/{INIT}").into_bytes());
        BackedUpState {
            things: installation
                .as_ref()
                .filter(|of| of.is_complete)
                .map_or(0, |_| 1 + resources as u64),
            key_secret: installation.filter(|_| needs_secret).map(|of| !of.marks.is_empty()),
            init_config: objects()
                .next()
                .map(|_| objects().any(|item| init.contains(&item.key.path))),
        }
    }

    fn is_relevant(&self, item: &bundle::Item) -> bool {
        item.key.source == self.source || item.key.path.starts_with(GROUP.as_bytes())
    }

    fn restore_flag(&self) -> &'static str {
        "--to-neuvector"
    }

    fn target(&self, attempt: RestoreAttempt) -> Box<dyn RestoreTarget> {
        let route = self.config.route().unwrap_or_default();
        Box::new(NeuVectorTarget {
            connection: self.connection.clone(),
            addresses: route.addresses,
            tls: self.config.tls.clone(),
            slow: self.config.slow,
            restorer: RestoreInitiator::Agent(attempt),
            ..NeuVectorTarget::default()
        })
    }
}
