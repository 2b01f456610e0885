//! Minimal stand-in for `client::error`, used by the symlinked token sources.

use std::fmt;

use proto_types::Code;

/// An error code and message.
#[derive(Debug)]
pub struct Error(Code, String);

/// The result of a client operation.
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self(code, message.into())
    }
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, message)
    }
    #[must_use]
    pub fn with_remedy(self, _: impl Into<String>) -> Self {
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.1)
    }
}
