//! The `[bucket]` and `[snapshots]` config sections: object stores for bundles and for scheduled
//! snapshots.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use coordinator_core::{BundleLocation, State};
use proto::ApiError;
use proto::input_file::InputLimit;
use proto::schedule::Schedule;
use proto_types::Code;
use serde::Deserialize;
use storage_bucket::{Bucket, BucketSettings, BucketSettingsError};

/// The `[bucket]` section: where a new fleet stores its bundles, and an existing one after an admin
/// runs `fleet bundles --to bucket`.
///
/// The bucket and prefix must be the same on every coordinator, and no other fleet may use them.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BucketConfig {
    /// `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX`, `az://CONTAINER/PREFIX`, or `file:///DIRECTORY`
    /// for a directory that all coordinators share.
    pub url: String,
    /// Custom endpoint for a compatible store, as `https://HOST:PORT`.
    pub endpoint: Option<String>,
    /// Region, for S3 only.
    pub region: Option<String>,
    /// Whether the endpoint may use `http://`.
    #[serde(default)]
    pub allow_http: bool,
    /// PEM file with CA certificates to trust for the endpoint, in addition to the system roots.
    pub ca: Option<PathBuf>,
    /// File of `NAME=VALUE` lines, such as `AWS_ACCESS_KEY_ID=…`. It may change while the
    /// coordinator runs. If unset, the environment variables `AWS_*`, `GOOGLE_*` and `AZURE_*` are
    /// used.
    pub credentials: Option<PathBuf>,
    /// Number of days by which the leader keeps extending the Object Lock of needed objects. S3 only.
    pub lock_days: Option<u32>,
}

impl BucketConfig {
    /// Builds the bucket settings from the current contents of the files.
    pub fn settings(&self) -> Result<BucketSettings, ApiError> {
        let refused = |text: String| ApiError::new(Code::InvalidConfig, text);
        let unreadable = |path: &Path, error: std::io::Error| {
            refused(format!("cannot read {}: {error}", path.display()))
        };
        let read_ca =
            |path: &Path| InputLimit::PEM.read(path).map_err(|error| unreadable(path, error));
        let ca_pem = self.ca.as_deref().map(read_ca).transpose()?;
        let options: BTreeMap<String, String> = match &self.credentials {
            Some(path) => {
                let text = InputLimit::CREDENTIAL
                    .read_text(path)
                    .map_err(|error| unreadable(path, error))?;
                BucketSettings::read_options(&text)
                    .map_err(|error| refused(format!("{}: {error}", path.display())))?
            }
            None => BucketSettings::options_from_env(&self.url, std::env::vars()),
        };
        Ok(BucketSettings {
            url: self.url.clone(),
            endpoint: self.endpoint.clone(),
            region: self.region.clone(),
            allow_http: self.allow_http,
            ca_pem: ca_pem.map(|pem| pem.to_vec()),
            options,
            ..BucketSettings::default()
        })
    }

    /// Opens the bucket without sending a request.
    pub fn open(&self, key: &str) -> Result<Bucket, ApiError> {
        Bucket::open(&self.settings()?, tokio::runtime::Handle::current())
            .map_err(|error| ApiError::new(Code::InvalidConfig, format!("{key}.{error}")))
    }

    pub(super) fn check(&self, key: &str, url_key: &str, problems: &mut Vec<String>) {
        let settings = BucketSettings {
            url: self.url.clone(),
            endpoint: self.endpoint.clone(),
            allow_http: self.allow_http,
            ..BucketSettings::default()
        };
        problems.extend(settings.check().err().map(|error| match error {
            BucketSettingsError::Url(problem) => format!("{key}.{url_key}: {problem}"),
            error => format!("{key}.{error}"),
        }));
        match self.lock_days {
            Some(_) if !self.url.starts_with("s3://") => problems.push(format!(
                "{key}.lock_days: only s3:// buckets support it; on Google and Azure, use soft delete"
            )),
            Some(0 | 3651..) => problems.push(format!("{key}.lock_days: must be from 1 to 3650")),
            _ => {}
        }
    }

    pub(super) fn relative_to(mut self, directory: &Path) -> Self {
        for path in [&mut self.ca, &mut self.credentials].into_iter().flatten() {
            *path = directory.join(&*path);
        }
        self
    }
}

/// The `[snapshots]` section: scheduled coordinator snapshots, which the leader saves. It must be
/// the same on every coordinator.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct SnapshotsFile {
    schedule: String,
    time_zone: String,
    to: String,
    endpoint: Option<String>,
    region: Option<String>,
    allow_http: bool,
    ca: Option<PathBuf>,
    credentials: Option<PathBuf>,
    include_bundles: Option<bool>,
    keep_last: u32,
    keep_days: u32,
    stale_after_hours: u64,
}

impl Default for SnapshotsFile {
    fn default() -> Self {
        Self {
            schedule: "30 2 * * *".to_owned(),
            time_zone: "UTC".to_owned(),
            to: String::new(),
            endpoint: None,
            region: None,
            allow_http: false,
            ca: None,
            credentials: None,
            include_bundles: None,
            keep_last: 7,
            keep_days: 0,
            stale_after_hours: 48,
        }
    }
}

