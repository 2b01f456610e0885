//! Builds the API errors for Raft operations: not the leader, Raft stopped, and internal failure.

use proto::ApiError;
use proto_types::{Code, NodeId};

pub(super) fn not_leader(this: NodeId) -> ApiError {
    ApiError::new(
        Code::Unavailable,
        format!("coordinator {this} is no longer the leader; try again"),
    )
}

pub(super) fn stopped(reason: &str) -> ApiError {
    ApiError::new(
        Code::Unavailable,
        format!("this coordinator has stopped participating in Raft ({reason}); check its log"),
    )
}

pub(super) fn internal(reason: &str) -> ApiError {
    ApiError::new(Code::Internal, reason.to_owned())
}
