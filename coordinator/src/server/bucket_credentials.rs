//! Reloads the bucket credentials while a coordinator runs, and separates the bucket's address from them.
//!
//! Keys are rotated and tokens expire after hours, so the configured credentials file is polled.

use std::path::Path;
use std::time::Duration;

use proto::env::Env;
use proto::input_file::InputLimit;
use proto::{ApiError, v1};
use proto_types::Code;
use storage::bucket::{Bucket, BucketSettings};
use zeroize::Zeroizing;

use coordinator_config::BucketConfig;

/// Polling interval, short enough to pick up a renewed token before the old one expires.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the bucket's credentials in sync with the credentials file. Never returns.
pub(crate) async fn watch_credentials(env: &Env, bucket: Option<(BucketConfig, Bucket)>) {
    let Some((config, bucket)) = bucket.filter(|(config, _)| config.credentials.is_some()) else {
        return std::future::pending().await;
    };
    let mut known = BucketCredentialsTracker::default();
    loop {
        let config = config.clone();
        let read = env
            .blocking("read the bucket's credentials", move || {
                BucketCredentialsSnapshot::read(&config)
            })
            .await;
        let read = read.map_err(|error| ApiError::new(Code::Internal, error.to_string()));
        match read.flatten().and_then(|credentials| known.observe(credentials)) {
            Ok(Some(now)) => bucket.use_credentials_of(&now),
            Ok(None) => {}
            Err(error) => known.warn_once(&error),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the location of the bucket, parts of which may be set with the credentials.
pub(crate) fn public_address(config: &BucketConfig) -> v1::BucketAddress {
    let options = config.settings().map(|settings| settings.options).unwrap_or_default();
    let option = |names: &[&str]| {
        let find = |name: &&str| options.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        names.iter().find_map(find).map(|(_, value)| value.clone())
    };
    let endpoint = config.endpoint.clone().or_else(|| match config.url.split(':').next()? {
        "s3" => option(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]),
        "gs" => option(&["GOOGLE_BASE_URL"]),
        _ => option(&["AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"]),
    });
    let region = config.region.clone().or_else(|| option(&["AWS_REGION", "AWS_DEFAULT_REGION"]));
    v1::BucketAddress {
        url: config.url.clone(),
        // Such a URL may contain a password or a token.
        endpoint: endpoint.filter(|it| !it.contains(['@', '?'])).unwrap_or_default(),
        region: region.unwrap_or_default(),
        account: option(&["AZURE_STORAGE_ACCOUNT_NAME"]).unwrap_or_default(),
    }
}

/// The bucket settings and key files as read in one poll.
#[derive(PartialEq, Eq)]
struct BucketCredentialsSnapshot {
    settings: BucketSettings,
    /// Contents of the key files that the settings name.
    keys: Vec<Zeroizing<Vec<u8>>>,
}

impl BucketCredentialsSnapshot {
    fn read(config: &BucketConfig) -> Result<Self, ApiError> {
        let settings = config.settings()?;
        let read = |path: &Path| {
            InputLimit::CREDENTIAL.read(path).map_err(|error| {
                let text = format!("cannot read {}: {error}", path.display());
                ApiError::new(Code::InvalidConfig, text)
            })
        };
        let keys = settings.key_files().map(read).collect::<Result<_, _>>()?;
        Ok(Self { settings, keys })
    }
}

#[derive(Default)]
struct BucketCredentialsTracker {
    /// The credentials in use.
    used: Option<BucketCredentialsSnapshot>,
    /// The candidate credentials from the previous poll.
    last: Option<BucketCredentialsSnapshot>,
    problem: String,
}

impl BucketCredentialsTracker {
    /// Returns a newly opened bucket if the credentials changed and were identical in two
    /// consecutive polls. A single read could see a partly written file.
    fn observe(
        &mut self,
        credentials: BucketCredentialsSnapshot,
    ) -> Result<Option<Bucket>, ApiError> {
        if self.used.as_ref() == Some(&credentials) {
            self.last = None;
            self.problem.clear();
            return Ok(None);
        }
        if self.last.as_ref() != Some(&credentials) {
            self.last = Some(credentials);
            return Ok(None);
        }
        if credentials.settings.options.is_empty() {
            return Err(ApiError::new(
                Code::InvalidConfig,
                "the bucket credentials file contains no credentials",
            ));
        }
        let bucket = Bucket::open(&credentials.settings, tokio::runtime::Handle::current())
            .map_err(|error| ApiError::new(Code::InvalidConfig, format!("bucket.{error}")))?;
        if self.used.is_some() {
            tracing::info!(event = "bucket_credentials_changed", %bucket, "reloaded the bucket credentials");
        }
        (self.used, self.last) = (Some(credentials), None);
        self.problem.clear();
        Ok(Some(bucket))
    }

    /// Logs each distinct error once. The previous credentials stay in use while it persists.
    fn warn_once(&mut self, error: &ApiError) {
        let problem = error.to_string();
        if problem != self.problem {
            tracing::warn!(%error, "cannot read the bucket credentials; using the previous ones");
            self.problem = problem;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot_with_secret(secret: &str) -> BucketCredentialsSnapshot {
        let options = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", secret)];
        let options = options.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let options = options.into_iter().filter(|_| !secret.is_empty()).collect();
        // The bucket is only opened; nothing is written.
        let url = format!("file://{}", std::env::temp_dir().display());
        BucketCredentialsSnapshot {
            settings: BucketSettings { url, options, ..Default::default() },
            keys: Vec::new(),
        }
    }

    #[tokio::test]
    async fn bucket_credentials_apply_after_two_identical_reads() {
        let mut known = BucketCredentialsTracker::default();
        let mut hear = |secret: &str| {
            known.observe(snapshot_with_secret(secret)).map(|bucket| bucket.is_some())
        };
        assert!(!hear("old").unwrap());
        assert!(hear("old").unwrap());
        assert!(!hear("old").unwrap());
        // The file is read while it is being written.
        assert!(!hear("ne").unwrap());
        assert!(!hear("new").unwrap());
        assert!(hear("new").unwrap());
        // If the file stays empty, the previous credentials stay in use.
        assert!(!hear("").unwrap());
        assert_eq!(hear("").unwrap_err().code(), Code::InvalidConfig);
        assert!(!hear("new").unwrap());
    }
}
