//! This coordinator's intermediate CA, which issues the fleet's certificates.
//!
//! The leader also stores the root certificate and the encrypted root key in the replicated state,
//! and raises a finding one year before the intermediate expires.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use coordinator_core::finding_kinds::AUTHORITY_EXPIRES;
use coordinator_core::{Command, FindingHandle, Outcome, SetAuthority, State};
use proto::ApiError;
use proto::authority::{EXPIRY_WARNING_MS, IntermediateCa};
use proto::env::Env;
use proto::input_file::InputLimit;
use proto::tls::TlsFiles;
use proto_types::{Code, LogTime, Severity, count, lock};
use tokio::sync::watch;
use zeroize::Zeroizing;

use crate::auth::first_admin::FirstAdmin;
use crate::raft::{RaftNode, core_request};
use coordinator_config::AuthorityFiles;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// The CA material that this coordinator holds.
pub(crate) struct Authority {
    files: AuthorityFiles,
    /// The intermediate that issues certificates. It is replaced when the fleet's CA rotates.
    intermediate: watch::Sender<Arc<IntermediateCa>>,
    /// The next intermediate, which has been delivered to this node but is not active yet.
    next: Mutex<Option<Arc<IntermediateCa>>>,
    encrypted_key: Option<Vec<u8>>,
    /// The admin created at fleet initialization. Present only on the first coordinator.
    first_admin: Option<FirstAdmin>,
    /// Whether the state machine has rejected one of the commands from [`Self::reconcile`].
    was_refused: AtomicBool,
}

impl Authority {
    /// Loads the CA files. Fails with `INVALID_CONFIG`, naming the file, if one is unreadable or
    /// they do not match.
    pub(crate) fn load(files: &AuthorityFiles) -> Result<Self, ApiError> {
        let key = Zeroizing::new(read(&files.key)?);
        let key = std::str::from_utf8(&key).map_err(|_| invalid(&files.key, "not a PEM file"))?;
        let chain = read(&files.certificate)?;
        let intermediate = IntermediateCa::from_pem(&chain, key)
            .or_else(|error| finish_takeover(files, &chain).ok_or(error))
            .map_err(|error| invalid(&files.certificate, &error.to_string()))?;
        // The file may be deleted once the replicated state holds the key.
        let encrypted_key = match files.sealed.as_deref().filter(|path| path.exists()) {
            Some(path) => Some(read(path)?),
            None => None,
        };
        let next = read_pending_ca(files);
        let mut authority = Self::of(files.clone(), intermediate, encrypted_key);
        if let Some(key_file) = &files.sealed {
            authority.first_admin = FirstAdmin::load_next_to(key_file)?;
        }
        authority.set_next(next.map(Arc::new));
        Ok(authority)
    }

    fn of(
        files: AuthorityFiles,
        intermediate: IntermediateCa,
        encrypted_key: Option<Vec<u8>>,
    ) -> Self {
        let intermediate = watch::Sender::new(Arc::new(intermediate));
        let (next, was_refused) = Default::default();
        Self { files, intermediate, next, encrypted_key, first_admin: None, was_refused }
    }

    /// Returns the active intermediate.
    pub(crate) fn intermediate(&self) -> Arc<IntermediateCa> {
        self.intermediate.borrow().clone()
    }

    /// Returns the name of the admin whom `fleet init` created together with this coordinator.
    pub(crate) fn first_admin_name(&self) -> Option<&str> {
        self.first_admin.as_ref().map(|admin| admin.name.as_str())
    }

