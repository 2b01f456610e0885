//! Key types: the KEK, the signing key, the recovery key, and a key bundle's content key. Secret
//! keys are zeroized on drop and implement neither `Clone` nor `Debug`.
//!
//! The caller stores the keys. See `key_file` for their text format, `recovery_public` for the
//! public recovery keys, and `share` and `share_set` for recovery key shares.

mod admission;
pub(crate) mod key_file;
pub(crate) mod recovery_public;
pub(crate) mod secret;
pub(crate) mod share;
pub(crate) mod share_set;
pub(crate) mod succession;

use ed25519_dalek::Signer;
use hpke::kem::X25519HkdfSha256;
use hpke::{Kem, Serializable};
use proto_types::access::{AccessEntry, AccessError, Acknowledgement, SignedEntry};
use proto_types::env::Random;
use proto_types::{
    BackupStatement, ClusterId, DrillResult, FleetId, SigningPublicKey, header_signing_input,
};
use subtle::ConstantTimeEq;
use zeroize::{Zeroize, Zeroizing};

use crate::keys::key_file::{
    KEK_KIND, KeyFileError, KeyFileKind, RECOVERY_SECRET_KIND, SIGNING_KIND,
};
use crate::keys::recovery_public::RecoveryPublic;
use crate::keys::secret::Secret32;

/// The KEM that encrypts to the recovery key.
pub(crate) type RecoveryKem = X25519HkdfSha256;

const HPKE_INFO: &[u8] = b"strongroom recovery hpke v1";
const SIGNING_INFO: &[u8] = b"strongroom recovery signing v1";

const KEK_FILE: KeyFileKind = KeyFileKind {
    what: "cluster key (kek.key)",
    kind: KEK_KIND,
    comment: &[
        "strongroom cluster key (KEK): decrypts the backups of one cluster.",
        "Keep a copy outside the cluster, and restrict access to it.",
    ],
    parts: &["key"],
};
const SIGNING_FILE: KeyFileKind = KeyFileKind {
    what: "signing key",
    kind: SIGNING_KIND,
    comment: &[
        "strongroom signing key: proves that a backup was made by this cluster's agent.",
        "It cannot decrypt backups. It must not leave the cluster except inside a key bundle.",
    ],
    parts: &["seed"],
};
const RECOVERY_SECRET_FILE: KeyFileKind = KeyFileKind {
    what: "recovery key (recovery.key)",
    kind: RECOVERY_SECRET_KIND,
    comment: &[
        "strongroom recovery key: decrypts every backup in the fleet, even if its cluster is lost.",
        "Keep it offline, in more than one place. Never copy it to a coordinator or a cluster.",
    ],
    parts: &["seed"],
};
/// A cluster's key encryption key, which wraps the content key of each key bundle.
pub struct Kek(Secret32);

impl Kek {
    /// Generates a random key.
    pub fn generate(random: &dyn Random) -> Self {
        Self(Secret32::random(random))
    }
    /// Parses the text form. Fails if it is empty, truncated, damaged or another kind of key.
    pub fn from_text(text: &str) -> Result<Self, KeyFileError> {
        one_part(&KEK_FILE, text).map(Self)
    }
    /// Returns the text form, as stored in the key file or the `strongroom-store-secret` Secret.
    pub fn to_text(&self) -> Zeroizing<String> {
        KEK_FILE.print(&[self.0.expose()])
    }
    /// Compares two keys in constant time.
    pub fn is(&self, other: &Self) -> bool {
        self.0.expose()[..].ct_eq(&other.0.expose()[..]).into()
    }
    pub(crate) const fn from_secret(secret: Secret32) -> Self {
        Self(secret)
    }
    pub(crate) const fn secret(&self) -> &Secret32 {
        &self.0
    }
}

/// A cluster's Ed25519 key, which signs bundle headers and statements of unchanged backups.
pub struct SigningKey(Box<ed25519_dalek::SigningKey>);

