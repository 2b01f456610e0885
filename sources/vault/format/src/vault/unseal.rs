//! Recovers the barrier keys from unseal keys or from the seal key.
//!
//! An unseal key does not identify its Vault, so combinations are tried until AES-GCM
//! authentication succeeds.

use std::collections::BTreeMap;

use prost::Message;
use proto_types::{Code, count};
use vsss_rs::Gf256;
use zeroize::Zeroizing;

use super::barrier::{Barrier, SealWrappedValue, VaultPlaintext, from_base64};
use super::keys::{UnsealKeySet, UnsealKeyShare};
use super::metadata::{VaultOutline, VaultSealConfig};
use super::seal_key::SealError;
use crate::ArchiveError;
use crate::core_entries::{KEYRING, ROOT_KEY};

/// Maximum number of key combinations to try. Enough for three generations of seven keys with a
/// threshold of four.
const COMBINATIONS_MAX: usize = 10_000;

/// An error from decrypting a Vault snapshot.
#[derive(Debug, thiserror::Error)]
pub enum VaultDecryptError {
    #[error(
        "this Vault snapshot is sealed by {0}, so Vault's unseal keys and recovery keys cannot \
         decrypt it"
    )]
    AutoUnseal(VaultSealConfig),
    /// The seal key could not be used, or it is the wrong key.
    #[error("the Vault snapshot requires {seal}, but {failure}")]
    Seal { seal: VaultSealConfig, failure: SealError },
    /// There are fewer keys than the threshold.
    #[error(
        "not enough keys to decrypt the Vault snapshot, which requires {seal} (key generation \
         {generation}): {given}"
    )]
    TooFew {
        seal: VaultSealConfig,
        generation: String,
        /// Description of the provided keys.
        given: String,
    },
    /// There are enough keys, but they do not decrypt this snapshot.
    #[error("the Vault snapshot requires {seal} (key generation {generation}), but {what}")]
    Wrong {
        seal: VaultSealConfig,
        generation: String,
        /// Diagnosis of the provided keys.
        what: &'static str,
    },
    /// The keys are correct, but the snapshot is invalid.
    #[error(transparent)]
    Flaw(#[from] ArchiveError),
}

impl VaultDecryptError {
    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        match self {
            Self::AutoUnseal(_) | Self::TooFew { .. } => Code::KeyMissing,
            Self::Seal { failure, .. } => failure.code,
            Self::Wrong { .. } => Code::WrongKey,
            Self::Flaw(flaw) => flaw.code(),
        }
    }

    /// Returns the suggested fix.
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::AutoUnseal(seal) => seal.decryption_hint(),
            Self::Seal { failure, .. } => failure.remedy,
            Self::TooFew { .. } => {
                "provide enough distinct unseal keys from the set that was in use when the \
                 snapshot was taken"
            }
            Self::Wrong { .. } => {
                "provide the unseal keys that were in use when the snapshot was taken. After a \
                 rekey, the new keys cannot decrypt older snapshots, and the old keys cannot \
                 decrypt newer ones"
            }
            Self::Flaw(flaw) => flaw.remedy(),
        }
    }
}

/// The key material recovered by unsealing.
pub(super) struct UnsealOutcome {
    pub(super) barrier: Barrier,
    /// The combined unseal key, or `None` with auto-unseal.
    pub(super) key: Option<VaultPlaintext>,
    /// All provided shares of that key.
    pub(super) shares: Vec<UnsealKeyShare>,
}

fn combine(shares: &[&UnsealKeyShare]) -> Option<VaultPlaintext> {
    match shares {
        [only] => Some(only.bytes.clone()).filter(|key| key.len() == 32),
        _ => {
            // Vault puts the x coordinate last, but the library expects it first.
            let raw = |share: &&UnsealKeyShare| {
                Some([&[*share.bytes.get(32)?], &share.bytes[..32]].concat())
            };
            let raw = Zeroizing::new(shares.iter().map(raw).collect::<Option<Vec<_>>>()?);
            let is_twice = |(at, one): (usize, &Vec<u8>)| raw[..at].iter().any(|o| o[0] == one[0]);
            if raw.iter().enumerate().any(is_twice) {
                return None;
            }
            Gf256::combine_bytes(&*raw).map(Zeroizing::new).ok()
        }
    }
}

