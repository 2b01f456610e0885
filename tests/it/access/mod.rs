//! Tests of authentication, authorization, enrollment and the audit log.

mod audit;
pub(crate) mod audit_restores;
mod authentication;
mod automation;
mod ca_rotation;
mod clock_skew;
mod cluster_limit;
mod cluster_limit_methods;
pub(crate) mod enroll;
mod enroll_again;
mod offboarding;
mod pending_changes;
mod renewal;
mod revocation;
mod sso_login;
mod sso_permissions;
mod sso_sessions;
