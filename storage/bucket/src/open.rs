//! Opens an object store from a URL, settings and credentials.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::client::HttpConnector;
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::path::Path;
use object_store::{BackoffConfig, Certificate, ClientOptions, ObjectStore, RetryConfig};
use proto_types::lock;
use tokio::runtime::Handle;

use super::directory::LazyDirectoryStore;
use super::error::reason;
use super::s3_client::{S3Client, is_enabled};
use super::timeouts::IdleTimeoutConnector;
use super::token_command::{TokenCommand, parse_aws, parse_gcloud};
use super::{BlockingMode, Bucket, BucketLimits, StoreClient};

const CONNECT_DEADLINE: Duration = Duration::from_secs(5);
/// Maximum number of retries after an error. Their total time is limited too, because callers have
/// their own deadlines.
pub(super) const RETRIES_MAX: usize = 6;
pub(super) const RETRY_DEADLINE: Duration = Duration::from_secs(45);

/// A bucket's location and credentials.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct BucketSettings {
    /// `s3://BUCKET[/PREFIX]`, `gs://BUCKET[/PREFIX]`, `az://CONTAINER[/PREFIX]` or
    /// `file:///DIRECTORY`.
    pub url: String,
    /// Endpoint of a store other than the provider's own: `https://HOST[:PORT]`.
    pub endpoint: Option<String>,
    /// The region, for S3 only.
    pub region: Option<String>,
    /// Whether the endpoint may be `http://`.
    pub allow_http: bool,
    /// CA certificates (PEM) to trust for the endpoint, in addition to the system's.
    pub ca_pem: Option<Vec<u8>>,
    /// Credentials and other options, named like the environment variables of the provider's tools,
    /// such as `AWS_ACCESS_KEY_ID`, `GOOGLE_SERVICE_ACCOUNT` or `AZURE_STORAGE_ACCOUNT_KEY`. The
    /// values are never printed.
    pub options: BTreeMap<String, String>,
    /// A command line of the AWS CLI or gcloud that prints the credentials.
    pub token_command: Option<&'static str>,
    /// The provider's limits. Tests use smaller ones.
    pub limits: BucketLimits,
}

impl fmt::Debug for BucketSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BucketSettings")
            .field("url", &self.url)
            .field("endpoint", &self.endpoint)
            .field("region", &self.region)
            .field("options", &self.options.keys())
            .finish_non_exhaustive()
    }
}

/// The error for invalid bucket settings.
#[derive(Debug, thiserror::Error)]
pub enum BucketSettingsError {
    /// The URL is invalid.
    #[error("url: {0}")]
    Url(String),
    /// Another setting is invalid. The text starts with its key.
    #[error("{0}")]
    Other(String),
}

pub(super) fn settings_error(what: impl Into<String>) -> BucketSettingsError {
    BucketSettingsError::Other(what.into())
}

/// The kind of store that a URL refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scheme {
    S3,
    Gcs,
    Azure,
    File,
}

/// Splits a URL into its scheme, bucket name and prefix. The bucket name is empty for a directory.
pub(super) fn split_url(url: &str) -> Result<(Scheme, &str, &str), BucketSettingsError> {
    let form = || {
        BucketSettingsError::Url(format!(
            "{url:?} is not supported; use s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, \
             az://CONTAINER/PREFIX or file:///DIRECTORY"
        ))
    };
    let (scheme, rest) = url.split_once("://").ok_or_else(form)?;
    let scheme = match scheme {
        "s3" => Scheme::S3,
        "gs" => Scheme::Gcs,
        "az" => Scheme::Azure,
        "file" => Scheme::File,
        _ => return Err(form()),
    };
    if rest.contains(['?', '#', '@']) || rest.chars().any(char::is_control) {
        return Err(BucketSettingsError::Url(
            "must not contain ?, # or @; set credentials and options separately".to_owned(),
        ));
    }
    if scheme == Scheme::File {
        return if rest.starts_with('/') { Ok((scheme, "", rest)) } else { Err(form()) };
    }
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if bucket.is_empty() { Err(form()) } else { Ok((scheme, bucket, prefix.trim_end_matches('/'))) }
}

