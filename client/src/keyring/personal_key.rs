//! Stores the user's personal key in the operator directory.

use std::path::PathBuf;

use bundle::{PersonalKey, PersonalKeyFile};
use point::files::{HomeError, load_key};
use point::text::escape;
use proto_types::Code;
use zeroize::Zeroizing;

use crate::files::private;
use crate::{Error, Result, Session};

const FILE: &str = "personal.key";

impl Session {
    /// Returns the path of the personal key, which need not exist.
    pub fn personal_key_path(&self) -> Result<PathBuf> {
        Ok(self.operator_dir()?.join(FILE))
    }

    /// Reads the personal key, if there is one.
    pub fn personal_key_file(&self) -> Result<Option<PersonalKeyFile>> {
        let Ok(path) = self.personal_key_path() else { return Ok(None) };
        match load_key(&path, PersonalKeyFile::from_text) {
            Err(HomeError::KeyMissing { .. }) => Ok(None),
            file => Ok(Some(file?)),
        }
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
        let (path, random) = (self.personal_key_path()?, &*self.env().random);
        let key = PersonalKey::generate(random);
        point::files::git_ignore::ignore(&path)?;
        private::create(&path, key.to_text(None, random).as_bytes())?;
        self.observer().note(&format!(
            "created your personal key in {}; `strongroom access passphrase` encrypts it",
            escape::path(&path)
        ));
        Ok(PersonalKeyFile::Plain(key))
    }

    /// Replaces the personal key's file, with or without a passphrase.
    pub fn save_personal_key(&self, key: &PersonalKey, passphrase: Option<&str>) -> Result<()> {
        let text = key.to_text(passphrase, &*self.env().random);
        Ok(point::files::replace(&self.personal_key_path()?, text.as_bytes())?)
    }
}
