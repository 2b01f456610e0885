//! Request handling that several services share: dispatch, access limits, selection, pagination and
//! message conversion.

pub(crate) mod adapter;
pub(crate) mod cluster_limit;
pub(crate) mod convert;
pub(crate) mod pagination;
mod recovering;
pub(crate) mod selection;
pub(crate) mod session_pool;
pub(crate) mod upload_lease;
pub(crate) mod user_call;
