//! Keeps a new fleet from starting on another fleet's bucket, and names the next step.
//!
//! After a disaster, the lost fleet's settings are often installed again with empty disks. An empty
//! fleet would look healthy, and would take the place of the one that has to be recovered.

use std::path::Path;

use proto::ApiError;
use proto::env::Env;
use proto_types::{Code, FleetId, LogTime};
use storage::bucket::Bucket;

use crate::bundle_manager::bucket_owner;
use crate::scheduled_snapshots::SnapshotRepository;
use coordinator_config::{BackupLocations, BucketConfig};

const HELM_RUNBOOK: &str = "docs/helm.md#recovering-from-the-loss-of-all-volumes";

/// The way in which the coordinators are installed, which determines the advice.
#[derive(Debug, Clone, Copy)]
pub enum Installation<'a> {
    /// A pod that already has the files of a new fleet.
    Helm,
    /// The pods of the Helm release with this full name, whose volumes are all empty.
    EmptyPods { namespace: &'a str, name: &'a str },
    /// Plain machines, with the file that names the bucket, if there is one.
    Machines(Option<&'a Path>),
}

/// The data that a fleet has left in a location.
#[derive(Debug)]
pub(crate) struct Occupant {
    pub(crate) url: String,
    /// `None` if the data does not identify its fleet.
    fleet: Option<FleetId>,
    /// Whether the location is the bucket, and not only that of the snapshots.
    is_bucket: bool,
}

/// Checks that a new fleet may use these locations. Writes nothing.
///
/// # Errors
/// Returns `WRONG_FLEET` if one has a fleet's data, and another code if one cannot be read.
#[proto::boxed]
pub async fn require_vacant(
    locations: &BackupLocations,
    installation: Installation<'_>,
    env: &Env,
) -> Result<(), ApiError> {
    find_own_data(locations, None, installation, env).await.map(drop)
}

/// Like [`require_vacant`], but returns the data of the fleet `own` instead of failing.
pub(crate) async fn find_own_data(
    locations: &BackupLocations,
    own: Option<FleetId>,
    installation: Installation<'_>,
    env: &Env,
) -> Result<Option<Occupant>, ApiError> {
    let search = async {
        let bucket = locations.bucket.as_ref().map(|it| it.open("bucket")).transpose()?;
        let snapshots = match &locations.snapshots {
            Some(config) => Some((config.to.url.clone(), SnapshotRepository::at(config)?)),
            None => None,
        };
        let now = env.clock.now();
        let search = env.blocking("inspect-bucket", move || find(bucket, snapshots, own, now));
        search.await.map_err(|error| ApiError::new(Code::Internal, error.to_string()))?
    };
    let found: Result<Option<Occupant>, ApiError> = search.await;
    match found.map_err(|error| cannot_initialize(&error, installation))? {
        Some(occupant) if own.is_none() || occupant.fleet != own => {
            let fleet =
                occupant.fleet.map_or("another fleet".to_owned(), |id| format!("fleet {id}"));
            let message = format!(
                "cannot initialize a new fleet: {} already has the data of {fleet}. {}",
                occupant.url,
                recovery_advice(locations, &occupant, installation)
            );
            Err(ApiError::new(Code::WrongFleet, message).with_flags())
        }
        own_data => Ok(own_data),
    }
}

/// Explains that a new fleet waits for a bucket that it cannot use.
pub(crate) fn cannot_initialize(cause: &ApiError, installation: Installation<'_>) -> ApiError {
    let next = match installation {
        // A rolling update does not replace pods that are not ready.
        Installation::Helm | Installation::EmptyPods { .. } => {
            ". If you correct the Helm values, also replace the waiting pods with `kubectl delete \
             pod -n NAMESPACE -l app.kubernetes.io/name=strongroom`"
        }
        Installation::Machines(_) => "",
    };
    let message =
        format!("cannot initialize a new fleet until its bucket is usable: {cause}{next}");
    cause.wrapped(Code::Unavailable, message)
}

