//! Files that people have of a NeuVector, read from this machine's disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use agent_neuvector::{ApiKey, BYTES_MAX, Export, Flaw, StoreSecret, VERSION_FILE};
use proto::input_file::{self, InputLimit};
use proto_types::Code;
use zeroize::Zeroizing;

use super::items::{Backup, HEADER};
use crate::shown;

/// Beneath the mount point of the controllers' volume.
const ON_VOLUME: &str = "config/backup";

const EXPORT_LIMIT: InputLimit = InputLimit::new(BYTES_MAX as usize, "a NeuVector export");

type Files = BTreeMap<String, Zeroizing<Vec<u8>>>;

/// Why a file is of no use.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// It cannot be read.
    #[error("cannot read {}: {source}", shown::path(path))]
    Unreadable {
        /// Which.
        path: PathBuf,
        /// As the system says it.
        source: std::io::Error,
    },
    /// It is not what it should be.
    #[error("{}: {}", shown::path(path), shown::plain(&flaw.to_string()))]
    Flawed {
        /// Which.
        path: PathBuf,
        /// What it is.
        flaw: Flaw,
    },
    /// It has more or less than a credential.
    #[error("{} must contain only {what}", shown::path(path))]
    NoCredential {
        /// Which.
        path: PathBuf,
        /// What it should hold.
        what: &'static str,
    },
}

impl FileError {
    /// The stable code of this error.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            Self::Unreadable { source, .. } if input_file::is_too_large(source) => Code::TooLarge,
            Self::Unreadable { .. } => Code::LocalIo,
            Self::Flawed { flaw, .. } => flaw.code(),
            Self::NoCredential { .. } => Code::InvalidArgument,
        }
    }
}

fn flawed(path: &Path) -> impl Fn(Flaw) -> FileError {
    move |flaw| FileError::Flawed { path: path.to_owned(), flaw }
}

fn unreadable(path: &Path) -> impl Fn(std::io::Error) -> FileError {
    move |source| FileError::Unreadable { path: path.to_owned(), source }
}

fn read(limit: InputLimit, path: &Path) -> Result<Zeroizing<Vec<u8>>, FileError> {
    limit.read(path).map_err(unreadable(path))
}

/// The files of a directory whose paths `is_wanted` takes, and of the directories in it that it takes.
fn read_all(
    limit: InputLimit,
    root: &Path,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Files, FileError> {
    let (mut files, mut left) = (Files::new(), vec![String::new()]);
    while let Some(folder) = left.pop() {
        let directory = root.join(&folder);
        for entry in std::fs::read_dir(&directory).map_err(unreadable(&directory))? {
            let entry = entry.map_err(unreadable(&directory))?;
            let path = format!("{folder}{}", entry.file_name().to_string_lossy());
            match entry.file_type().map_err(unreadable(&entry.path()))?.is_dir() {
                _ if !is_wanted(&path) => {}
                true => left.push(path + "/"),
                false => _ = files.insert(path, read(limit, &entry.path())?),
            }
        }
    }
    Ok(files)
}

/// An export as somebody saved it.
pub struct Saved {
    /// What it has.
    pub export: Export,
    /// The store Secret, where it is with it.
    pub secret: Option<StoreSecret>,
}

impl Saved {
    /// Reads an export file, a directory into which a source was restored, or the files of the controllers' volume.
    ///
    /// # Errors
    /// When it is none of these, or damaged.
    pub fn read(path: &Path) -> Result<Self, FileError> {
        if !path.is_dir() {
            let export = Export::read(&read(EXPORT_LIMIT, path)?).map_err(flawed(path))?;
            return Ok(Self { export, secret: None });
        }
        let other = |words: &str| flawed(path)(Flaw::Other(words.to_owned()));
        if path.join(HEADER).is_file() {
            let backup = Backup::of_files(&read_all(EXPORT_LIMIT, path, |_| true)?);
            let Backup { export, secret, .. } = backup.ok_or_else(|| {
                other("the directory does not contain a valid restored NeuVector backup")
            })?;
            // As a file, so that it is held to the same.
            return Ok(Self {
                export: Export::read(&export.gzip()).map_err(flawed(path))?,
                secret,
            });
        }
        let volume = [path.to_owned(), path.join(ON_VOLUME)]
            .into_iter()
            .find(|at| at.join(VERSION_FILE).is_file());
        let volume = volume
            .ok_or_else(|| other("the directory has neither version.backup nor header.json"))?;
        let files = read_all(EXPORT_LIMIT, &volume, |name| name.ends_with(".backup"))?;
        let files = files.into_iter().map(|(name, bytes)| (name, bytes.to_vec())).collect();
        Ok(Self { export: Export::of_volume(&files).map_err(flawed(path))?, secret: None })
    }
}

/// Reads a store Secret as YAML or JSON, or mounted as a directory.
///
/// # Errors
/// When it has no key.
pub fn read_secret(path: &Path) -> Result<StoreSecret, FileError> {
    if !path.is_dir() {
        return StoreSecret::read(&read(InputLimit::SECRETS, path)?).map_err(flawed(path));
    }
    let files = read_all(InputLimit::SECRETS, path, |name| name.parse::<u32>().is_ok())?;
    let secret = StoreSecret::of(files.iter().map(|(name, bytes)| (name.as_str(), &bytes[..])));
    match secret.is_empty() {
        true => {
            Err(flawed(path)(Flaw::NoSecret("the directory has no numbered key files".to_owned())))
        }
        false => Ok(secret),
    }
}

/// Reads `NAME:SECRET`, or what NeuVector answers when a key is made.
///
/// # Errors
/// When the file has something else.
pub fn read_api_key(path: &Path) -> Result<ApiKey, FileError> {
    let text = Zeroizing::new(
        proto_types::file_text(&read(InputLimit::CREDENTIAL, path)?).unwrap_or_default(),
    );
    let made = serde_json::from_str::<serde_json::Value>(&text).unwrap_or_default();
    let made = ["apikey_name", "apikey_secret"].map(|part| made["apikey"][part].as_str());
    let key = match made {
        [Some(name), Some(secret)] => ApiKey::parse(&format!("{name}:{secret}")),
        _ => crate::archives::token_of(&text).and_then(|word| ApiKey::parse(&word)),
    };
    key.ok_or(FileError::NoCredential {
        path: path.to_owned(),
        what: "an API key in the form NAME:SECRET",
    })
}

/// Reads a password, which is the file's only line.
///
/// # Errors
/// When the file has something else.
pub fn read_password(path: &Path) -> Result<Zeroizing<String>, FileError> {
    let text = Zeroizing::new(
        proto_types::file_text(&read(InputLimit::CREDENTIAL, path)?).unwrap_or_default(),
    );
    let line = text.trim_end_matches(['\r', '\n']);
    match line.is_empty() || line.contains('\n') {
        true => Err(FileError::NoCredential { path: path.to_owned(), what: "a password" }),
        false => Ok(line.to_owned().into()),
    }
}
