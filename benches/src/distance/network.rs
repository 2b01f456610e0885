//! The network of the `distance` group: MinIO, and the proxies in front of it and the coordinators.

use std::path::Path;
use std::process::Command;

use anyhow::{Error, Result};
use tests::S3;

use crate::backups::restic::{Restic, ResticRepository};
use crate::delay_proxy::{DelayProxy, RoundTripDelay};
use crate::process::CommandResult;
use crate::strongroom::{BenchFleet, StrongroomBinary};

/// Round-trip time from the agent and the CLI to the coordinators.
pub(super) const COORDINATOR_MILLIS: u32 = 100;
/// Round-trip time from the coordinators, the CLI and restic to the bucket.
const BUCKET_MILLIS: u32 = 50;
/// A bucket without the Object Lock that the harness sets on its own.
const BUCKET: &str = "benches";
/// The region of the harness's MinIO.
const REGION: &str = "local";

/// Whether the proxies add their delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Distance {
    Near,
    Far,
}

impl Distance {
    /// Returns both distances, in an order that alternates between runs.
    pub(super) const fn both(run: usize) -> [Self; 2] {
        if run.is_multiple_of(2) { [Self::Near, Self::Far] } else { [Self::Far, Self::Near] }
    }
}

/// The place where a fleet stores its bundles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BundleStorage {
    Disks,
    Bucket,
}

/// MinIO behind a proxy, and the delays of all proxies. Only [`Self::time`] adds a delay.
pub(super) struct DelayedNetwork {
    to_coordinators: RoundTripDelay,
    to_bucket: RoundTripDelay,
    bucket_proxy: DelayProxy,
    minio: S3,
}

impl DelayedNetwork {
    /// Starts MinIO with its files in `directory`.
    pub(super) fn start(directory: &Path) -> Result<Self> {
        let minio = S3::minio(directory).map_err(Error::msg)?;
        minio.minio_client(&["mb", "--region", REGION, &format!("store/{BUCKET}")]);
        let to_bucket = RoundTripDelay::default();
        let bucket_proxy = DelayProxy::start(minio.minio_address(), &to_bucket)?;
        Ok(Self { to_coordinators: RoundTripDelay::default(), to_bucket, bucket_proxy, minio })
    }

    /// Starts coordinators that agents and users reach through proxies.
    pub(super) fn start_fleet(
        &self,
        program: &StrongroomBinary,
        directory: &Path,
        storage: BundleStorage,
    ) -> Result<BenchFleet> {
        let settings = match storage {
            BundleStorage::Disks => String::new(),
            BundleStorage::Bucket => format!(
                "[bucket]\nurl = {:?}\nendpoint = {:?}\nregion = {REGION:?}\nallow_http = true\n\
                 credentials = {:?}\n[snapshots]\nschedule = \"never\"\n",
                fleet_url(),
                self.endpoint(),
                self.minio.credentials()
            ),
        };
        BenchFleet::start_with(program, directory, Some(&self.to_coordinators), &settings)
    }

    /// Makes a CLI command read the bucket instead of contacting the coordinators.
    pub(super) fn read_from_bucket(&self, command: &mut Command) {
        command.args(["--from", &fleet_url()]).envs(self.variables());
    }

    /// Creates a restic repository in the bucket. Its cache is in `directory`.
    pub(super) fn init_restic(
        &self,
        restic: &Restic,
        directory: &Path,
        name: &str,
    ) -> Result<ResticRepository> {
        let url = format!("s3:{}/{BUCKET}/{name}", self.endpoint());
        restic.init_at(url.into(), &directory.join(name), self.variables())
    }

    /// Runs a command at a distance, and returns its wall time in seconds.
    pub(super) fn time(
        &self,
        distance: Distance,
        run: impl FnOnce() -> Result<CommandResult>,
    ) -> Result<f64> {
        rustix::fs::sync();
        if distance == Distance::Far {
            self.to_coordinators.set_millis(COORDINATOR_MILLIS);
            self.to_bucket.set_millis(BUCKET_MILLIS);
        }
        let finished = run();
        self.to_coordinators.set_millis(0);
        self.to_bucket.set_millis(0);
        Ok(finished?.wall.as_secs_f64())
    }

    fn endpoint(&self) -> String {
        format!("http://{}", self.bucket_proxy.address())
    }

    /// Returns the environment with which the CLI and restic reach the bucket through the proxy.
    fn variables(&self) -> Vec<(String, String)> {
        let mut variables = self.minio.variables();
        variables.retain(|(name, _)| name != "AWS_ENDPOINT_URL");
        variables.push(("AWS_ENDPOINT_URL".to_owned(), self.endpoint()));
        variables.push(("AWS_DEFAULT_REGION".to_owned(), REGION.to_owned()));
        variables
    }
}

fn fleet_url() -> String {
    format!("s3://{BUCKET}/fleet")
}
