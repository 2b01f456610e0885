//! Credentials from a cloud provider's CLI, which is run again before they expire.

use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use object_store::gcp::GcpCredential;
use tokio::sync::Mutex;

use super::versions::parse_millis;

/// Leaves time to type an MFA code.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Time for which concurrent requests share a failure, instead of each running the program.
const FAILURE_LIFETIME: Duration = Duration::from_secs(5);
/// gcloud prints a cached token without its expiry, but replaces one that has less time left.
const GCLOUD_LIFETIME: Duration = Duration::from_secs(200);
/// Applies to AWS credentials that have no expiry.
const AWS_LIFETIME: Duration = Duration::from_secs(1800);

/// Parses a program's output into credentials and their expiry.
type OutputParser<T> = fn(&str) -> Option<(T, SystemTime)>;

pub(super) fn parse_aws(output: &str) -> Option<(AwsCredential, SystemTime)> {
    let json: serde_json::Value = serde_json::from_str(output).ok()?;
    let field = |name: &str| json[name].as_str().filter(|it| is_token(it)).map(str::to_owned);
    let expiry = match json["Expiration"].as_str() {
        Some(time) => SystemTime::UNIX_EPOCH + Duration::from_millis(parse_millis(time).ok()?),
        None => SystemTime::now() + AWS_LIFETIME,
    };
    let (key_id, secret_key) = (field("AccessKeyId")?, field("SecretAccessKey")?);
    Some((AwsCredential { key_id, secret_key, token: field("SessionToken") }, expiry))
}

pub(super) fn parse_gcloud(output: &str) -> Option<(GcpCredential, SystemTime)> {
    let expiry = SystemTime::now() + GCLOUD_LIFETIME;
    is_token(output).then(|| (GcpCredential { bearer: output.to_owned() }, expiry))
}

fn is_token(text: &str) -> bool {
    !text.is_empty() && !text.contains(char::is_control)
}

/// Uses the wall clock, which also advances while a laptop sleeps.
struct CachedToken<T> {
    result: Result<Arc<T>, String>,
    renewal: SystemTime,
    expiry: SystemTime,
}

pub(super) struct TokenCommand<T> {
    line: &'static str,
    parse: OutputParser<T>,
    cached: Mutex<Option<CachedToken<T>>>,
}

impl<T> std::fmt::Debug for TokenCommand<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.line)
    }
}

impl<T> TokenCommand<T> {
    pub(super) fn new(line: &'static str, parse: OutputParser<T>) -> Arc<Self> {
        Arc::new(Self { line, parse, cached: Mutex::default() })
    }

    async fn run(&self) -> Result<(T, SystemTime), String> {
        let mut words = self.line.split(' ');
        let mut command = tokio::process::Command::new(words.next().unwrap_or_default());
        let output = command.args(words).stdin(Stdio::null()).kill_on_drop(true).output();
        let output = tokio::time::timeout(TIMEOUT, output).await.map_err(|_| "it timed out")?;
        let output = output.map_err(|error| error.to_string())?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
        }
        let parsed = (self.parse)(String::from_utf8_lossy(&output.stdout).trim());
        parsed.ok_or_else(|| "it printed no credentials".to_owned())
    }
}

#[async_trait]
impl<T: Send + Sync> CredentialProvider for TokenCommand<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        let mut cached = self.cached.lock().await;
        let token = match cached.take() {
            Some(token) if SystemTime::now() < token.renewal => token,
            old => {
                let (ran, now) = (self.run().await, SystemTime::now());
                let (result, expiry) = match (ran, old.filter(|old| now < old.expiry)) {
                    (Ok((credential, expiry)), _) => (Ok(Arc::new(credential)), expiry),
                    (Err(_), Some(old)) => (old.result, old.expiry),
                    (Err(cause), None) => (Err(cause), now + FAILURE_LIFETIME),
                };
                let renewal = now + expiry.duration_since(now).unwrap_or_default() / 2;
                CachedToken { result, renewal, expiry }
            }
        };
        cached.insert(token).result.clone().map_err(|cause| object_store::Error::Generic {
            store: "login",
            source: format!("`{}` failed: {cause}", self.line).into(),
        })
    }
}
