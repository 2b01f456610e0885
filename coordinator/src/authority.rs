//! The fleet's certificate authority on this coordinator: the intermediate, which certifies who
//! joins, and the leader's part in it: the root's certificate and sealed key are brought into the
//! replicated state, and people are told a year before the intermediate ends.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use coordinator_core::finding_kinds::AUTHORITY_EXPIRES;
use coordinator_core::{Command, Outcome, SetAuthority, State, Topic};
use proto::ApiError;
use proto::authority::{Intermediate, NOTICE_MS};
use proto::input_file::InputLimit;
use proto_types::{Code, LogTime, Severity, count};
use tokio::sync::watch;
use zeroize::Zeroizing;

use crate::config::AuthorityFiles;
use crate::first_admin::FirstAdmin;
use crate::raft::RaftNode;
use crate::service::core_request;
use crate::succession;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// What this coordinator holds of the authority.
pub(crate) struct Authority {
    files: AuthorityFiles,
    /// What it certifies with; another one when the fleet's authority changes.
    intermediate: watch::Sender<Arc<Intermediate>>,
    /// The one that is to follow, which was brought here and does not count yet.
    next: Mutex<Option<Arc<Intermediate>>>,
    sealed: Option<Vec<u8>>,
    /// Who came with the fleet's files, on its first coordinator.
    first_admin: Option<FirstAdmin>,
}

impl Authority {
    /// Reads the files.
    ///
    /// # Errors
    /// `INVALID_CONFIG` when one cannot be read, or they do not belong together; names the file.
    pub(crate) fn load(files: &AuthorityFiles) -> Result<Self, ApiError> {
        let key = Zeroizing::new(read(&files.key)?);
        let key = std::str::from_utf8(&key).map_err(|_| invalid(&files.key, "not a PEM file"))?;
        let chain = read(&files.certificate)?;
        let intermediate = Intermediate::from_pem(&chain, key)
            .or_else(|error| succession::finish_takeover(files, &chain).ok_or(error))
            .map_err(|error| invalid(&files.certificate, &error.to_string()))?;
        // Once the state has it, it may be taken away.
        let sealed = match files.sealed.as_deref().filter(|path| path.exists()) {
            Some(path) => Some(read(path)?),
            None => None,
        };
        let next = succession::read_waiting(files);
        let mut authority = Self::of(files.clone(), intermediate, sealed);
        if let Some(sealed) = &files.sealed {
            authority.first_admin = FirstAdmin::beside(sealed)?;
        }
        authority.set_next(next.map(Arc::new));
        Ok(authority)
    }

    fn of(files: AuthorityFiles, intermediate: Intermediate, sealed: Option<Vec<u8>>) -> Self {
        let intermediate = watch::Sender::new(Arc::new(intermediate));
        Self { files, intermediate, next: Mutex::default(), sealed, first_admin: None }
    }

    /// What it certifies with now.
    pub(crate) fn intermediate(&self) -> Arc<Intermediate> {
        self.intermediate.borrow().clone()
    }

    /// Tells when it certifies with another one.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<Intermediate>> {
        self.intermediate.subscribe()
    }

    pub(crate) fn use_from_now_on(&self, intermediate: Arc<Intermediate>) {
        self.intermediate.send_replace(intermediate);
    }

    /// The one that is to follow, if it was brought here.
    pub(crate) fn next(&self) -> Option<Arc<Intermediate>> {
        self.next.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_next(&self, next: Option<Arc<Intermediate>>) {
        *self.next.lock().unwrap_or_else(PoisonError::into_inner) = next;
    }

    pub(crate) const fn files(&self) -> &AuthorityFiles {
        &self.files
    }

    /// The leader's round.
    pub(crate) async fn look_after(
        &self,
        raft: &RaftNode,
        state: &State,
        now: LogTime,
    ) -> Result<(), ApiError> {
        for command in self.owed(state, now) {
            let (outcome, _) = raft.propose_here(core_request(None, command)).await?;
            if let Outcome::Refused(refusal) = outcome {
                return Err(ApiError::new(Code::InvalidConfig, refusal.to_string()));
            }
        }
        Ok(())
    }

    /// Whether the state has yet to be told of it.
    pub(crate) fn is_owed(&self, state: &State) -> bool {
        self.sealed.is_some() && state.authority().is_none()
    }

    fn owed(&self, state: &State, now: LogTime) -> Vec<Command> {
        let mut owed = Vec::new();
        if let Some(sealed) = self.sealed.as_ref().filter(|_| self.is_owed(state)) {
            owed.push(Command::SetAuthority(SetAuthority {
                root_certificate: self.intermediate().root().to_vec(),
                sealed_root_key: sealed.clone(),
            }));
        }
        if let Some(admin) = &self.first_admin
            && (state.authority().is_some() || !owed.is_empty())
        {
            owed.extend(admin.owed(state));
        }
        owed.extend(expiry(state, self.intermediate().ends(), now));
        owed
    }
}

/// Raises or clears the finding, where it is not as it should be.
fn expiry(state: &State, ends: LogTime, now: LogTime) -> Option<Command> {
    let finding = Topic::of_fleet(&AUTHORITY_EXPIRES);
    let left_ms = ends.millis_since(now);
    let severity = match left_ms {
        0 => Severity::Critical,
        left if left < NOTICE_MS => Severity::Warning,
        _ => Severity::Info,
    };
    let standing = finding.standing(state).map(|standing| standing.severity);
    if severity == Severity::Info {
        return standing.map(|_| finding.clear());
    }
    if standing == Some(severity) {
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

fn read(path: &Path) -> Result<Vec<u8>, ApiError> {
    let read = InputLimit::PEM.read(path);
    read.map(|bytes| bytes.to_vec()).map_err(|error| invalid(path, &error.to_string()))
}

fn invalid(path: &Path, why: &str) -> ApiError {
    ApiError::new(Code::InvalidConfig, format!("authority: cannot use {}: {why}", path.display()))
}

#[cfg(test)]
#[path = "authority_tests.rs"]
pub(crate) mod tests;
