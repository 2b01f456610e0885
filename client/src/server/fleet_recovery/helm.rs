//! Recovers a fleet into a Helm release whose pods wait with empty volumes.

use std::time::Duration;

use coordinator_core::RecordedMember;
use proto_types::env::SystemRandom;
use proto_types::{Code, FleetId, NodeId};
use source_kubernetes::SecretData;
use tokio::time::Instant;

use super::target::{RecoveryTarget, TargetAddresses};
use crate::access::login::helm_chart::{BLOCKED, Entries, PodConfig, decode_blocker};
use crate::access::login::helm_release::HelmRelease;
use crate::connection::port_forward::PortForwardConfig;
use crate::server::bootstrap::FleetHandoff;
use crate::server::coordinator_pod::handoff::{self, HANDOFF, ONE_TIME_KEY};
use crate::server::coordinator_pod::objects::JOIN_PREFIX;
use crate::{Client, Error, Result, Session};

/// Time that the pods have to start, which includes pulling the image and provisioning volumes.
const START_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A release of the coordinator chart, as the target of a recovery.
pub struct HelmTarget {
    release: HelmRelease,
    config: PodConfig,
    cluster: Option<PortForwardConfig>,
    session: Option<Session>,
}

/// The state of a release, as the Kubernetes API shows it.
#[derive(Debug, Default)]
struct Observation {
    /// The fleet in the ConfigMap, which outlives the volumes.
    recorded_fleet: Option<FleetId>,
    /// The lowest ordinal of a pod whose coordinator is running.
    first_running: Option<usize>,
    bootstrap: Entries,
}

/// The state of pod 0.
#[derive(Debug, PartialEq, Eq)]
enum FirstPod {
    /// It runs a coordinator of this fleet.
    Running(FleetId),
    /// All volumes are empty, and it waits for a handoff that is encrypted to this key.
    Empty(String),
    /// Its volume is empty, but the pod with this ordinal runs a coordinator.
    BesideSurvivor(usize),
    /// It is in none of these states yet.
    Starting,
}

impl Observation {
    fn first_pod(&self, name: &str) -> FirstPod {
        let asks_to_join = self.bootstrap.contains_key(&format!("{JOIN_PREFIX}{name}"));
        match (self.first_running, self.bootstrap.get(ONE_TIME_KEY)) {
            (Some(0), _) => self.recorded_fleet.map_or(FirstPod::Starting, FirstPod::Running),
            (Some(ordinal), _) if asks_to_join => FirstPod::BesideSurvivor(ordinal),
            (None, Some(key)) => FirstPod::Empty(key.clone()),
            _ => FirstPod::Starting,
        }
    }
}

impl HelmTarget {
    /// Reads the release with this full name, in `cluster` or in the cluster of the current pod.
    ///
    /// # Errors
    /// Returns `NOTHING_MATCHES` if the chart is not installed.
    #[proto::boxed]
    pub async fn connect(
        cluster: Option<PortForwardConfig>,
        namespace: &str,
        name: &str,
    ) -> Result<Self> {
        let release = HelmRelease::connect(cluster.as_ref(), namespace, name).await?;
        let config = release.pod_config().await?;
        Ok(Self { release, config, cluster, session: None })
    }

    /// Reports waits to the session's observer.
    #[must_use]
    pub fn with_session(self, session: &Session) -> Self {
        Self { session: Some(session.clone()), ..self }
    }

    /// Returns the current Helm value `bucket.url`.
    #[proto::boxed]
    pub async fn bucket_url(&self) -> Result<Option<String>> {
        Ok(self.release.pod_config().await?.bucket_url().map(str::to_owned))
    }

    /// Returns the Helm value `snapshots.to`.
    #[proto::boxed]
    pub async fn snapshots_url(&self) -> Result<Option<String>> {
        Ok(self.release.pod_config().await?.snapshots_url().map(str::to_owned))
    }

    async fn observe(&self) -> Result<Observation> {
        let mut first_running = None;
        for ordinal in 0..self.config.replicas {
            if self.release.is_coordinator_running(&self.config.pod_name(ordinal)).await? {
                first_running = Some(ordinal);
                break;
            }
        }
        let (recorded_fleet, bootstrap) =
            (self.release.fleet().await?, self.release.bootstrap().await?);
        Ok(Observation { recorded_fleet, first_running, bootstrap })
    }

    /// Waits before the next observation. Fails once the pods have had [`START_TIMEOUT`].
    async fn pause(&self, seen: &Observation, started: Instant) -> Result<()> {
        if started.elapsed() < START_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
            return Ok(());
        }
        let (pod, namespace) = (self.config.pod_name(0), &self.config.namespace);
        let blocker = seen.bootstrap.get(BLOCKED).map(|value| decode_blocker(value));
        let cause = blocker.filter(|it| it.code() == Code::Unavailable);
        let cause = cause.map(|it| format!(": {}", it.cli_message())).unwrap_or_default();
        let message = format!("pod {pod} did not start a coordinator within five minutes{cause}");
        let step = format!(
            "every replica must be running, with an empty volume; to find the cause, check \
             `kubectl get pods -n {namespace}` and `kubectl logs -n {namespace} {pod}`"
        );
        Err(Error::new(Code::Unavailable, message).with_remedy(step).resumable())
    }

    fn note(&self, message: &str) {
        if let Some(session) = &self.session {
            session.observer().note(message);
        }
    }

    fn survivor_error(&self, ordinal: usize) -> Error {
        let pod = self.config.pod_name(ordinal);
        let message =
            format!("cannot recover into this release: pod {pod} still has a coordinator");
        Error::new(Code::Conflict, message).with_remedy(
            "see docs/helm.md#replacing-a-lost-volume. Recovering from the bucket instead erases \
             that coordinator's data; for that, uninstall the release, delete its PVCs, and install it again",
        )
    }
}

