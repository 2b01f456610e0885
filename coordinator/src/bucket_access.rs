//! The credentials of the bucket change while a coordinator runs: keys are rotated, tokens live for
//! hours. The file that the config names is looked at again and again.

use std::path::Path;
use std::time::Duration;

use proto::ApiError;
use proto::env::Env;
use proto::input_file::InputLimit;
use proto_types::Code;
use storage::bucket::{Bucket, BucketSettings};
use zeroize::Zeroizing;

use crate::config::BucketConfig;

/// A token that was renewed in time is used in time.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Has this bucket asked with the credentials that stand in its file, for ever.
pub(crate) async fn follow(env: &Env, bucket: Option<(BucketConfig, Bucket)>) {
    let Some((config, bucket)) = bucket.filter(|(config, _)| config.credentials.is_some()) else {
        return std::future::pending().await;
    };
    let mut known = Known::default();
    loop {
        let config = config.clone();
        let read = env.blocking("read the bucket's credentials", move || Said::read(&config)).await;
        let read = read.map_err(|error| ApiError::new(Code::Internal, error.to_string()));
        match read.flatten().and_then(|said| known.hear(said)) {
            Ok(Some(now)) => bucket.go_as(&now),
            Ok(None) => {}
            Err(error) => known.complain(&error),
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// What the files say.
#[derive(PartialEq, Eq)]
struct Said {
    settings: BucketSettings,
    /// What is in the files that the settings name.
    keys: Vec<Zeroizing<Vec<u8>>>,
}

impl Said {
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
struct Known {
    /// By which the bucket is asked.
    used: Option<Said>,
    /// As of the last look.
    last: Option<Said>,
    problem: String,
}

impl Known {
    /// The bucket as the files say, where they say something else than before, and said so twice: who
    /// writes one may be in the middle of it.
    fn hear(&mut self, said: Said) -> Result<Option<Bucket>, ApiError> {
        if self.used.as_ref() == Some(&said) {
            self.last = None;
            self.problem.clear();
            return Ok(None);
        }
        if self.last.as_ref() != Some(&said) {
            self.last = Some(said);
            return Ok(None);
        }
        if said.settings.options.is_empty() {
            return Err(ApiError::new(
                Code::InvalidConfig,
                "the credentials file contains no credentials",
            ));
        }
        let bucket = Bucket::open(&said.settings, tokio::runtime::Handle::current())
            .map_err(|error| ApiError::new(Code::InvalidConfig, format!("bucket.{error}")))?;
        if self.used.is_some() {
            tracing::info!(event = "bucket_credentials_changed", %bucket, "reloaded the bucket credentials");
        }
        (self.used, self.last) = (Some(said), None);
        self.problem.clear();
        Ok(Some(bucket))
    }

    /// Once for each problem: those of before are used as long as it lasts.
    fn complain(&mut self, error: &ApiError) {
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

    fn said(secret: &str) -> Said {
        let options = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", secret)];
        let options = options.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let options = options.into_iter().filter(|_| !secret.is_empty()).collect();
        // Only opened; nothing is written.
        let url = format!("file://{}", std::env::temp_dir().display());
        Said { settings: BucketSettings { url, options, ..Default::default() }, keys: Vec::new() }
    }

    #[tokio::test]
    async fn bucket_credentials_count_when_they_stand_still() {
        let mut known = Known::default();
        let mut hear = |secret: &str| known.hear(said(secret)).map(|bucket| bucket.is_some());
        assert!(!hear("old").unwrap());
        assert!(hear("old").unwrap());
        assert!(!hear("old").unwrap());
        // Somebody writes the file while it is read.
        assert!(!hear("ne").unwrap());
        assert!(!hear("new").unwrap());
        assert!(hear("new").unwrap());
        // It stays empty: those of before are used.
        assert!(!hear("").unwrap());
        assert_eq!(hear("").unwrap_err().code(), Code::InvalidConfig);
        assert!(!hear("new").unwrap());
    }
}
