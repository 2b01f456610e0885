//! Decrypts age files with the user's identities: age keys, SSH keys and plugins.
//!
//! An identity file is the only source of a plugin's name. An encrypted file never selects a
//! program to run.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use age::{Callbacks, plugin, ssh};
use backup::text::escape;
use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use proto::input_file::InputLimit;
use proto_types::{Code, Sha256, file_text, lock};
use zeroize::Zeroizing;

use super::age_file::{
    AgeCallbacks, AgeFile, Attempt, KeyPrompt, NOT_A_RECIPIENT, is_age_file, key_lines, one_line,
};
use crate::{Error, Result};

/// The default identity files, relative to the home directory.
const DEFAULT_FILES: [&str; 3] = [".config/age/keys.txt", ".ssh/id_ed25519", ".ssh/id_rsa"];

/// The private keys that decrypt age files. Each file is read once, when it is first needed, so it
/// can be a pipe.
pub struct Identities {
    files: Vec<PathBuf>,
    /// Whether the user did not choose the files, which may then be missing or unusable.
    are_defaults: bool,
    user: AgeCallbacks,
    loaded: Mutex<Option<Vec<Identity>>>,
}

struct Identity {
    /// The name of its file in messages.
    place: String,
    key: IdentityKey,
}

enum IdentityKey {
    Ready(Box<dyn age::Identity + Send + Sync>),
    /// An SSH key with a passphrase, and the tag by which age files name it.
    LockedSsh(Box<ssh::EncryptedKey>, String),
    Plugin(plugin::Identity),
    /// A default file that cannot be used, and the reason.
    Unusable(String),
}

impl Default for Identities {
    fn default() -> Self {
        Self::from_files(Vec::new(), Arc::new(()))
    }
}

impl Identities {
    /// Uses these identity files.
    pub fn from_files(files: Vec<PathBuf>, prompt: Arc<dyn KeyPrompt>) -> Self {
        Self { files, are_defaults: false, user: AgeCallbacks(prompt), loaded: Mutex::default() }
    }

    /// Uses the default identity files of a home directory, if they exist.
    pub fn from_home(home: Option<&Path>, prompt: Arc<dyn KeyPrompt>) -> Self {
        let files = home.into_iter().flat_map(|home| DEFAULT_FILES.map(|file| home.join(file)));
        Self { are_defaults: true, ..Self::from_files(files.collect(), prompt) }
    }

    pub(super) const fn callbacks(&self) -> &AgeCallbacks {
        &self.user
    }

    /// Reads the identity files, unless they have been read.
    pub fn load(&self) -> Result<()> {
        let mut loaded = lock(&self.loaded);
        if loaded.is_some() {
            return Ok(());
        }
        let mut all = Vec::new();
        for path in self.files.iter().filter(|path| !self.are_defaults || path.exists()) {
            let place = escape::path(path);
            let keys = match self.read(path, &place) {
                Err(error) if self.are_defaults => {
                    vec![IdentityKey::Unusable(error.message().to_owned())]
                }
                keys => keys?,
            };
            all.extend(keys.into_iter().map(|key| Identity { place: place.clone(), key }));
        }
        // A plugin may ask for a PIN or a token that another identity makes unnecessary.
        all.sort_by_key(|identity| matches!(identity.key, IdentityKey::Plugin(_)));
        *loaded = Some(all);
        Ok(())
    }

    fn read(&self, path: &Path, place: &str) -> Result<Vec<IdentityKey>> {
        let read = InputLimit::CREDENTIAL.read(path);
        let mut bytes = read.map_err(|error| Error::io("read the identity file", path, &error))?;
        if is_age_file(&bytes) {
            let file = AgeFile::parse(&bytes, place)?;
            if !file.needs_passphrase() {
                return Err(invalid_identity(place, "it is encrypted to another key"));
            }
            bytes = file.open_with_passphrase(&self.user)?;
        }
        let text = file_text(&bytes).map(Zeroizing::new);
        let text = text.ok_or_else(|| invalid_identity(place, "it contains binary data"))?;
        parse_identities(&text).map_err(|cause| invalid_identity(place, &cause))
    }

