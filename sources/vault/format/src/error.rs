//! Snapshot validation errors. Their messages never include a key or path from the snapshot,
//! because errors are logged (invariant K1).

use std::io::{self, ErrorKind};

use proto_types::Code;

use crate::Product;

/// The reason why a snapshot was rejected.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("not a Vault or Consul snapshot: the content is {0}")]
    Other(&'static str),
    /// The snapshot belongs to a different product than expected.
    #[error("this is a {} snapshot", .0.name())]
    OtherProduct(Product),
    #[error("{prefix}it ends {0}", prefix = Self::TRUNCATED)]
    Cut(&'static str),
    #[error("the snapshot is missing {0}")]
    Lacks(&'static str),
    #[error("the snapshot is damaged: {0}")]
    Damaged(&'static str),
    #[error("the snapshot is intact but was repacked, so servers may reject it: {0}")]
    Repacked(&'static str),
    /// The format is newer than this program.
    #[error("this version of strongroom cannot read the snapshot: {0}")]
    Unknown(&'static str),
    /// The value of the secret at this path cannot be parsed. The message omits the path.
    #[error("a secret is not valid JSON, or has the key `$serde_json::private::RawValue`")]
    UnparsableSecret(String),
    #[error("cannot read the snapshot: {0}")]
    Unreadable(#[source] io::Error),
}

impl ArchiveError {
    /// The start of the message of [`Self::Cut`].
    pub const TRUNCATED: &str = "the snapshot is truncated: ";

    /// Returns a function that classifies I/O errors. `place` completes the phrase "it ends" in the
    /// truncation message.
    pub(crate) fn at(place: &'static str) -> impl Fn(io::Error) -> Self {
        move |error| match error.kind() {
            _ if error.raw_os_error().is_some() => Self::Unreadable(error),
            ErrorKind::UnexpectedEof => Self::Cut(place),
            ErrorKind::InvalidInput | ErrorKind::InvalidData => {
                Self::Damaged("the gzip stream is corrupt")
            }
            _ => Self::Damaged("the tar archive has an invalid header"),
        }
    }

    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        match self {
            Self::Other(_) | Self::OtherProduct(_) => Code::InvalidArgument,
            Self::Cut(_) | Self::Lacks(_) | Self::Damaged(_) | Self::Repacked(_) => Code::Damaged,
            Self::Unknown(_) | Self::UnparsableSecret(_) => Code::UnsupportedVersion,
            Self::Unreadable(_) => Code::LocalIo,
        }
    }

    /// Returns the suggested fix.
    pub const fn remedy(&self) -> &'static str {
        match self {
            Self::Other(_) => {
                "pass a file created by `vault operator raft snapshot save` or `consul snapshot \
                 save`"
            }
            Self::OtherProduct(Product::Vault) => "use `strongroom vault` to read it",
            Self::OtherProduct(Product::Consul) => "use `strongroom consul` to read it",
            Self::Cut(_) | Self::Lacks(_) => {
                "use another copy or take a new snapshot. This file must not be restored to a server. If \
                 Vault returned it with status 200, its seal is not working, so check the Vault log"
            }
            Self::Damaged(_) => {
                "use another copy or take a new snapshot; no key can decrypt this file"
            }
            Self::Repacked(_) => {
                "`list` and `get` can read this file. To restore it to a server, unpack it, \
                 then run `tar -b 1 -czf FILE meta.json state.bin SHA256SUMS*`"
            }
            Self::Unknown(_) => "upgrade strongroom",
            Self::UnparsableSecret(_) => {
                "leave that secret out of the selection. Only a restore of the whole snapshot restores it"
            }
            Self::Unreadable(_) => {
                "check that the path is a file and that you have permission to read it"
            }
        }
    }
}