impl SigningKey {
    /// Generates a random key.
    pub fn generate(random: &dyn Random) -> Self {
        Self::from_seed(&Secret32::random(random))
    }
    /// Parses the text form. Fails if it is empty, truncated, damaged or another kind of key.
    pub fn from_text(text: &str) -> Result<Self, KeyFileError> {
        one_part(&SIGNING_FILE, text).map(|seed| Self::from_seed(&seed))
    }
    /// Returns the text form.
    pub fn to_text(&self) -> Zeroizing<String> {
        SIGNING_FILE.print(&[self.0.as_bytes()])
    }
    /// Returns the public key.
    pub fn public(&self) -> SigningPublicKey {
        SigningPublicKey::from_bytes(self.0.verifying_key().to_bytes())
    }
    /// Signs a statement that a backup equals its predecessor.
    pub fn sign_statement(&self, statement: &BackupStatement) -> [u8; 64] {
        self.0.sign(&statement.signing_input()).to_bytes()
    }
    /// Signs the result of a drill of the cluster.
    pub fn sign_drill(&self, fleet: FleetId, cluster: ClusterId, result: &DrillResult) -> [u8; 64] {
        self.0.sign(&result.signing_input(fleet, cluster)).to_bytes()
    }
    /// Signs an entry of the access log.
    pub fn sign_access_entry(&self, entry: &AccessEntry) -> Result<SignedEntry, AccessError> {
        entry.sign(|input| self.sign_raw(input))
    }
    /// Signs that the cluster's agent has applied the access log.
    pub fn sign_acknowledgement(
        &self,
        owner: (FleetId, ClusterId),
        acknowledgement: &Acknowledgement,
    ) -> Vec<u8> {
        acknowledgement.sign(owner, |input| self.sign_raw(input))
    }
    pub(crate) fn sign_raw(&self, input: &[u8]) -> [u8; 64] {
        self.0.sign(input).to_bytes()
    }
    pub(crate) fn sign_header(&self, header: &[u8]) -> [u8; 64] {
        self.0.sign(&header_signing_input(header)).to_bytes()
    }
    pub(crate) fn from_seed(seed: &Secret32) -> Self {
        Self(Box::new(ed25519_dalek::SigningKey::from_bytes(seed.expose())))
    }
    pub(crate) fn seed(&self) -> &[u8; 32] {
        self.0.as_bytes()
    }
}

/// The key that encrypts one key bundle's body. It is stored in the bundle's wrapped keys.
pub struct ContentKey(Secret32);

impl ContentKey {
    pub(crate) fn generate(random: &dyn Random) -> Self {
        Self(Secret32::random(random))
    }
    pub(crate) const fn from_secret(secret: Secret32) -> Self {
        Self(secret)
    }
    pub(crate) const fn secret(&self) -> &Secret32 {
        &self.0
    }
}

/// The fleet's recovery key: a seed from which the HPKE key pair and the signing key are derived.
pub struct RecoverySecret(Secret32);

impl RecoverySecret {
    /// Generates a random key.
    pub fn generate(random: &dyn Random) -> Self {
        Self(Secret32::random(random))
    }
    /// Parses the contents of `recovery.key`. Fails if they are empty, truncated, damaged or
    /// another kind of key.
    pub fn from_text(text: &str) -> Result<Self, KeyFileError> {
        one_part(&RECOVERY_SECRET_FILE, text).map(Self)
    }
    /// Returns the contents of `recovery.key`.
    pub fn to_text(&self) -> Zeroizing<String> {
        RECOVERY_SECRET_FILE.print(&[self.0.expose()])
    }
    /// Returns the public keys, which coordinators and agents may hold.
    pub fn public(&self) -> RecoveryPublic {
        let (_, hpke) = self.hpke_pair();
        let signing = self.signing_key();
        let mut hpke_bytes = [0; 32];
        hpke.write_exact(&mut hpke_bytes);
        RecoveryPublic { hpke: hpke_bytes, signing: *signing.public().as_bytes() }
    }
    /// Returns the key that signs successions, admin admissions and entries of the access log.
    pub fn signing_key(&self) -> SigningKey {
        SigningKey::from_seed(&self.0.derive(&[SIGNING_INFO]))
    }
    pub(crate) const fn from_seed(seed: Secret32) -> Self {
        Self(seed)
    }
    pub(crate) const fn seed(&self) -> &Secret32 {
        &self.0
    }
    pub(crate) fn hpke_pair(
        &self,
    ) -> (<RecoveryKem as Kem>::PrivateKey, <RecoveryKem as Kem>::PublicKey) {
        RecoveryKem::derive_keypair(self.0.derive(&[HPKE_INFO]).expose())
    }
}

fn one_part(kind: &KeyFileKind, text: &str) -> Result<Secret32, KeyFileError> {
    let mut values = kind.parse(text)?;
    let secret = Secret32::from_slice(&values[0][..]).expect("a part is 32 bytes");
    values[0].zeroize();
    Ok(secret)
}

/// RFC 9180 identifiers of X25519-HKDF-SHA256, HKDF-SHA256 and AES-256-GCM.
const HPKE_SUITE: [u16; 3] = [0x0020, 0x0001, 0x0002];

pub(crate) fn hpke_suite() -> [u8; 6] {
    let mut bytes = [0; 6];
    for (place, id) in bytes.chunks_exact_mut(2).zip(HPKE_SUITE) {
        place.copy_from_slice(&id.to_le_bytes());
    }
    bytes
}
