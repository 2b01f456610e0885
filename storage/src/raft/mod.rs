//! Raft's types, encoding and log storage for openraft, and the files that protect committed
//! entries.

pub mod codec;
pub mod history;
mod log_cache;
pub mod log_marks;
pub mod log_store;
pub mod runtime;
pub mod types;
