//! Tests of the replicated state through its only entry point, `apply`.
//!
//! Each invariant has a test named after it, which fails if the corresponding check is removed.

mod access;
mod audit;
mod backups;
mod clusters;
mod encoding;
mod findings;
mod fleet;
mod levels;
mod notifications;
mod random;
mod recovery;
mod retention;
mod scenario;
mod sessions;