fn require_fleet(found: FleetId, wanted: FleetId) -> Result<()> {
    if found == wanted {
        return Ok(());
    }
    let message = format!("cannot recover fleet {wanted}: the release belongs to fleet {found}");
    Err(Error::new(Code::WrongFleet, message).with_remedy(
        "check --namespace, --name and --context. If you do not need that fleet, uninstall the \
         release, delete its PVCs, and install it again",
    ))
}

impl RecoveryTarget for HelmTarget {
    async fn installed_fleet(&self) -> Result<Option<FleetId>> {
        let (started, pod) = (Instant::now(), self.config.pod_name(0));
        let mut is_announced = false;
        loop {
            let seen = self.observe().await?;
            match seen.first_pod(&pod) {
                FirstPod::Running(fleet) => return Ok(Some(fleet)),
                FirstPod::Empty(_) => return Ok(None),
                FirstPod::BesideSurvivor(ordinal) => return Err(self.survivor_error(ordinal)),
                FirstPod::Starting => {}
            }
            if !std::mem::replace(&mut is_announced, true) {
                self.note("waiting for the coordinator pods to start");
            }
            self.pause(&seen, started).await?;
        }
    }

    async fn install(&self, fleet: &FleetHandoff, node: NodeId) -> Result<()> {
        let (started, pod) = (Instant::now(), self.config.pod_name(0));
        self.note(&format!("starting the first coordinator in pod {pod}"));
        loop {
            let seen = self.observe().await?;
            seen.recorded_fleet.map_or(Ok(()), |found| require_fleet(found, fleet.id))?;
            match seen.first_pod(&pod) {
                FirstPod::Running(_) => return Ok(()),
                FirstPod::BesideSurvivor(ordinal) => return Err(self.survivor_error(ordinal)),
                // A restarted pod replaces its key, and removes the handoff for the previous one.
                FirstPod::Empty(key) if !seen.bootstrap.contains_key(HANDOFF) => {
                    let text = handoff::encode(fleet, node, &key, &SystemRandom)?;
                    let deliver = |data: &mut SecretData| {
                        if data.get(ONE_TIME_KEY).is_some_and(|it| it.0 == key.as_bytes()) {
                            data.entry(HANDOFF.to_owned()).or_default().0 = text.as_bytes().into();
                        }
                    };
                    self.release.update_bootstrap(deliver).await?;
                }
                FirstPod::Empty(_) | FirstPod::Starting => {}
            }
            self.pause(&seen, started).await?;
        }
    }

    fn start_command(&self) -> Option<String> {
        None
    }

    async fn addresses(&self) -> Result<TargetAddresses> {
        let mut all = Vec::new();
        for ordinal in 0..self.config.replicas {
            let external = match self.config.external_from_load_balancer {
                true => self.release.load_balancer_address(&self.config.pod_name(ordinal)).await?,
                false => self.config.external_addresses.get(ordinal).cloned(),
            };
            all.push(external.unwrap_or_else(|| self.config.raft_address(ordinal)));
        }
        // DNS records for the external addresses may still lead to the lost cluster.
        let first = self.config.raft_address(0);
        Ok(TargetAddresses { first, all, port_forward: self.cluster.clone() })
    }

    async fn invite_others(&self, _: &Client, _: &[RecordedMember]) -> Result<usize> {
        // The leader admits the waiting pods as soon as the state is restored.
        Ok(self.config.replicas)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recorded_fleet_needs_a_running_first_pod() {
        let fleet = FleetId::from_bytes([7; 16]);
        let empty = || FirstPod::Empty("value".to_owned());
        for (recorded_fleet, first_running, keys, expected) in [
            (None, None, &[][..], FirstPod::Starting),
            (None, None, &[ONE_TIME_KEY][..], empty()),
            (Some(fleet), None, &[][..], FirstPod::Starting),
            (Some(fleet), None, &[ONE_TIME_KEY, "join.sr-0"][..], empty()),
            (None, Some(0), &[ONE_TIME_KEY][..], FirstPod::Starting),
            (Some(fleet), Some(0), &[ONE_TIME_KEY][..], FirstPod::Running(fleet)),
            (Some(fleet), Some(1), &[][..], FirstPod::Starting),
            (Some(fleet), Some(2), &["join.sr-0"][..], FirstPod::BesideSurvivor(2)),
        ] {
            let bootstrap = keys.iter().map(|key| ((*key).to_owned(), "value".to_owned()));
            let seen =
                Observation { recorded_fleet, first_running, bootstrap: bootstrap.collect() };
            assert_eq!(seen.first_pod("sr-0"), expected, "{seen:?}");
        }
    }
}