/// Iterates over all combinations of `size` indexes below `all`, lowest indexes first.
fn key_combinations(all: usize, size: usize) -> impl Iterator<Item = Vec<usize>> {
    std::iter::successors(Some((0..size).collect::<Vec<_>>()), move |last| {
        let limit = |at: usize| last.get(at + 1).copied().unwrap_or(all);
        let at = (0..size).find(|at| last[*at] + 1 < limit(*at))?;
        Some((0..at).chain([last[at] + 1]).chain(last[at + 1..].iter().copied()).collect())
    })
}

impl VaultOutline {
    pub(super) fn keyring(&self) -> SealedKeyring<'_> {
        let generation = self.short_generation();
        SealedKeyring { core: &self.core, prefix: "", seal: &self.seal, generation }
    }

    /// Decrypts the keyring with the unseal keys or the seal key, whichever the seal requires.
    pub(super) fn unseal(&self, keys: &UnsealKeySet) -> Result<UnsealOutcome, VaultDecryptError> {
        if self.seal.is_shamir() {
            return self.keyring().unseal(keys);
        }
        let wrapped = self.core.get(ROOT_KEY).ok_or(ArchiveError::Lacks(ROOT_KEY))?;
        // A key service may return anything, so only the keyring proves that its result is right.
        let root_keys = self.decrypt_with_seal(wrapped, keys)?;
        let barrier = root_keys.and_then(|text| self.keyring().open_with_root_keys(&text));
        let barrier = barrier.ok_or_else(|| VaultDecryptError::Seal {
            seal: self.seal.clone(),
            failure: SealError::new(
                Code::WrongKey,
                "the provided seal key does not decrypt it",
                "use the seal key that was in use when the snapshot was taken, and the previous one \
                 too if it was rotated. A seal command must \
                 print only the plaintext, as raw bytes or base64",
            ),
        })?;
        Ok(UnsealOutcome { barrier, key: None, shares: Vec::new() })
    }

    /// Checks that the seal key in `keys`, if there is one, applies to this snapshot and decrypts
    /// its keyring.
    pub fn check_seal_key(&self, keys: &UnsealKeySet) -> Result<(), VaultDecryptError> {
        match &keys.seal {
            None => Ok(()),
            Some(_) if self.seal.is_shamir() => {
                let (message, remedy) = ("a seal key was provided", self.seal.decryption_hint());
                let failure = SealError::new(Code::InvalidArgument, message, remedy);
                Err(VaultDecryptError::Seal { seal: self.seal.clone(), failure })
            }
            Some(_) => self.unseal(keys).map(drop),
        }
    }

    /// Decrypts a value with the auto-unseal key. Returns `None` if it fails authentication.
    pub(super) fn decrypt_with_seal(
        &self,
        wrapped: &[u8],
        keys: &UnsealKeySet,
    ) -> Result<Option<VaultPlaintext>, VaultDecryptError> {
        let seal = self.seal.clone();
        let Some(key) = &keys.seal else { return Err(VaultDecryptError::AutoUnseal(seal)) };
        let value = SealWrappedValue::decode(wrapped)
            .map_err(|_| ArchiveError::Unknown("the seal uses an unsupported format"))?;
        key.decrypt(&seal, &value).map_err(|failure| VaultDecryptError::Seal { seal, failure })
    }
}

/// The encrypted keyring of a Vault, or of a namespace that has its own seal.
pub(super) struct SealedKeyring<'o> {
    pub(super) core: &'o BTreeMap<String, Vec<u8>>,
    /// Storage prefix of the namespace. Empty for the root namespace.
    pub(super) prefix: &'o str,
    pub(super) seal: &'o VaultSealConfig,
    /// The key generation, for errors.
    pub(super) generation: &'o str,
}

