//! Retry policy for taking Vault and Consul snapshots. Waits for a server that is not ready, and
//! discards snapshots that are damaged or not from the leader.

use std::time::{Duration, Instant};

use backup::progress::{NoProgress, Progress};
use backup::source::{SourceError, SourceIssue, SourceOpenContext, SourceTable};
use proto_types::Code;
use vault_format::ArchiveError;

use super::ServerError;

const RETRY_DELAY: Duration = Duration::from_millis(500);
const ATTEMPTS_MAX: u32 = 4;
const SECONDS_MAX: u64 = 3600;

/// The reason why a snapshot attempt failed.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotAttemptError {
    /// The server is running but cannot provide a snapshot yet.
    #[error("{0}")]
    NotReady(String),
    /// The server returned an unusable snapshot.
    #[error("the snapshot was discarded: {0}")]
    Discarded(String),
    /// A permanent failure that requires manual intervention.
    #[error("{1}")]
    Never(SourceIssue, String),
    /// A permanent failure that has no specific finding.
    #[error("{1}")]
    Other(Code, String),
    #[error(transparent)]
    Server(#[from] ServerError),
}

impl From<ArchiveError> for SnapshotAttemptError {
    fn from(flaw: ArchiveError) -> Self {
        match flaw {
            ArchiveError::Unreadable(error) => Self::Server(ServerError::Spool(error)),
            flaw => Self::Discarded(flaw.to_string()),
        }
    }
}

impl SnapshotAttemptError {
    /// Classifies an error that occurred while downloading a snapshot.
    pub fn of_download(error: ServerError) -> Self {
        match error.code() {
            Code::Unavailable => Self::Discarded(error.to_string()),
            _ => Self::Server(error),
        }
    }

    pub fn code(&self) -> Code {
        match self {
            Self::NotReady(_) | Self::Discarded(_) => Code::Unavailable,
            Self::Never(..) => Code::InvalidConfig,
            Self::Other(code, _) => *code,
            Self::Server(error) => error.code(),
        }
    }

    /// Converts this into an error that fails the whole source.
    pub fn of_source(&self, name: &str) -> SourceError {
        SourceError::from_server(name, self.code(), self).with_cause(match self {
            Self::NotReady(_) => Some(SourceIssue::NOT_READY),
            Self::Discarded(_) => Some(SourceIssue::SNAPSHOT_DISCARDED),
            Self::Never(issue, _) => Some(*issue),
            Self::Other(..) => None,
            Self::Server(error) => error.is_forbidden().then_some(SourceIssue::TOKEN_REFUSED),
        })
    }
}

/// Timeouts for taking a snapshot from a server.
#[derive(Debug, Clone, Copy)]
pub struct SnapshotRetryPolicy {
    /// Maximum time to wait for the server to become ready.
    pub wait: Duration,
    /// Maximum time to wait for the next byte of a snapshot.
    pub stall: Duration,
}

impl SnapshotRetryPolicy {
    /// Validates the timeouts from a source's config table and applies the defaults.
    pub fn checked(wait: Option<u64>, stall: Option<u64>, table: &mut SourceTable<'_>) -> Self {
        let (wait, stall) = (wait.unwrap_or(120), stall.unwrap_or(10));
        for (key, seconds, least) in [("wait_seconds", wait, 0), ("stall_seconds", stall, 1)] {
            if !(least..=SECONDS_MAX).contains(&seconds) {
                table.problem(
                    key,
                    format!("{seconds} is out of range: use {least} to {SECONDS_MAX}"),
                );
            }
        }
        Self { wait: Duration::from_secs(wait), stall: Duration::from_secs(stall) }
    }

    /// Disables waiting for a backup that was triggered by a change in another source.
    pub const fn adjusted_for(self, opening: &SourceOpenContext<'_>) -> Self {
        if opening.is_partial { Self { wait: Duration::ZERO, ..self } } else { self }
    }

    /// Retries `take` against a restore target, with short timeouts. `take` receives the stall
    /// timeout.
    pub async fn retry_briefly<T>(
        mut take: impl AsyncFnMut(Duration) -> Result<T, SnapshotAttemptError>,
    ) -> Result<T, SnapshotAttemptError> {
        let short = Self { wait: Duration::from_secs(30), stall: Duration::from_secs(10) };
        short.retry("target", &NoProgress, async |_| take(short.stall).await).await
    }

    /// Retries `take` until it returns a snapshot. Its argument is `true` if a discarded snapshot
    /// would not be retried.
    pub async fn retry<T>(
        self,
        source: &str,
        progress: &dyn Progress,
        mut take: impl AsyncFnMut(bool) -> Result<T, SnapshotAttemptError>,
    ) -> Result<T, SnapshotAttemptError> {
        let (mut since, mut attempts, mut last_reason) = (Instant::now(), 1, String::new());
        loop {
            let miss = match take(attempts == ATTEMPTS_MAX).await {
                Ok(taken) => return Ok(taken),
                Err(miss) => miss,
            };
            match &miss {
                SnapshotAttemptError::Discarded(_) if attempts < ATTEMPTS_MAX => {
                    tracing::warn!(source, why = %miss, "retrying the snapshot");
                    tokio::time::sleep(RETRY_DELAY * attempts).await;
                    (since, attempts) = (Instant::now(), attempts + 1);
                }
                SnapshotAttemptError::Server(ServerError::Certificate { .. }) => return Err(miss),
                SnapshotAttemptError::NotReady(_) | SnapshotAttemptError::Server(_)
                    if miss.code() == Code::Unavailable && since.elapsed() < self.wait =>
                {
                    let why = miss.to_string();
                    if why != last_reason {
                        let seconds = self.wait.as_secs();
                        progress
                            .on_wait(&format!("for source {source} (timeout {seconds} s): {why}"));
                        tracing::warn!(source, why, seconds, "source is not ready; waiting");
                    }
                    last_reason = why;
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                _ => return Err(miss),
            }
        }
    }
}
