//! Why a file is not what it was given as.

use proto_types::Code;

/// No export is read that is longer when it is unpacked. One of 6,000 rules has 5 MB.
pub const BYTES_MAX: u64 = 512 << 20;

/// What keeps a file from being read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    /// It is something else.
    #[error("not a NeuVector export: {0}")]
    Other(String),
    /// It was one.
    #[error("the export is damaged: {0}")]
    Damaged(String),
    /// It is past the limit.
    #[error("the export exceeds the limit of 512 MiB uncompressed")]
    TooLarge,
    /// It should hold keys.
    #[error("not a NeuVector store Secret: {0}")]
    NoSecret(String),
}

impl Flaw {
    /// The stable code of this error.
    #[must_use]
    pub const fn code(&self) -> Code {
        match self {
            Self::Other(_) => Code::InvalidArgument,
            Self::Damaged(_) => Code::Damaged,
            Self::TooLarge => Code::TooLarge,
            Self::NoSecret(_) => Code::KeyMissing,
        }
    }

    /// What to do.
    #[must_use]
    pub const fn remedy(&self) -> &'static str {
        match self {
            Self::Other(_) | Self::TooLarge => {
                "pass a file saved by Settings > Configuration > Export or by GET \
                 /v1/file/config, or a directory with the `.backup` files from the controllers' \
                 persistent volume"
            }
            Self::Damaged(_) => "use another copy or an earlier export",
            Self::NoSecret(_) => {
                "pass the output of `kubectl get secret -n neuvector neuvector-store-secret -o \
                 yaml`"
            }
        }
    }
}
