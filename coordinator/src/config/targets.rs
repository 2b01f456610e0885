//! The `[bucket]` and `[snapshots]` config sections: object stores for bundles and for scheduled
//! snapshots.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proto::ApiError;
use proto::input_file::InputLimit;
use proto::schedule::Schedule;
use proto_types::{Code, file_text};
use serde::Deserialize;
use storage::bucket::{Bucket, BucketSettings};

/// The `[bucket]` section: where bundles are stored after an admin runs
/// `fleet bundles --to bucket`.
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
}

impl BucketConfig {
    /// Builds the bucket settings from the current contents of the files.
    pub(crate) fn settings(&self) -> Result<BucketSettings, ApiError> {
        let refused = |text: String| ApiError::new(Code::InvalidConfig, text);
        let read = |limit: InputLimit, path: &Path| {
            limit
                .read(path)
                .map_err(|error| refused(format!("cannot read {}: {error}", path.display())))
        };
        let ca_pem = self.ca.as_deref().map(|path| read(InputLimit::PEM, path)).transpose()?;
        let options: BTreeMap<String, String> = match &self.credentials {
            Some(path) => {
                let text = read(InputLimit::CREDENTIAL, path)?;
                let text = file_text(&text)
                    .ok_or_else(|| refused(format!("{} is not a text file", path.display())))?;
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
    pub(crate) fn open(&self, key: &str) -> Result<Bucket, ApiError> {
        Bucket::open(&self.settings()?, tokio::runtime::Handle::current())
            .map_err(|error| ApiError::new(Code::InvalidConfig, format!("{key}.{error}")))
    }

    pub(super) fn check(&self, key: &str, problems: &mut Vec<String>) {
        let settings = BucketSettings {
            url: self.url.clone(),
            endpoint: self.endpoint.clone(),
            allow_http: self.allow_http,
            ..BucketSettings::default()
        };
        if let Err(error) = settings.check() {
            problems.push(format!("{key}.{error}"));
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
#[serde(deny_unknown_fields)]
pub(super) struct SnapshotsFile {
    schedule: String,
    #[serde(default = "utc")]
    time_zone: String,
    #[serde(default)]
    to: String,
    endpoint: Option<String>,
    region: Option<String>,
    #[serde(default)]
    allow_http: bool,
    ca: Option<PathBuf>,
    credentials: Option<PathBuf>,
    #[serde(default)]
    include_bundles: bool,
    #[serde(default = "keep_last")]
    keep_last: u32,
    #[serde(default)]
    keep_days: u32,
    #[serde(default = "stale_after_hours")]
    stale_after_hours: u64,
}

/// Schedule value that turns off a fleet's scheduled snapshots.
const NEVER: &str = "never";

fn utc() -> String {
    "UTC".to_owned()
}

const fn keep_last() -> u32 {
    7
}

const fn stale_after_hours() -> u64 {
    48
}

/// Validated settings for scheduled snapshots.
#[derive(Debug, Clone)]
pub struct SnapshotsConfig {
    /// A five-field cron pattern with a time zone.
    pub schedule: Arc<Schedule>,
    /// Destination bucket or directory.
    pub to: BucketConfig,
    /// Whether a snapshot includes all bundles.
    pub include_bundles: bool,
    /// Number of good snapshots to keep regardless of age. At least 1.
    pub keep_last: u32,
    /// Snapshots from this many recent days are also kept. 0 disables this rule.
    pub keep_days: u32,
    /// Hours without a good snapshot after which a finding is raised.
    pub stale_after_hours: u64,
}

impl SnapshotsConfig {
    /// Loads only the `[snapshots]` section of a config file. Fails with `INVALID_CONFIG` if the
    /// file is unreadable or the section is missing or invalid.
    pub(crate) fn load(path: &Path) -> Result<Self, ApiError> {
        #[derive(Deserialize)]
        struct Sections {
            snapshots: Option<SnapshotsFile>,
        }
        let refused = |what: String| {
            ApiError::new(Code::InvalidConfig, format!("{}: {what}", path.display()))
        };
        let text =
            InputLimit::CONFIG.read_text(path).map_err(|error| refused(error.to_string()))?;
        let sections: Sections =
            toml::from_str(&text).map_err(|error| refused(error.message().to_owned()))?;
        let file = sections
            .snapshots
            .ok_or_else(|| refused("the [snapshots] section is missing".to_owned()))?;
        let mut problems = Vec::new();
        let directory = path.parent().unwrap_or(Path::new(""));
        let config = file.check(directory, &mut problems);
        config.filter(|_| problems.is_empty()).ok_or_else(|| refused(problems.join("; ")))
    }
}

/// Upper bound of 366 days, which also prevents overflow.
const STALE_HOURS_MAX: u64 = 366 * 24;

impl SnapshotsFile {
    pub(super) fn is_never(&self) -> bool {
        self.schedule == NEVER
    }

    pub(super) fn check(
        self,
        directory: &Path,
        problems: &mut Vec<String>,
    ) -> Option<SnapshotsConfig> {
        let to = BucketConfig {
            url: self.to,
            endpoint: self.endpoint,
            region: self.region,
            allow_http: self.allow_http,
            ca: self.ca,
            credentials: self.credentials,
        };
        let before = problems.len();
        if to.url.is_empty() {
            problems.push(
                "snapshots.to: missing; set it to the directory or bucket for snapshots".to_owned(),
            );
        } else {
            to.check("snapshots", problems);
        }
        // This section names the key `to`.
        for problem in &mut problems[before..] {
            *problem = problem.replacen("snapshots.url", "snapshots.to", 1);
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
