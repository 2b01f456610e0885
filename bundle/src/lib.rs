//! strongroom's encrypted bundle format, version 1: encryption, signing, verification and
//! decryption of bundle files. This is the only crate that can decrypt a bundle.
//!
//! The crate performs no I/O of its own. The caller supplies readers, writers, slices, the current
//! time and randomness. `docs/formats.md` specifies the byte layout.
//!
//! A backup consists of four files:
//! - a config bundle with the items' blobs ([`ConfigEncryptor`], [`BlobOpener`])
//! - a manifest that lists the items ([`encrypt_manifest`], [`open_manifest`])
//! - a key bundle with the keys and the sources' secrets ([`encrypt_key_bundle`],
//!   [`open_key_bundle`])
//! - the key bundle's wrapped keys ([`encrypt_wraps`], [`open_wraps_with_kek`],
//!   [`open_wraps_with_recovery`])
//!
//! A user's [`PersonalKey`] decrypts a [`KeyPackage`], whose read keys decrypt the
//! [`ReaderRecord`] in the wrapped keys.
//!
//! The recovery key is stored as shares ([`RecoverySecret::split`],
//! [`RecoverySecret::from_shares`], [`RecoveryShare`]). Their public information is in
//! `recovery.pub` ([`RecoveryPublicFile`]).

mod authority;
mod blob;
mod config_bundle;
mod dictionary;
mod encoding;
mod error;
mod file;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
#[cfg(test)]
mod fuzz_tests;
mod identity;
mod key_bundle;
mod keyring;
mod keys;
mod manifest;
mod note;
mod packing;
mod personal_key;
mod read_key;
mod record;
mod verify;

pub use authority::{
    AuthorityError, AuthorityKeyOwner, MAX_AUTHORITY_KEY_BYTES, encrypt_authority, open_authority,
    read_authority_key_owner,
};
pub use blob::{
    BlobEncryptor, BlobId, BlobOpener, BlobRef, EncryptedBlob, EncryptedGroup, PlainBlob,
};
pub use config_bundle::ConfigEncryptor;
pub use dictionary::{Dictionary, DictionaryRef};
pub use encoding::Encoding;
pub use error::{ManifestError, OpenError, SealError};
pub use file::EncryptedBundle;
pub use identity::{BundleExpectation, BundleIdentity, BundleOrigin, Freshness, check_freshness};
pub use key_bundle::reader_record::{READER_SECRETS_MAX, ReaderRecord};
pub use key_bundle::wraps::{
    OpenedWraps, WrappedKeysInfo, add_reader_record, encrypt_wraps, open_wraps_with_kek,
    open_wraps_with_recovery, read_reader_record, read_wrapped_keys_info,
};
pub use key_bundle::{
    KeyBundle, KeyBundleSecrets, KeyRequirements, check_key_bundle, encrypt_key_bundle,
    open_key_bundle,
};
pub use keyring::{DEK_LIFETIME_MILLIS, Keyring};
pub use keys::key_file::{KeyFileError, MAX_KEY_FILE_BYTES};
pub use keys::recovery_public::{RecoveryPublic, RecoveryPublicFile};
pub use keys::share::{MAX_SHARES, MIN_THRESHOLD, RecoveryShare, ShareError, ShareSet};
pub use keys::share_set::{AttestError, CombineError, ShareDigests, SplitError, check_next};
pub use keys::succession::PreviousRecoveryKey;
pub use keys::{ContentKey, Kek, RecoverySecret, SigningKey};
pub use manifest::file::{OpenedManifest, encrypt_list, encrypt_manifest, open_manifest};
pub use manifest::merge::{ManifestDiff, ManifestItemChange, delta, diff, merge};
pub use manifest::{
    BlobLocation, Completeness, FileTime, Item, ItemKey, ItemKind, MAX_SOURCE_BYTES, Manifest,
    ManifestForm, ManifestTotals, Piece, RECORD_VALUE, SourceMetadata, SourceReading, SourceStatus,
    Xattr,
};
pub use personal_key::{EncryptedPersonalKey, PersonalKey, PersonalKeyFile};
pub use read_key::{KeyPackage, ReadKey, ReadKeyId};
pub use record::MAX_BLOB_BYTES;
pub use verify::{VerifiedBundle, read_header, verify_bytes, verify_file};

/// Checks that a bundle is encrypted with the keyring of its own lineage.
fn check_lineage(keyring: &Keyring, identity: &BundleIdentity) -> Result<(), SealError> {
    if keyring.lineage() == identity.lineage {
        return Ok(());
    }
    Err(SealError::Lineage { keyring: keyring.lineage(), identity: identity.lineage })
}
