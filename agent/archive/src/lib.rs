//! The snapshot files of Vault and Consul: judged, opened with unseal keys, and cut into pieces. Pure: it reads
//! what it is handed, and knows neither files nor servers. No vendor's code is in it; `docs/vault.md` says what is
//! known of the formats from running servers, and what from their sources.

mod archive;
pub mod consul;
mod flaw;
mod pieces;
mod records;
mod snapshot;
pub mod spool;
pub mod vault;

pub use archive::{Archive, Meta, Server};
pub use flaw::Flaw;
pub use pieces::{PIECE_BYTES_MAX, Pieces};
pub use snapshot::{Bytes, Product, Snapshot};

/// Tells one content from another, and says nothing of it to who cannot guess it.
pub type Mark = [u8; 16];

/// The mark of parts, each with its length before it.
pub(crate) fn mark(parts: &[&[u8]]) -> Mark {
    use sha2::Digest;
    let mut hasher = sha2::Sha256::new();
    for part in parts {
        hasher.update((part.len() as u64).to_be_bytes());
        hasher.update(part);
    }
    let digest = hasher.finalize();
    std::array::from_fn(|place| digest[place])
}
