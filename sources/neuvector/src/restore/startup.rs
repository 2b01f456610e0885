//! Ensures that the controllers start with the backup's store Secret.
//!
//! A controller that starts without it generates its own key and encrypts its certificates with
//! that key. If the Secret is then replaced, the controller works until its next restart, after
//! which its webhooks stay down.

use std::time::{Duration, Instant};

use neuvector_format::StoreSecret;
use point::restore::{RestoreError, RestoreRun};
use proto_types::Code;
use source_http::{SnapshotAttemptError, refusal};

use super::super::api::{Controller, has_webhooks};
use super::super::cluster::{ControllerPod, LiveSecret};
use super::connection::{NeuVectorConnection, key_conflict, with_remedy};

const PAUSE: Duration = Duration::from_millis(500);
/// How long to wait for the webhooks, which start shortly after the API.
const WEBHOOKS_MAX: Duration = Duration::from_secs(20);

/// Returns whether pods may have started with keys other than `keys`.
pub(super) fn started_before_secret(
    pods: &[ControllerPod],
    live: Option<&LiveSecret>,
    keys: &StoreSecret,
) -> bool {
    live.is_none_or(|live| {
        live.secret.union(keys).is_err() || pods.iter().any(|pod| pod.made < live.written)
    })
}

impl NeuVectorConnection<'_> {
    /// Returns whether the webhooks respond at every configured address, or on every ready pod.
    pub(super) async fn have_webhooks(&self, pods: &[ControllerPod]) -> bool {
        let all = async |addresses: Vec<&String>| {
            let answers =
                futures::future::join_all(addresses.iter().map(|at| has_webhooks(at))).await;
            !answers.is_empty() && !answers.contains(&false)
        };
        all(self.cluster.route.addresses.iter().collect()).await
            || all(pods.iter().filter_map(|pod| pod.address.as_ref()).collect()).await
    }

    /// Writes the keys to the store Secret and waits for the controllers to start. Used when none
    /// is ready.
    pub(super) async fn await_start(
        &self,
        keys: Option<&StoreSecret>,
        run: &RestoreRun<'_>,
    ) -> Result<(), RestoreError> {
        let put = match keys {
            Some(keys) => self.cluster.put_keys(keys, false).await?,
            None => Ok(()),
        };
        let is_coming = self.cluster.is_deployed().await? || !self.pods().await?.is_empty();
        let is_short = self.secret().await?.is_some_and(|live| live.secret.is_too_short());
        match put {
            // Only running controllers can show whether any data is encrypted with the other key.
            Err(number) if !is_coming || is_short => Err(key_conflict(number)),
            _ if is_coming => self.await_pods(&[], run).await,
            _ => Err(refusal(
                Code::Unavailable,
                "nothing was imported, because NeuVector is not installed or is scaled to zero. \
                 Its encryption key Secret and custom resources are in place",
                "install NeuVector or scale up neuvector-controller-pod, then retry",
            )),
        }
    }

    /// Ensures that empty controllers run with these keys and with working webhooks. Returns
    /// whether their pods were replaced.
    pub(super) async fn prepare_empty_controllers(
        &self,
        keys: Option<&StoreSecret>,
        run: &RestoreRun<'_>,
    ) -> Result<bool, RestoreError> {
        let (pods, live) = (self.pods().await?, self.secret().await?);
        let were_faster =
            keys.is_some_and(|keys| started_before_secret(&pods, live.as_ref(), keys));
        let is_well = !were_faster && self.await_webhooks().await?;
        run.check_fence().await?;
        if let Some(keys) = keys {
            self.cluster.put_keys(keys, true).await?.map_err(key_conflict)?;
        }
        if !is_well {
            self.replace_pods(run).await?;
        }
        Ok(!is_well)
    }

    /// Replaces all pods at once, because their state would survive a rolling restart.
    pub(super) async fn replace_pods(&self, run: &RestoreRun<'_>) -> Result<(), RestoreError> {
        run.check_fence().await?;
        let old = self.pods().await?;
        self.cluster.delete_pods().await?;
        self.await_pods(&old, run).await?;
        if self.await_webhooks().await? {
            return Ok(());
        }
        Err(refusal(
            Code::Unavailable,
            "the NeuVector controller pods were replaced, but their webhook ports 20443 and 30443 \
             are unreachable; nothing was imported",
            "from outside the cluster, forward both ports in addition to 10443. Inside the \
             cluster, check NetworkPolicies and the controller logs. Then retry",
        ))
    }

    async fn await_webhooks(&self) -> Result<bool, RestoreError> {
        let began = Instant::now();
        while !self.have_webhooks(&self.pods().await?).await {
            if began.elapsed() > WEBHOOKS_MAX.min(self.target.wait) {
                return Ok(false);
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(true)
    }

    /// Waits until a controller responds and none of the `old` pods remains.
    async fn await_pods(
        &self,
        old: &[ControllerPod],
        run: &RestoreRun<'_>,
    ) -> Result<(), RestoreError> {
        let began = Instant::now();
        run.progress.on_wait(&format!(
            "for the NeuVector controllers (timeout {} s)",
            self.target.wait.as_secs()
        ));
        loop {
            let mut pods = self.pods().await?;
            if pods.iter().any(|pod| old.iter().any(|old| old.uid == pod.uid)) {
                pods.clear();
            }
            let first = async {
                Ok::<_, SnapshotAttemptError>(
                    Controller::first(self.cluster.controllers(&pods).await?).await?,
                )
            };
            match first.await {
                Ok(Some(_)) => return Ok(()),
                _ if began.elapsed() < self.target.wait => tokio::time::sleep(PAUSE).await,
                Ok(None) => {
                    return Err(self.access_error(&super::connection::ControllerLoginState::Away));
                }
                Err(miss) => return Err(with_remedy(miss)),
            }
        }
    }
}
