//! A party's certificate renews itself: at two thirds of its life the running program asks for one
//! of a new key over the still valid one, writes both so that a crash at any moment leaves a pair
//! that fits, and shows it from then on.
//!
//! ```text
//! KEY.next            the new key, before it is asked for
//! CERTIFICATE.next    its certificate, before it takes the old one's place
//! ```
//! The certificate is replaced first: where it does not fit the key, the key beside it does.

use std::fs::File;
use std::future::Future;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use proto_types::Code;
use zeroize::Zeroizing;

use crate::authority::{PrivateKey, certificate_pem};
use crate::env::Env;
use crate::error::ApiError;
use crate::fleet_client::FleetClient;
use crate::succession::{Authorities, follow};
use crate::tls::{TlsFiles, TlsMaterial};
use crate::v1;
use crate::v1::enrolment_client::EnrolmentClient;

/// Looked at least this often whether it is time: clocks are set, and machines sleep.
const LOOK_MAX: Duration = Duration::from_secs(600);
const LOOK_MIN: Duration = Duration::from_millis(500);
const DELAY_MIN: Duration = Duration::from_millis(500);
const DELAY_MAX: Duration = Duration::from_secs(600);

/// Keeps the certificate renewed, and the roots that are trusted those of the fleet, until dropped.
/// `ask` has a request (PKCS#10, DER) certified and gives the chain as PEM text; `look` tells what the
/// fleet says of its authorities, `None` where it has none of its own.
pub async fn keep<F, Fut, L, Look>(env: &Env, files: &TlsFiles, tls: &TlsMaterial, ask: F, look: L)
where
    F: Fn(Vec<u8>) -> Fut,
    Fut: Future<Output = Result<String, ApiError>>,
    L: Fn() -> Look,
    Look: Future<Output = Result<Option<Authorities>, ApiError>>,
{
    let mut delays = delays();
    loop {
        let is_behind = match look().await {
            Ok(Some(said)) => match follow_authority(env, files, tls, &said).await {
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
        let facts = tls.facts();
        let left_ms = facts.renews().millis_since(env.clock.now());
        if left_ms > 0 && !is_behind {
            // Those that end soon are looked after more often.
            let look = Duration::from_millis(facts.ends.millis_since(facts.made) / 12);
            let look = look.clamp(LOOK_MIN, LOOK_MAX);
            pause(tls, Duration::from_millis(left_ms).min(look)).await;
            continue;
        }
        match once(env, files, tls, &ask).await {
            Ok(()) => {
                delays = self::delays();
                let ends_ms = tls.facts().ends.as_millis();
                tracing::info!(
                    event = "certificate_renewed",
                    ends_ms,
                    authority = tls.facts().authority,
                    "certificate renewed"
                );
                // A coordinator that has nothing newer itself is not asked again at once.
                if is_behind && tls.facts().authority == facts.authority {
                    tokio::time::sleep(LOOK_MIN).await;
                }
            }
            Err(error) => {
                tracing::warn!(code = %error.code(), %error, "certificate renewal failed; it will be retried");
                pause(tls, delays.next().unwrap_or(DELAY_MAX)).await;
            }
        }
    }
}

/// Waits so long, and no longer once somebody put another certificate there: that one may end much sooner.
async fn pause(tls: &TlsMaterial, time: Duration) {
    tokio::select! {
        () = tokio::time::sleep(time) => {}
        () = tls.taken_over() => {}
    }
}

/// Trusts from now on whom the fleet's authorities lead to from those trusted before, on the disk
/// first; and says whether the certificate is of an older authority than the newest one.
///
/// # Errors
/// `UNAUTHENTICATED` when no trusted root leads to the newest; when the file cannot be written. Then
/// nothing changes.
pub async fn follow_authority(
    env: &Env,
    files: &TlsFiles,
    tls: &TlsMaterial,
    said: &Authorities,
) -> Result<bool, ApiError> {
    // The first authority is who it is: there is nobody to follow.
    if said.number == 0 {
        return Ok(false);
    }
    let before = tls.trusted();
    let from_now_on = follow(&before, said)?;
    if from_now_on != before {
        let (at, roots) = (files.clone(), from_now_on.clone());
        let written = env.blocking("replace-ca", move || at.replace_ca(&roots)).await;
        written.map_err(|error| ApiError::new(Code::Internal, error.to_string()))??;
        tls.trust_from_now_on(from_now_on)?;
        tracing::info!(
            event = "authority_followed",
            number = said.number,
            "switched to the fleet's new CA, which the previous CA signed"
        );
    }
    Ok(tls.facts().authority < said.number)
}

/// What the fleet says of its certificate authorities; `None` where it has none of its own.
///
/// # Errors
/// When the fleet does not answer.
pub async fn look(client: &FleetClient) -> Result<Option<Authorities>, ApiError> {
    let said = client
        .call("fetching the CA", |channel| async move {
            // Who has not moved on is of no interest here.
            let request = v1::GetAuthorityRequest { page_size: 1, ..Default::default() };
            EnrolmentClient::new(channel).get_authority(request).await
        })
        .await?;
    Ok((!said.root.is_empty()).then(|| said.into()))
}

/// Has the fleet certify a new key of whoever the client is.
///
/// # Errors
/// What the fleet refuses.
pub async fn ask(client: &FleetClient, request: Vec<u8>) -> Result<String, ApiError> {
    let request = v1::RenewCertificateRequest { request: request.into() };
    let renewed = client
        .call("renewing the certificate", |channel| {
            let request = request.clone();
            async move { EnrolmentClient::new(channel).renew_certificate(request).await }
        })
        .await?;
    Ok(renewed.certificate_pem)
}

fn delays() -> ExponentialBackoff {
    ExponentialBuilder::default()
        .with_min_delay(DELAY_MIN)
        .with_max_delay(DELAY_MAX)
        .with_jitter()
        .without_max_times()
        .build()
}

/// Renews it now.
///
/// # Errors
/// What the fleet refuses; when what it gives is not this party's, or a file cannot be written. The
/// old certificate stays in use.
pub async fn once<F, Fut>(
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
    // Nothing that is no good takes the place of what is.
    let renewed = tls.certified(&chain, &key)?;
    let at = files.clone();
    env.blocking("renew", move || at.replace(&chain)).await.map_err(panicked)??;
    tls.use_from_now_on(renewed);
    Ok(())
}

impl TlsFiles {
    fn key_next(&self) -> PathBuf {
        beside(&self.key)
    }

    /// The key to be certified next: one that an interrupted try left, or a new one, on the disk
    /// before it is used.
    ///
    /// # Errors
    /// When it cannot be read or written.
    pub fn next_key(&self) -> Result<PrivateKey, ApiError> {
        let path = self.key_next();
        match std::fs::read_to_string(&path).map(Zeroizing::new) {
            // Half a key is none.
            Ok(text) => match PrivateKey::from_pem(&text) {
                Ok(key) => return Ok(key),
                Err(_) => std::fs::remove_file(&path).map_err(|error| failed(&path, &error))?,
            },
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(failed(&path, &error)),
        }
        let key = PrivateKey::generate()?;
        self.write_next_key(&key)?;
        Ok(key)
    }

    /// Makes this key the next one.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn write_next_key(&self, key: &PrivateKey) -> Result<(), ApiError> {
        let path = write_beside(&self.key, key.to_pem().as_bytes())?;
        sync_parent(&path)
    }

    /// Puts a certificate of [`TlsFiles::next_key`] and that key in the place of the old ones,
    /// durable when this returns.
    ///
    /// # Errors
    /// When a file cannot be written; then the old pair or the new one is whole.
    pub fn replace(&self, chain: &str) -> Result<(), ApiError> {
        let next = write_beside(&self.certificate, chain.as_bytes())?;
        rename(&next, &self.certificate)?;
        self.adopt_next_key()
    }

    /// Trusts these roots (DER) and no others, durable when this returns.
    ///
    /// # Errors
    /// When the file cannot be written; then the old one is whole.
    pub fn replace_ca(&self, roots: &[Vec<u8>]) -> Result<(), ApiError> {
        let text: String = roots.iter().map(|root| certificate_pem(root)).collect();
        write_whole(&self.ca, text.as_bytes())
    }

    /// Finishes [`TlsFiles::replace`] that was interrupted after its first half.
    ///
    /// # Errors
    /// When the file cannot be renamed.
    pub fn adopt_next_key(&self) -> Result<(), ApiError> {
        rename(&self.key_next(), &self.key)
    }

    /// The key that an interrupted renewal left, as PEM text.
    #[must_use]
    pub fn left_key(&self) -> Option<Zeroizing<Vec<u8>>> {
        std::fs::read(self.key_next()).ok().map(Zeroizing::new)
    }
}

fn beside(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".next");
    path.with_file_name(name)
}