    /// Decrypts an age file. `place` names it in messages.
    pub(crate) fn decrypt(&self, bytes: &[u8], place: &str) -> Result<Zeroizing<Vec<u8>>> {
        let file = AgeFile::parse(bytes, place)?;
        if file.needs_passphrase() {
            return file.open_with_passphrase(&self.user);
        }
        self.load()?;
        let mut failures = Vec::new();
        let mut loaded = lock(&self.loaded);
        for identity in loaded.iter_mut().flatten() {
            match identity.open(&file, &self.user)? {
                Ok(plaintext) => return Ok(plaintext),
                Err(cause) => failures.push(format!("{}: {cause}", identity.place)),
            }
        }
        failures.dedup();
        let (code, cause) = match failures.is_empty() {
            true => (Code::KeyMissing, "it is an age file, and no identity was found".to_owned()),
            false => (Code::WrongKey, format!("no identity worked ({})", failures.join("; "))),
        };
        let error = Error::new(code, format!("cannot decrypt {place}: {cause}")).with_remedy(
            "pass the recipient's private key with --identity, in a terminal if it needs a \
             passphrase or PIN",
        );
        if self.are_defaults || self.files.is_empty() {
            return Err(error);
        }
        Err(error
            .and_remedy("default keys, such as ~/.ssh/id_ed25519, are not tried if you name any"))
    }
}

impl Identity {
    fn open(&mut self, file: &AgeFile<'_>, user: &AgeCallbacks) -> Result<Attempt> {
        let cause = match &self.key {
            IdentityKey::Ready(key) => return file.open(&**key),
            IdentityKey::Unusable(cause) => cause.clone(),
            IdentityKey::Plugin(key) => {
                let keys = std::slice::from_ref(key);
                match plugin::IdentityPluginV1::new(key.plugin(), keys, user.clone()) {
                    Ok(plugin) => return file.open(&plugin),
                    Err(_) => format!("age-plugin-{} is not in PATH", key.plugin()),
                }
            }
            IdentityKey::LockedSsh(_, tag) if !file.has_ssh_recipient(tag) => {
                NOT_A_RECIPIENT.to_owned()
            }
            IdentityKey::LockedSsh(key, _) => {
                let passphrase = user.request_passphrase(&format!("passphrase of {}", self.place));
                match passphrase.map(|passphrase| key.decrypt(passphrase)) {
                    Some(Ok(key)) => {
                        // Keep it unlocked for the next file.
                        self.key = IdentityKey::Ready(Box::new(ssh::Identity::from(key)));
                        return self.open(file, user);
                    }
                    Some(Err(_)) => "wrong passphrase".to_owned(),
                    None => "it needs its passphrase".to_owned(),
                }
            }
        };
        Ok(Err(cause))
    }
}

fn invalid_identity(place: &str, cause: &str) -> Error {
    Error::usage(format!("{place} is not a usable identity file: {cause}"))
        .with_remedy("pass a private key from age-keygen, ssh-keygen or an age plugin")
}

/// Parses an identity file. The error never quotes its content.
fn parse_identities(text: &str) -> std::result::Result<Vec<IdentityKey>, String> {
    if text.trim_start().starts_with("-----BEGIN") {
        return Ok(vec![parse_ssh_key(text.trim_start())?]);
    }
    let mut keys = Vec::new();
    for (number, line) in key_lines(text) {
        keys.push(if let Ok(key) = line.parse::<age::x25519::Identity>() {
            IdentityKey::Ready(Box::new(key))
        } else if let Ok(key) = line.parse::<age::pq::Identity>() {
            IdentityKey::Ready(Box::new(key))
        } else if let Ok(key) = line.parse::<plugin::Identity>() {
            IdentityKey::Plugin(key)
        } else {
            return Err(format!("line {number} is not a private key"));
        });
    }
    if keys.is_empty() { Err("it contains no key".to_owned()) } else { Ok(keys) }
}

// The library deprecates every recipient type that is not post-quantum.
#[allow(deprecated)]
fn parse_ssh_key(text: &str) -> std::result::Result<IdentityKey, String> {
    let unsupported = || "age supports only Ed25519 and RSA keys in OpenSSH's format".to_owned();
    let identity = ssh::Identity::from_buffer(text.as_bytes(), None).map_err(one_line)?;
    match identity {
        ssh::Identity::Unencrypted(_) => Ok(IdentityKey::Ready(Box::new(identity))),
        ssh::Identity::Encrypted(key) => {
            let recipient = ssh::Recipient::try_from(ssh::Identity::Encrypted(key.clone()));
            let (ssh::Recipient::SshRsa(public, _) | ssh::Recipient::SshEd25519(public, _)) =
                recipient.map_err(|_| unsupported())?;
            let tag = BASE64_STANDARD_NO_PAD.encode(&Sha256::digest(public)[..4]);
            Ok(IdentityKey::LockedSsh(Box::new(key), tag))
        }
        ssh::Identity::Unsupported(_) => Err(unsupported()),
    }
}
