//! Ensures that the controllers start with the backup's store Secret.
//!
//! A controller that starts without it generates its own key and encrypts its certificates with
//! that key. If the Secret is then replaced, the controller works until its next restart, after
//! which its webhooks stay down.

use std::time::{Duration, Instant};

use backup::restore::{RestoreError, RestoreRun};
use neuvector_format::StoreSecret;
use proto_types::Code;
use source_http::{ServerError, SnapshotAttemptError, refusal};

use super::super::api::{Controller, has_webhooks};
use super::super::cluster::{ControllerPod, LiveSecret};
use super::connection::{NeuVectorConnection, key_conflict, with_remedy};

const PAUSE: Duration = Duration::from_millis(500);
/// Time after which running controllers without any webhook are replaced. The webhooks start shortly
/// after the API.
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
    /// Returns the numbers of controllers with and without working webhooks. The configured
    /// addresses count instead of the pods, unless only the pods' webhooks are reachable.
    async fn count_webhooks(&self, pods: &[ControllerPod]) -> (usize, usize) {
        let count = async |addresses: Vec<&String>| {
            let net = self.cluster.net.as_ref();
            let answers =
                futures::future::join_all(addresses.iter().map(|at| has_webhooks(at, net)));
            answers.await.into_iter().filter(|is_up| *is_up).count()
        };
        let addresses = &self.cluster.route.addresses;
        match count(addresses.iter().collect()).await {
            0 => {
                let up = count(pods.iter().filter_map(|pod| pod.address.as_ref()).collect()).await;
                (up, pods.len() - up)
            }
            up => (up, addresses.len() - up),
        }
    }

    /// Returns whether the webhooks respond on all controllers, or on all but one.
    pub(super) async fn have_webhooks(&self, pods: &[ControllerPod]) -> bool {
        matches!(self.count_webhooks(pods).await, (1.., ..=1))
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
            )
            .unchanged()),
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
        let is_well = !were_faster && self.await_webhooks(WEBHOOKS_MAX, run).await?;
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
        if self.await_webhooks(self.target.wait, run).await? {
            return Ok(());
        }
        Err(refusal(
            Code::Unavailable,
            "the NeuVector controller pods were replaced, but their webhook ports 20443 and 30443 \
             are unreachable; nothing was imported",
            "check the controller logs, and that no NetworkPolicy or port forwarding leaves out \
             these ports. If the controllers start slowly, raise --neuvector-wait. Then retry",
        )
        .unchanged())
    }

    /// Waits for the webhooks of all controllers, and returns whether at most one lacks them. Gives
    /// up after `first_max` if no controller has any.
    async fn await_webhooks(
        &self,
        first_max: Duration,
        run: &RestoreRun<'_>,
    ) -> Result<bool, RestoreError> {
        let (began, wait, mut has_reported) = (Instant::now(), self.target.wait, false);
        loop {
            match self.count_webhooks(&self.pods().await?).await {
                (1.., 0) => return Ok(true),
                (0, _) if began.elapsed() > first_max.min(wait) => return Ok(false),
                (1.., down) if began.elapsed() > wait => return Ok(down == 1),
                _ => {}
            }
            if !std::mem::replace(&mut has_reported, true) {
                let seconds = wait.as_secs();
                run.progress.on_wait(&format!(
                    "for the webhooks of all NeuVector controllers (timeout {seconds} s)"
                ));
            }
            tokio::time::sleep(PAUSE).await;
        }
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
                    return Err(
                        self.access_error(&super::connection::ControllerLoginState::Unavailable)
                    );
                }
                Err(SnapshotAttemptError::Server(error @ ServerError::Silent { .. })) => {
                    return Err(self.unreachable_error(error));
                }
                Err(miss) => return Err(with_remedy(miss)),
            }
        }
    }
}
