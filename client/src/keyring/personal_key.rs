//! Stores the user's personal key in the operator directory.

use std::path::{Path, PathBuf};

use backup::files::{HomeError, load_key};
use backup::text::escape;
use bundle::{PersonalKey, PersonalKeyFile};
use proto::input_file::InputLimit;
use proto_types::{Code, lock};
use zeroize::Zeroizing;

use crate::files::age_file::is_age_file;
use crate::files::recipients::Holder;
use crate::files::{keys, private};
use crate::{Error, Result, Session};

const FILE: &str = "personal.key";

impl Session {
    /// Returns the path of the personal key, which need not exist.
    pub fn personal_key_path(&self) -> Result<PathBuf> {
        Ok(self.user_dir()?.join(FILE))
    }

    /// Reads the personal key, if there is one. An age file is decrypted with the session's
    /// identities.
    pub fn personal_key_file(&self) -> Result<Option<PersonalKeyFile>> {
        let Ok(path) = self.personal_key_path() else { return Ok(None) };
        if let Some(bytes) = InputLimit::CREDENTIAL.read(&path).ok().filter(|it| is_age_file(it)) {
            let file = PersonalKeyFile::from_text(&self.decrypt_personal_key(&bytes, &path)?);
            return Ok(Some(file.map_err(|source| HomeError::Key { path, source })?));
        }
        match load_key(&path, PersonalKeyFile::from_text) {
            Err(HomeError::KeyMissing { .. }) => Ok(None),
            file => Ok(Some(file?)),
        }
    }

    fn decrypt_personal_key(&self, bytes: &[u8], path: &Path) -> Result<Zeroizing<String>> {
        let mut cache = lock(&self.decrypted_personal_key);
        if let Some((_, text)) = cache.as_ref().filter(|(file, _)| file.as_slice() == bytes) {
            return Ok(text.clone());
        }
        let text = keys::key_text(&self.identities().decrypt(bytes, &escape::path(path))?, path)?;
        *cache = Some((bytes.to_vec(), text.clone()));
        Ok(text)
    }

    /// Reads and decrypts the personal key, if there is one. Calls `passphrase` only if the key has
    /// one.
    pub fn personal_key(
        &self,
        passphrase: impl FnOnce() -> Result<Zeroizing<String>>,
    ) -> Result<Option<PersonalKey>> {
        match self.personal_key_file()? {
            None => Ok(None),
            Some(PersonalKeyFile::Plain(key)) => Ok(Some(key)),
            Some(PersonalKeyFile::Encrypted(key)) => {
                let path = escape::path(&self.personal_key_path()?);
                key.decrypt(&passphrase()?).map(Some).ok_or_else(|| {
                    Error::new(Code::WrongKey, format!("cannot decrypt {path}: wrong passphrase"))
                        .with_remedy(
                            "if you have lost the passphrase, delete the file, run `strongroom \
                             access fingerprint`, and ask an admin to grant access to the new key",
                        )
                })
            }
        }
    }

    /// Returns the personal key, and creates one without a passphrase if there is none.
    pub(crate) fn ensure_personal_key(&self) -> Result<PersonalKeyFile> {
        if let Some(file) = self.personal_key_file()? {
            return Ok(file);
        }
        self.create_personal_key(None).map(PersonalKeyFile::Plain)
    }

    /// Creates the personal key. With a passphrase, it is never on disk in plain text. Fails if
    /// there is a key already.
    pub fn create_personal_key(&self, passphrase: Option<&str>) -> Result<PersonalKey> {
        let random = &*self.env().random;
        let key = PersonalKey::generate(random);
        let path = escape::path(&self.create_personal_key_file(&key.to_text(passphrase, random))?);
        let state = match passphrase {
            Some(_) => ", encrypted with your passphrase",
            None => "; `strongroom access passphrase` encrypts it",
        };
        self.observer().note(&format!("created your personal key in {path}{state}"));
        Ok(key)
    }

    fn create_personal_key_file(&self, content: &str) -> Result<PathBuf> {
        let path = self.personal_key_path()?;
        backup::files::git_ignore::ignore(&path)?;
        private::create(&path, content.as_bytes())?;
        Ok(path)
    }

    /// Stores the personal key as an age file for `holder`. If there is no key, creates one that is
    /// never on disk in plain text. An existing key is replaced only if the session's identities
    /// decrypt the new file. Calls `passphrase` only if that key has one.
    pub fn encrypt_personal_key(
        &self,
        holder: &Holder,
        passphrase: impl FnOnce() -> Result<Zeroizing<String>>,
    ) -> Result<()> {
        let (path, random) = (self.personal_key_path()?, &*self.env().random);
        let existing = self.personal_key(passphrase)?;
        let is_new = existing.is_none();
        let text = existing.unwrap_or_else(|| PersonalKey::generate(random)).to_text(None, random);
        let file = holder.encrypt(&text)?;
        if is_new {
            self.create_personal_key_file(&file)?;
            self.observer().note(&format!(
                "created your personal key in {}, encrypted to {}",
                escape::path(&path),
                holder.name()
            ));
        } else {
            let checked = self.identities().decrypt(file.as_bytes(), "the new file");
            checked.map_err(|error| error.during("your personal key was not changed"))?;
            backup::files::replace(&path, file.as_bytes())?;
        }
        *lock(&self.decrypted_personal_key) = Some((file.into_bytes(), text));
        Ok(())
    }

    /// Replaces the personal key's file, with or without a passphrase.
    pub fn save_personal_key(&self, key: &PersonalKey, passphrase: Option<&str>) -> Result<()> {
        let text = key.to_text(passphrase, &*self.env().random);
        Ok(backup::files::replace(&self.personal_key_path()?, text.as_bytes())?)
    }
}