impl SealedKeyring<'_> {
    /// Decrypts the keyring with unseal keys.
    pub(super) fn unseal(&self, keys: &UnsealKeySet) -> Result<UnsealOutcome, VaultDecryptError> {
        let (seal, generation) = (self.seal.clone(), self.generation.to_owned());
        if !seal.is_shamir() {
            return Err(VaultDecryptError::AutoUnseal(seal));
        }
        let threshold = usize::from(seal.threshold.max(1));
        let (mut distinct, mut twice) = (Vec::<&UnsealKeyShare>::new(), None);
        for share in &keys.shares {
            match distinct.iter().find(|other| other.bytes == share.bytes) {
                Some(other) => twice = twice.or(Some((share, *other))),
                None => distinct.push(share),
            }
        }
        if distinct.len() < threshold {
            let given = count(distinct.len() as u64, "key");
            let given = match twice {
                Some((one, other)) => {
                    format!("{} is the same as {}, which leaves {given}", one.place, other.place)
                }
                None if keys.has_recovery_keys => {
                    format!(
                        "got {given}, not counting recovery keys, which cannot decrypt a snapshot"
                    )
                }
                None => format!("got {given}"),
            };
            return Err(VaultDecryptError::TooFew { seal, generation, given });
        }
        let chosen = |choice: Vec<usize>| choice.into_iter().map(|at| distinct[at]).collect();
        for choice in key_combinations(distinct.len(), threshold).take(COMBINATIONS_MAX) {
            let choice: Vec<&UnsealKeyShare> = chosen(choice);
            let Some(key) = combine(&choice) else { continue };
            let Some(barrier) = self.barrier(&key)? else { continue };
            let belongs = |share: &&&UnsealKeyShare| {
                choice.iter().any(|one| one.bytes == share.bytes)
                    || combine(&[&[**share], &choice[1..]].concat()).is_some_and(|its| its == key)
            };
            let shares = distinct.iter().filter(belongs).map(|share| (*share).clone()).collect();
            return Ok(UnsealOutcome { barrier, key: Some(key), shares });
        }
        let (first, last) = (&distinct[..threshold], &distinct[distinct.len() - threshold..]);
        let what = match combine(first) {
            _ if key_combinations(distinct.len(), threshold).nth(COMBINATIONS_MAX).is_some() => {
                "there are too many key combinations to try: provide the keys of only one \
                 generation"
            }
            Some(key) if distinct.len() > threshold && combine(last) == Some(key.clone()) => {
                "the provided keys are a valid set for another generation or another Vault"
            }
            _ => {
                "the provided keys do not decrypt it: one is wrong, or they belong to another \
             generation or another Vault"
            }
        };
        Err(VaultDecryptError::Wrong { seal, generation, what })
    }

    /// Decrypts the keyring. Returns `None` if `key` is wrong.
    fn barrier(&self, key: &[u8]) -> Result<Option<Barrier>, ArchiveError> {
        self.entry(KEYRING).ok_or(ArchiveError::Lacks(KEYRING))?;
        let Some(wrapped) = self.entry(ROOT_KEY) else { return Ok(self.open_with_root_key(key)) };
        let Some(text) = SealWrappedValue::open(wrapped, key) else { return Ok(None) };
        self.open_with_root_keys(&text)
            .map(Some)
            .ok_or(ArchiveError::Damaged("Vault's root key does not decrypt Vault's keyring"))
    }

    fn entry(&self, name: &str) -> Option<&Vec<u8>> {
        self.core.get(&format!("{}{name}", self.prefix))
    }

    /// Decrypts the keyring with the JSON list of root keys that the seal protects.
    fn open_with_root_keys(&self, text: &[u8]) -> Option<Barrier> {
        let root_keys: Vec<&str> = serde_json::from_slice(text).ok()?;
        self.open_with_root_key(&from_base64(root_keys.first()?)?)
    }

    fn open_with_root_key(&self, root_key: &[u8]) -> Option<Barrier> {
        Barrier::of(&format!("{}{KEYRING}", self.prefix), self.entry(KEYRING)?, root_key)
    }
}

#[cfg(test)]
mod tests {
    use super::key_combinations;

    #[test]
    fn vault_key_combinations_are_each_generated_once() {
        let all: Vec<Vec<usize>> = key_combinations(4, 2).collect();
        assert_eq!(all, [[0, 1], [0, 2], [1, 2], [0, 3], [1, 3], [2, 3]]);
        assert_eq!(
            (
                key_combinations(5, 3).count(),
                key_combinations(3, 3).count(),
                key_combinations(4, 1).count()
            ),
            (10, 1, 4)
        );
    }
}
