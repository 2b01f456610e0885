//! A simulated coordinator: the production coordinator code (`run_on`) on an in-memory disk that
//! persists across restarts.

use std::path::Path;
use std::sync::Arc;

use bundle::RecoveryPublic;
use coordinator::config::Config;
use coordinator::{AppliedStateObserver, RunError, StorageBackends};
use proto::env::Env;
use proto::identity::Principal;
use proto_types::{FleetId, NodeId};
use storage::bucket::Bucket;
use storage::log::LogOptions;
use storage::spawn::Driver;
use storage_testing::disk::SimDisk;
use storage_testing::ledger::MemoryLedger;
use tokio_util::sync::CancellationToken;

use super::host::SimHost;
use super::net::{HostId, SimNetwork, address};
use crate::pki::Pki;

/// Settings that all coordinators share.
pub struct SimCoordinatorSettings<'a> {
    pub fleet: FleetId,
    /// The fleet's public recovery key.
    pub recovery: RecoveryPublic,
    /// The CA that issues certificates.
    pub pki: &'a Pki,
    /// Number of log entries between snapshots.
    pub snapshot_every: u64,
    /// Optional object storage for bundles, in addition to the disks.
    pub bucket: Option<Bucket>,
    /// The file with the initial retention policy.
    pub policy: Option<&'a Path>,
}

/// A simulated coordinator, running or stopped.
pub struct SimCoordinator {
    pub host: SimHost<Result<(), RunError>>,
    /// The disk, which persists across restarts.
    pub disk: SimDisk,
    config: Config,
    bucket: Option<Bucket>,
    /// Simulated time of the next start, if the coordinator is down.
    pub starts_at: Option<u64>,
    /// Whether the coordinator was removed from the fleet.
    pub is_retired: bool,
}

impl SimCoordinator {
    /// Creates a coordinator with an empty disk. `seeds` are the initial members, and any other
    /// node joins them.
    pub fn new(
        id: HostId,
        seeds: &[HostId],
        common: &SimCoordinatorSettings<'_>,
        network: &SimNetwork,
        seed: u64,
    ) -> Self {
        let node = NodeId::new(u64::from(id));
        let tls = common.pki.issue(&format!("node-{id}"), Principal::Coordinator(node));
        let join = if seeds.contains(&id) { "" } else { "join = true\n" };
        let policy = common.policy.map(|path| format!("policy = \"{}\"\n", path.display()));
        let policy = policy.unwrap_or_default();
        let mut text = format!(
            "node_id = {id}\nname = \"coordinator-{id}\"\ndata_dir = \"/data\"\nlisten = \"{}\"\n{join}\
             [tls]\nca = \"{}\"\ncertificate = \"{}\"\nkey = \"{}\"\n\
             [fleet]\nid = \"{}\"\nname = \"simulated\"\nrecovery_hpke = \"{}\"\nrecovery_signing = \"{}\"\n\
             {policy}[retention]\ngrace_seconds = 1\n\
             [raft]\nsnapshot_every_entries = {}\nsnapshot_keep_entries = 10\n\
             [limits]\ndisk_reserve_bytes = 65536\n",
            address(id),
            tls.ca.display(),
            tls.certificate.display(),
            tls.key.display(),
            common.fleet,
            hex::encode(common.recovery.hpke),
            hex::encode(common.recovery.signing),
            common.snapshot_every,
        );
        for seed in seeds {
            let member = format!(
                "[[members]]\nid = {seed}\nname = \"coordinator-{seed}\"\naddress = \"{}\"\n",
                address(*seed)
            );
            text.push_str(&member);
        }
        let config = Config::parse(&text, Path::new("/")).expect("a config that is valid");
        let host = SimHost::new(id, &format!("node-{id}"), network.clone(), seed);
        let bucket = common.bucket.clone();
        Self { host, disk: SimDisk::new(), config, bucket, starts_at: None, is_retired: false }
    }

    /// Starts the coordinator at the simulated time `now`.
    pub fn start(&mut self, now: u64, witness: AppliedStateObserver) {
        self.starts_at = None;
        let config = self.config.clone();
        let machine = StorageBackends {
            disk: Arc::new(self.disk.clone()),
            driver: Driver::Inline,
            // Use small sizes, so that a short run creates many segments and reads old entries from
            // disk.
            log: LogOptions {
                segment_bytes: 64 << 10,
                cache_bytes: 8 << 10,
                ..LogOptions::default()
            },
            open_ledger: |_| Ok(Arc::new(MemoryLedger::new())),
            bucket: self.bucket.clone(),
            witness: Some(witness),
        };
        self.host.start(now, move |env: Env| async move {
            coordinator::run_on(config, env, machine, CancellationToken::new()).await
        });
    }
}
