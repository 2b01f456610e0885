//! Tests for users, certificates and keys.

pub(crate) mod automation;
pub(crate) mod ca_rotation;
pub(crate) mod cluster_limits;
pub(crate) mod enrollment;
pub(crate) mod grants;
pub(crate) mod keys;
pub(crate) mod reusable_tokens;
pub(crate) mod sso;
