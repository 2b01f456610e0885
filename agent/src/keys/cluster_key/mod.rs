//! Storage and rotation of the cluster key (KEK), and recovery when it is lost, truncated or
//! replaced. The key is stored in a file in the agent's directory or in a Kubernetes Secret. The
//! `decide` module has the decision logic, without I/O.
//!
//! A new key is stored durably next to the current one before anything is encrypted with it. It
//! replaces the current key once a key bundle that holds both is acknowledged. The stored keys can
//! therefore always decrypt the newest backup.

mod decide;
mod file;
mod secret;

use std::sync::{Arc, PoisonError, RwLock};

use bundle::{BundleExpectation, Kek, Keyring, OpenError, OpenedWraps};
use proto_types::env::Random;

pub(crate) use decide::{KekPresence, KekStartupAction, at_start};
use decide::{KekRefreshAction, before_backup};
pub(crate) use file::{FileKekStorage, KEK_FILE, KEK_FILES, NEXT_FILE};
pub(crate) use secret::{SecretKekStorage, wait};

use backup::files::HomeError;

/// The contents of the key storage.
pub(crate) enum StoredKek {
    /// No key is stored.
    Missing,
    /// The data is too short, damaged, or not a KEK.
    Unusable,
    /// A valid KEK.
    Present(Kek),
}

impl StoredKek {
    pub(crate) const fn presence(&self) -> KekPresence {
        match self {
            Self::Missing => KekPresence::Missing,
            Self::Unusable => KekPresence::Unusable,
            Self::Present(_) => KekPresence::Present,
        }
    }
}

/// Storage backend for the cluster key. Every change is durable when the method returns.
pub(crate) trait KekStorage: Send + Sync {
    /// Reads the current key.
    fn current(&self) -> Result<StoredKek, HomeError>;
    /// Reads the prepared key that has not been promoted yet, if any.
    fn prepared(&self) -> Result<Option<Kek>, HomeError>;
    /// Stores the next key.
    fn prepare(&self, kek: &Kek) -> Result<(), HomeError>;
    /// Deletes the prepared key.
    fn discard(&self) -> Result<(), HomeError>;
    /// Makes the prepared key current. Invalid data that it replaces is saved aside for manual
    /// recovery.
    fn promote(&self) -> Result<(), HomeError>;
}

/// A change to the cluster key that is reported to the user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KekChange {
    /// The key was missing, and a new one was generated.
    Created,
    /// The key was invalid, and a new one was generated.
    Replaced,
    /// The key was replaced manually.
    ByHand,
}

/// The KEKs known to this process.
struct KnownKeks {
    current: Arc<Kek>,
    next: Option<Arc<Kek>>,
    /// Keys that this process used earlier, newest last. They are never persisted.
    former: Vec<Arc<Kek>>,
}

/// The cluster key in use, and its storage.
pub(crate) struct ClusterKeyStore {
    place: Box<dyn KekStorage>,
    keks: RwLock<KnownKeks>,
}

impl ClusterKeyStore {
    /// Loads the stored key, or generates one if necessary. `note` is called to record the change
    /// durably before anything is modified.
    pub(crate) fn open(
        place: Box<dyn KekStorage>,
        used_before: bool,
        random: &dyn Random,
        note: impl FnOnce(KekChange) -> Result<(), HomeError>,
        missing: impl FnOnce() -> HomeError,
    ) -> Result<Self, HomeError> {
        let found = place.current()?;
        let next = place.prepared()?;
        let start = at_start(found.presence(), next.is_some(), used_before);
        let (current, next) = match (start, found) {
            (KekStartupAction::Use, StoredKek::Present(kek)) => (kek, next),
            (KekStartupAction::NeverMade, _) => return Err(missing()),
            (KekStartupAction::UsePrepared, _) => {
                place.promote()?;
                (next.ok_or_else(missing)?, None)
            }
            (KekStartupAction::Make(change), _) => {
                note(change)?;
                let kek = Kek::generate(random);
                place.prepare(&kek)?;
                place.promote()?;
                (kek, None)
            }
            (KekStartupAction::Use, _) => return Err(missing()),
        };
        let keks =
            KnownKeks { current: Arc::new(current), next: next.map(Arc::new), former: Vec::new() };
        Ok(Self { place, keks: RwLock::new(keks) })
    }

