//! Validates Vault and Consul snapshot files, decrypts them with unseal keys, and splits them into
//! chunks.
//!
//! This crate reads only the streams that it is given and does not access files or servers. It
//! contains no vendor code. `docs/formats.md` records which format details were observed on running
//! servers and which come from their source code.

mod archive;
mod chunker;
pub mod consul;
mod consul_objects;
mod core_entries;
mod error;
mod records;
mod snapshot;
pub mod spool;
pub mod vault;

pub use archive::{Archive, RaftSnapshotMeta, Server, time_taken};
pub use chunker::{PIECE_BYTES_MAX, SnapshotChunker};
pub use error::ArchiveError;
pub use snapshot::{Product, Snapshot, SnapshotBytes};

/// A truncated SHA-256 hash for detecting changes. It reveals nothing about content that cannot be
/// guessed.
pub type ContentFingerprint = [u8; 16];

/// Hashes the parts, each prefixed with its length.
pub(crate) fn fingerprint_parts(parts: &[&[u8]]) -> ContentFingerprint {
    use sha2::Digest;
    let mut hasher = sha2::Sha256::new();
    for part in parts {
        hasher.update((part.len() as u64).to_be_bytes());
        hasher.update(part);
    }
    let digest = hasher.finalize();
    std::array::from_fn(|place| digest[place])
}
