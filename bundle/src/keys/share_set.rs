//! Shamir secret sharing of the recovery key over GF(256): splitting, combining, and verifying a
//! single share against its recorded digest. `vsss-rs` does the arithmetic. This module checks that
//! shares belong together and that they reconstruct the right key.

use proto_types::env::Random;
use proto_types::{Code, KeyFingerprint};
use vsss_rs::Gf256;
use zeroize::Zeroizing;

use crate::keys::RecoverySecret;
use crate::keys::secret::{RngAdapter, Secret32};
use crate::keys::share::{MAX_SHARES, MIN_THRESHOLD, RecoveryShare, ShareSet};

/// The threshold or the number of shares is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "cannot split the recovery key into {threshold} of {total} shares: the threshold must be \
     between {MIN_THRESHOLD} and the number of shares, which is at most {MAX_SHARES}"
)]
pub struct SplitError {
    /// The requested threshold.
    pub threshold: u8,
    /// The requested number of shares.
    pub total: u8,
}

/// An error combining shares.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CombineError {
    /// No share was provided.
    #[error("no share was provided")]
    None,
    /// The shares belong to different sets.
    #[error(
        "share {index} belongs to set {set}, but share {first_index} belongs to set {first}: only \
         shares that were created together can be combined"
    )]
    Mixed {
        /// Zero-based input position of the share that differs.
        at: usize,
        /// Index of that share.
        index: u8,
        /// Set of that share.
        set: ShareSet,
        /// Index of the first share.
        first_index: u8,
        /// Set of the first share.
        first: ShareSet,
    },
    /// The same share was provided twice.
    #[error("share {index} was provided twice (set {set}): each share counts only once")]
    Twice {
        /// Zero-based input position of the second occurrence.
        at: usize,
        /// Zero-based input position of the first occurrence.
        before: usize,
        /// Index of the share.
        index: u8,
        /// The share's set.
        set: ShareSet,
    },
    /// Two different shares have the same index.
    #[error(
        "two different shares both have the number {index} (set {set}): at least one of them has \
         been altered"
    )]
    Contradiction {
        /// Zero-based input position of the second share.
        at: usize,
        /// Zero-based input position of the first share.
        before: usize,
        /// The index that both claim.
        index: u8,
        /// The shares' set.
        set: ShareSet,
    },
    /// There are fewer shares than the threshold.
    #[error(
        "only {found} of the {} required shares {}: provide any {} of the {} shares that were \
         created together (set {set})",
        set.threshold(),
        if *found == 1 { "was provided" } else { "were provided" },
        set.threshold(),
        set.total()
    )]
    TooFew {
        /// The shares' set.
        set: ShareSet,
        /// Number of shares provided.
        found: usize,
    },
    /// The shares are well formed, but reconstruct a different key.
    #[error(
        "at least one share has been altered: the shares (set {set}) reconstruct the wrong key, \
         with fingerprint {found}"
    )]
    OtherKey {
        /// The shares' set.
        set: ShareSet,
        /// Fingerprint of the reconstructed key.
        found: KeyFingerprint,
    },
    /// The shares are well formed, but reconstruct the key only if one of them is left out.
    #[error(
        "share {index} (set {set}) has been altered: it does not match the other shares. Leave it \
         out: the other shares can reconstruct the key without it"
    )]
    OddOne {
        /// Zero-based input position of that share.
        at: usize,
        /// Index of that share.
        index: u8,
        /// The shares' set.
        set: ShareSet,
    },
}

impl CombineError {
    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        match self {
            Self::None | Self::TooFew { .. } => Code::KeyMissing,
            Self::Twice { .. } => Code::InvalidArgument,
            Self::Contradiction { .. } | Self::OddOne { .. } => Code::Damaged,
            Self::Mixed { .. } | Self::OtherKey { .. } => Code::WrongKey,
        }
    }
}

impl RecoverySecret {
    /// Splits the key into `total` shares. Any `threshold` of them reconstruct it, and fewer reveal
    /// nothing. Fails if either number is out of range.
    pub fn split(
        &self,
        threshold: u8,
        total: u8,
        random: &dyn Random,
    ) -> Result<Vec<RecoveryShare>, SplitError> {
        let impossible = || SplitError { threshold, total };
        let mut id = [0; 5];
        random.fill(&mut id);
        let set = ShareSet::new(id, self.public().fingerprint(), threshold, total)
            .ok_or_else(impossible)?;
        let (at_least, count) = (usize::from(threshold), usize::from(total));
        // The library leaves only the polynomial of the last byte in freed memory.
        let raw = Gf256::split_bytes(at_least, count, self.seed().expose(), RngAdapter(random));
        let raw = Zeroizing::new(raw.map_err(|_| impossible())?);
        let share = |raw: &Vec<u8>| {
            let (index, value) = raw.split_first()?;
            RecoveryShare::new(set, *index, value)
        };
        raw.iter().map(share).collect::<Option<Vec<_>>>().ok_or_else(impossible)
    }

    /// Reconstructs the key from shares in any order, and checks it against the fingerprint in the
    /// shares. This does not check that a backup is encrypted to that key.
    ///
    /// Fails if the shares are from different sets, too few, duplicated or altered.
    pub fn from_shares(shares: &[&RecoveryShare]) -> Result<Self, CombineError> {
        let set = check_share_set(shares)?;
        let secret = interpolate(shares).ok_or(CombineError::None)?;
        let found = secret.public().fingerprint();
        if set.is_of(found) {
            return Ok(secret);
        }
        Err(match find_altered_share(shares, &set) {
            Some(at) => CombineError::OddOne { at, index: shares[at].index(), set },
            None => CombineError::OtherKey { set, found },
        })
    }
}

