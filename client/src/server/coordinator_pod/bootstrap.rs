//! Prepares a pod's volume: initializes the fleet, joins it, accepts a recovery, or finds a
//! coordinator there already.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bundle::RecoverySecret;
use coordinator::bucket_occupancy::{Installation, helm_recovery_advice, require_vacant};
use coordinator::config::{BackupLocations, HostCluster, SharedFleetSettings};
use proto::ApiError;
use proto::env::Env;
use proto::serving::wildcard_address;
use proto_types::Code;
use source_kubernetes::{KubeApi, KubeConnection};

use super::config::Pod;
use super::handoff::{self, HANDOFF, ONE_TIME_KEY};
use super::objects::{FLEET_ID, JOIN_PREFIX, REQUESTED, ReleaseObjects, STILL_MEMBER};
use super::settings;
use crate::access::login::helm_chart::{BLOCKED, Entries, GRPC_PORT, decode_blocker};
use crate::access::tokens::join::JoinToken;
use crate::files::keys;
use crate::files::staging::StagingDir;
use crate::fleet::policies;
use crate::server::bootstrap::{self, FirstNode, FleetSeed};
use crate::server::bootstrap_from_snapshot::DEFAULT_ADMIN_NAME;
use crate::server::coordinator_files::{CONFIG, TLS};
use crate::server::joining::{self, JoinOptions};
use crate::{Error, Result};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between checks while the reason for waiting needs a user's attention.
const PROBLEM_INTERVAL: Duration = Duration::from_secs(3);
/// Time that a peer has to answer a TLS handshake, and that DNS has to list the peers.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// Time that the API server has to report a load balancer address, if an earlier one is known.
const KNOWN_ADDRESS_TIMEOUT: Duration = Duration::from_secs(5);
const START_EMPTY: &str =
    "To start an empty fleet instead, uninstall the release, delete its PVCs, and install it again";

/// What a pod with an empty volume has learned about the rest of the release.
#[derive(Debug, Default)]
struct Observation {
    /// Whether the fleet ConfigMap exists.
    is_fleet_recorded: bool,
    /// Whether any pod accepts gRPC connections, which only a coordinator with a fleet does.
    is_peer_serving: bool,
    /// The bootstrap Secret's data.
    bootstrap: Entries,
}

/// The next step of a pod with an empty volume.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Initialize,
    /// Wait until the named pod has confirmed that its volume is empty too.
    AwaitPeer(String),
    RequestToken,
    AwaitToken,
    /// Wait for `fleet recover`, because the release had a fleet and all its volumes are empty.
    AwaitRecovery,
    /// Wait until an admin has removed the coordinator that this pod used to be.
    AwaitRemoval,
    Join(String),
}

/// Chooses the next step. Only pod 0 initializes a fleet, and only if nothing indicates an existing
/// one. A silent pod might have one on its volume, so every other replica must have asked to join.
fn next_step(pod: &Pod, seen: &Observation) -> Step {
    let entry =
        |name: &str| seen.bootstrap.get(&format!("{JOIN_PREFIX}{name}")).map(String::as_str);
    let own = entry(&pod.name());
    let is_first_and_alone = pod.ordinal == 0 && !seen.is_peer_serving;
    if is_first_and_alone && own.is_none() && !seen.is_fleet_recorded {
        let mut others = (1..pod.config.replicas).map(|ordinal| pod.config.pod_name(ordinal));
        let silent = others.find(|name| entry(name) != Some(REQUESTED));
        return silent.map_or(Step::Initialize, Step::AwaitPeer);
    }
    // A leader may have responded to some pods before it lost its own volume.
    let is_empty =
        |ordinal| matches!(entry(&pod.config.pod_name(ordinal)), Some(REQUESTED | STILL_MEMBER));
    let has_bucket = pod.config.bucket_url().is_some();
    if is_first_and_alone && has_bucket && (0..pod.config.replicas).all(is_empty) {
        return Step::AwaitRecovery;
    }
    match own {
        None => Step::RequestToken,
        Some(REQUESTED) => Step::AwaitToken,
        Some(STILL_MEMBER) => Step::AwaitRemoval,
        Some(token) => Step::Join(token.to_owned()),
    }
}