/// Writes a file that only its owner may read, whole or not at all, durable when this returns. It
/// belongs to whom the one before belonged.
///
/// # Errors
/// When it cannot be written; then what was there is as it was.
pub fn write_whole(path: &Path, content: &[u8]) -> Result<(), ApiError> {
    let next = write_beside(path, content)?;
    rename(&next, path)
}

/// Writes what is to take the place of `path`, for its owner only.
fn write_beside(path: &Path, content: &[u8]) -> Result<PathBuf, ApiError> {
    let next = beside(path);
    let write = || {
        // Always a new file: root writes through no link that the directory's owner may have laid.
        match std::fs::remove_file(&next) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let mut options = std::fs::OpenOptions::new();
        let mut file = options.write(true).create_new(true).mode(0o600).open(&next)?;
        give_to_owner_of(path, &file)?;
        file.write_all(content)?;
        file.sync_all()
    };
    write().map_err(|error| failed(&next, &error))?;
    Ok(next)
}

/// What root renews is read by a service that runs as another user.
fn give_to_owner_of(before: &Path, file: &File) -> std::io::Result<()> {
    let owner = match std::fs::metadata(before) {
        Ok(found) => (found.uid(), found.gid()),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    let new = file.metadata()?;
    if owner == (new.uid(), new.gid()) {
        return Ok(());
    }
    match fchown(file, Some(owner.0), Some(owner.1)) {
        // Only root may give files away. Who else renews here is who reads them.
        Err(error) if error.kind() == ErrorKind::PermissionDenied && new.uid() != 0 => Ok(()),
        done => done,
    }
}

fn rename(from: &Path, to: &Path) -> Result<(), ApiError> {
    std::fs::rename(from, to).map_err(|error| failed(to, &error))?;
    sync_parent(to)
}

fn sync_parent(path: &Path) -> Result<(), ApiError> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    std::fs::File::open(parent.unwrap_or(Path::new(".")))
        .and_then(|directory| directory.sync_all())
        .map_err(|error| failed(path, &error))
}

fn failed(path: &Path, error: &std::io::Error) -> ApiError {
    ApiError::new(
        Code::LocalIo,
        format!("cannot renew the certificate: {}: {error}", path.display()),
    )
}

#[cfg(test)]
#[path = "renewal_tests.rs"]
mod tests;
