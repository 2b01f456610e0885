//! Parses, validates, decrypts and compares NeuVector configuration exports, and builds reduced
//! exports for partial restores.
//!
//! This crate performs no I/O. `docs/formats.md` describes the format.

mod about;
mod access;
pub mod endpoint;
mod export;
mod field;
mod file;
mod flaw;
mod ids;
mod likeness;
mod order;
mod part;
pub mod rest;
mod secret;
mod sensor;
mod verdict;
mod version;

pub use about::{about, in_order};
pub use access::{ApiKey, Standing, has_password};
pub use export::{Export, Header, VERSION_FILE};
pub use field::{Field, Opener, Seal, Shut};
pub use flaw::{BYTES_MAX, Flaw};
pub use likeness::{Change, Likeness, Side, changes};
pub use part::{Part, Piece, Reason};
pub use secret::{KEY_BYTES, SECRET_NAME, StoreSecret};
pub use verdict::{State, Verdict};
pub use version::{ADVISORY, Version};