impl BucketSettings {
    /// Validates the URL, endpoint and options without network access. The error includes a
    /// suggested fix.
    pub fn check(&self) -> Result<(), BucketSettingsError> {
        let (scheme, _, prefix) = split_url(&self.url)?;
        if scheme != Scheme::File {
            Path::parse(prefix)
                .map_err(|error| BucketSettingsError::Url(format!("invalid prefix: {error}")))?;
        }
        if let Some(endpoint) = &self.endpoint {
            let is_http = endpoint.starts_with("http://");
            if !is_http && !endpoint.starts_with("https://") {
                return Err(settings_error(format!(
                    "endpoint: {endpoint:?} is not a URL; use https://HOST:PORT"
                )));
            }
            if is_http && !self.allow_http {
                return Err(settings_error(
                    "endpoint: http:// does not protect data from tampering in transit; use \
                     https://, or set allow_http = true",
                ));
            }
        }
        self.require_recognized(scheme)
    }

    fn client(&self) -> Result<ClientOptions, BucketSettingsError> {
        let mut client = ClientOptions::new()
            // The HTTP connector sets a timeout for each request.
            .with_timeout_disabled()
            .with_connect_timeout(CONNECT_DEADLINE)
            .with_allow_http(self.allow_http);
        if let Some(pem) = &self.ca_pem {
            let certificates = Certificate::from_pem_bundle(pem)
                .map_err(|error| settings_error(format!("ca: no PEM certificates ({error})")))?;
            for certificate in certificates {
                client = client.with_root_certificate(certificate);
            }
        }
        Ok(client)
    }
}

fn build_error(error: object_store::Error) -> BucketSettingsError {
    let reason = reason(&error);
    if reason.contains("No CA certificates") {
        return settings_error(format!(
            "ca: this system has no root certificates: install the ca-certificates package, or \
             set `ca` to the object store's CA ({reason})"
        ));
    }
    let advice = if reason.contains("Account must be specified") {
        "; set AZURE_STORAGE_ACCOUNT_NAME, which a workload identity or managed identity needs too"
    } else if reason.contains("`external_account") || reason.contains("`impersonated_service") {
        "; credential files for Workload Identity Federation or impersonation are not supported. \
         Set GOOGLE_SERVICE_ACCOUNT to the path of a service account key, or remove the file to \
         use the identity of a GKE pod or Compute Engine instance"
    } else {
        ""
    };
    settings_error(format!("credentials: {reason}{advice}"))
}

fn retry() -> RetryConfig {
    RetryConfig {
        backoff: BackoffConfig::default(),
        max_retries: RETRIES_MAX,
        retry_timeout: RETRY_DEADLINE,
    }
}

/// The buckets of simulated tests, by URL.
static SIMULATED: Mutex<BTreeMap<String, Bucket>> = Mutex::new(BTreeMap::new());

impl Bucket {
    /// Makes [`Bucket::open`] return `bucket` for `url` in this process, and its subdirectories for
    /// the URLs below it.
    #[doc(hidden)]
    pub fn simulate(url: &str, bucket: Self) {
        lock(&SIMULATED).insert(url.trim_end_matches('/').to_owned(), bucket);
    }