/// Interpolates the shares without checking the result. The library rejects only malformed input.
fn interpolate(shares: &[&RecoveryShare]) -> Option<RecoverySecret> {
    let raw = Zeroizing::new(shares.iter().map(|share| raw_share(share)).collect::<Vec<_>>());
    let seed = Gf256::combine_bytes(&*raw).map(Zeroizing::new).ok()?;
    Secret32::from_slice(&seed).map(RecoverySecret::from_seed)
}

/// Returns the position of a share without which the others reconstruct the key, if enough remain.
fn find_altered_share(shares: &[&RecoveryShare], set: &ShareSet) -> Option<usize> {
    if shares.len() <= usize::from(set.threshold()) {
        return None;
    }
    (0..shares.len()).find(|at| {
        let others = [&shares[..*at], &shares[at + 1..]].concat();
        interpolate(&others).is_some_and(|secret| set.is_of(secret.public().fingerprint()))
    })
}

/// Returns the index and value in the library's format.
fn raw_share(share: &RecoveryShare) -> Vec<u8> {
    let mut raw = Vec::with_capacity(33);
    raw.push(share.index());
    raw.extend_from_slice(share.value().expose());
    raw
}

/// Checks that the shares belong to one set and reach its threshold, and returns the set.
fn check_share_set(shares: &[&RecoveryShare]) -> Result<ShareSet, CombineError> {
    let first = shares.first().ok_or(CombineError::None)?;
    let set = *first.set();
    for (at, share) in shares.iter().enumerate() {
        check_next(&shares[..at], share)?;
    }
    if shares.len() < usize::from(set.threshold()) {
        return Err(CombineError::TooFew { set, found: shares.len() });
    }
    Ok(set)
}

/// Checks a share against those entered before it, for immediate feedback. Fails if it belongs to
/// another set or repeats an index.
pub fn check_next(given: &[&RecoveryShare], share: &RecoveryShare) -> Result<(), CombineError> {
    let Some(first) = given.first() else { return Ok(()) };
    let (at, index, set) = (given.len(), share.index(), *share.set());
    if set != *first.set() {
        let (first_index, first) = (first.index(), *first.set());
        return Err(CombineError::Mixed { at, index, set, first_index, first });
    }
    match given.iter().position(|other| other.index() == index) {
        None => Ok(()),
        Some(before) if given[before].is_same(share) => {
            Err(CombineError::Twice { at, before, index, set })
        }
        Some(before) => Err(CombineError::Contradiction { at, before, index, set }),
    }
}

/// An error verifying a single share.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AttestError {
    /// The share names a different set.
    #[error(
        "share {index} belongs to set {found}, but this recovery.pub was created together with \
         set {expected}"
    )]
    OtherSet {
        /// Index of the share.
        index: u8,
        /// The set that it belongs to.
        found: ShareSet,
        /// The expected set.
        expected: ShareSet,
    },
    /// The share names this set, but does not match the recorded digest.
    #[error("share {index} (set {set}) has been altered: it does not match the other shares")]
    OtherShare {
        /// Index of the share.
        index: u8,
        /// The share's set.
        set: ShareSet,
    },
}

impl AttestError {
    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        match self {
            Self::OtherSet { .. } => Code::WrongKey,
            Self::OtherShare { .. } => Code::Damaged,
        }
    }
}

/// The public digests of a set of shares. They can verify a single share but cannot recreate one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareDigests {
    set: ShareSet,
    /// Digests in index order, starting with share 1.
    digests: Vec<[u8; 32]>,
}

impl ShareDigests {
    /// Computes the digests. Returns `None` unless `shares` is a complete set in order.
    pub fn of(shares: &[RecoveryShare]) -> Option<Self> {
        let set = *shares.first()?.set();
        let in_order =
            |(share, index): (&RecoveryShare, u8)| *share.set() == set && share.index() == index;
        let whole = shares.len() == usize::from(set.total())
            && shares.iter().zip(1..=set.total()).all(in_order);
        whole.then(|| Self { set, digests: shares.iter().map(RecoveryShare::digest).collect() })
    }

    pub(crate) fn from_parts(set: ShareSet, digests: Vec<[u8; 32]>) -> Self {
        assert_eq!(digests.len(), usize::from(set.total()), "a digest per share");
        Self { set, digests }
    }
    pub(crate) fn digests(&self) -> &[[u8; 32]] {
        &self.digests
    }

    /// Returns the share set.
    pub const fn set(&self) -> &ShareSet {
        &self.set
    }

    /// Checks that a share belongs to this set and matches its recorded digest.
    pub fn attest(&self, share: &RecoveryShare) -> Result<(), AttestError> {
        let (index, found) = (share.index(), *share.set());
        if found != self.set {
            return Err(AttestError::OtherSet { index, found, expected: self.set });
        }
        match self.digests.get(usize::from(index) - 1) {
            Some(digest) if *digest == share.digest() => Ok(()),
            Some(_) | None => Err(AttestError::OtherShare { index, set: found }),
        }
    }
}
