//! Errors from parsing NeuVector exports and store Secrets.

use proto_types::Code;

/// Maximum uncompressed size of an export. An export with 6,000 rules is 5 MB.
pub const BYTES_MAX: u64 = 512 << 20;

/// An error from parsing an export or a store Secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NeuVectorFileError {
    #[error("not a NeuVector export: {0}")]
    Other(String),
    #[error("the export is damaged: {0}")]
    Damaged(String),
    #[error("the export exceeds the limit of 512 MiB uncompressed")]
    TooLarge,
    #[error("the input is not NeuVector's encryption key Secret: {0}")]
    NoSecret(String),
}

impl NeuVectorFileError {
    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        match self {
            Self::Other(_) => Code::InvalidArgument,
            Self::Damaged(_) => Code::Damaged,
            Self::TooLarge => Code::TooLarge,
            Self::NoSecret(_) => Code::KeyMissing,
        }
    }

    /// Returns the suggested fix.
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
