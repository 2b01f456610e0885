//! Formats an error with its chain of causes, and builds the errors for a refusal and for an
//! upload that is no longer active.

use coordinator_core::Refusal;
use proto::ApiError;
use proto_types::{Code, LeaseId};

/// Converts the state machine's refusal to the error that the client receives.
pub(crate) fn refusal_error(refusal: &Refusal) -> ApiError {
    ApiError::new(refusal.code(), refusal.to_string()).with_flags()
}

/// Formats an error and its chain of causes on one line.
pub(crate) fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}

/// Returns the error for an upload lease that is not live.
pub(crate) fn lease_gone(lease: LeaseId) -> ApiError {
    ApiError::new(
        Code::LeaseGone,
        format!(
            "the upload has expired or does not exist (lease {}); start a new upload",
            lease.short()
        ),
    )
}