/// Schedule value that turns off a fleet's scheduled snapshots.
const NEVER: &str = "never";
/// The directory of the fleet's bucket that holds the snapshots, unless `to` is set.
const BUCKET_DIRECTORY: &str = "snapshots";

/// Validated settings for scheduled snapshots.
#[derive(Debug, Clone)]
pub struct SnapshotsConfig {
    /// A five-field cron pattern with a time zone.
    pub schedule: Arc<Schedule>,
    /// Destination bucket or directory.
    pub to: BucketConfig,
    /// The URL of the fleet's bucket, if the destination is a directory of it.
    bucket_url: Option<String>,
    /// Whether a snapshot includes all bundles, if the section says so.
    include_bundles: Option<bool>,
    /// Number of good snapshots to keep regardless of age. At least 1.
    pub keep_last: u32,
    /// Snapshots from this many recent days are also kept. 0 disables this rule.
    pub keep_days: u32,
    /// Hours without a good snapshot after which a finding is raised.
    pub stale_after_hours: u64,
}

impl SnapshotsConfig {
    /// Returns whether a snapshot of `state` includes all bundles. By default it does, unless they are
    /// in the bucket and stay there.
    pub fn includes_bundles(&self, state: &State) -> bool {
        let location = state.location();
        self.include_bundles.unwrap_or_else(|| {
            location.to != BundleLocation::Bucket
                || !location.settled && state.not_in_bucket().next().is_some()
        })
    }

    /// Returns whether the destination is a directory of the fleet's own bucket.
    pub const fn is_in_bucket(&self) -> bool {
        self.bucket_url.is_some()
    }

    /// Opens the destination as an object store, without sending a request.
    pub fn open(&self) -> Result<Bucket, ApiError> {
        let Some(url) = self.bucket_url.clone() else { return self.to.open("snapshots") };
        // A `file://` URL could not name the directory before it exists.
        let bucket = BucketConfig { url, ..self.to.clone() }.open("bucket")?;
        Ok(bucket.subdirectory(BUCKET_DIRECTORY))
    }
}

/// Upper bound of 366 days, which also prevents overflow.
const STALE_HOURS_MAX: u64 = 366 * 24;

impl SnapshotsFile {
    pub(super) fn is_never(&self) -> bool {
        self.schedule == NEVER
    }

    /// Returns the section with the default schedule, for callers that need only its location.
    pub(super) fn with_default_schedule(self) -> Self {
        let Self { schedule, time_zone, .. } = Self::default();
        Self { schedule, time_zone, ..self }
    }

    /// Validates the section. Without `to`, the location and the connection settings that the
    /// section omits come from `bucket`, whose paths must still be relative to `directory`.
    pub(super) fn check(
        self,
        bucket: Option<&BucketConfig>,
        directory: &Path,
        problems: &mut Vec<String>,
    ) -> Option<SnapshotsConfig> {
        let bucket = bucket.filter(|_| self.to.is_empty());
        let in_bucket =
            |it: &BucketConfig| format!("{}/{BUCKET_DIRECTORY}", it.url.trim_end_matches('/'));
        let to = BucketConfig {
            url: bucket.map_or(self.to, in_bucket),
            endpoint: self.endpoint.or_else(|| bucket?.endpoint.clone()),
            region: self.region.or_else(|| bucket?.region.clone()),
            allow_http: self.allow_http || bucket.is_some_and(|bucket| bucket.allow_http),
            ca: self.ca.or_else(|| bucket?.ca.clone()),
            credentials: self.credentials.or_else(|| bucket?.credentials.clone()),
            lock_days: None,
        };
        if to.url.is_empty() {
            problems.push(
                "snapshots.to: missing; set it to the directory or bucket for snapshots, or add a \
                 [bucket] section"
                    .to_owned(),
            );
        } else if bucket.is_none() {
            to.check("snapshots", "to", problems);
        }
        if self.keep_last == 0 {
            problems.push("snapshots.keep_last: must be at least 1".to_owned());
        }
        if !(1..=STALE_HOURS_MAX).contains(&self.stale_after_hours) {
            problems.push(format!(
                "snapshots.stale_after_hours: {} is not between 1 and {STALE_HOURS_MAX}",
                self.stale_after_hours
            ));
        }
        match Schedule::parse(&self.schedule, &self.time_zone) {
            Ok(schedule) => Some(SnapshotsConfig {
                schedule: Arc::new(schedule),
                to: to.relative_to(directory),
                bucket_url: bucket.map(|bucket| bucket.url.clone()),
                include_bundles: self.include_bundles,
                keep_last: self.keep_last,
                keep_days: self.keep_days,
                stale_after_hours: self.stale_after_hours,
            }),
            Err(problem) => {
                problems.push(format!("snapshots.{problem}"));
                None
            }
        }
    }
}
