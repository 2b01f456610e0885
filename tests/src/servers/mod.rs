//! Runs and simulates the third-party servers that strongroom works with.

pub mod consul;
pub mod grafana;
pub mod http_helpers;
pub mod kube;
pub mod neuvector;
pub mod oidc_provider;
pub mod peers;
pub mod prometheus;
pub mod s3;
pub mod token_issuer;
pub mod vault;
