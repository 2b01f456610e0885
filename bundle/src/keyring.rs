//! A cluster's keyring: the generations of its key encryption key (KEK), its data encryption keys
//! (DEKs), the blob ID secret, the signing key and the read keys. It is stored only inside key
//! bundles. The caller supplies randomness and the current time.

use std::collections::BTreeSet;

use hkdf::Hkdf;
use hmac::{Hmac, KeyInit, Mac};
use proto_types::access::LogPosition;
use proto_types::env::Random;
use proto_types::{DekId, Generation, LogTime, MAX_DEK_IDS, SigningPublicKey};
use sha2::Sha256;
use subtle::ConstantTimeEq;

use crate::SealError;
use crate::blob::{BlobId, PlainBlob};
use crate::keys::secret::{Secret32, expand};
use crate::keys::{Kek, SigningKey};
use crate::read_key::ReadKey;

/// Age at which a DEK is replaced: 30 days.
pub const DEK_LIFETIME_MILLIS: u64 = 30 * 24 * 60 * 60 * 1000;

/// A data encryption key.
pub(crate) struct Dek {
    pub(crate) id: DekId,
    pub(crate) generation: Generation,
    pub(crate) created: LogTime,
    pub(crate) key: Secret32,
    /// The result of HKDF-Extract, computed once and expanded for each blob.
    extracted: Hkdf<Sha256>,
}

impl Dek {
    pub(crate) fn new(id: DekId, generation: Generation, created: LogTime, key: Secret32) -> Self {
        let extracted = key.hkdf();
        Self { id, generation, created, key, extracted }
    }
    /// Derives the key for one record.
    pub(crate) fn expand(&self, info: &[&[u8]]) -> Secret32 {
        expand(&self.extracted, info)
    }
}

/// One generation of the cluster's KEK.
pub(crate) struct KekEntry {
    pub(crate) generation: Generation,
    pub(crate) kek: Kek,
}

/// The keys that a reader never gets (invariant K4).
pub(crate) struct OwnerKeys {
    /// In ascending order of generation. The last one is current.
    pub(crate) keks: Vec<KekEntry>,
    pub(crate) signing: SigningKey,
    /// Oldest first. Empty until the first grant.
    pub(crate) read_keys: Vec<ReadKey>,
}

/// The keys of one cluster and lineage. There is always a current DEK. A keyring that was decrypted
/// with a read key has only the DEKs and the blob ID secret, so it cannot write bundles.
pub struct Keyring {
    lineage: u32,
    owner: Option<OwnerKeys>,
    /// In ascending order of generation. The last one is current.
    deks: Vec<Dek>,
    blob_id_secret: Secret32,
    /// HMAC state, initialized with the blob ID secret.
    blob_id_mac: Hmac<Sha256>,
    signer: SigningPublicKey,
}

impl Keyring {
    /// Creates the keyring of a new lineage, with a new DEK and blob ID secret.
    pub fn create(
        lineage: u32,
        kek: &Kek,
        signing: &SigningKey,
        now: LogTime,
        random: &dyn Random,
    ) -> Self {
        let first = Generation::new(1);
        let dek = Dek::new(DekId::random(random), first, now, Secret32::random(random));
        let keks = vec![KekEntry { generation: first, kek: copy_kek(kek) }];
        let owner = OwnerKeys { keks, signing: copy_signing(signing), read_keys: Vec::new() };
        Self::from_parts(
            lineage,
            vec![dek],
            Secret32::random(random),
            signing.public(),
            Some(owner),
        )
    }

    pub(crate) fn from_parts(
        lineage: u32,
        deks: Vec<Dek>,
        blob_id_secret: Secret32,
        signer: SigningPublicKey,
        owner: Option<OwnerKeys>,
    ) -> Self {
        assert!(!deks.is_empty(), "a keyring has a current DEK");
        let blob_id_mac =
            Hmac::new_from_slice(blob_id_secret.expose()).expect("HMAC takes keys of every length");
        Self { lineage, owner, deks, blob_id_secret, blob_id_mac, signer }
    }

    /// Returns a copy. Keys do not implement `Clone`, so that every copy is deliberate.
    #[must_use]
    pub fn duplicate(&self) -> Self {
        let copy_dek = |it: &Dek| Dek::new(it.id, it.generation, it.created, it.key.duplicate());
        let copy_entry = |it: &KekEntry| KekEntry { kek: copy_kek(&it.kek), ..*it };
        let owner = self.owner.as_ref().map(|owner| OwnerKeys {
            keks: owner.keks.iter().map(copy_entry).collect(),
            signing: copy_signing(&owner.signing),
            read_keys: owner.read_keys.iter().map(ReadKey::duplicate).collect(),
        });
        let deks = self.deks.iter().map(copy_dek).collect();
        Self::from_parts(self.lineage, deks, self.blob_id_secret.duplicate(), self.signer, owner)
    }

    /// Returns the number of times the key chain was restarted.
    pub const fn lineage(&self) -> u32 {
        self.lineage
    }
    /// Returns the cluster's public signing key.
    pub const fn signer(&self) -> SigningPublicKey {
        self.signer
    }
    /// Returns whether the keyring was decrypted with a read key.
    pub const fn is_read_only(&self) -> bool {
        self.owner.is_none()
    }
    /// Returns the cluster's signing key. Fails for a read-only keyring.
    pub fn signing_key(&self) -> Result<&SigningKey, SealError> {
        self.owner.as_ref().map(|owner| &owner.signing).ok_or(SealError::ReadOnly)
    }