/// Logs why the pod is waiting, once for each reason.
#[derive(Default)]
struct WaitLog(String);

impl WaitLog {
    async fn wait(&mut self, is_problem: bool, reason: String) {
        if reason != self.0 {
            match is_problem {
                true => tracing::warn!(event = "waiting", "{reason}"),
                false => tracing::info!(event = "waiting", "{reason}"),
            }
            self.0 = reason;
        }
        tokio::time::sleep(if is_problem { PROBLEM_INTERVAL } else { POLL_INTERVAL }).await;
    }
}

/// Makes `directory` a coordinator of the release's fleet, waiting as long as necessary, and updates
/// its config from the Helm values. Returns the path of the config.
///
/// A pod that is already a coordinator starts even if the Kubernetes API is unreachable.
#[proto::boxed]
pub async fn prepare(pod: &Pod, directory: &Path, env: &Env) -> Result<PathBuf> {
    let objects = ReleaseObjects::connect(&pod.config).await?;
    let path = directory.join(CONFIG);
    let mut log = WaitLog::default();
    let pod = &mut pod.clone();
    let one_time_key = RecoverySecret::generate(&*env.random);
    loop {
        StagingDir::recover(directory, CONFIG)?;
        // This also notices a directory that an admin has restored while the pod was waiting.
        if path.exists() {
            break;
        }
        pod.config.reload_settings();
        match take_step(pod, &objects, &one_time_key, directory, env).await {
            Ok(None) => {}
            Ok(Some((is_problem, reason))) => log.wait(is_problem, reason).await,
            Err(error) if matches!(error.code(), Code::LocalIo | Code::AlreadyExists) => {
                return Err(error);
            }
            Err(error) => log.wait(true, format!("{}; retrying", error.cli_message())).await,
        }
    }
    let external = external_address(pod, &objects, &path, &mut log).await?;
    settings::apply(&path, &pod.config.settings, external.as_deref())?;
    // Joining copies the leader's credential files. The config now names the mounted ones instead.
    let _ = std::fs::remove_dir_all(directory.join("settings"));
    restrict_permissions(&directory.join(TLS));
    Ok(path)
}

/// Identifies the Kubernetes cluster that this pod runs in. Sends no request.
#[proto::boxed]
pub async fn host_cluster() -> HostCluster {
    let api = KubeApi::connect_agent(&KubeConnection::default()).await.ok();
    HostCluster { ca_fingerprint: api.and_then(|api| api.ca_fingerprint().map(str::to_owned)) }
}

