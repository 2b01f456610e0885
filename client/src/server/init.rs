//! The `fleet init` workflow, which initializes a new fleet, or a replacement for a lost one from a
//! snapshot of its coordinators.

use std::path::{Path, PathBuf};

use backup::text::escape;
use coordinator::bucket_occupancy::{Installation, require_vacant};
use coordinator::config::{BackupLocations, Config, SharedFleetSettings};
use coordinator_policy::PolicyFile;
use proto_types::Code;
use serde::Serialize;

use crate::files::keys;
use crate::files::staging::StagingDir;
use crate::fleet::policies;
use crate::keyring::recovery::LoadedRecoveryKey;
use crate::server::bootstrap::{self, FirstNode, FleetSeed, USER_DIR};
use crate::server::bootstrap_from_snapshot::{self, DEFAULT_ADMIN_NAME};
use crate::server::coordinator_files::{CONFIG, advertised_address};
use crate::server::snapshots;
use crate::{Error, Result, Session};

/// Options of [`initialize_fleet`]. Set either `name` or `from_snapshot`.
#[derive(Debug, Clone, Default)]
pub struct InitOptions {
    /// The recovery.pub of a new fleet.
    pub recovery_key: Option<PathBuf>,
    /// Name of a new fleet.
    pub name: Option<String>,
    /// Snapshot of the lost fleet to replace.
    pub from_snapshot: Option<PathBuf>,
    /// Accept a damaged snapshot.
    pub partial: bool,
    /// File with config sections that all coordinators share.
    pub settings: Option<PathBuf>,
    /// Promote each coordinator that joins to a voter automatically.
    pub auto_promote: bool,
    /// File with the initial retention policies.
    pub policy: Option<PathBuf>,
    /// Directory for the files of the coordinator and the first admin.
    pub dir: PathBuf,
    /// `host:port` for gRPC.
    pub listen: String,
    /// `host:port` at which others reach the coordinator.
    pub advertise: Option<String>,
    /// `host:port` for `/metrics`.
    pub metrics_listen: Option<String>,
    /// Data directory. Defaults to a directory next to the config.
    pub data_dir: Option<PathBuf>,
    /// Name of the first coordinator.
    pub node_name: Option<String>,
    /// Name of the first admin.
    pub operator: Option<String>,
}

/// A newly initialized fleet.
#[derive(Debug, Serialize)]
pub struct FleetInitView {
    pub fleet_id: String,
    pub fleet: String,
    pub node_id: u64,
    pub name: String,
    pub address: String,
    pub directory: PathBuf,
    pub config: PathBuf,
    pub operator: String,
    pub operator_dir: PathBuf,
    pub recovery_key_fingerprint: String,
    /// Inherited config sections.
    pub settings: Vec<String>,
    /// Summary of the retention policy.
    pub keeps: String,
}

/// Writes the files of a fleet's first coordinator and admin. `load_key` supplies the private
/// recovery key. It is called only for a snapshot, after the options are validated.
pub async fn initialize_fleet(
    options: InitOptions,
    load_key: impl FnOnce() -> Result<LoadedRecoveryKey>,
    session: &Session,
) -> Result<FleetInitView> {
    for (what, name) in [
        ("--name", options.name.as_ref()),
        ("--node-name", options.node_name.as_ref()),
        ("--admin", options.operator.as_ref()),
    ] {
        let Some(name) = name else { continue };
        proto_types::check_cluster_name(name).map_err(|error| {
            Error::usage(format!("{what} {name:?}: {error}")).with_flags_in(what)
        })?;
    }
    if options.partial && options.from_snapshot.is_none() {
        return Err(Error::usage("--partial requires --from-snapshot FILE").with_flags());
    }
    let policy = options.policy.as_deref().map(policies::file::read).transpose()?;
    let keeps =
        describe_retention(policy.as_ref().map(|(_, file)| file), options.from_snapshot.is_some());
    let address = advertised_address(&options.listen, options.advertise.as_deref())?;
    let data_dir = options
        .data_dir
        .map(|path| std::path::absolute(&path).map_err(|error| Error::io("use", &path, &error)));
    let user = options.operator.as_deref();
    let (seed, id, user) = match (&options.from_snapshot, &options.name) {
        (Some(file), _) => {
            let recovery = load_key()?;
            let found =
                snapshots::damage::open(file, options.partial, session.env(), session.observer())
                    .await?;
            let seed = bootstrap_from_snapshot::seed(&found, file, &recovery)?;
            bootstrap_from_snapshot::require_lost(&seed, &found, session.env()).await?;
            let id = found.first_node(session.env().clock.now());
            (seed, id, bootstrap_from_snapshot::free_name(user, |name| found.knows_user(name)))
        }
        (None, Some(name)) => {
            let public = options.recovery_key.as_deref().ok_or_else(|| {
                Error::usage(
                    "--recovery-pub is missing: a new fleet needs only the public recovery key, \
                     not its shares",
                )
                .with_flags()
                .with_remedy(
                    "pass recovery.pub with --recovery-pub, and omit the shares and --recovery-key",
                )
            })?;
            let recovery = keys::recovery_public(public)?;
            let user = user.unwrap_or(DEFAULT_ADMIN_NAME).to_owned();
            (FleetSeed::generate(name, recovery, session.env())?, 1, user)
        }
        (None, None) => return Err(Error::usage("pass --name or --from-snapshot").with_flags()),
    };
    let settings = load_settings(options.settings.as_deref(), session)?;
    // A pipe cannot be read twice.
    let file = options.settings.as_deref().filter(|file| file.is_file());
    if let (Some(file), None) = (file, &options.from_snapshot) {
        refuse_occupied_bucket(file, session).await?;
    }
    let node = FirstNode {
        settings: settings.with_auto_promotion(options.auto_promote),
        policy: policy.map(|(file, _)| file.text),
        id,
        name: options.node_name.unwrap_or_else(|| format!("coordinator-{id}")),
        listen: options.listen,
        address,
        metrics_listen: options.metrics_listen,
        data_dir: data_dir.transpose()?,
        operator: user,
        writes_operator_files: true,
    };
    bootstrap::initialize(&seed, &node, &options.dir, session.env())?;
    Ok(FleetInitView {
        fleet_id: seed.id.to_string(),
        fleet: seed.name,
        node_id: node.id,
        name: node.name,
        address: node.address,
        config: options.dir.join(CONFIG),
        operator: node.operator,
        operator_dir: options.dir.join(USER_DIR),
        directory: options.dir,
        recovery_key_fingerprint: seed.recovery.fingerprint().to_string(),
        settings: node.settings.sections(),
        keeps,
    })
}

