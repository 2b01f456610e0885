//! Reads NeuVector exports, store Secrets and credentials from local files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use backup::text::escape;
use neuvector_format::{ApiKey, BYTES_MAX, Export, NeuVectorFileError, StoreSecret, VERSION_FILE};
use proto::input_file::{self, InputLimit};
use proto_types::Code;
use zeroize::Zeroizing;

use super::cluster::DEFAULT_NAMESPACE;
use super::items::{ExportSource, HEADER, NeuVectorBackup, NeuVectorInstallation};

/// Backup directory, relative to the mount point of the controllers' volume.
const ON_VOLUME: &str = "config/backup";

const EXPORT_LIMIT: InputLimit = InputLimit::new(BYTES_MAX as usize, "a NeuVector export");

type Files = BTreeMap<String, Zeroizing<Vec<u8>>>;

/// An error reading a NeuVector file.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file cannot be read.
    #[error("cannot read {}: {source}", escape::path(path))]
    Unreadable {
        /// Path of the file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file has invalid content.
    #[error("{}: {}", escape::path(path), escape::plain(&flaw.to_string()))]
    Flawed {
        /// Path of the file.
        path: PathBuf,
        /// The problem with the content.
        flaw: NeuVectorFileError,
    },
    /// The file does not contain exactly one credential.
    #[error("{} must contain only {what}", escape::path(path))]
    NoCredential {
        /// Path of the file.
        path: PathBuf,
        /// Description of the expected credential.
        what: &'static str,
    },
}

impl FileError {
    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::Unreadable { source, .. } if input_file::is_too_large(source) => Code::TooLarge,
            Self::Unreadable { .. } => Code::LocalIo,
            Self::Flawed { flaw, .. } => flaw.code(),
            Self::NoCredential { .. } => Code::InvalidArgument,
        }
    }
}

fn flawed(path: &Path) -> impl Fn(NeuVectorFileError) -> FileError {
    move |flaw| FileError::Flawed { path: path.to_owned(), flaw }
}

fn unreadable(path: &Path) -> impl Fn(std::io::Error) -> FileError {
    move |source| FileError::Unreadable { path: path.to_owned(), source }
}

fn read(limit: InputLimit, path: &Path) -> Result<Zeroizing<Vec<u8>>, FileError> {
    limit.read(path).map_err(unreadable(path))
}

/// Reads the files under `root` recursively, skipping files and directories that `is_wanted`
/// rejects.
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

/// An export read from local files.
pub struct SavedExport {
    /// The exported configuration.
    pub export: Export,
    /// The store Secret, if it was saved with the export.
    pub secret: Option<StoreSecret>,
}

impl SavedExport {
    /// Returns whether a file or directory looks like one that [`Self::read`] accepts.
    pub fn is_at(path: &Path) -> bool {
        let markers = [path.join(HEADER), path.join(VERSION_FILE), path.join(ON_VOLUME)];
        markers.iter().any(|marker| marker.exists())
            || input_file::open_regular(path).is_ok_and(Export::is_detected_in)
    }

    /// Returns the export as a backup source. It does not record its cluster.
    pub fn into_source(self) -> impl backup::source::Source {
        let mut installation = NeuVectorInstallation::default();
        DEFAULT_NAMESPACE.clone_into(&mut installation.route.namespace);
        let Self { export, secret } = self;
        let backup = NeuVectorBackup { export, secret, api_key: None, admin_key: None };
        ExportSource::new(super::KIND.name, &installation, backup)
    }

    /// Reads an export file, a directory into which a source was restored, or the files of the
    /// controllers' volume.
    pub fn read(path: &Path) -> Result<Self, FileError> {
        if !path.is_dir() {
            let export = Export::read(&read(EXPORT_LIMIT, path)?).map_err(flawed(path))?;
            return Ok(Self { export, secret: None });
        }
        let other = |message: &str| flawed(path)(NeuVectorFileError::Other(message.to_owned()));
        if path.join(HEADER).is_file() {
            let backup = NeuVectorBackup::of_files(&read_all(EXPORT_LIMIT, path, |_| true)?);
            let NeuVectorBackup { export, secret, .. } = backup.ok_or_else(|| {
                other("the directory does not contain a valid restored NeuVector backup")
            })?;
            // Round-trip through the file format to apply the same validation.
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

/// Reads a store Secret from a YAML or JSON file, or from a mounted directory. Fails if it has no
/// keys.
pub fn read_secret(path: &Path) -> Result<StoreSecret, FileError> {
    if !path.is_dir() {
        return StoreSecret::read(&read(InputLimit::SECRETS, path)?).map_err(flawed(path));
    }
    let files = read_all(InputLimit::SECRETS, path, |name| name.parse::<u32>().is_ok())?;
    let secret = StoreSecret::of(files.iter().map(|(name, bytes)| (name.as_str(), &bytes[..])));
    match secret.is_empty() {
        true => Err(flawed(path)(NeuVectorFileError::NoSecret(
            "the directory has no numbered key files (files named 1, 2 and so on, as in the \
             mounted Secret)"
                .to_owned(),
        ))),
        false => Ok(secret),
    }
}

/// Reads an API key, either as `NAME:SECRET` or as the JSON that NeuVector returns when it creates
/// a key.
pub fn read_api_key(path: &Path) -> Result<ApiKey, FileError> {
    let text = InputLimit::CREDENTIAL.read_text(path).map_err(unreadable(path))?;
    let made = serde_json::from_str::<serde_json::Value>(&text).unwrap_or_default();
    let made = ["apikey_name", "apikey_secret"].map(|part| made["apikey"][part].as_str());
    let key = match made {
        [Some(name), Some(secret)] => ApiKey::parse(&format!("{name}:{secret}")),
        _ => source_http::token_of(&text).and_then(|word| ApiKey::parse(&word)),
    };
    key.ok_or(FileError::NoCredential {
        path: path.to_owned(),
        what: "an API key in the form NAME:SECRET",
    })
}

/// Reads a password from a file that has exactly one line.
pub fn read_password(path: &Path) -> Result<Zeroizing<String>, FileError> {
    let text = InputLimit::CREDENTIAL.read_text(path).map_err(unreadable(path))?;
    let line = text.trim_end_matches(['\r', '\n']);
    match line.is_empty() || line.contains('\n') {
        true => Err(FileError::NoCredential { path: path.to_owned(), what: "a password" }),
        false => Ok(line.to_owned().into()),
    }
}
