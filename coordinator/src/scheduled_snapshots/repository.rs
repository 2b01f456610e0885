//! Read access to scheduled snapshots without a running coordinator, for finding and fetching the
//! newest one.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use proto::ApiError;
use proto_types::{Code, FleetId, LogTime, count};

use super::ownership::FleetIdentity;
use super::plan;
use super::target::{ScheduledSnapshotTarget, io_error};
use coordinator_config::SnapshotsConfig;
use coordinator_snapshot::peek_state;

/// The snapshot to recover from.
#[derive(Debug, PartialEq, Eq)]
pub struct NewestSnapshot {
    /// The snapshot's name.
    pub name: String,
    /// The newest snapshot of each other fleet at the location. None of them has a cluster.
    pub skipped: Vec<String>,
}

/// The newest snapshot of one fleet.
#[derive(Debug, Clone)]
struct FleetSnapshot {
    name: String,
    fleet: FleetId,
    /// `None` if the state is unreadable.
    clusters: Option<u64>,
}

/// Chooses the only fleet that has clusters, or else the newest. A fleet that was reinstalled after
/// a disaster has the newest snapshots, but is empty.
fn choose(
    fleets: &[FleetSnapshot],
    unreadable: &[String],
) -> Result<Option<NewestSnapshot>, ApiError> {
    let with_clusters: Vec<_> = fleets.iter().filter(|it| it.clusters != Some(0)).collect();
    let chosen = match with_clusters[..] {
        [only] => Some(only),
        [] if unreadable.is_empty() => fleets.first(),
        _ => {
            let describe = |it: &FleetSnapshot| {
                let clusters = it.clusters.map_or("unreadable".to_owned(), |n| count(n, "cluster"));
                format!("{} (fleet {}, {clusters})", it.name, it.fleet)
            };
            let unreadable = unreadable.first().map(|name| format!("{name} (unreadable)"));
            let choices: Vec<_> = fleets.iter().map(describe).chain(unreadable).collect();
            let text = format!(
                "cannot choose the newest snapshot, because the location may be shared by several \
                 fleets. Pass --name with one of these: {}",
                choices.join(", ")
            );
            return Err(ApiError::new(Code::Conflict, text).with_flags());
        }
    };
    Ok(chosen.map(|chosen| {
        let others = fleets.iter().map(|it| it.name.clone()).filter(|name| *name != chosen.name);
        NewestSnapshot { name: chosen.name.clone(), skipped: others.collect() }
    }))
}

/// The directory or bucket that holds the scheduled snapshots.
#[derive(Debug)]
pub struct SnapshotRepository {
    target: ScheduledSnapshotTarget,
}

impl SnapshotRepository {
    /// Opens the location from a coordinator config, or from a file with only its `[snapshots]` or
    /// `[bucket]` section. It sends no request, and must be called within a Tokio runtime.
    ///
    /// Fails with `INVALID_CONFIG` if the section is missing or invalid.
    pub fn open(config: &Path) -> Result<Self, ApiError> {
        Self::at(&SnapshotsConfig::load(config)?)
    }

    pub(crate) fn at(config: &SnapshotsConfig) -> Result<Self, ApiError> {
        Ok(Self { target: ScheduledSnapshotTarget::open(config)? })
    }

    /// Returns the fleet of each snapshot, newest first, or `None` for an unreadable one. This call
    /// blocks.
    pub(crate) fn owners(&self, now: LogTime) -> Result<Vec<Option<FleetId>>, ApiError> {
        let snapshots = self.target.snapshots(now)?.into_iter();
        Ok(snapshots.map(|(_, header)| header.map(|header| header.fleet)).collect())
    }

    /// Returns the snapshot to recover from, if there is one. This call blocks.
    ///
    /// Fails with `CONFLICT` if several fleets may have clusters.
    pub fn newest(&self, now: LogTime) -> Result<Option<NewestSnapshot>, ApiError> {
        let mut identities: Vec<FleetIdentity> = Vec::new();
        let (mut fleets, mut unreadable) = (Vec::new(), Vec::new());
        for (name, header) in self.target.snapshots(now)? {
            match header {
                // The download reports the error.
                None if fleets.is_empty() => {
                    return Ok(Some(NewestSnapshot { name, skipped: Vec::new() }));
                }
                None => unreadable.push(name),
                Some(header) if identities.iter().any(|fleet| fleet.owns(&header)) => {}
                Some(header) => {
                    let state = peek_state(self.read(&name)?);
                    let identity = state.as_ref().and_then(FleetIdentity::of);
                    identities.push(identity.unwrap_or(FleetIdentity::with_id(header.fleet)));
                    let clusters = state.map(|state| state.clusters().count() as u64);
                    fleets.push(FleetSnapshot { name, fleet: header.fleet, clusters });
                }
            }
        }
        choose(&fleets, &unreadable)
    }

    /// Opens a snapshot for reading, without verifying it. This call and the reader block. For a
    /// bucket, the first read reports a missing snapshot.
    pub fn read(&self, name: &str) -> Result<Box<dyn Read + Send>, ApiError> {
        if !plan::is_snapshot_name(name) {
            let text = format!("{name:?} is not a valid name for a scheduled snapshot");
            return Err(ApiError::new(Code::InvalidArgument, text));
        }
        match &self.target {
            ScheduledSnapshotTarget::Directory(directory) => {
                let path = directory.join(name);
                let file = File::open(&path).map_err(io_error("open", &path))?;
                Ok(Box::new(file))
            }
            ScheduledSnapshotTarget::Bucket(bucket) => Ok(Box::new(bucket.reader(name))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_fleet_never_hides_another() {
        let chosen = |clusters: &[Option<u64>], unreadable: &[String]| {
            let fleets = clusters.iter().zip(0..).map(|(clusters, n)| FleetSnapshot {
                name: n.to_string(),
                fleet: FleetId::from_bytes([n; 16]),
                clusters: *clusters,
            });
            let chosen = choose(&fleets.collect::<Vec<_>>(), unreadable);
            chosen.map(|it| it.map(|it| it.name)).map_err(|error| error.code())
        };
        let damaged = ["damaged".to_owned()];
        assert_eq!(chosen(&[], &[]), Ok(None));
        assert_eq!(chosen(&[Some(0), Some(0)], &[]), Ok(Some("0".into())));
        assert_eq!(chosen(&[Some(0), Some(3)], &damaged), Ok(Some("1".into())));
        assert_eq!(chosen(&[Some(0), None], &[]), Ok(Some("1".into())));
        assert_eq!(chosen(&[Some(1), Some(3)], &[]), Err(Code::Conflict));
        assert_eq!(chosen(&[Some(0)], &damaged), Err(Code::Conflict));
    }
}
