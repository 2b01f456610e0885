//! The gRPC schema (`strongroom.v1`) and the code that clients and servers share: error details,
//! mTLS identities, channels with timeouts, and the injected environment.
//!
//! `build.rs` generates the gRPC code from `strongroom/v1/*.proto`. The generated code is not
//! committed.

// Lets `#[proto::boxed]` work in this package too.
extern crate self as proto;

pub mod atomic_file;
pub mod authority;
pub mod backoff;
pub mod boxed_future;
pub mod ca_rotation;
pub mod certificate_time;
pub mod cli_flags;
pub mod env;
pub mod error;
pub mod fleet_client;
pub mod identity;
pub mod input_file;
pub mod label_selector;
pub mod log_throttle;
pub mod messages;
pub mod metric;
mod platform;
pub mod renewal;
pub mod schedule;
pub mod serving;
pub mod tls;
mod unary;
pub mod web_client;

pub use error::{ApiError, detail, os_error_number};
pub use proto_macros::boxed;
pub use unary::EncodedRequest;

/// Generated messages, clients and servers of `strongroom.v1`.
pub mod v1 {
    #![allow(missing_docs, clippy::all, unreachable_pub, rust_2018_idioms)]
    tonic::include_proto!("strongroom.v1");

    /// The encoded file descriptor set, for gRPC reflection.
    pub const DESCRIPTOR_SET: &[u8] =
        include_bytes!(concat!(env!("OUT_DIR"), "/strongroom_descriptor.bin"));

    /// The encoded descriptors of the `google.rpc` messages in the details of errors.
    pub const ERROR_DESCRIPTOR_SET: &[u8] = tonic_types::pb::FILE_DESCRIPTOR_SET;
}

impl From<proto_types::Severity> for v1::Severity {
    fn from(severity: proto_types::Severity) -> Self {
        match severity {
            proto_types::Severity::Info => Self::Info,
            proto_types::Severity::Warning => Self::Warning,
            proto_types::Severity::Critical => Self::Critical,
        }
    }
}
