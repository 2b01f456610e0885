//! Read keys, which decrypt the reader records of a cluster's key bundles, and the key packages
//! that deliver them to users (decision 0037).

use hpke::aead::AesGcm256;
use hpke::kdf::HkdfSha256;
use hpke::{Deserializable, Kem, OpModeR, OpModeS, Serializable};
use proto_types::access::{LogPosition, PersonalPublicKey};
use proto_types::env::Random;
use proto_types::{BundleFormat, ClusterId, FleetId, KeyFingerprint};
use zeroize::Zeroizing;

use crate::SealError;
use crate::encoding::{Decoder, Encoder, Encoding};
use crate::keys::secret::{RngAdapter, Secret32};
use crate::keys::{ContentKey, RecoveryKem, hpke_suite};
use crate::personal_key::PersonalKey;
use crate::record::{self, MAX_BLOB_BYTES, associated_data};

const ID_INFO: &[u8] = b"strongroom read key id v1";
const DERIVED_INFO: &[u8] = b"strongroom derived read key v1";
const PACKAGE_DOMAIN: &[u8] = b"strongroom key package v1";
const ENVELOPE_DOMAIN: &[u8] = b"strongroom key envelope v1";

/// The public identifier of a read key.
pub type ReadKeyId = [u8; 16];

/// A key that decrypts backups, but not the cluster's KEKs or signing key.
pub struct ReadKey {
    id: ReadKeyId,
    pub(crate) secret: Secret32,
    created_at: Option<LogPosition>,
}

impl ReadKey {
    pub(crate) fn new(secret: Secret32, created_at: Option<LogPosition>) -> Self {
        let hash = secret.derive(&[ID_INFO]);
        Self { id: std::array::from_fn(|at| hash.expose()[at]), secret, created_at }
    }

    /// Derives a read key for only one key bundle, for use when no agent can provide one.
    pub fn derive(content_key: &ContentKey) -> Self {
        Self::new(content_key.secret().derive(&[DERIVED_INFO]), None)
    }

    /// Returns the key's identifier.
    pub const fn id(&self) -> ReadKeyId {
        self.id
    }

    /// Returns the last entry of the access log that the agent had applied when it created the key.
    /// Users whose access was revoked by then must never get the key. `None` for a derived key.
    pub const fn created_at(&self) -> Option<LogPosition> {
        self.created_at
    }

    /// Returns a copy.
    #[must_use]
    pub fn duplicate(&self) -> Self {
        Self { secret: self.secret.duplicate(), ..*self }
    }
}

/// Encodes each key as its 32 bytes, then either 0, or 1 and its position.
pub(crate) fn encode(keys: &[ReadKey]) -> Zeroizing<Vec<u8>> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(keys.len() * (33 + LogPosition::LEN)));
    for key in keys {
        bytes.extend(key.secret.expose());
        bytes.push(key.created_at.is_some().into());
        bytes.extend(key.created_at.iter().flat_map(LogPosition::to_vec));
    }
    bytes
}

pub(crate) fn decode(mut bytes: &[u8]) -> Option<Vec<ReadKey>> {
    let mut keys = Vec::new();
    while !bytes.is_empty() {
        let secret = Secret32::from_slice(bytes.split_off(..32)?)?;
        let created_at = match bytes.split_off_first()? {
            0 => None,
            1 => Some(LogPosition::from_slice(bytes.split_off(..LogPosition::LEN)?).ok()?),
            _ => return None,
        };
        keys.push(ReadKey::new(secret, created_at));
    }
    Some(keys)
}

/// A cluster's read keys, encrypted for its readers. Anyone can create one, so it proves nothing
/// about the origin of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyPackage {
    /// The read keys, encrypted with a random key.
    pub keys: Vec<u8>,
    /// That random key, encrypted for each reader.
    pub envelopes: Vec<(KeyFingerprint, Vec<u8>)>,
}

/// Returns the envelope from which `reader` can decrypt a package's key.
fn wrap_key(
    key: &Secret32,
    reader: &PersonalPublicKey,
    owner: (FleetId, ClusterId),
    random: &dyn Random,
) -> Option<Vec<u8>> {
    let public = <RecoveryKem as Kem>::PublicKey::from_bytes(&reader.hpke).ok()?;
    let context = envelope_context(owner, reader.fingerprint());
    let (encapsulated, mut sender) = hpke::setup_sender_with_rng::<
        AesGcm256,
        HkdfSha256,
        RecoveryKem,
    >(
        &OpModeS::Base, &public, &context, &mut RngAdapter(random)
    )
    .ok()?;
    let encrypted = sender.seal(key.expose(), &[]).ok()?;
    Some([&encapsulated.to_bytes()[..], &encrypted].concat())
}

impl KeyPackage {
    /// Encrypts read keys. A reader whose public key is not a valid curve point gets no envelope.
    pub fn encrypt<'a>(
        keys: &[ReadKey],
        readers: impl IntoIterator<Item = &'a PersonalPublicKey>,
        owner: (FleetId, ClusterId),
        random: &dyn Random,
    ) -> Result<Self, SealError> {
        let key = Secret32::random(random);
        let envelope = |reader: &PersonalPublicKey| {
            Some((reader.fingerprint(), wrap_key(&key, reader, owner, random)?))
        };
        let (mut encoder, aad) = (Encoder::new(BundleFormat::V1), package_context(owner));
        Ok(Self {
            keys: record::encrypt(
                &mut encoder,
                &key,
                &aad,
                &encode(keys),
                Encoding::Secret,
                random,
            )?,
            envelopes: readers.into_iter().filter_map(envelope).collect(),
        })
    }

    /// Decrypts the read keys. Returns `None` if there is no valid envelope for this key.
    pub fn open(&self, reader: &PersonalKey, owner: (FleetId, ClusterId)) -> Option<Vec<ReadKey>> {
        let fingerprint = reader.public().fingerprint();
        let (_, envelope) = self.envelopes.iter().find(|(of, _)| *of == fingerprint)?;
        let (encapsulated, encrypted) = envelope.split_at_checked(32)?;
        let mut receiver = hpke::setup_receiver::<AesGcm256, HkdfSha256, RecoveryKem>(
            &OpModeR::Base,
            &reader.hpke_pair().0,
            &<RecoveryKem as Kem>::EncappedKey::from_bytes(encapsulated).ok()?,
            &envelope_context(owner, fingerprint),
        )
        .ok()?;
        let key = Secret32::from_slice(&Zeroizing::new(receiver.open(encrypted, &[]).ok()?))?;
        let aad = package_context(owner);
        decode(&record::open(&mut Decoder::new(), &key, &aad, &self.keys, MAX_BLOB_BYTES).ok()?)
    }
}

fn package_context((fleet, cluster): (FleetId, ClusterId)) -> Vec<u8> {
    associated_data(&[PACKAGE_DOMAIN, fleet.as_bytes(), cluster.as_bytes()])
}

fn envelope_context((fleet, cluster): (FleetId, ClusterId), reader: KeyFingerprint) -> Vec<u8> {
    let (fleet, cluster) = (fleet.as_bytes(), cluster.as_bytes());
    associated_data(&[ENVELOPE_DOMAIN, &hpke_suite(), fleet, cluster, reader.as_bytes()])
}