    fn with<T>(&self, work: impl FnOnce(&mut KnownKeks) -> T) -> T {
        work(&mut self.keks.write().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the current KEK.
    pub(crate) fn current(&self) -> Arc<Kek> {
        self.with(|keks| keks.current.clone())
    }

    /// Returns the KEK that wraps the next key bundle.
    pub(crate) fn wrapping_kek(&self) -> Arc<Kek> {
        self.with(|keks| keks.next.clone().unwrap_or_else(|| keks.current.clone()))
    }

    /// Reads the storage again. Generates a new key if the current one was lost, and adopts a key
    /// that was replaced manually.
    pub(crate) fn refresh(
        &self,
        random: &dyn Random,
        note: impl FnOnce(KekChange) -> Result<(), HomeError>,
    ) -> Result<Option<KekChange>, HomeError> {
        let found = self.place.current()?;
        let same = match &found {
            StoredKek::Present(kek) => self.current().is(kek),
            StoredKek::Missing | StoredKek::Unusable => false,
        };
        let (change, kek) = match (before_backup(found.presence(), same), found) {
            (KekRefreshAction::Keep, _) => return Ok(None),
            (KekRefreshAction::TakeOver(change), StoredKek::Present(kek)) => {
                note(change)?;
                // A manually installed key takes precedence over a prepared one.
                self.place.discard()?;
                (change, Arc::new(kek))
            }
            (KekRefreshAction::Make(change) | KekRefreshAction::TakeOver(change), _) => {
                note(change)?;
                let kek = Kek::generate(random);
                self.place.prepare(&kek)?;
                self.place.promote()?;
                (change, Arc::new(kek))
            }
        };
        self.with(|keks| {
            let before = std::mem::replace(&mut keks.current, kek);
            keks.former.push(before);
            keks.former.extend(keks.next.take());
        });
        Ok(Some(change))
    }

    /// Returns whether the storage still holds the key in use. Called right before a commit
    /// (invariant B4).
    pub(crate) fn is_unchanged(&self) -> Result<bool, HomeError> {
        match self.place.current()? {
            StoredKek::Present(kek) => Ok(self.current().is(&kek)),
            StoredKek::Missing | StoredKek::Unusable => Ok(false),
        }
    }

    /// Prepares a new KEK, unless one is already prepared.
    pub(crate) fn prepare(&self, random: &dyn Random) -> Result<(), HomeError> {
        if self.with(|keks| keks.next.is_some()) {
            return Ok(());
        }
        let kek = Kek::generate(random);
        self.place.prepare(&kek)?;
        self.with(|keks| keks.next = Some(Arc::new(kek)));
        Ok(())
    }

    /// Promotes the prepared KEK once an acknowledged key bundle is wrapped with it.
    pub(crate) fn promote_if_acknowledged(&self, acknowledged: &Keyring) -> Result<(), HomeError> {
        let Some(next) = self.with(|keks| keks.next.clone()) else { return Ok(()) };
        if acknowledged.generation_of(&next) != Some(acknowledged.kek_generation()) {
            return Ok(());
        }
        self.place.promote()?;
        self.with(|keks| {
            let before = std::mem::replace(&mut keks.current, next);
            keks.former.push(before);
            keks.next = None;
        });
        Ok(())
    }

    /// Decrypts wrapped keys with whichever known KEK fits.
    pub(crate) fn open_wraps(
        &self,
        file: &[u8],
        expect: &BundleExpectation,
    ) -> Result<OpenedWraps, OpenError> {
        let known: Vec<Arc<Kek>> = self.with(|keks| {
            let newest = keks.next.iter().chain(std::iter::once(&keks.current));
            newest.chain(keks.former.iter().rev()).cloned().collect()
        });
        let mut last = None;
        for kek in known {
            match bundle::open_wraps_with_kek(file, &kek, expect) {
                Err(error @ OpenError::WrongKek(_)) => last = Some(error),
                result => return result,
            }
        }
        // The list is never empty.
        Err(last.unwrap_or(OpenError::WrongKek(proto_types::Generation::new(0))))
    }
}
