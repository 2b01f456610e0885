//! Stores the cluster key in a Kubernetes Secret, which outlives the agent's pod and volume. The
//! Secret's keys have the same names as the files of the file storage.

use std::future::Future;
use std::path::{Path, PathBuf};

use backup::files::HomeError;
use bundle::Kek;
use k8s_openapi::ByteString;
use proto_types::file_text;
use source_kubernetes::{AgentSecret, ApiFailure, SecretData, SecretLocation};
use tokio::runtime::Handle;
use zeroize::Zeroizing;

use super::file::{FileKekStorage, KEK_FILE, NEXT_FILE, UNUSABLE_FILE};
use super::{KekStorage, StoredKek};

/// Key storage in a Kubernetes Secret that has been queried at least once.
pub(crate) struct SecretKekStorage {
    secret: AgentSecret,
    /// Display name of the Secret.
    name: String,
}

/// Blocks on a future. The storage is accessed between backup steps, which must not continue until
/// it responds. Other tasks on the runtime keep running.
pub(crate) fn wait<T>(answer: impl Future<Output = T>) -> T {
    tokio::task::block_in_place(|| Handle::current().block_on(answer))
}

fn read_kek(data: &SecretData, key: &str) -> Result<StoredKek, HomeError> {
    let Some(ByteString(bytes)) = data.get(key) else { return Ok(StoredKek::Missing) };
    let Some(text) = file_text(bytes).map(Zeroizing::new) else { return Ok(StoredKek::Unusable) };
    match Kek::from_text(&text) {
        Ok(kek) => Ok(StoredKek::Present(kek)),
        // A different type of key, or one from a newer version, was put there by mistake. Fail,
        // because nothing is lost yet.
        Err(source) if source.is_other_kind_or_version() => {
            Err(HomeError::Key { path: PathBuf::from(key), source })
        }
        Err(_) => Ok(StoredKek::Unusable),
    }
}

fn text_of(kek: &Kek) -> ByteString {
    ByteString(kek.to_text().as_bytes().to_vec())
}

/// Makes the prepared key current. Does nothing if it was already promoted.
fn promote_prepared(data: &mut SecretData) {
    let Some(next) = data.remove(NEXT_FILE) else { return };
    if let (Ok(StoredKek::Unusable), Some(bytes)) = (read_kek(data, KEK_FILE), data.get(KEK_FILE)) {
        let bytes = bytes.clone();
        let free =
            (1_u32..).map(|n| format!("{UNUSABLE_FILE}.{n}")).find(|key| !data.contains_key(key));
        data.extend(free.map(|key| (key, bytes)));
    }
    data.insert(KEK_FILE.to_owned(), next);
}

/// Imports the current and prepared keys from a directory, unless the Secret has a usable key.
fn adopt(data: &mut SecretData, kek: &Kek, next: Option<&Kek>) {
    if let Ok(StoredKek::Missing | StoredKek::Unusable) = read_kek(data, KEK_FILE) {
        data.insert(NEXT_FILE.to_owned(), text_of(kek));
        promote_prepared(data);
        data.extend(next.map(|next| (NEXT_FILE.to_owned(), text_of(next))));
    }
}

impl SecretKekStorage {
    /// Connects, and moves the key from the agent's directory into the Secret if the Secret has
    /// none. `agent init` and `agent enroll` create the key in the directory.
    pub(crate) fn open(place: &SecretLocation, directory: &Path) -> Result<Self, HomeError> {
        let name = format!("{}/{}", place.namespace, place.name);
        let secret =
            wait(AgentSecret::connect(place)).map_err(|source| HomeError::StoreSecret {
                name: name.clone(),
                code: source.code(),
                source: source.into(),
            })?;
        let opened = Self { secret: secret.excluded_from_backups(), name };
        let files = FileKekStorage::new(directory.to_owned());
        if let StoredKek::Present(kek) = files.current()? {
            let next = files.prepared()?;
            opened.update(|data| adopt(data, &kek, next.as_ref()))?;
            let is_same =
                matches!(opened.current()?, StoredKek::Present(existing) if existing.is(&kek));
            files.remove_after_migration(is_same)?;
        }
        Ok(opened)
    }

