//! Notifies the agent when objects in a watched Kubernetes cluster change, so that it starts a
//! backup.

use std::any::Any;
use std::sync::Arc;

use backup::source::ChangeWatcher;
use proto::env::{BoxFuture, Env};
use proto_types::{BundleId, LogTime};
use tokio_util::sync::CancellationToken;

use super::mirror::ClusterMirror;
use super::watch::watch_cluster;
use crate::config::KubernetesConfig;

/// The change watcher of a Kubernetes source.
pub(crate) struct KubernetesChangeWatcher {
    config: KubernetesConfig,
    mirror: Arc<ClusterMirror>,
}

impl KubernetesChangeWatcher {
    pub(crate) fn new(config: KubernetesConfig, env: &Env) -> Self {
        Self { config, mirror: Arc::new(ClusterMirror::new(env.clock.clone())) }
    }
}

/// Returns the mirror of a watched cluster, if the watcher belongs to a Kubernetes source.
pub(crate) fn mirror_of(follower: &dyn ChangeWatcher) -> Option<Arc<ClusterMirror>> {
    let following: Option<&KubernetesChangeWatcher> = (follower as &dyn Any).downcast_ref();
    following.map(|following| following.mirror.clone())
}

impl ChangeWatcher for KubernetesChangeWatcher {
    fn follow(
        self: Arc<Self>,
        source: String,
        env: Env,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(watch_cluster(source, self.config.clone(), self.mirror.clone(), env, stop))
    }

    fn due_in_millis(&self) -> Option<u64> {
        self.mirror.due_in_millis()
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.mirror.wakeup.notified())
    }

    fn begin_reading(&self, previous: BundleId) -> LogTime {
        self.mirror.begin_reading(previous)
    }

    fn end_reading(&self, manifest: BundleId) {
        self.mirror.end_reading(manifest);
    }

    fn committed(&self) {
        self.mirror.committed();
    }

    fn requeue(&self) {
        self.mirror.requeue();
    }

    fn is_stale(&self) -> bool {
        self.mirror.is_stale()
    }
}
