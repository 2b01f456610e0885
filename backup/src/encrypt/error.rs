//! Errors from reading and encrypting the items of a source.

use bundle::SealError;
use proto_types::Code;

use crate::files::HomeError;
use crate::source::SourceError;

/// An error that prevented a backup or a safety file from being encrypted.
#[derive(Debug, thiserror::Error)]
pub enum EncryptError {
    /// The spool file cannot be created.
    #[error(transparent)]
    Spool(#[from] HomeError),
    /// The source is unreachable.
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error("cannot encrypt the backup: {}", describe_cause(.0))]
    Bundle(#[from] SealError),
    /// The location of an encrypted blob is unknown. This is a bug.
    #[error("part of an item was lost between reading and encryption; this is a bug")]
    Lost,
    /// The backup ended while its items were still being read.
    #[error("the backup was canceled")]
    Canceled,
}

impl EncryptError {
    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::Spool(error) => error.code(),
            Self::Source(error) => error.code(),
            Self::Bundle(error) => error.code(),
            Self::Lost | Self::Canceled => Code::Internal,
        }
    }
}

/// Describes an encryption error. A full disk is attributed to the agent's host, because
/// coordinator disks can also fill up.
fn describe_cause(error: &SealError) -> String {
    match error.code() {
        Code::NoSpace => {
            "the disk that holds the agent's state_dir is full; free space where the agent runs, \
             not on a coordinator"
                .to_owned()
        }
        _ => error.to_string(),
    }
}
