//! Basic types shared by all strongroom crates: IDs, units, error codes, finding kinds, the
//! plaintext bundle header, and the injectable clock and randomness.
//!
//! This crate does not depend on tonic, prost or tokio.

pub mod access;
mod address;
mod backup_id;
mod code;
mod documents;
pub mod env;
mod file_text;
mod finding;
mod header;
mod ids;
mod mutex;
mod sha256;
pub mod shared_finding_kinds;
pub mod shell;
mod sso_name;
mod statements;
mod token_hash;
mod units;
pub mod verdict;

/// Maximum total size of the bundles that are inlined in a backup's commit and stored in the Raft
/// log. It keeps the whole commit under 16 KiB (decision 0018). Larger backups are uploaded.
pub const INLINE_BYTES_MAX: u64 = 11 << 10;

pub use address::{AddressError, check_address, check_advertised, split_address};
pub use backup_id::{BackupId, BackupIdError, check_cluster_name};
pub use code::Code;
pub use documents::json_or_yaml_documents;
pub use file_text::file_text;
pub use finding::{FindingEnd, FindingKind, Severity};
pub use header::{
    BundleFormat, BundleKind, ClearHeader, HeaderError, LEAD_BYTES, LEAD_MAGIC, MAX_DEK_IDS,
    MAX_TRAILER_BYTES, SUITE_AES256GCM_HKDF_SHA256, SignedHeader, TRAILER_MAGIC,
    header_signing_input,
};
pub use ids::{
    AccessHash, BundleId, ClusterId, DekId, Epoch, FleetId, Generation, KeyFingerprint, LeaseId,
    LogIndex, NodeId, ParseIdError, Sequence, SessionId, SigningPublicKey,
};
pub use mutex::lock;
pub use sha256::Sha256;
pub use sso_name::{is_sso_user_name, sso_user_name};
pub use statements::admin_admission::AdminAdmission;
pub use statements::drill::{DrillDepth, DrillResult};
pub use statements::key_rotation::{LineageStatement, RecoverySuccession};
pub use statements::unchanged_backup::BackupStatement;
pub use token_hash::{enroll_token_hash, join_token_hash};
pub use units::{ByteCount, Level, LogTime, count};
