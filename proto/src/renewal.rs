//! Automatic certificate renewal.
//!
//! After two thirds of a certificate's lifetime, the process authenticates with it to request a
//! certificate for a new key. It writes both files so that a crash at any point leaves a matching
//! pair, and then uses the new certificate.
//!
//! The new key is written to `KEY.next` before the request is sent.
//! The certificate is replaced first. If it does not match the key, it matches `KEY.next`.

use std::future::Future;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proto_types::Code;
use zeroize::Zeroizing;

use crate::atomic_file::{self, write_atomically};
use crate::authority::{PrivateKey, certificate_pem};
use crate::backoff::retry_delays;
use crate::ca_rotation::{CaHistory, resolve_trusted_roots};
use crate::env::Env;
use crate::error::ApiError;
use crate::fleet_client::FleetClient;
use crate::tls::{TlsFiles, TlsMaterial};
use crate::v1;
use crate::v1::enrolment_client::EnrolmentClient;

/// Maximum interval between renewal checks, because the clock can be changed and the machine can be
/// suspended.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(600);
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(500);
const DELAY_MIN: Duration = Duration::from_millis(500);
const DELAY_MAX: Duration = Duration::from_secs(600);

/// Keeps the certificate renewed and the trusted roots in sync with the fleet's CA. Runs until
/// dropped.
///
/// `ask` submits a certificate signing request (PKCS#10, DER) and returns the PEM chain. `look`
/// returns the fleet's CAs, or `None` if the fleet uses an external CA.
pub async fn run_renewal_loop<F, Fut, L, Look>(
    env: &Env,
    files: &TlsFiles,
    tls: &TlsMaterial,
    ask: F,
    look: L,
) where
    F: Fn(Vec<u8>) -> Fut,
    Fut: Future<Output = Result<String, ApiError>>,
    L: Fn() -> Look,
    Look: Future<Output = Result<Option<CaHistory>, ApiError>>,
{
    let mut delays = retry_delays(DELAY_MIN, DELAY_MAX);
    loop {
        let is_behind = match look().await {
            Ok(Some(ca_history)) => match follow_authority(env, files, tls, &ca_history).await {
                Ok(is_behind) => is_behind,
                Err(error) => {
                    tracing::warn!(code = %error.code(), %error, "cannot switch to the fleet's new CA");
                    false
                }
            },
            Ok(None) => false,
            Err(error) => {
                tracing::debug!(%error, "cannot fetch the fleet's CA");
                false
            }
        };
        let facts = tls.certificate_metadata();
        let left_ms = facts.renewal_time().millis_since(env.clock.now());
        if left_ms > 0 && !is_behind {
            // Check short-lived certificates more often.
            let look = Duration::from_millis(facts.ends.millis_since(facts.made) / 12);
            let look = look.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX);
            pause(tls, Duration::from_millis(left_ms).min(look)).await;
            continue;
        }
        match renew_now(env, files, tls, &ask).await {
            Ok(()) => {
                delays = retry_delays(DELAY_MIN, DELAY_MAX);
                let ends_ms = tls.certificate_metadata().ends.as_millis();
                tracing::info!(
                    event = "certificate_renewed",
                    ends_ms,
                    authority = tls.certificate_metadata().authority,
                    "certificate renewed"
                );
                // Avoid a busy loop if the coordinator does not have the new CA yet.
                if is_behind && tls.certificate_metadata().authority == facts.authority {
                    tokio::time::sleep(CHECK_INTERVAL_MIN).await;
                }
            }
            Err(error) => {
                tracing::warn!(code = %error.code(), %error, "certificate renewal failed; it will be retried");
                pause(tls, delays.next().unwrap_or(DELAY_MAX)).await;
            }
        }
    }
}

/// Sleeps for `time` or until the certificate is replaced externally, because the replacement may
/// expire much sooner.
async fn pause(tls: &TlsMaterial, time: Duration) {
    tokio::select! {
        () = tokio::time::sleep(time) => {}
        () = tls.wait_for_replacement() => {}
    }
}

/// Updates the trusted roots by following the fleet's CA links from the currently trusted ones, and
/// writes them to disk before using them. Returns `true` if the certificate was not issued by the
/// newest CA.
///
/// # Errors
/// Fails with `UNAUTHENTICATED` if no trusted root leads to the newest one, or if the file cannot
/// be written. Nothing changes on failure.
#[proto::boxed]
pub async fn follow_authority(
    env: &Env,
    files: &TlsFiles,
    tls: &TlsMaterial,
    ca_history: &CaHistory,
) -> Result<bool, ApiError> {
    // The first CA has no predecessor, so there are no links to follow.
    if ca_history.number == 0 {
        return Ok(false);
    }
    let before = tls.trusted();
    let from_now_on = resolve_trusted_roots(&before, ca_history)?;
    if from_now_on != before {
        let (at, roots) = (files.clone(), from_now_on.clone());
        let written = env.blocking("replace-ca", move || at.replace_ca(&roots)).await;
        written.map_err(|error| ApiError::new(Code::Internal, error.to_string()))??;
        tls.set_trusted_roots(from_now_on)?;
        tracing::info!(
            event = "authority_followed",
            number = ca_history.number,
            "switched to the fleet's new CA, which the previous CA signed"
        );
    }
    // A rotation that a recovery has undone has the same number as its repetition, but another root.
    let has_root = tls.issuers().contains(&ca_history.root);
    Ok(tls.certificate_metadata().authority < ca_history.number || !has_root)
}