/// Takes one step. If the pod has to wait, returns whether that needs attention, and the reason.
async fn take_step(
    pod: &Pod,
    objects: &ReleaseObjects,
    one_time_key: &RecoverySecret,
    directory: &Path,
    env: &Env,
) -> Result<Option<(bool, String)>> {
    let record = objects.fleet_record().await?;
    let seen = Observation {
        is_fleet_recorded: record.is_some(),
        is_peer_serving: pod.ordinal == 0 && is_peer_serving(pod).await,
        bootstrap: objects.bootstrap().await?,
    };
    let name = pod.name();
    let key = format!("{JOIN_PREFIX}{name}");
    let step = next_step(pod, &seen);
    let blocker = find_blocker(pod, &step, directory, env).await?;
    if pod.ordinal == 0 {
        let is_lost = blocker.as_ref().is_some_and(|reason| reason.code() == Code::WrongFleet);
        let offered = is_lost.then(|| one_time_key.public().to_text());
        objects.set_one_time_key(&seen.bootstrap, offered.as_deref()).await?;
        if is_lost
            && seen.bootstrap.get(ONE_TIME_KEY) == offered.as_ref()
            && let Some(sent) = seen.bootstrap.get(HANDOFF)
        {
            let recorded = record.as_ref().and_then(|record| record.get(FLEET_ID));
            let accepted = accept_recovery(pod, sent, one_time_key, recorded, directory, env);
            if accepted.is_err() {
                objects.set_bootstrap(HANDOFF, None).await?;
            }
            return accepted.map(|()| None);
        }
    }
    Ok(match step {
        Step::Initialize | Step::AwaitRecovery => {
            objects.set_blocker(&seen.bootstrap, blocker.as_ref()).await?;
            if blocker.is_none() {
                initialize(pod, directory, env)?;
            }
            blocker.map(|reason| (true, reason.message().to_owned()))
        }
        Step::AwaitPeer(peer) => Some((
            false,
            format!(
                "waiting for pod {peer} to confirm that no fleet exists before initializing one"
            ),
        )),
        Step::RequestToken => {
            objects.set_bootstrap(&key, Some(REQUESTED)).await?;
            Some((false, "this pod's volume is empty; asked to join the fleet".to_owned()))
        }
        Step::AwaitToken if pod.ordinal == 0 => Some((
            true,
            format!(
                "this pod's volume is empty, but the release already has a fleet; waiting for its \
                 leader. If all other volumes are lost too, follow \
                 docs/helm.md#recovering-from-the-loss-of-all-volumes. {START_EMPTY}. ConfigMap {} \
                 has the fleet's ID",
                objects.fleet_record_name()
            ),
        )),
        Step::AwaitToken => Some(match seen.bootstrap.get(BLOCKED) {
            Some(value) => (true, decode_blocker(value).cli_message().to_owned()),
            None => (false, "waiting for a join token from the leader".to_owned()),
        }),
        Step::AwaitRemoval => Some((
            true,
            format!(
                "this pod's volume is empty, but {name} is still a coordinator of the fleet. If the \
                 volume is permanently lost, run `strongroom node remove {name}`, and this pod \
                 rejoins automatically"
            ),
        )),
        Step::Join(token) => {
            let joined = join(pod, &token, directory, env).await;
            // After a lost response, only the same token can finish the join.
            let may_be_used = joined.as_ref().is_err_and(|error| {
                matches!(
                    error.code(),
                    Code::Unavailable | Code::DeadlineExceeded | Code::Busy | Code::LocalIo
                )
            });
            if !may_be_used {
                objects.set_bootstrap(&key, None).await?;
            }
            joined?;
            None
        }
    })
}

/// Returns the reason why pod 0 must leave its volume empty although no other pod has a fleet. Its
/// code is `WRONG_FLEET` if there is a fleet to recover.
async fn find_blocker(
    pod: &Pod,
    step: &Step,
    directory: &Path,
    env: &Env,
) -> Result<Option<ApiError>> {
    let (namespace, name) = (pod.config.namespace.as_str(), pod.config.name.as_str());
    Ok(match step {
        Step::Initialize => {
            let locations = BackupLocations::parse(&pod.config.settings.to_string(), directory)?;
            require_vacant(&locations, Installation::EmptyPods { namespace, name }, env).await.err()
        }
        Step::AwaitRecovery => {
            let message = format!(
                "this release had a fleet, but all its volumes are empty. {}. {START_EMPTY} with \
                 another prefix in bucket.url",
                helm_recovery_advice(namespace, name)
            );
            Some(ApiError::new(Code::WrongFleet, message))
        }
        _ => None,
    })
}

/// Returns whether any pod of the release accepts gRPC connections.
async fn is_peer_serving(pod: &Pod) -> bool {
    let peers = tokio::net::lookup_host((pod.config.peers_host(), GRPC_PORT));
    let Ok(Ok(peers)) = tokio::time::timeout(PEER_TIMEOUT, peers).await else { return false };
    let probes = peers.map(|peer| peer.to_string()).map(|peer| async move {
        tokio::time::timeout(PEER_TIMEOUT, super::check::probe_grpc(&peer)).await
    });
    let attempts = futures::future::join_all(probes).await;
    attempts.iter().any(|attempt| matches!(attempt, Ok(Ok(_))))
}

