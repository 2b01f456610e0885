//! NeuVector's configuration as its controllers export it: read in whatever form people saved it, judged, opened with
//! the store Secret, compared, and cut down to the part that is to come back. Pure. `docs/formats.md` has the format.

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