/// Returns the data in the locations. That of the fleet `own` takes precedence. This call blocks.
fn find(
    bucket: Option<Bucket>,
    snapshots: Option<(String, SnapshotRepository)>,
    own: Option<FleetId>,
    now: LogTime,
) -> Result<Option<Occupant>, ApiError> {
    if let Some(bucket) = bucket
        && let Some(owner) = bucket_owner(&bucket, own)?
    {
        return Ok(Some(Occupant { url: bucket.to_string(), fleet: owner.fleet, is_bucket: true }));
    }
    let Some((url, repository)) = snapshots else { return Ok(None) };
    let saved = repository.owners(now)?;
    let fleet = saved.iter().find(|fleet| own.is_some() && **fleet == own).or(saved.first());
    Ok(fleet.map(|fleet| Occupant { url, fleet: *fleet, is_bucket: false }))
}

/// Names the command that recovers a fleet into the empty pods of a Helm release.
pub fn helm_recovery_advice(namespace: &str, name: &str) -> String {
    let name = if name == "strongroom" { String::new() } else { format!(" --name {name}") };
    format!(
        "To recover it, export the bucket's credentials and endpoint, and run `strongroom fleet \
         recover --namespace {namespace}{name} --shares` ({HELM_RUNBOOK})"
    )
}

/// Names the command that recovers the occupant, and the way to start a new fleet instead.
fn recovery_advice(
    locations: &BackupLocations,
    occupant: &Occupant,
    installation: Installation<'_>,
) -> String {
    let (file, runbook, settings) = match installation {
        Installation::Helm | Installation::EmptyPods { .. } => (
            None,
            "docs/helm.md#restoring-a-snapshot",
            "the Helm values bucket.url and snapshots.to",
        ),
        Installation::Machines(file) => (
            file,
            "docs/lost-coordinators.md#recover-from-a-snapshot",
            "bucket.url and snapshots.to",
        ),
    };
    let fetch = "strongroom snapshot fetch fleet.snapshot --config";
    let only_snapshots = locations.snapshots.as_ref().filter(|_| !occupant.is_bucket);
    let recover = match (only_snapshots, file, installation) {
        (Some(_), Some(file), _) => {
            format!("To recover it, run `{fetch} {}`, and follow {runbook}", file.display())
        }
        (Some(snapshots), None, _) => format!(
            "To recover it, export the bucket's credentials, run `echo \"snapshots = {}\" | {fetch} \
             /dev/stdin`, and follow {runbook}",
            inline_table(&snapshots.to)
        ),
        (None, _, Installation::EmptyPods { namespace, name }) => {
            helm_recovery_advice(namespace, name)
        }
        (None, _, Installation::Helm) => format!(
            "To recover it, uninstall the release, delete its PVCs, and follow {HELM_RUNBOOK}"
        ),
        (None, _, Installation::Machines(_)) => format!(
            "To recover it, export the bucket's credentials and endpoint, and run `strongroom fleet \
             recover --from {}{} --dir DIR --listen HOST:PORT --shares` with a new directory \
             (docs/lost-coordinators.md#recover-from-the-bucket)",
            occupant.url,
            file.map(|file| format!(" --settings {}", file.display())).unwrap_or_default()
        ),
    };
    format!("{recover}. To start a new fleet instead, use another prefix in {settings} (if set)")
}

/// Formats a location as a `[snapshots]` section on one line. The paths are omitted, because they
/// exist only in the coordinator's container.
fn inline_table(to: &BucketConfig) -> String {
    let keys =
        [("to", Some(&to.url)), ("endpoint", to.endpoint.as_ref()), ("region", to.region.as_ref())];
    let keys = keys.into_iter().filter_map(|(key, value)| Some(format!("{key} = '{}'", value?)));
    let keys = keys.chain(to.allow_http.then(|| "allow_http = true".to_owned()));
    format!("{{{}}}", keys.collect::<Vec<_>>().join(", "))
}
