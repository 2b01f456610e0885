//! Encrypts the private key of a fleet's root CA to the recovery key with HPKE.
//!
//! The plaintext key exists only in the memory of the process that generates or decrypts it.
//! Coordinators and their snapshots store the encrypted form. See `docs/formats.md` for the layout.

use hpke::aead::AesGcm256;
use hpke::kdf::HkdfSha256;
use hpke::{Deserializable, Kem, OpModeR, OpModeS, Serializable, setup_receiver};
use proto_types::env::Random;
use proto_types::{Code, FleetId, KeyFingerprint};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use zeroize::{Zeroize, Zeroizing};

use crate::SealError;
use crate::keys::key_file::FieldReader;
use crate::keys::recovery_public::RecoveryPublic;
use crate::keys::secret::RngAdapter;
use crate::keys::{RecoveryKem, RecoverySecret, hpke_suite};
use crate::record::{TAG_BYTES, associated_data};

/// Maximum size of the private key. A PKCS#8 document for any common curve is much smaller.
pub const MAX_AUTHORITY_KEY_BYTES: usize = 512;

const MAGIC: &[u8; 8] = b"SRAUTHOR";
const VERSION: u16 = 1;
const DOMAIN: &[u8] = b"strongroom authority key v1";
const COMMITMENT_INFO: &[u8] = b"strongroom authority key commitment v1";

/// Identifies the owner of an encrypted CA key. All fields are associated data (invariant K2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuthorityKeyOwner {
    /// ID of the fleet.
    pub fleet: FleetId,
    /// SHA-256 of the root certificate (DER).
    pub root: [u8; 32],
    /// Fingerprint of the recovery key that the CA key is encrypted to.
    pub recovery_key: KeyFingerprint,
}

/// An error decrypting a CA key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuthorityError {
    /// The magic bytes do not match.
    #[error(
        "the file does not contain the encrypted CA key: pass the fleet's authority.sealed file, \
         or a coordinator snapshot"
    )]
    NotOne,
    /// The format version is not supported.
    #[error(
        "the encrypted CA key has format version {0}, but this build supports version {VERSION}: \
         use a newer strongroom"
    )]
    Version(u16),
    /// Decryption failed, or the length is inconsistent.
    #[error("the encrypted CA key is damaged: use another copy")]
    Damaged,
    /// The key belongs to another fleet.
    #[error("the encrypted CA key belongs to fleet {found}, not to {expected}")]
    WrongFleet {
        /// The expected fleet.
        expected: FleetId,
        /// The fleet that the key belongs to.
        found: FleetId,
    },
    /// The key belongs to another root certificate.
    #[error("the encrypted CA key does not match the root certificate")]
    WrongRoot,
    /// The key is encrypted to another recovery key.
    #[error(
        "the CA key was encrypted with recovery key {expected}, but the key provided is {found}"
    )]
    WrongRecoveryKey {
        /// The recovery key that it is encrypted to.
        expected: KeyFingerprint,
        /// The recovery key that was provided.
        found: KeyFingerprint,
    },
}

impl AuthorityError {
    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        match self {
            Self::NotOne | Self::Damaged => Code::Damaged,
            Self::Version(_) => Code::UnsupportedVersion,
            Self::WrongFleet { .. } | Self::WrongRoot => Code::WrongFleet,
            Self::WrongRecoveryKey { .. } => Code::WrongKey,
        }
    }
}

/// Encrypts the private key (PKCS#8, DER) of the root CA with this `certificate` (DER).
///
/// Fails if the key is too long or the recovery key is not a valid curve point.
pub fn encrypt_authority(
    key: &[u8],
    fleet: FleetId,
    certificate: &[u8],
    recovery: &RecoveryPublic,
    random: &dyn Random,
) -> Result<Vec<u8>, SealError> {
    if key.len() > MAX_AUTHORITY_KEY_BYTES {
        return Err(SealError::BlobTooLarge { found: key.len(), limit: MAX_AUTHORITY_KEY_BYTES });
    }
    let names = AuthorityKeyOwner {
        fleet,
        root: Sha256::digest(certificate).into(),
        recovery_key: recovery.fingerprint(),
    };
    let invalid = || SealError::RecoveryKey(recovery.fingerprint());
    let public =
        <RecoveryKem as Kem>::PublicKey::from_bytes(&recovery.hpke).map_err(|_| invalid())?;
    let context = context(&names);
    let (encapsulated, mut sender) = hpke::setup_sender_with_rng::<
        AesGcm256,
        HkdfSha256,
        RecoveryKem,
    >(
        &OpModeS::Base, &public, &context, &mut RngAdapter(random)
    )
    .map_err(|_| invalid())?;
    let mut commitment = [0; 32];
    sender.export(COMMITMENT_INFO, &mut commitment).map_err(|_| SealError::Cipher)?;
    let encrypted = sender.seal(key, &context).map_err(|_| SealError::Cipher)?;
    let length = u16::try_from(encrypted.len()).expect("the key is short");
    let bytes = [
        &MAGIC[..],
        &VERSION.to_le_bytes(),
        &hpke_suite(),
        names.fleet.as_bytes(),
        &names.root,
        names.recovery_key.as_bytes(),
        &encapsulated.to_bytes(),
        &commitment,
        &length.to_le_bytes(),
        &encrypted,
    ]
    .concat();
    commitment.zeroize();
    Ok(bytes)
}