    /// Returns the read keys, oldest first.
    pub fn read_keys(&self) -> &[ReadKey] {
        self.owner.as_ref().map_or(&[], |owner| &owner.read_keys)
    }
    /// Adds a read key for all later key bundles. `position` is the last applied entry of the access
    /// log. Fails for a read-only keyring.
    pub fn add_read_key(
        &mut self,
        position: LogPosition,
        random: &dyn Random,
    ) -> Result<(), SealError> {
        let owner = self.owner.as_mut().ok_or(SealError::ReadOnly)?;
        owner.read_keys.push(ReadKey::new(Secret32::random(random), Some(position)));
        Ok(())
    }

    /// Computes the blob ID of a plaintext.
    pub fn blob_id(&self, plaintext: &[u8]) -> BlobId {
        let mut mac = self.blob_id_mac.clone();
        mac.update(plaintext);
        BlobId::from_bytes(mac.finalize().into_bytes().into())
    }
    /// Pairs a plaintext with its ID, so that the caller can encrypt it only if the ID is new.
    pub fn identify<'a>(&self, plaintext: &'a [u8]) -> PlainBlob<'a> {
        PlainBlob { id: self.blob_id(plaintext), plaintext }
    }

    /// Returns the DEK that encrypts new blobs.
    pub fn current_dek(&self) -> DekId {
        self.current().id
    }
    /// Returns the IDs of all DEKs, sorted as in bundle headers.
    pub fn dek_ids(&self) -> Vec<DekId> {
        self.deks.iter().map(|dek| dek.id).collect::<BTreeSet<_>>().into_iter().collect()
    }
    /// Returns whether the keyring has this DEK.
    pub fn has_dek(&self, id: &DekId) -> bool {
        self.dek(id).is_some()
    }
    /// Returns whether the current DEK is 30 days old, so that [`Keyring::add_dek`] is due.
    pub fn dek_due(&self, now: LogTime) -> bool {
        now.millis_since(self.current().created) >= DEK_LIFETIME_MILLIS
    }
    /// Adds a new DEK, which becomes the current one.
    ///
    /// # Errors
    /// Returns [`SealError::TooManyDeks`] if a header could not list all DEKs. See
    /// [`Keyring::retain_deks`].
    pub fn add_dek(&mut self, now: LogTime, random: &dyn Random) -> Result<DekId, SealError> {
        if self.deks.len() >= MAX_DEK_IDS {
            return Err(SealError::TooManyDeks);
        }
        let generation = self.current().generation.next();
        let dek = Dek::new(DekId::random(random), generation, now, Secret32::random(random));
        let id = dek.id;
        self.deks.push(dek);
        Ok(id)
    }
    /// Drops the DEKs that the next backup does not need, except the current one. Older backups
    /// keep theirs in their own key bundles.
    pub fn retain_deks(&mut self, needed: &BTreeSet<DekId>) {
        let current = self.current_dek();
        self.deks.retain(|dek| dek.id == current || needed.contains(&dek.id));
    }

    /// Returns the generation of the KEK that wraps new key bundles, or 0 for a read-only keyring.
    pub fn kek_generation(&self) -> Generation {
        self.kek_entries().last().map_or(Generation::new(0), |entry| entry.generation)
    }
    /// Returns the newest generation of this KEK, if the keyring has it. A KEK that was reinstated
    /// has several generations. Each comparison takes constant time.
    pub fn generation_of(&self, kek: &Kek) -> Option<Generation> {
        let offered = kek.secret().expose();
        self.kek_entries()
            .iter()
            .rev()
            .find(|entry| bool::from(entry.kek.secret().expose()[..].ct_eq(&offered[..])))
            .map(|entry| entry.generation)
    }
    /// Returns all KEKs in ascending order of generation, for recovery without the cluster.
    pub fn keks(&self) -> impl Iterator<Item = (Generation, &Kek)> {
        self.kek_entries().iter().map(|entry| (entry.generation, &entry.kek))
    }
    /// Adds a KEK as the current generation. Does nothing if it is already current, or if the
    /// keyring is read-only.
    pub fn add_kek(&mut self, kek: &Kek) -> Generation {
        let current = self.kek_generation();
        if self.generation_of(kek) == Some(current) {
            return current;
        }
        let Some(owner) = &mut self.owner else { return current };
        let generation = current.next();
        owner.keks.push(KekEntry { generation, kek: copy_kek(kek) });
        generation
    }

    pub(crate) fn current(&self) -> &Dek {
        self.deks.last().expect("a keyring has a current DEK")
    }
    pub(crate) fn dek(&self, id: &DekId) -> Option<&Dek> {
        // Search from the newest, because the current DEK encrypts nearly all blobs.
        self.deks.iter().rev().find(|dek| dek.id == *id)
    }
    pub(crate) fn current_kek(&self) -> Result<&KekEntry, SealError> {
        self.kek_entries().last().ok_or(SealError::ReadOnly)
    }
    pub(crate) fn kek_entries(&self) -> &[KekEntry] {
        self.owner.as_ref().map_or(&[], |owner| &owner.keks)
    }
    pub(crate) fn deks(&self) -> &[Dek] {
        &self.deks
    }
    pub(crate) const fn blob_id_secret(&self) -> &Secret32 {
        &self.blob_id_secret
    }
}

fn copy_kek(kek: &Kek) -> Kek {
    Kek::from_secret(kek.secret().duplicate())
}

fn copy_signing(key: &SigningKey) -> SigningKey {
    SigningKey::from_seed(&Secret32::from_slice(key.seed()).expect("a seed is 32 bytes"))
}