fn first_node(pod: &Pod, id: u64) -> FirstNode {
    FirstNode {
        id,
        name: pod.name(),
        listen: wildcard_address(GRPC_PORT).to_string(),
        address: pod.config.raft_address(pod.ordinal),
        metrics_listen: None,
        data_dir: None,
        operator: DEFAULT_ADMIN_NAME.to_owned(),
        // The first admin enrolls with a token instead.
        writes_operator_files: false,
        settings: SharedFleetSettings::default(),
        policy: None,
    }
}

/// Writes the files of the fleet that `fleet recover` has sent. `recorded` is the fleet ID in the
/// ConfigMap.
fn accept_recovery(
    pod: &Pod,
    sent: &str,
    one_time_key: &RecoverySecret,
    recorded: Option<&String>,
    directory: &Path,
    env: &Env,
) -> Result<()> {
    let (fleet, node) = handoff::decode(sent, one_time_key)?;
    if let Some(recorded) = recorded.filter(|recorded| **recorded != fleet.id.to_string()) {
        let message =
            format!("cannot recover fleet {}: the release belongs to fleet {recorded}", fleet.id);
        return Err(Error::new(Code::WrongFleet, message));
    }
    bootstrap::initialize_recovering(&fleet, &first_node(pod, node.get()), directory, env)?;
    tracing::info!(event = "recovering", node = node.get(), fleet = %fleet.id, "recovery started");
    Ok(())
}

fn initialize(pod: &Pod, directory: &Path, env: &Env) -> Result<()> {
    let config = &pod.config;
    let recovery = keys::recovery_public(&config.recovery_key())?;
    let policy = match config.policy() {
        Some(path) => policies::file::read(&path)?.0.text,
        None => coordinator_policy::DEFAULT.to_owned(),
    };
    let seed = FleetSeed::generate(&config.fleet, recovery, env)?;
    let node = FirstNode { policy: Some(policy), ..first_node(pod, 1) };
    bootstrap::initialize(&seed, &node, directory, env)?;
    tracing::info!(event = "founded", already = false, node = 1, fleet = %seed.id, "fleet initialized");
    Ok(())
}

async fn join(pod: &Pod, token: &str, directory: &Path, env: &Env) -> Result<()> {
    let options = JoinOptions {
        listen: wildcard_address(GRPC_PORT).to_string(),
        advertise: Some(pod.config.raft_address(pod.ordinal)),
        metrics_listen: None,
        data_dir: None,
        check_membership: false,
    };
    let joined =
        joining::join(Some(&JoinToken::from_text(token)?), &options, directory, env).await?;
    tracing::info!(event = "joined", node = joined.node_id, already = false, "joined the fleet");
    Ok(())
}

/// Returns the pod's external address, waiting for its load balancer if it never had one.
async fn external_address(
    pod: &Pod,
    objects: &ReleaseObjects,
    config: &Path,
    log: &mut WaitLog,
) -> Result<Option<String>> {
    if !pod.config.external_from_load_balancer {
        return Ok(pod.config.external_addresses.get(pod.ordinal).cloned());
    }
    let name = pod.name();
    if let Some(previous) = settings::previous_external_address(config)? {
        let current = objects.load_balancer_address(&name);
        if let Ok(Ok(Some(current))) = tokio::time::timeout(KNOWN_ADDRESS_TIMEOUT, current).await {
            return Ok(Some(current));
        }
        tracing::warn!("cannot read the load balancer address of Service {name}; using {previous}");
        return Ok(Some(previous));
    }
    loop {
        let reason = match objects.load_balancer_address(&name).await {
            Ok(Some(address)) => return Ok(Some(address)),
            Ok(None) => format!(
                "waiting for the load balancer of Service {name} to get an address. If the cluster \
                 has no load balancers, change the Helm value `external.type`"
            ),
            Err(error) => format!("{}; retrying", error.cli_message()),
        };
        log.wait(false, reason).await;
    }
}