/// Reads the owner of an encrypted CA key without decrypting it. The result is not authenticated
/// until the key is decrypted.
pub fn read_authority_key_owner(encrypted: &[u8]) -> Result<AuthorityKeyOwner, AuthorityError> {
    EncryptedAuthorityKey::read(encrypted).map(|encrypted| encrypted.names)
}

/// Decrypts the private key (PKCS#8, DER) of the root CA with this certificate (DER).
///
/// Fails if it is damaged or belongs to another fleet, root certificate or recovery key.
pub fn open_authority(
    encrypted: &[u8],
    fleet: FleetId,
    certificate: &[u8],
    recovery: &RecoverySecret,
) -> Result<Zeroizing<Vec<u8>>, AuthorityError> {
    let encrypted = EncryptedAuthorityKey::read(encrypted)?;
    let names = &encrypted.names;
    if names.fleet != fleet {
        return Err(AuthorityError::WrongFleet { expected: fleet, found: names.fleet });
    }
    if names.root != <[u8; 32]>::from(Sha256::digest(certificate)) {
        return Err(AuthorityError::WrongRoot);
    }
    let found = recovery.public().fingerprint();
    if found != names.recovery_key {
        return Err(AuthorityError::WrongRecoveryKey { expected: names.recovery_key, found });
    }
    encrypted.open(recovery).ok_or(AuthorityError::Damaged)
}

/// The parsed fields of an encrypted CA key.
struct EncryptedAuthorityKey<'a> {
    names: AuthorityKeyOwner,
    encapsulated: [u8; 32],
    commitment: [u8; 32],
    key: &'a [u8],
}

impl<'a> EncryptedAuthorityKey<'a> {
    fn read(bytes: &'a [u8]) -> Result<Self, AuthorityError> {
        let mut fields = FieldReader(bytes);
        if fields.take::<8>().as_ref() != Some(MAGIC) {
            return Err(AuthorityError::NotOne);
        }
        let damaged = || AuthorityError::Damaged;
        let version = u16::from_le_bytes(fields.take().ok_or_else(damaged)?);
        if version != VERSION {
            return Err(AuthorityError::Version(version));
        }
        if fields.take::<6>() != Some(hpke_suite()) {
            return Err(damaged());
        }
        let names = AuthorityKeyOwner {
            fleet: FleetId::from_bytes(fields.take().ok_or_else(damaged)?),
            root: fields.take().ok_or_else(damaged)?,
            recovery_key: KeyFingerprint::from_bytes(fields.take().ok_or_else(damaged)?),
        };
        let encapsulated = fields.take().ok_or_else(damaged)?;
        let commitment = fields.take().ok_or_else(damaged)?;
        let length = usize::from(u16::from_le_bytes(fields.take().ok_or_else(damaged)?));
        let bounds = TAG_BYTES + 1..=TAG_BYTES + MAX_AUTHORITY_KEY_BYTES;
        if length != fields.0.len() || !bounds.contains(&length) {
            return Err(damaged());
        }
        Ok(Self { names, encapsulated, commitment, key: fields.0 })
    }

    fn open(&self, recovery: &RecoverySecret) -> Option<Zeroizing<Vec<u8>>> {
        let (private, _) = recovery.hpke_pair();
        let encapsulated =
            <RecoveryKem as Kem>::EncappedKey::from_bytes(&self.encapsulated).ok()?;
        let context = context(&self.names);
        let mut receiver = setup_receiver::<AesGcm256, HkdfSha256, RecoveryKem>(
            &OpModeR::Base,
            &private,
            &encapsulated,
            &context,
        )
        .ok()?;
        let mut commitment = [0; 32];
        receiver.export(COMMITMENT_INFO, &mut commitment).ok()?;
        if !bool::from(commitment[..].ct_eq(&self.commitment[..])) {
            return None;
        }
        receiver.open(self.key, &context).ok().map(Zeroizing::new)
    }
}

/// Returns the HPKE info string, which is also the associated data.
fn context(names: &AuthorityKeyOwner) -> Vec<u8> {
    associated_data(&[
        DOMAIN,
        &VERSION.to_le_bytes(),
        &hpke_suite(),
        names.fleet.as_bytes(),
        &names.root,
        names.recovery_key.as_bytes(),
    ])
}