/// Loads the file of `--settings`, and warns about the files that it names but that cannot be copied.
pub(super) fn load_settings(file: Option<&Path>, session: &Session) -> Result<SharedFleetSettings> {
    let loaded = file.map(SharedFleetSettings::load).transpose();
    let settings =
        loaded.map_err(|error| Error::from(error).with_key_suggestion())?.unwrap_or_default();
    for problem in settings.unreadable_files() {
        session
            .observer()
            .warn(&format!("{problem}; put the file at that path on every coordinator"));
    }
    Ok(settings)
}

/// Fails if the settings name a location that has another fleet's data. An unreachable one is only
/// a warning, because the coordinator may have other credentials, and checks its bucket again.
async fn refuse_occupied_bucket(settings: &Path, session: &Session) -> Result<()> {
    let (locations, installation) =
        (BackupLocations::load(settings)?, Installation::Machines(Some(settings)));
    match require_vacant(&locations, installation, session.env()).await {
        Err(error) if error.code() == Code::WrongFleet => return Err(error.into()),
        Err(error) => session
            .observer()
            .warn(&format!("the coordinator may have to wait when it starts: {}", error.message())),
        Ok(()) => {}
    }
    Ok(())
}

/// Loads the config in `directory` if a fleet was already initialized there. Fails if `name` is set
/// and differs from that fleet's name.
pub fn find_initialized(directory: &Path, name: Option<&str>) -> Result<Option<Config>> {
    // An earlier start may have been interrupted after staging all files but before moving them.
    StagingDir::recover(directory, CONFIG)?;
    let path = directory.join(CONFIG);
    if !path.exists() {
        return Ok(None);
    }
    let config = Config::load(&path)?;
    match name {
        Some(name) if name != config.fleet.name => Err(Error::new(
            Code::WrongFleet,
            format!(
                "{} belongs to a coordinator of fleet {}, not {name}",
                escape::path(&path),
                config.fleet.name
            ),
        )
        .with_remedy("pass a different --dir for a different fleet")),
        _ => Ok(Some(config)),
    }
}

fn describe_retention(file: Option<&PolicyFile>, is_from_snapshot: bool) -> String {
    let Some(file) = file.filter(|file| !file.policies.list.is_empty()) else {
        return match is_from_snapshot {
            true => "the snapshot's policies, after you restore it".to_owned(),
            false => "all backups are kept until you run `strongroom policy apply`".to_owned(),
        };
    };
    let all = file.policies.list.iter().map(|policy| match policy.keep.rules().next() {
        Some(_) => format!("{} ({})", policy.name, policy.keep),
        None => format!("{} (prunes nothing)", policy.name),
    });
    let tests = if file.tests() > 0 {
        "; the policy file's tests were skipped because there are no clusters yet"
    } else {
        ""
    };
    format!(
        "{}, time zone {}{tests}",
        all.collect::<Vec<_>>().join(", "),
        file.policies.zone.name()
    )
}
