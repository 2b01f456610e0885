//! Loads the recovery key from shares or from a file with the
//! full seed.
//!
//! A reconstructed key is verified against the fingerprint in its shares before it is returned.
//! [`LoadedRecoveryKey::check`] verifies it against the fingerprint that a fleet or file expects.

use std::path::{Path, PathBuf};

use backup::text::escape;
use bundle::{CombineError, RecoverySecret, RecoveryShare, ShareSet};
use proto_types::{Code, KeyFingerprint, count};

use crate::files::identities::Identities;
use crate::files::keys;
use crate::{Error, Result};

/// A recovery key and its origin.
pub struct LoadedRecoveryKey {
    secret: RecoverySecret,
    origin: RecoveryKeyOrigin,
}

/// The origin of a recovery key.
#[derive(Clone)]
enum RecoveryKeyOrigin {
    File(PathBuf),
    Shares(ShareSet),
}

impl LoadedRecoveryKey {
    /// Reads the recovery key from a file with the full seed.
    pub fn from_file(path: &Path) -> Result<Self> {
        let secret = keys::recovery_secret(path)?;
        Ok(Self { secret, origin: RecoveryKeyOrigin::File(path.to_owned()) })
    }

    /// Reconstructs the recovery key from shares.
    pub fn from_shares(given: &[ProvidedShare]) -> Result<Self> {
        let places: Vec<&str> = given.iter().map(|given| given.place.as_str()).collect();
        let shares: Vec<&RecoveryShare> = given.iter().map(|given| &given.share).collect();
        let secret =
            RecoverySecret::from_shares(&shares).map_err(|error| combine_error(&error, &places))?;
        match shares.first() {
            Some(first) => Ok(Self { secret, origin: RecoveryKeyOrigin::Shares(*first.set()) }),
            None => Err(combine_error(&CombineError::None, &places)),
        }
    }

    /// Returns `WRONG_KEY` unless the key's fingerprint is `expected`. `whose` names the encrypted
    /// data in the message.
    pub fn check(&self, expected: KeyFingerprint, whose: &str) -> Result<()> {
        let found = self.secret.public().fingerprint();
        if found == expected {
            return Ok(());
        }
        let error = match &self.origin {
            RecoveryKeyOrigin::File(path) => {
                format!("{} is not the recovery key of {whose}", escape::path(path))
            }
            RecoveryKeyOrigin::Shares(set) => {
                format!(
                    "these shares (set {}) do not reconstruct the recovery key of {whose}",
                    set.id()
                )
            }
        };
        Err(Error::new(
            Code::WrongKey,
            format!("{error}: the fingerprint is {found}, expected {expected}"),
        )
        .with_remedy(self.other_key_remedy()))
    }

    /// Returns a copy, for a workflow that uses the key more than once.
    #[must_use]
    pub fn duplicate(&self) -> Self {
        let secret =
            RecoverySecret::from_text(&self.secret.to_text()).expect("a key's own text is valid");
        Self { secret, origin: self.origin.clone() }
    }

    pub const fn secret(&self) -> &RecoverySecret {
        &self.secret
    }

    /// Returns the key and the remedy to show if it turns out to be the wrong one.
    pub fn into_parts(self) -> (RecoverySecret, &'static str) {
        let remedy = self.other_key_remedy();
        (self.secret, remedy)
    }

    /// Returns the share set that the key was reconstructed from, if any.
    pub const fn set(&self) -> Option<&ShareSet> {
        match &self.origin {
            RecoveryKeyOrigin::File(_) => None,
            RecoveryKeyOrigin::Shares(set) => Some(set),
        }
    }

    const fn other_key_remedy(&self) -> &'static str {
        match &self.origin {
            RecoveryKeyOrigin::File(_) => {
                "pass the recovery key that the fleet was initialized with"
            }
            RecoveryKeyOrigin::Shares(_) => {
                "pass shares of the expected recovery key; each share and its recovery.pub show \
                 the start of the key's fingerprint"
            }
        }
    }
}

/// A share and a description of where the user provided it.
pub struct ProvidedShare {
    pub share: RecoveryShare,
    pub place: String,
}

impl ProvidedShare {
    /// Reads a share file.
    pub fn read(path: &Path) -> Result<Self> {
        Self::decrypt(path, &Identities::default())
    }

    /// Reads a share file, and decrypts it with `identities` if it is an age file.
    pub fn decrypt(path: &Path, identities: &Identities) -> Result<Self> {
        reject_inline_share(path)?;
        Ok(Self { share: keys::decrypt_share(path, identities)?, place: escape::path(path) })
    }
}

/// Rejects a share passed directly as an argument, where it is visible in the process list. The
/// error does not echo it.
pub fn reject_inline_share(path: &Path) -> Result<()> {
    let text = path.to_string_lossy();
    let begins = text.get(..8).is_some_and(|start| start.eq_ignore_ascii_case("srshare1"));
    if !begins || path.exists() {
        return Ok(());
    }
    Err(Error::usage(
        "do not pass a share on the command line: other users on this machine can read it there",
    )
    .with_remedy("put the share in a private file, or enter it at the prompt"))
}

/// Converts a combine error into one that names the wrong share, its origin and a remedy.
pub fn combine_error(error: &CombineError, places: &[&str]) -> Error {
    let place = |at: usize| places.get(at).copied().unwrap_or("the last share");
    let (sentence, remedy) = match error {
        CombineError::None => {
            (error.to_string(), "pass the shares with --share or --shares".to_owned())
        }
        CombineError::Mixed { at, first, .. } => (
            format!("{}: {error}", place(*at)),
            format!(
                "pass {} from the same set. The first line of a share names its set, and \
                 `strongroom key status --recovery-pub FILE` shows which set you need",
                count(first.threshold(), "share")
            ),
        ),
        CombineError::Twice { at, before, set, .. } => (
            format!("{}: {error}, first in {}", place(*at), place(*before)),
            format!("pass {} different shares", set.threshold()),
        ),
        CombineError::Contradiction { at, before, .. } => {
            (format!("{} and {}: {error}", place(*before), place(*at)), FIND_WRONG_SHARE.to_owned())
        }
        CombineError::TooFew { set, found } => (
            error.to_string(),
            format!(
                "pass {} from this set",
                count(u64::from(set.threshold()) - *found as u64, "more share")
            ),
        ),
        CombineError::OddOne { at, .. } => {
            (format!("{}: {error}", place(*at)), "omit this share".to_owned())
        }
        CombineError::OtherKey { .. } => (error.to_string(), FIND_WRONG_SHARE.to_owned()),
    };
    Error::new(error.code(), sentence).with_remedy(remedy)
}

const FIND_WRONG_SHARE: &str = "check each share with `strongroom key attest SHARE --recovery-pub FILE`, and replace the one \
     that fails";
