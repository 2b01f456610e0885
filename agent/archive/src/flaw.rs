//! What is wrong with a file that should be a snapshot. Never names a key or a path in it: errors are logged
//! (invariant K1).

use std::io::{self, ErrorKind};

use proto_types::Code;

use crate::Product;

/// Why a snapshot is not taken for whole.
#[derive(Debug, thiserror::Error)]
pub enum Flaw {
    /// It is something else.
    #[error("it is no snapshot of Vault or Consul: it is {0}")]
    Other(&'static str),
    /// It is the other product's.
    #[error("it is a snapshot of {}", .0.name())]
    OtherProduct(Product),
    /// It ends too early.
    #[error("it is cut short: it ends {0}")]
    Cut(&'static str),
    /// A member is not there.
    #[error("it lacks {0}")]
    Lacks(&'static str),
    /// Its bytes are not what they were.
    #[error("it is damaged: {0}")]
    Damaged(&'static str),
    /// Its members are whole, and it is packed otherwise than servers take it.
    #[error("its members are whole, but servers may refuse it: {0}")]
    Repacked(&'static str),
    /// It is of a form that came after this program.
    #[error("this version cannot read it: {0}")]
    Unknown(&'static str),
    /// Whoever holds its bytes failed.
    #[error("it cannot be read: {0}")]
    Unreadable(#[source] io::Error),
}

impl Flaw {
    /// A failure of reading, at a place that follows "it ends".
    pub(crate) fn at(place: &'static str) -> impl Fn(io::Error) -> Self {
        move |error| match error.kind() {
            _ if error.raw_os_error().is_some() => Self::Unreadable(error),
            ErrorKind::UnexpectedEof => Self::Cut(place),
            ErrorKind::InvalidInput | ErrorKind::InvalidData => {
                Self::Damaged("its gzip is not what was written")
            }
            _ => Self::Damaged("its tar has a header that is none"),
        }
    }

    /// The stable code of this error.
    #[must_use]
    pub const fn code(&self) -> Code {
        match self {
            Self::Other(_) | Self::OtherProduct(_) => Code::InvalidArgument,
            Self::Cut(_) | Self::Lacks(_) | Self::Damaged(_) | Self::Repacked(_) => Code::Damaged,
            Self::Unknown(_) => Code::UnsupportedVersion,
            Self::Unreadable(_) => Code::LocalIo,
        }
    }

    /// What to do.
    #[must_use]
    pub const fn remedy(&self) -> &'static str {
        match self {
            Self::Other(_) => {
                "give the file that `vault operator raft snapshot save` or `consul snapshot save` wrote"
            }
            Self::OtherProduct(Product::Vault) => "`strongroom vault` reads it",
            Self::OtherProduct(Product::Consul) => "`strongroom consul` reads it",
            Self::Cut(_) | Self::Lacks(_) => {
                "no key opens it, and no server may be given it: take another snapshot. Vault sends such \
                 files with status 200 when its seal does not work; its log says so"
            }
            Self::Damaged(_) => "no key opens it: take another copy, or another snapshot",
            Self::Repacked(_) => {
                "`list` and `get` read it as it is; for a server: unpack it, then `tar -b 1 -czf FILE \
                 meta.json state.bin SHA256SUMS*`"
            }
            Self::Unknown(_) => "use a newer strongroom",
            Self::Unreadable(_) => "see that it is a file, and that this user may read it",
        }
    }
}