/// Fetches the fleet's CAs. Returns `None` if the fleet uses an external CA.
#[proto::boxed]
pub async fn fetch_authorities(client: &FleetClient) -> Result<Option<CaHistory>, ApiError> {
    Ok(fetch_authorities_and_bucket(client).await?.0)
}

/// Like [`fetch_authorities`], and also returns the fleet's bucket to a user.
#[proto::boxed]
pub async fn fetch_authorities_and_bucket(
    client: &FleetClient,
) -> Result<(Option<CaHistory>, Option<v1::BucketAddress>), ApiError> {
    let mut response = client
        .call("fetching the CA", |channel| async move {
            // The list of principals that still use the previous CA is not needed here.
            let request = v1::GetAuthorityRequest { page_size: 1, ..Default::default() };
            EnrolmentClient::new(channel).get_authority(request).await
        })
        .await?;
    let bucket = response.bucket.take();
    Ok(((!response.root.is_empty()).then(|| response.into()), bucket))
}

/// Requests a certificate for a new key under the client's current identity.
#[proto::boxed]
pub async fn request_certificate(
    client: &FleetClient,
    request: Vec<u8>,
) -> Result<String, ApiError> {
    let request = v1::RenewCertificateRequest { request: request.into() };
    let renewed = client
        .call("renewing the certificate", |channel| {
            let request = request.clone();
            async move { EnrolmentClient::new(channel).renew_certificate(request).await }
        })
        .await?;
    Ok(renewed.certificate_pem)
}

/// Renews the certificate immediately.
///
/// # Errors
/// Fails if the fleet rejects the request, the new certificate is not for this principal, or a file
/// cannot be written. The old certificate then stays in use.
pub async fn renew_now<F, Fut>(
    env: &Env,
    files: &TlsFiles,
    tls: &TlsMaterial,
    ask: &F,
) -> Result<(), ApiError>
where
    F: Fn(Vec<u8>) -> Fut,
    Fut: Future<Output = Result<String, ApiError>>,
{
    let panicked =
        |error: crate::env::BlockingPanicked| ApiError::new(Code::Internal, error.to_string());
    let at = files.clone();
    let key = env.blocking("next-key", move || at.next_key()).await.map_err(panicked)??;
    let chain = ask(key.request()?).await?;
    // Validate the new certificate before replacing the working one.
    let renewed = tls.validate_replacement(&chain, &key)?;
    let at = files.clone();
    env.blocking("renew", move || at.replace(&chain)).await.map_err(panicked)??;
    tls.set_certificate(renewed);
    Ok(())
}

impl TlsFiles {
    fn key_next(&self) -> PathBuf {
        self.key.with_added_extension("next")
    }

    /// Returns the key for the next certificate: the one left by an interrupted attempt, or a new
    /// one. It is on disk when this returns.
    pub fn next_key(&self) -> Result<PrivateKey, ApiError> {
        let path = self.key_next();
        match std::fs::read_to_string(&path).map(Zeroizing::new) {
            // Discard a partially written key.
            Ok(text) => match PrivateKey::from_pem(&text) {
                Ok(key) => return Ok(key),
                Err(_) => {
                    std::fs::remove_file(&path).map_err(|error| renewal_io_error(&path, &error))?
                }
            },
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(renewal_io_error(&path, &error)),
        }
        let key = PrivateKey::generate()?;
        self.write_next_key(&key)?;
        Ok(key)
    }

    /// Durably stores `key` as the key for the next certificate.
    pub fn write_next_key(&self, key: &PrivateKey) -> Result<(), ApiError> {
        let path = self.key_next();
        let write = || {
            let file = atomic_file::begin(&path)?;
            atomic_file::copy_owner(&self.key, file.as_file())?;
            atomic_file::finish(file, &path, key.to_pem().as_bytes())
        };
        write().map_err(|error| renewal_io_error(&path, &error))
    }

    /// Durably replaces the certificate with `chain` and the key with [`TlsFiles::next_key`]. On
    /// failure, either the old or the new pair is intact.
    pub fn replace(&self, chain: &str) -> Result<(), ApiError> {
        write_atomically(&self.certificate, chain.as_bytes())?;
        self.adopt_next_key()
    }

    /// Durably replaces the trusted roots (DER). On failure, the old file is intact.
    pub fn replace_ca(&self, roots: &[Vec<u8>]) -> Result<(), ApiError> {
        let text: String = roots.iter().map(|root| certificate_pem(root)).collect();
        write_atomically(&self.ca, text.as_bytes())
    }

    /// Completes a [`TlsFiles::replace`] that was interrupted after replacing the certificate.
    pub fn adopt_next_key(&self) -> Result<(), ApiError> {
        std::fs::rename(self.key_next(), &self.key)
            .and_then(|()| atomic_file::sync_parent(&self.key))
            .map_err(|error| renewal_io_error(&self.key, &error))
    }

    /// Returns the PEM key left by an interrupted renewal.
    pub fn staged_key(&self) -> Option<Zeroizing<Vec<u8>>> {
        std::fs::read(self.key_next()).ok().map(Zeroizing::new)
    }
}

fn renewal_io_error(path: &Path, error: &std::io::Error) -> ApiError {
    ApiError::new(
        Code::LocalIo,
        format!("cannot renew the certificate: {}: {error}", path.display()),
    )
}

#[cfg(test)]
#[path = "renewal_tests.rs"]
mod tests;
