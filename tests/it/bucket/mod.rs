//! Tests of bundle storage in object stores.

mod archived;
mod azure;
mod defaults;
mod listing;
mod locks;
mod logins;
mod mismatch;
mod personal_keys;
mod providers;
mod read_requests;
pub(crate) mod reader;
mod recovery;
mod resumed_upload;
mod rollback;
mod simulated;
pub(crate) mod store;
mod superseded;
mod versions;
