//! `--from URL`, which makes a command read the fleet's bucket instead of asking the coordinators.

use std::path::Path;
use std::sync::Arc;

use clap::Args;
use client::connection::bucket_reader::BucketReader;
use client::{Error, Result};

use crate::context::Context;

// `--from` where it cannot name an export file.
#[derive(Debug, Args)]
#[group(skip)]
pub struct BucketArgs {
    /// Read this bucket instead of contacting the coordinators, such as s3://BUCKET/PREFIX
    #[arg(long, value_name = "URL", value_parser = parse_url)]
    from: Option<String>,
    #[command(flatten)]
    _time: BucketTimeArgs,
}

// `--bucket-at`, which `crate::run` puts in the context.
#[derive(Debug, Args)]
#[group(skip)]
pub struct BucketTimeArgs {
    /// Read the versioned S3 bucket in --from as it was at this time, such as before an attack
    #[arg(long, value_name = "TIME")]
    pub bucket_at: Option<String>,
}

impl BucketArgs {
    pub(crate) fn url(&self) -> Option<&str> {
        self.from.as_deref()
    }
}

pub(crate) fn parse_url(text: &str) -> std::result::Result<String, &'static str> {
    bucket_url(Path::new(text))
        .map(str::to_owned)
        .ok_or("expected a bucket URL, such as s3://BUCKET/PREFIX or file:///DIRECTORY")
}

/// Returns a value of `--from` if it is a URL, and not the path of an export file.
pub(crate) fn bucket_url(from: &Path) -> Option<&str> {
    let text = from.to_str()?;
    let (scheme, _) = text.split_once("://")?;
    scheme.chars().all(|c| c.is_ascii_alphanumeric()).then_some(text)
}

/// Returns the error for an argument that selects backups, if `--from` names an export file.
pub(crate) fn conflicts_with_file(argument: &str) -> Error {
    Error::usage(format!("{argument} cannot be used with --from FILE"))
        .with_remedy("an export has only one backup. To read a bucket, pass its URL with --from")
}

/// Returns the error for a command line that names no backup.
pub(crate) fn no_backup_selected(has_bucket: bool) -> Error {
    Error::usage("no backup is selected").with_remedy(match has_bucket {
        true => "pass a cluster name or a backup ID from `strongroom backup list`",
        false => {
            "pass a cluster name, a backup ID such as harbour@12, or --from FILE for an export"
        }
    })
}

impl Context {
    /// Returns a context whose backups come from the bucket at `url`, if there is one. Call it before
    /// prompting for a key, so that a wrong URL does not waste the shares.
    pub(crate) async fn reading(&self, url: Option<&str>) -> Result<Self> {
        let mut context = self.clone();
        if let Some(url) = url {
            let (env, observer) = (&self.env, self.session.observer());
            let bucket = match self.bucket_at {
                Some(time) => BucketReader::open_at(url, time, env, observer).await?,
                None => BucketReader::open(url, env, observer).await?,
            };
            context.session = self.session.with_bucket(Arc::new(bucket));
        }
        Ok(context)
    }

    /// Fails if the bucket's catalog is damaged, and may lack backups of these clusters. No names
    /// select all clusters.
    pub(crate) fn require_complete_catalog(&self, clusters: &[&str]) -> Result<()> {
        self.session.bucket().map_or(Ok(()), |bucket| bucket.require_complete(clusters))
    }
}