    fn failed(&self, source: ApiFailure) -> HomeError {
        HomeError::StoreSecret {
            name: self.name.clone(),
            code: source.code(),
            source: source.into(),
        }
    }

    fn read(&self) -> Result<SecretData, HomeError> {
        wait(self.secret.read()).map_err(|source| self.failed(source))
    }

    fn update(&self, change: impl Fn(&mut SecretData)) -> Result<(), HomeError> {
        wait(self.secret.update(change)).map_err(|source| self.failed(source))
    }
}

impl KekStorage for SecretKekStorage {
    fn current(&self) -> Result<StoredKek, HomeError> {
        read_kek(&self.read()?, KEK_FILE)
    }

    fn prepared(&self) -> Result<Option<Kek>, HomeError> {
        match read_kek(&self.read()?, NEXT_FILE)? {
            StoredKek::Present(kek) => Ok(Some(kek)),
            StoredKek::Missing | StoredKek::Unusable => Ok(None),
        }
    }

    fn prepare(&self, kek: &Kek) -> Result<(), HomeError> {
        self.update(|data| drop(data.insert(NEXT_FILE.to_owned(), text_of(kek))))
    }

    fn discard(&self) -> Result<(), HomeError> {
        self.update(|data| drop(data.remove(NEXT_FILE)))
    }

    fn promote(&self) -> Result<(), HomeError> {
        self.update(promote_prepared)
    }
}

#[cfg(test)]
mod tests {
    use proto_types::env::SystemRandom;

    use super::*;

    #[test]
    fn store_secret_migration_keeps_an_existing_kek() {
        let [kek, next, other] = [(); 3].map(|()| Kek::generate(&SystemRandom));
        for before in [None, Some(ByteString(b"cut sh".to_vec())), Some(text_of(&other))] {
            let mut data = SecretData::new();
            data.extend(before.clone().map(|before| (KEK_FILE.to_owned(), before)));
            let is_taken = before.as_ref() != Some(&text_of(&other));
            // Run twice, like a retry after a lost response.
            for _ in 0..2 {
                adopt(&mut data, &kek, Some(&next));
            }
            let expected = if is_taken { &kek } else { &other };
            assert_eq!(data.get(KEK_FILE), Some(&text_of(expected)));
            assert_eq!(data.get(NEXT_FILE), is_taken.then(|| text_of(&next)).as_ref());
        }
    }

    #[test]
    fn store_secret_promotion_preserves_invalid_data() {
        let (old, new) = (Kek::generate(&SystemRandom), Kek::generate(&SystemRandom));
        let mut data = SecretData::new();
        data.insert(KEK_FILE.to_owned(), text_of(&old));
        data.insert(NEXT_FILE.to_owned(), text_of(&new));
        promote_prepared(&mut data);
        assert!(matches!(read_kek(&data, KEK_FILE), Ok(StoredKek::Present(kek)) if kek.is(&new)));
        assert_eq!(data.len(), 1);
        // Run again, like a retry after a lost response.
        promote_prepared(&mut data);
        assert!(matches!(read_kek(&data, KEK_FILE), Ok(StoredKek::Present(kek)) if kek.is(&new)));

        for (n, cut) in [(1, b"too short".to_vec()), (2, vec![0xff; 40])] {
            data.insert(KEK_FILE.to_owned(), ByteString(cut.clone()));
            assert!(matches!(read_kek(&data, KEK_FILE), Ok(StoredKek::Unusable)));
            data.insert(NEXT_FILE.to_owned(), text_of(&new));
            promote_prepared(&mut data);
            assert_eq!(data.get(&format!("kek.unusable.{n}")), Some(&ByteString(cut)));
        }
    }
}