/// Removes the group permissions that Kubernetes adds to a volume with `fsGroup`. This fails, and is
/// not wanted, for files of another UID, which the pod can read only through the group.
fn restrict_permissions(directory: &Path) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry
            .metadata()
            .is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o77 != 0)
        {
            let _ = std::fs::set_permissions(entry.path(), std::fs::Permissions::from_mode(0o600));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::login::helm_chart::PodConfig;

    fn pod(ordinal: usize, replicas: usize) -> Pod {
        let json = serde_json::json!({"name": "sr", "namespace": "ns", "fleet": "f", "replicas": replicas});
        Pod { config: serde_json::from_value::<PodConfig>(json).unwrap(), ordinal }
    }

    fn seen(entries: &[(usize, &str)]) -> Observation {
        let entries =
            entries.iter().map(|(pod, value)| (format!("join.sr-{pod}"), (*value).into()));
        Observation { bootstrap: entries.collect(), ..Observation::default() }
    }

    #[test]
    fn pod_zero_initializes_once_all_peers_are_empty() {
        assert_eq!(next_step(&pod(0, 1), &seen(&[])), Step::Initialize);
        let all = seen(&[(1, REQUESTED), (2, REQUESTED)]);
        assert_eq!(next_step(&pod(0, 3), &all), Step::Initialize);
        assert_eq!(next_step(&pod(1, 3), &all), Step::AwaitToken);
        assert_eq!(next_step(&pod(1, 3), &seen(&[])), Step::RequestToken);
    }

    #[test]
    fn recovery_needs_a_bucket_and_only_empty_volumes() {
        let with_bucket = |ordinal, replicas| {
            let mut pod = pod(ordinal, replicas);
            pod.config.settings = toml::toml! { bucket = { url = "s3://fleet" } };
            pod
        };
        let recorded =
            |entries: &[(usize, &str)]| Observation { is_fleet_recorded: true, ..seen(entries) };
        let all = || recorded(&[(0, REQUESTED), (1, STILL_MEMBER), (2, REQUESTED)]);
        for (pod, seen, expected) in [
            (with_bucket(0, 3), all(), Step::AwaitRecovery),
            (with_bucket(0, 1), recorded(&[]), Step::RequestToken),
            (with_bucket(0, 1), recorded(&[(0, REQUESTED)]), Step::AwaitRecovery),
            (pod(0, 3), all(), Step::AwaitToken),
            (with_bucket(2, 3), all(), Step::AwaitToken),
            (with_bucket(0, 5), all(), Step::AwaitToken),
            (with_bucket(0, 3), Observation { is_peer_serving: true, ..all() }, Step::AwaitToken),
            (
                with_bucket(0, 3),
                recorded(&[(0, REQUESTED), (1, "token"), (2, REQUESTED)]),
                Step::AwaitToken,
            ),
        ] {
            assert_eq!(next_step(&pod, &seen), expected, "{seen:?}");
        }
    }

    #[test]
    fn any_sign_of_a_fleet_prevents_initialization() {
        let all = || seen(&[(1, REQUESTED), (2, REQUESTED)]);
        for (seen, expected) in [
            (Observation { is_fleet_recorded: true, ..all() }, Step::RequestToken),
            (Observation { is_peer_serving: true, ..all() }, Step::RequestToken),
            (seen(&[]), Step::AwaitPeer("sr-1".into())),
            (seen(&[(1, REQUESTED), (2, STILL_MEMBER)]), Step::AwaitPeer("sr-2".into())),
            (seen(&[(0, REQUESTED), (1, REQUESTED), (2, REQUESTED)]), Step::AwaitToken),
            (seen(&[(0, STILL_MEMBER)]), Step::AwaitRemoval),
            (seen(&[(0, "token")]), Step::Join("token".into())),
        ] {
            assert_eq!(next_step(&pod(0, 3), &seen), expected, "{seen:?}");
        }
    }
}
