//! Opens a coordinator's storage at startup, in an order in which each part validates the next:
//! data directory, log, snapshots, bundles, ledger.
//!
//! Damaged or foreign data causes a descriptive error. A node that had data never starts empty.

use std::sync::Arc;

use proto::ApiError;
use proto::env::Env;
use proto_types::Code;
use storage::bucket::Bucket;
use storage::bundles::{BundleOptions, BundleStore, FileBundleStore};
use storage::data_dir::{DataDir, DataDirIdentity};
use storage::disk::{Disk, RealDisk, ReservedDisk};
use storage::ledger::{Ledger, LedgerError, SledLedger};
use storage::log::LogOptions;
use storage::raft::log_store::RaftLogStore;
use storage::snapshots::SnapshotStore;
use storage::spawn::Driver;

use crate::errors::error_chain;
use crate::peers::feature_levels::FeatureLevelRange;
use crate::state::applied::AppliedStateObserver;
use crate::state::divergence;
use coordinator_config::Config;

/// The opened storage components, which together hold the directory's lock.
pub(crate) struct OpenedStorage {
    /// The disk underlying all components.
    pub(crate) room: ReservedDisk,
    pub(crate) data_dir: DataDir,
    pub(crate) log: RaftLogStore,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) bundles: Arc<dyn BundleStore>,
    pub(crate) ledger: Arc<dyn Ledger>,
}

/// The disk reserve divided by this value is set aside in addition, where other programs cannot use
/// it.
const EMERGENCY_RESERVE_DIVISOR: u64 = 4;

fn refusal(code: Code, error: &dyn std::error::Error) -> ApiError {
    ApiError::new(code, error_chain(error))
}

type OpenLedger = fn(&DataDir) -> Result<Arc<dyn Ledger>, LedgerError>;

/// The injectable storage dependencies: file system, log writer thread and ledger. A simulation
/// supplies its own.
#[derive(Clone)]
pub struct StorageBackends {
    /// File system for all durable files except the ledger.
    pub disk: Arc<dyn Disk>,
    /// Runs the log writer.
    pub driver: Driver,
    /// Segment size and cache settings of the log.
    pub log: LogOptions,
    /// Opens the ledger, which never holds the only copy of any data.
    pub open_ledger: OpenLedger,
    /// Overrides the bucket from the config.
    pub bucket: Option<Bucket>,
    /// Optional observer of applied states.
    pub witness: Option<AppliedStateObserver>,
}

impl StorageBackends {
    /// Uses the operating system's disk and threads, and a sled ledger.
    pub fn system() -> Self {
        Self {
            disk: Arc::new(RealDisk),
            driver: Driver::threads(),
            log: LogOptions::default(),
            open_ledger: |data_dir| {
                let (ledger, opened) = SledLedger::open(data_dir)?;
                tracing::info!(event = "ledger_opened", ?opened, "ledger opened");
                Ok(Arc::new(ledger))
            },
            bucket: None,
            witness: None,
        }
    }
}

/// Opens all components on a blocking thread.
pub(crate) async fn open(
    config: &Config,
    env: &Env,
    machine: StorageBackends,
) -> Result<OpenedStorage, ApiError> {
    let config = config.clone();
    env.blocking("open-data", move || open_blocking(&config, machine))
        .await
        .map_err(|error| ApiError::new(Code::Internal, error.to_string()))?
}

fn open_blocking(config: &Config, machine: StorageBackends) -> Result<OpenedStorage, ApiError> {
    let StorageBackends { disk, driver, log: options, open_ledger, .. } = machine;
    let identity = DataDirIdentity { fleet: config.fleet.id, node: config.node_id };
    let max = FeatureLevelRange::up_to(config.upgrade.level_max()).max;
    let reserve_bytes = config.limits.disk_reserve_bytes;
    let room = ReservedDisk::new(disk, &config.data_dir, reserve_bytes / EMERGENCY_RESERVE_DIVISOR);
    let data_dir =
        DataDir::open_or_create_at(Arc::new(room.clone()), &config.data_dir, identity, max)
            .map_err(|error| refusal(error.code(), &error))?;
    if let Some(reason) = divergence::recorded(&data_dir)? {
        return Err(divergence::error(config.node_id, &reason));
    }
    let log = RaftLogStore::open(&data_dir, options, driver)
        .map_err(|error| refusal(error.code(), &error))?;
    let (snapshots, damaged) = SnapshotStore::open(&data_dir, log.bounds())
        .map_err(|error| refusal(error.code(), &error))?;
    for snapshot in damaged {
        tracing::error!(
            event = "snapshot_damaged",
            path = %snapshot.path.display(),
            error = error_chain(&snapshot.error),
            "quarantined a damaged Raft snapshot and recovered from the log; a finding will be \
             raised once the coordinator is up"
        );
    }
    let options = BundleOptions { reserve_bytes };
    let bundles =
        FileBundleStore::open(&data_dir, options).map_err(|error| refusal(error.code(), &error))?;
    let held = bundles.list().map_err(|error| refusal(error.code(), &error))?;
    // The ledger cannot use the reserved space directly, so release some and retry.
    let ledger = loop {
        match open_ledger(&data_dir) {
            Err(error) if error.code() == Code::NoSpace && room.release_one() => {}
            opened => break opened.map_err(|error| refusal(error.code(), &error))?,
        }
    };
    let report = ledger.rebuild_from(&held).map_err(|error| refusal(error.code(), &error))?;
    tracing::info!(
        event = "opened",
        data_dir = %config.data_dir.display(),
        bundles = held.len(),
        ledger_added = report.added,
        ledger_removed = report.removed,
        "data directory opened"
    );
    Ok(OpenedStorage { room, data_dir, log, snapshots, bundles: Arc::new(bundles), ledger })
}