    /// Subscribes to changes of the active intermediate.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<IntermediateCa>> {
        self.intermediate.subscribe()
    }

    fn set_intermediate(&self, intermediate: Arc<IntermediateCa>) {
        self.intermediate.send_replace(intermediate);
    }

    /// Returns the next intermediate, if one has been delivered.
    pub(crate) fn next(&self) -> Option<Arc<IntermediateCa>> {
        lock(&self.next).clone()
    }

    fn set_next(&self, next: Option<Arc<IntermediateCa>>) {
        *lock(&self.next) = next;
    }

    /// Stores a CA that is about to become active. It is on disk when this returns.
    pub(crate) async fn store_next(&self, env: &Env, next: IntermediateCa) -> Result<(), ApiError> {
        let next = Arc::new(next);
        let (files, kept) = (self.files.clone(), next.clone());
        let write = move || {
            let text = Zeroizing::new(kept.key().to_pem().to_string() + kept.chain());
            proto::atomic_file::write_atomically(&pending_ca_path(&files), text.as_bytes())
        };
        env.blocking("take-authority", write).await.map_err(panicked)??;
        self.set_next(Some(next));
        Ok(())
    }

    /// Switches to issuing certificates from `next`.
    pub(crate) async fn adopt(&self, env: &Env, next: Arc<IntermediateCa>) -> Result<(), ApiError> {
        let (files, new) = (self.files.clone(), next.clone());
        let replace = move || {
            let pair = pair(&files);
            pair.write_next_key(new.key())?;
            pair.replace(new.chain())?;
            remove(&pending_ca_path(&files))
        };
        env.blocking("adopt-authority", replace).await.map_err(panicked)??;
        self.set_intermediate(next);
        self.set_next(None);
        Ok(())
    }

    /// Proposes the pending CA commands. The leader calls this periodically.
    pub(crate) async fn reconcile(
        &self,
        raft: &RaftNode,
        state: &State,
        now: LogTime,
    ) -> Result<(), ApiError> {
        for command in self.pending_commands(state, now) {
            let (outcome, _) = raft.propose_here(core_request(None, command)).await?;
            if let Outcome::Refused(refusal) = outcome {
                self.was_refused.store(true, Ordering::Relaxed);
                return Err(ApiError::new(Code::InvalidConfig, refusal.to_string()));
            }
        }
        Ok(())
    }

    /// Returns whether this node has yet to record the root CA or a new fleet's first admin.
    ///
    /// Nothing waits for an admin whose enrollment was rejected.
    pub(crate) fn is_initializing(&self, state: &State) -> bool {
        let is_new = state.fleet().is_some_and(|fleet| fleet.generation == 0);
        let can_enroll =
            is_new && state.authority().is_some() && !self.was_refused.load(Ordering::Relaxed);
        let admin = self.first_admin.as_ref().filter(|_| can_enroll);
        self.recording_command(state).is_some()
            || admin.is_some_and(|admin| !admin.enrollment_commands(state).is_empty())
    }

    fn recording_command(&self, state: &State) -> Option<Command> {
        let encrypted_key = self.encrypted_key.as_ref().filter(|_| state.authority().is_none())?;
        Some(Command::SetAuthority(SetAuthority {
            root_certificate: self.intermediate().root().to_vec(),
            sealed_root_key: encrypted_key.clone(),
        }))
    }

    fn pending_commands(&self, state: &State, now: LogTime) -> Vec<Command> {
        let mut pending = Vec::from_iter(self.recording_command(state));
        if let Some(admin) = &self.first_admin
            && (state.authority().is_some() || !pending.is_empty())
        {
            pending.extend(admin.enrollment_commands(state));
        }
        pending.extend(expiry_finding_command(state, self.intermediate().expires_at(), now));
        pending
    }
}

/// Returns the command that raises or clears the expiry finding, if it is out of date.
fn expiry_finding_command(state: &State, ends: LogTime, now: LogTime) -> Option<Command> {
    let finding = FindingHandle::of_fleet(&AUTHORITY_EXPIRES);
    let left_ms = ends.millis_since(now);
    let severity = match left_ms {
        0 => Severity::Critical,
        left if left < EXPIRY_WARNING_MS => Severity::Warning,
        _ => Severity::Info,
    };
    let open = finding.open_finding(state).map(|open| open.severity);
    if severity == Severity::Info {
        return open.map(|_| finding.clear());
    }
    if open == Some(severity) {
        return None;
    }
    let message = match left_ms {
        0 => {
            "the fleet's CA has expired, so none of the fleet's certificates is accepted".to_owned()
        }
        left => format!(
            "the fleet's CA expires in {}, and all of the fleet's certificates expire with it",
            count(left / DAY_MS, "day")
        ),
    };
    Some(finding.raise_as(severity, message).into())
}

/// Returns the path of a CA that was received but is not yet active. Its key and certificates share
/// one file, so that they are written atomically.
fn pending_ca_path(files: &AuthorityFiles) -> PathBuf {
    let mut name = files.certificate.file_name().unwrap_or_default().to_owned();
    name.push(".successor");
    files.certificate.with_file_name(name)
}

/// Reads the pending CA. Returns `None` if the file is missing or incomplete.
fn read_pending_ca(files: &AuthorityFiles) -> Option<IntermediateCa> {
    let text = Zeroizing::new(std::fs::read_to_string(pending_ca_path(files)).ok()?);
    let at = text.find("-----BEGIN CERTIFICATE")?;
    let (key, chain) = text.split_at(at);
    IntermediateCa::from_pem(chain.as_bytes(), key).ok()
}

fn pair(files: &AuthorityFiles) -> TlsFiles {
    TlsFiles { ca: PathBuf::new(), certificate: files.certificate.clone(), key: files.key.clone() }
}

/// Completes an adoption that was interrupted after replacing the certificate but before replacing
/// the key. The staged key then matches the certificate.
fn finish_takeover(files: &AuthorityFiles, chain: &[u8]) -> Option<IntermediateCa> {
    let pair = pair(files);
    let key = pair.staged_key()?;
    let found = IntermediateCa::from_pem(chain, std::str::from_utf8(&key).ok()?).ok()?;
    pair.adopt_next_key().ok()?;
    Some(found)
}

fn remove(path: &Path) -> Result<(), ApiError> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(ApiError::new(Code::LocalIo, format!("cannot remove {}: {error}", path.display())))
        }
        _ => Ok(()),
    }
}

fn panicked(error: proto::env::BlockingPanicked) -> ApiError {
    ApiError::new(Code::Internal, error.to_string())
}

fn read(path: &Path) -> Result<Vec<u8>, ApiError> {
    let read = InputLimit::PEM.read(path);
    read.map(|bytes| bytes.to_vec()).map_err(|error| invalid(path, &error.to_string()))
}

fn invalid(path: &Path, reason: &str) -> ApiError {
    ApiError::new(
        Code::InvalidConfig,
        format!("authority: cannot use {}: {reason}", path.display()),
    )
}

#[cfg(test)]
#[path = "authority_tests.rs"]
pub(crate) mod tests;