    /// Opens a bucket without sending a request. Fails if the settings are invalid. A directory
    /// does not have to exist yet.
    pub fn open(settings: &BucketSettings, runtime: Handle) -> Result<Self, BucketSettingsError> {
        settings.check()?;
        for (url, bucket) in lock(&SIMULATED).iter() {
            match settings.url.trim_end_matches('/').strip_prefix(url) {
                Some("") => return Ok(bucket.clone()),
                Some(rest) if rest.starts_with('/') => return Ok(bucket.subdirectory(&rest[1..])),
                _ => {}
            }
        }
        let (scheme, name, prefix) = split_url(&settings.url)?;
        let patience = IdleTimeoutConnector(settings.limits.silence);
        let mut without_checksums: Option<Arc<dyn ObjectStore>> = None;
        let mut s3 = None;
        let (store, prefix): (Arc<dyn ObjectStore>, &str) = match scheme {
            Scheme::S3 => {
                // Objects are deleted one at a time, and some S3-compatible stores lack DeleteObjects.
                let mut builder = AmazonS3Builder::new().with_disable_bulk_delete(true);
                for (key, value) in settings.recognized_options::<AmazonS3ConfigKey>() {
                    builder = builder.with_config(key, value);
                }
                if let Some(endpoint) = &settings.endpoint {
                    builder = builder.with_endpoint(endpoint);
                }
                if let Some(region) = &settings.region {
                    builder = builder.with_region(region);
                }
                let builder = builder.with_bucket_name(name).with_allow_http(settings.allow_http);
                let builder = builder.with_client_options(settings.client()?).with_retry(retry());
                let http = patience.connect(&settings.client()?).map_err(build_error)?;
                let mut builder = builder.with_http_connector(patience);
                if let Some(line) = settings.token_command {
                    builder = builder.with_credentials(TokenCommand::new(line, parse_aws));
                }
                if !is_enabled(&builder, AmazonS3ConfigKey::SkipSignature) {
                    let client = S3Client::new(&builder, http).map_err(build_error)?;
                    builder = builder.with_credentials(client.store.credentials().clone());
                    builder = builder.with_http_connector(client.clone());
                    s3 = Some(Arc::new(client));
                }
                // A bucket with Object Lock rejects writes without a checksum.
                if settings.wants_checksums()? {
                    without_checksums =
                        Some(Arc::new(builder.clone().build().map_err(build_error)?));
                    builder = builder.with_checksum_algorithm(Checksum::SHA256);
                }
                (Arc::new(builder.build().map_err(build_error)?), prefix)
            }
            Scheme::Gcs => {
                // A bulk delete uses the JSON API, which an endpoint for the XML API may not serve.
                let mut builder = GoogleCloudStorageBuilder::new().with_disable_bulk_delete(true);
                for (key, value) in settings.recognized_options::<GoogleConfigKey>() {
                    builder = builder.with_config(key, value);
                }
                if let Some(endpoint) = &settings.endpoint {
                    builder = builder.with_base_url(endpoint);
                }
                if let Some(line) = settings.token_command {
                    builder = builder.with_credentials(TokenCommand::new(line, parse_gcloud));
                }
                let builder = builder.with_bucket_name(name);
                let builder = builder.with_client_options(settings.client()?).with_retry(retry());
                (
                    Arc::new(builder.with_http_connector(patience).build().map_err(build_error)?),
                    prefix,
                )
            }
            Scheme::Azure => {
                let mut builder = MicrosoftAzureBuilder::new();
                for (key, value) in settings.recognized_options::<AzureConfigKey>() {
                    builder = builder.with_config(key, value);
                }
                if let Some(endpoint) = &settings.endpoint {
                    builder = builder.with_endpoint(endpoint.clone());
                }
                let builder =
                    builder.with_container_name(name).with_allow_http(settings.allow_http);
                let builder = builder.with_client_options(settings.client()?).with_retry(retry());
                (
                    Arc::new(builder.with_http_connector(patience).build().map_err(build_error)?),
                    prefix,
                )
            }
            Scheme::File => (Arc::new(LazyDirectoryStore::new(prefix.into())), ""),
        };
        let (prefix, waits) = (Path::from(prefix), BlockingMode::On(runtime));
        let bucket =
            Self::new(StoreClient { store, without_checksums, s3 }, prefix, waits, &settings.url);
        Ok(Self { scheme, limits: settings.limits, ..bucket })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(url: &str) -> BucketSettings {
        BucketSettings { url: url.to_owned(), ..BucketSettings::default() }
    }

    #[test]
    fn unusable_cloud_identities_name_the_variable_to_set() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), r#"{"type": "external_account"}"#).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        for (url, variable, expected) in [
            ("az://c", "AZURE_FEDERATED_TOKEN_FILE", "AZURE_STORAGE_ACCOUNT_NAME"),
            ("gs://b", "GOOGLE_APPLICATION_CREDENTIALS", "GOOGLE_SERVICE_ACCOUNT"),
        ] {
            let options = [(variable.to_owned(), file.path().display().to_string())].into();
            let settings = BucketSettings { options, ..settings(url) };
            let error = Bucket::open(&settings, runtime.handle().clone()).err().unwrap();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[test]
    fn urls_are_parsed_and_invalid_ones_rejected() {
        assert_eq!(split_url("s3://b/a/c/").unwrap(), (Scheme::S3, "b", "a/c"));
        assert_eq!(split_url("gs://b").unwrap(), (Scheme::Gcs, "b", ""));
        assert_eq!(split_url("az://c/x").unwrap(), (Scheme::Azure, "c", "x"));
        assert_eq!(split_url("file:///var/x").unwrap(), (Scheme::File, "", "/var/x"));
        for url in
            ["", "b", "s3://", "s3:///x", "file://x", "ftp://b/x", "s3://k:s@b/x", "s3://b/x?y"]
        {
            let error = settings(url).check().unwrap_err().to_string();
            assert!(error.starts_with("url: "), "{url}: {error}");
        }
        let mut http = settings("s3://b");
        http.endpoint = Some("http://127.0.0.1:9000".to_owned());
        assert!(http.check().unwrap_err().to_string().contains("allow_http"));
        http.allow_http = true;
        http.check().unwrap();
    }
}
