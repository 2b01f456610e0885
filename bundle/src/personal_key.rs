//! A user's personal key, and its file. The key is a seed from which an HPKE key pair and a signing
//! key are derived. The file can be encrypted with a passphrase.

use aes_gcm::Nonce;
use aes_gcm::aead::{Aead, Payload};
use argon2::{Algorithm, Argon2, Params, Version};
use hpke::{Kem, Serializable};
use proto_types::ClusterId;
use proto_types::access::PersonalPublicKey;
use proto_types::env::Random;
use zeroize::Zeroizing;

use crate::keys::key_file::{
    KeyFileError, KeyFileKind, KeyFileReader, KeyFileWriter, PERSONAL_ENCRYPTED_KIND, PERSONAL_KIND,
};
use crate::keys::secret::Secret32;
use crate::keys::{Kek, RecoveryKem, SigningKey};
use crate::record::{NONCE_BYTES, TAG_BYTES, cipher};

const HPKE_INFO: &[u8] = b"strongroom personal hpke v1";
const SIGNING_INFO: &[u8] = b"strongroom personal signing v1";
const SAFETY_INFO: &[u8] = b"strongroom personal safety file key v1";
/// Argon2id with 64 MiB, three passes and four lanes, as RFC 9106 recommends.
const ARGON2_COST: (u32, u32, u32) = (64 << 10, 3, 4);

const PLAIN_FILE: KeyFileKind = KeyFileKind {
    what: "personal key (personal.key)",
    kind: PERSONAL_KIND,
    comment: &[
        "strongroom personal key: decrypts the backups that you were granted access to.",
        "Do not share it. Run `strongroom access passphrase` to encrypt this file.",
    ],
    parts: &["seed"],
};
const ENCRYPTED_FILE: KeyFileKind = KeyFileKind {
    kind: PERSONAL_ENCRYPTED_KIND,
    comment: &["strongroom personal key, encrypted with a passphrase."],
    parts: &["public", "salt", "ciphertext"],
    ..PLAIN_FILE
};

/// A user's private key.
pub struct PersonalKey(Secret32);

impl PersonalKey {
    /// Generates a random key.
    pub fn generate(random: &dyn Random) -> Self {
        Self(Secret32::random(random))
    }

    /// Returns the public keys.
    pub fn public(&self) -> PersonalPublicKey {
        let mut hpke = [0; 32];
        self.hpke_pair().1.write_exact(&mut hpke);
        PersonalPublicKey { hpke, signing: self.signing_key().public() }
    }

    /// Returns the key that signs entries of the access log.
    pub fn signing_key(&self) -> SigningKey {
        SigningKey::from_seed(&self.0.derive(&[SIGNING_INFO]))
    }

    /// Returns the KEK of the safety files that this user's restores of a cluster write.
    pub fn safety_file_kek(&self, cluster: ClusterId) -> Kek {
        Kek::from_secret(self.0.derive(&[SAFETY_INFO, cluster.as_bytes()]))
    }

    /// Returns the contents of the key file, encrypted if there is a passphrase.
    pub fn to_text(&self, passphrase: Option<&str>, random: &dyn Random) -> Zeroizing<String> {
        let Some(passphrase) = passphrase else { return PLAIN_FILE.print(&[self.0.expose()]) };
        let (public, mut salt) = (self.public().to_vec(), [0; 16]);
        random.fill(&mut salt);
        // The salt makes the key unique, so the nonce is fixed.
        let ciphertext = cipher(&stretch(passphrase, &salt))
            .encrypt(&Nonce::from([0; NONCE_BYTES]), Payload { msg: self.0.expose(), aad: &public })
            .expect("AES-GCM encrypts 32 bytes");
        let mut file = KeyFileWriter::new(&ENCRYPTED_FILE);
        file.part("public", &public);
        file.part("salt", &salt);
        file.part("ciphertext", &ciphertext);
        file.finish()
    }

    pub(crate) fn hpke_pair(
        &self,
    ) -> (<RecoveryKem as Kem>::PrivateKey, <RecoveryKem as Kem>::PublicKey) {
        RecoveryKem::derive_keypair(self.0.derive(&[HPKE_INFO]).expose())
    }
}

/// The contents of `personal.key`.
pub enum PersonalKeyFile {
    /// A key without a passphrase.
    Plain(PersonalKey),
    /// A key that needs its passphrase.
    Encrypted(EncryptedPersonalKey),
}

impl PersonalKeyFile {
    /// Parses the file. Fails if it is empty, truncated, damaged or another kind of key.
    pub fn from_text(text: &str) -> Result<Self, KeyFileError> {
        // Match any version, so that a newer one is reported as such.
        if !text.contains(PERSONAL_ENCRYPTED_KIND.trim_end_matches(char::is_numeric)) {
            let seed = Secret32::from_slice(&PLAIN_FILE.parse(text)?[0][..]);
            return Ok(Self::Plain(PersonalKey(seed.expect("a part is 32 bytes"))));
        }
        let (mut public, mut salt, mut ciphertext) = ([0; 64], [0; 16], [0; 32 + TAG_BYTES]);
        let mut file = KeyFileReader::new(&ENCRYPTED_FILE, text)?;
        file.part("public", &mut public)?;
        file.part("salt", &mut salt)?;
        file.part("ciphertext", &mut ciphertext)?;
        let public = PersonalPublicKey::from_slice(&public).map_err(|_| file.damaged("public"))?;
        file.finish()?;
        Ok(Self::Encrypted(EncryptedPersonalKey { public, salt, ciphertext }))
    }

    /// Returns the public keys, which need no passphrase.
    pub fn public(&self) -> PersonalPublicKey {
        match self {
            Self::Plain(key) => key.public(),
            Self::Encrypted(key) => key.public,
        }
    }
}

/// A personal key that is encrypted with a passphrase.
pub struct EncryptedPersonalKey {
    public: PersonalPublicKey,
    salt: [u8; 16],
    ciphertext: [u8; 32 + TAG_BYTES],
}

impl EncryptedPersonalKey {
    /// Decrypts the key. Returns `None` for a wrong passphrase.
    pub fn decrypt(&self, passphrase: &str) -> Option<PersonalKey> {
        let payload = Payload { msg: &self.ciphertext, aad: &self.public.to_vec() };
        let seed = cipher(&stretch(passphrase, &self.salt))
            .decrypt(&Nonce::from([0; NONCE_BYTES]), payload);
        Secret32::from_slice(&Zeroizing::new(seed.ok()?)).map(PersonalKey)
    }
}

fn stretch(passphrase: &str, salt: &[u8; 16]) -> Secret32 {
    let (memory, passes, lanes) = ARGON2_COST;
    let params = Params::new(memory, passes, lanes, None).expect("the costs are in range");
    let mut key = Zeroizing::new([0; 32]);
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password_into(passphrase.as_bytes(), salt, &mut key[..])
        .expect("the salt and the output have valid lengths");
    Secret32::from_slice(&key[..]).expect("the key is 32 bytes")
}
