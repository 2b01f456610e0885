//! From sources to an acknowledged recovery point: list, compare with what was last sent, read and
//! seal what changed, prove that the keys are complete (invariant B4), upload, commit. Whatever
//! ends it early leaves nothing that counts.

mod assemble;
mod base;
mod bundle_writer;
mod changes;
mod commit;
mod decide;
mod emptied;
mod engine;
mod files;
mod findings;
mod harvest;
mod hints;
mod keys;
mod known_blobs;
mod loss;
mod lost_keys;
mod notebook;
mod previous;
mod renew;
mod report;
mod run;
pub(crate) mod seal;
mod second_opinion;
mod tables;

use proto::ApiError;
use proto::env::BlockingPanicked;
use proto::v1;
use proto_types::{Code, KeyFingerprint, Sequence};

use bundle::{ManifestError, OpenError, SealError};

use crate::heads::HeadsError;
use crate::home::HomeError;
use crate::point_store::StoreError;
use crate::sources::SourceError;

pub(crate) use engine::Access;
pub use engine::{BackupRequest, Engine, EngineStatus};
pub(crate) use report::tell;

/// Why a backup did not end in an acknowledged point.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The agent's directory or keys.
    #[error(transparent)]
    Home(#[from] HomeError),
    /// No source can be reached.
    #[error("{}", all_of(.0))]
    Sources(Vec<SourceError>),
    /// Sealing failed.
    #[error("cannot encrypt the backup: {}", why_not_sealed(.0))]
    Seal(#[from] SealError),
    /// What was noted of the newest point.
    #[error(transparent)]
    Heads(#[from] HeadsError),
    /// What the fleet holds of the point before cannot be opened or believed.
    #[error("{what}: {source}")]
    Open {
        /// Which part.
        what: &'static str,
        /// What is wrong.
        #[source]
        source: Box<OpenError>,
    },
    /// Manifests do not fit together.
    #[error("the previous backup's manifest is inconsistent with its base manifest: {0}")]
    Manifest(#[from] ManifestError),
    /// The fleet did not answer, or refused.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// Bytes of the point before could not be read.
    #[error(transparent)]
    Store(Box<StoreError>),
    /// One coordinator's word stands against another's.
    #[error(
        "backup {sequence} is not confirmed: the coordinator at {by} acknowledged it, but the \
         coordinator at {against} does not have it; one of them is faulty or compromised"
    )]
    Denied {
        /// The point.
        sequence: Sequence,
        /// Where it was acknowledged.
        by: String,
        /// Where it is not.
        against: String,
    },
    /// The certificate is another cluster's.
    #[error(
        "the agent's certificate is for cluster {found}, but the config names {expected}: use the \
         certificate for that cluster, or correct `cluster` in agent.toml"
    )]
    OtherCluster {
        /// Name in the config.
        expected: String,
        /// Name in the fleet.
        found: String,
    },
    /// Registered with another key.
    #[error(
        "the cluster is registered with signing key {registered}, but this agent has {ours}: \
         restore signing.key from your copy, or register the new key"
    )]
    OtherSigningKey {
        /// Fingerprint in the fleet.
        registered: KeyFingerprint,
        /// Fingerprint of `signing.key`.
        ours: KeyFingerprint,
    },
    /// The fleet's recovery key is not the pinned one.
    #[error(
        "refusing to encrypt for an unapproved recovery key: the coordinators report {found}, but \
         this agent pins {pinned}; compare both fingerprints with `recovery.pub`"
    )]
    OtherRecoveryKey {
        /// Fingerprint of `recovery.pub`.
        pinned: KeyFingerprint,
        /// Fingerprint of what the fleet says.
        found: KeyFingerprint,
    },
    /// Another agent acts that runs from a copy of this one's directory.
    #[error("{0}")]
    Held(String),
    /// Somebody changed the store secret while a backup was made.
    #[error("the cluster key changed during the backup; nothing was committed")]
    KekChanged,
    /// The fleet's answer makes no sense.
    #[error("the coordinator's response has a missing or invalid {0}")]
    Answer(&'static str),
    /// The agent is being stopped.
    #[error("the backup was interrupted because the agent is stopping; nothing was committed")]
    Interrupted,
    /// A bug.
    #[error(transparent)]
    Panicked(#[from] BlockingPanicked),
    /// A bug: a blob was sealed and its place is not known.
    #[error("part of an item was lost between reading and encryption; this is a bug")]
    Lost,
}

/// A full disk is named as this host's: the fleet's coordinators have disks that fill, too.
fn why_not_sealed(error: &SealError) -> String {
    match error.code() {
        Code::NoSpace => {
            "the disk that holds the agent's state_dir is full; free space on the agent's host, \
             not on a coordinator"
                .to_owned()
        }
        _ => error.to_string(),
    }
}

impl BackupError {
    /// The stable code of this error.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            Self::Home(error) => error.code(),
            Self::Sources(errors) => errors.first().map_or(Code::Internal, SourceError::code),
            Self::Seal(error) => error.code(),
            Self::Heads(error) => error.code(),
            Self::Open { source, .. } => source.code(),
            Self::Manifest(_) => Code::Damaged,
            Self::Api(error) => error.code(),
            Self::Store(error) => error.code(),
            Self::OtherCluster { .. } => Code::InvalidConfig,
            Self::OtherSigningKey { .. } | Self::OtherRecoveryKey { .. } => Code::WrongKey,
            Self::Interrupted | Self::Denied { .. } => Code::Unavailable,
            Self::KekChanged | Self::Held(_) => Code::Busy,
            Self::Answer(_) | Self::Panicked(_) | Self::Lost => Code::Internal,
        }
    }
}

impl BackupError {
    /// Whether it is this host's disk that is full. A coordinator's is told by itself.
    pub(crate) fn is_of_full_disk(&self) -> bool {
        self.code() == Code::NoSpace && !matches!(self, Self::Api(_))
    }
}

impl From<SourceError> for BackupError {
    fn from(error: SourceError) -> Self {
        Self::Sources(vec![error])
    }
}

impl From<StoreError> for BackupError {
    fn from(error: StoreError) -> Self {
        Self::Store(Box::new(error))
    }
}

/// Sources that a point could not take anything new of.
pub(crate) fn failed_sources(point: &v1::Point) -> impl Iterator<Item = &str> {
    sources_in(point, v1::ProofState::Failed)
}

/// Sources of which a point lacks something, or has it as it was before.
pub(crate) fn unproved_sources(point: &v1::Point) -> impl Iterator<Item = &str> {
    sources_in(point, v1::ProofState::Unproved)
}

fn sources_in(point: &v1::Point, state: v1::ProofState) -> impl Iterator<Item = &str> {
    let found = point.proofs.iter().filter(move |proof| proof.state == i32::from(state));
    found.map(|proof| proof.source.as_str())
}

fn all_of(errors: &[SourceError]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

fn opening(what: &'static str) -> impl FnOnce(OpenError) -> BackupError {
    move |source| BackupError::Open { what, source: Box::new(source) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_of_the_agent_is_not_taken_for_a_coordinators() {
        let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
        let error = BackupError::from(SealError::Write(full));
        assert_eq!(error.code(), Code::NoSpace);
        assert!(error.to_string().contains("the agent's state_dir is full"), "{error}");
        assert!(error.is_of_full_disk());
        let theirs = BackupError::from(ApiError::new(Code::NoSpace, "node 1 has no room"));
        assert!(!theirs.is_of_full_disk());
    }
}
