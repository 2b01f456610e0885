//! A coordinator's data directory: its identity, the lock that excludes a second process, and the
//! paths of its subdirectories.
//!
//! The log, the snapshot store and the other components open their own subdirectories.
//! `docs/formats-storage.md` specifies the contents of the `HOME` file and the write order.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::{fmt, io};

use proto_types::{Code, Level};

use crate::disk::{self, Disk, DiskLock};
use crate::identity::REJOIN;
use crate::log::{self, LogDir, LogError};

pub use crate::identity::DataDirIdentity;

const IDENTITY_FILE: &str = "HOME";
const LOCK_FILE: &str = "LOCK";
const TITLE: &str = "strongroom coordinator data directory";

/// An error in creating or opening a data directory.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A file system operation failed.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The affected path.
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(
        "the data directory {} is in use by another process: stop that coordinator first, or use \
         a separate directory", path.display()
    )]
    InUse { path: PathBuf },
    #[error(
        "{} is not a coordinator data directory: it has no HOME file (the file that identifies \
         its coordinator); initialize it first, or correct the path", path.display()
    )]
    NotInitialised { path: PathBuf },
    #[error("{} is already the data directory of {found}", path.display())]
    AlreadyInitialised {
        path: PathBuf,
        /// The directory's current owner.
        found: DataDirIdentity,
    },
    /// The directory contains data, but its `HOME` file has been lost.
    #[error(
        "cannot use the data directory {}: it contains {part}, but the file that identifies its \
         coordinator (named HOME) is missing; {REJOIN}", path.display()
    )]
    Orphaned {
        path: PathBuf,
        /// The subdirectory that was found.
        part: &'static str,
    },
    /// The `HOME` file is invalid.
    #[error("{} is damaged ({what}); {REJOIN}", path.display())]
    Damaged {
        path: PathBuf,
        /// Description of the damage.
        what: &'static str,
    },
    /// The directory was written by a newer release.
    #[error(
        "the data directory {} has format version {found}, but this build supports up to \
         {newest}: run the newer strongroom that wrote it", path.display()
    )]
    UnsupportedVersion {
        path: PathBuf,
        /// The directory's format version.
        found: u16,
        /// The newest supported version.
        newest: Level,
    },
    /// The recorded upgrade is not one from a lower version to the directory's version.
    #[error(
        "a newer strongroom started to upgrade {} and did not finish. This build does not support \
         that upgrade ({found:?}): run the newer strongroom that started it", path.display()
    )]
    UnknownUpgrade {
        path: PathBuf,
        /// The recorded upgrade.
        found: String,
    },
    /// The directory belongs to another fleet or node.
    #[error(
        "the data directory {} belongs to {found}, but this coordinator is {expected}: correct \
         the path or the configuration", path.display()
    )]
    WrongIdentity {
        path: PathBuf,
        /// The directory's owner.
        found: DataDirIdentity,
        /// This coordinator's identity.
        expected: DataDirIdentity,
    },
    /// The Raft log could not be created or is missing.
    #[error("cannot use the Raft log in the data directory")]
    Log(#[from] LogError),
}

impl DataDirError {
    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match self {
            Self::Io { source, .. } if disk::is_no_space(source) => Code::NoSpace,
            Self::Io { .. } => Code::LocalIo,
            Self::InUse { .. } => Code::Busy,
            Self::NotInitialised { .. } => Code::InvalidConfig,
            Self::AlreadyInitialised { .. } => Code::AlreadyExists,
            Self::Orphaned { .. } | Self::Damaged { .. } => Code::Damaged,
            Self::UnsupportedVersion { .. } | Self::UnknownUpgrade { .. } => {
                Code::UnsupportedVersion
            }
            Self::WrongIdentity { found, expected, .. } if found.fleet != expected.fleet => {
                Code::WrongFleet
            }
            Self::WrongIdentity { .. } => Code::InvalidConfig,
            Self::Log(error) => error.code(),
        }
    }
}

/// An open, locked data directory.
///
/// Clones share the lock, which is released when the last one is dropped. The log writer shares it
/// too, so that no second process can start while it is still writing.
#[derive(Debug, Clone)]
pub struct DataDir {
    inner: Arc<DataDirInner>,
}

#[derive(Debug)]
struct DataDirInner {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    identity: DataDirIdentity,
    level: Mutex<Level>,
    lock: Arc<dyn DiskLock>,
}

impl DataDir {
    /// Returns `true` if `path` is a fully initialized data directory. Fails if it is unreadable,
    /// damaged or from a newer release.
    pub fn is_initialized(disk: &dyn Disk, path: &Path) -> Result<bool, DataDirError> {
        let file = read_identity(disk, path, Level::NEWEST)?;
        Ok(file.is_some_and(|file| file.state == DataDirState::Ready))
    }

    /// Creates a data directory with an empty log. An interrupted earlier attempt is restarted,
    /// which is safe because nothing can have been acknowledged from it.
    ///
    /// # Errors
    /// Fails if a data directory, or part of one, already exists at `path`.
    pub fn create(
        disk: Arc<dyn Disk>,
        path: &Path,
        identity: DataDirIdentity,
    ) -> Result<Self, DataDirError> {
        disk.create_dir_all(path).map_err(io_error("create", path))?;
        let lock = take_lock(&*disk, path)?;
        match read_identity(&*disk, path, Level::NEWEST)? {
            Some(file) if file.state == DataDirState::Ready => {
                return Err(DataDirError::AlreadyInitialised {
                    path: path.to_owned(),
                    found: file.identity,
                });
            }
            // Nothing is ever acknowledged from an unfinished directory. If the log was used, this
            // `HOME` file is outdated or from another directory.
            Some(_) if log::was_used(&*disk, &path.join("log"))? => {
                return Err(DataDirError::Damaged {
                    path: path.join(IDENTITY_FILE),
                    what: "it marks the directory as not fully initialized, but the Raft log has \
                         entries",
                });
            }
            Some(_) => {}
            None => refuse_orphans(&*disk, path)?,
        }
        // The order matters: the directory's own entry, then `HOME` with `initialising`, then the
        // subdirectories, then `HOME` with `ready`. A log without `HOME`, or a `ready` state
        // without a log, can therefore only result from damage.
        disk.sync_dir(disk::parent(path)).map_err(io_error("sync", disk::parent(path)))?;
        write_identity(
            &*disk,
            path,
            identity,
            DataDirState::Initialising,
            UpgradeMarker::at(Level::OLDEST),
        )?;
        let inner = DataDirInner {
            disk,
            path: path.to_owned(),
            identity,
            level: Mutex::new(Level::OLDEST),
            lock: lock.into(),
        };
        let dir = Self { inner: Arc::new(inner) };
        for part in [dir.log_dir(), dir.snapshots_dir(), dir.bundles_dir()] {
            dir.disk().create_dir_all(&part).map_err(io_error("create", &part))?;
        }
        dir.disk().sync_dir(path).map_err(io_error("sync", path))?;
        log::create(&**dir.disk(), &dir.log_dir(), identity)?;
        write_identity(
            &**dir.disk(),
            path,
            identity,
            DataDirState::Ready,
            UpgradeMarker::at(Level::OLDEST),
        )?;
        Ok(dir)
    }

    /// Opens an initialized data directory.
    ///
    /// # Errors
    /// Fails if it does not exist, is locked by another process, is damaged, is from a newer
    /// release, belongs to another fleet or node, or has no log.
    pub fn open(
        disk: Arc<dyn Disk>,
        path: &Path,
        expected: DataDirIdentity,
    ) -> Result<Self, DataDirError> {
        Self::open_at(disk, path, expected, Level::NEWEST)
    }

    /// Like [`DataDir::open`], for a process that is limited to the feature level `newest`.
    pub fn open_at(
        disk: Arc<dyn Disk>,
        path: &Path,
        expected: DataDirIdentity,
        newest: Level,
    ) -> Result<Self, DataDirError> {
        let dir = Self::open_any_at(disk, path, newest)?;
        if dir.identity() != expected {
            return Err(DataDirError::WrongIdentity {
                path: path.to_owned(),
                found: dir.identity(),
                expected,
            });
        }
        Ok(dir)
    }

    /// Like [`DataDir::open`], but does not check the owner. This is for the offline export (A1)
    /// and for a coordinator that takes its identity from its directory.
    pub fn open_any(disk: Arc<dyn Disk>, path: &Path) -> Result<Self, DataDirError> {
        Self::open_any_at(disk, path, Level::NEWEST)
    }

    fn open_any_at(disk: Arc<dyn Disk>, path: &Path, newest: Level) -> Result<Self, DataDirError> {
        let not_initialised = || DataDirError::NotInitialised { path: path.to_owned() };
        if !disk.exists(path).map_err(io_error("check for", path))? {
            return Err(not_initialised());
        }
        let Some(before) = read_identity(&*disk, path, newest)? else {
            refuse_orphans(&*disk, path)?;
            return Err(not_initialised());
        };
        if before.state != DataDirState::Ready {
            return Err(not_initialised());
        }
        let lock = take_lock(&*disk, path)?;
        let dir = Self {
            inner: Arc::new(DataDirInner {
                disk,
                path: path.to_owned(),
                identity: before.identity,
                level: Mutex::new(before.mark.from),
                lock: lock.into(),
            }),
        };
        log::require(&**dir.disk(), &dir.log_dir())?;
        // The creating process may have died between the rename to `ready` and the sync. If that
        // rename were lost later, the directory would be initialized again, which empties it.
        dir.disk().sync_dir(path).map_err(io_error("sync", path))?;
        // Resume an upgrade that a crash interrupted. Repeating it is safe.
        dir.raise_level(before.mark.to)?;
        Ok(dir)
    }

    /// Opens the data directory, or creates it if it does not exist. See [`DataDir::create`] and
    /// [`DataDir::open`] for the errors.
    pub fn open_or_create(
        disk: Arc<dyn Disk>,
        path: &Path,
        identity: DataDirIdentity,
    ) -> Result<Self, DataDirError> {
        Self::open_or_create_at(disk, path, identity, Level::NEWEST)
    }

    /// Like [`DataDir::open_or_create`], for a process that is limited to the feature level
    /// `newest`.
    pub fn open_or_create_at(
        disk: Arc<dyn Disk>,
        path: &Path,
        identity: DataDirIdentity,
        newest: Level,
    ) -> Result<Self, DataDirError> {
        let file = read_identity(&*disk, path, newest)?;
        if file.is_some_and(|file| file.state == DataDirState::Ready) {
            Self::open_at(disk, path, identity, newest)
        } else {
            Self::create(disk, path, identity)
        }
    }

    /// Returns the feature level required to use the directory.
    pub fn level(&self) -> Level {
        *self.inner.level.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Durably raises the feature level required to use the directory. Does nothing if it is
    /// already at least `to`.
    ///
    /// An upgrade marker is written before any change and removed after the last one, so that the
    /// next open resumes the upgrade after a crash.
    pub fn raise_level(&self, to: Level) -> Result<(), DataDirError> {
        let mut level = self.inner.level.lock().unwrap_or_else(PoisonError::into_inner);
        if to <= *level {
            return Ok(());
        }
        let (disk, path, identity) = (&**self.disk(), self.path(), self.identity());
        write_identity(
            disk,
            path,
            identity,
            DataDirState::Ready,
            UpgradeMarker { from: *level, to },
        )?;
        // Idempotent file migrations for the new level belong between the two writes. The upgrade
        // from 1 to 2 needs none, because its new data is in new record types.
        write_identity(disk, path, identity, DataDirState::Ready, UpgradeMarker::at(to))?;
        *level = to;
        Ok(())
    }

    /// Returns the disk that the directory is on.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.inner.disk
    }
    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.inner.path
    }
    /// Returns the directory's owner.
    pub fn identity(&self) -> DataDirIdentity {
        self.inner.identity
    }
    /// Returns the directory of the Raft log and vote.
    pub fn log_dir(&self) -> PathBuf {
        self.inner.path.join("log")
    }

    /// Returns the log's directory, with a share of the lock.
    pub(crate) fn locked_log_dir(&self) -> LogDir {
        LogDir {
            disk: Arc::clone(self.disk()),
            path: self.log_dir(),
            owner: self.identity(),
            _lock: Arc::clone(&self.inner.lock),
        }
    }

    /// Returns the directory of the Raft snapshots.
    pub fn snapshots_dir(&self) -> PathBuf {
        self.inner.path.join("snapshots")
    }
    /// Returns the directory of the bundles.
    pub fn bundles_dir(&self) -> PathBuf {
        self.inner.path.join("bundles")
    }
    /// Returns the directory of the audit log's closed segments.
    pub fn audit_dir(&self) -> PathBuf {
        self.inner.path.join("audit")
    }
    /// Returns the directory of the ledger. It may be deleted at any time and is then rebuilt.
    pub fn ledger_dir(&self) -> PathBuf {
        self.inner.path.join("ledger")
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DataDirState {
    Initialising,
    Ready,
}

/// The levels of an upgrade in progress. They are equal if there is none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct UpgradeMarker {
    from: Level,
    to: Level,
}

impl UpgradeMarker {
    const fn at(level: Level) -> Self {
        Self { from: level, to: level }
    }
}

impl fmt::Display for UpgradeMarker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.from == self.to {
            f.write_str("none")
        } else {
            write!(f, "from {} to {}", self.from, self.to)
        }
    }
}

struct IdentityFile {
    state: DataDirState,
    identity: DataDirIdentity,
    mark: UpgradeMarker,
}

fn io_error<'a>(
    action: &'static str,
    path: &'a Path,
) -> impl FnOnce(io::Error) -> DataDirError + use<'a> {
    move |source| DataDirError::Io { action, path: path.to_owned(), source }
}

fn take_lock(disk: &dyn Disk, path: &Path) -> Result<Box<dyn DiskLock>, DataDirError> {
    let file = path.join(LOCK_FILE);
    disk.lock(&file).map_err(|source| {
        if source.kind() == io::ErrorKind::WouldBlock {
            DataDirError::InUse { path: path.to_owned() }
        } else {
            DataDirError::Io { action: "lock", path: file, source }
        }
    })
}

fn refuse_orphans(disk: &dyn Disk, path: &Path) -> Result<(), DataDirError> {
    for part in ["log", "snapshots", "bundles", "audit", "ledger"] {
        if disk.exists(&path.join(part)).map_err(io_error("inspect", path))? {
            return Err(DataDirError::Orphaned { path: path.to_owned(), part });
        }
    }
    Ok(())
}

// The file is plain text, so that an operator can see who owns the directory. The last line is the
// CRC-32C of all preceding lines.
fn write_identity(
    disk: &dyn Disk,
    path: &Path,
    identity: DataDirIdentity,
    state: DataDirState,
    mark: UpgradeMarker,
) -> Result<(), DataDirError> {
    let file = path.join(IDENTITY_FILE);
    let state = match state {
        DataDirState::Initialising => "initialising",
        DataDirState::Ready => "ready",
    };
    let mut text = format!(
        "{TITLE}\nversion {}\nupgrade {mark}\nstate {state}\nfleet {}\nnode {}\n",
        mark.to, identity.fleet, identity.node
    );
    let checksum = crc32c::crc32c(text.as_bytes());
    text.push_str(&format!("crc32c {checksum:08x}\n"));
    disk::replace_file(disk, &file, text.as_bytes()).map_err(io_error("write", &file))
}

fn read_identity(
    disk: &dyn Disk,
    path: &Path,
    newest: Level,
) -> Result<Option<IdentityFile>, DataDirError> {
    let file = path.join(IDENTITY_FILE);
    let content = match disk::read_file(disk, &file) {
        Ok(content) => content,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(DataDirError::Io { action: "read", path: file, source }),
    };
    let damaged = |what| DataDirError::Damaged { path: file.clone(), what };
    let text = String::from_utf8(content).map_err(|_| damaged("it is not valid UTF-8"))?;
    let lines: Vec<&str> = text.lines().collect();
    let field = |line: usize, name: &'static str| {
        lines
            .get(line)
            .and_then(|l| l.strip_prefix(name))
            .and_then(|l| l.strip_prefix(' '))
            .ok_or(damaged("a line is missing"))
    };
    if lines.first() != Some(&TITLE) {
        return Err(damaged("the title line is wrong"));
    }
    // Check the version first, because a newer file may have more lines and a different checksum.
    let version: u16 =
        field(1, "version")?.parse().map_err(|_| damaged("the version is not a number"))?;
    if version > newest.get() {
        return Err(DataDirError::UnsupportedVersion {
            path: path.to_owned(),
            found: version,
            newest,
        });
    }
    let body = text.len() - lines.last().map_or(0, |l| l.len() + 1);
    let checksum = u32::from_str_radix(field(6, "crc32c")?, 16)
        .map_err(|_| damaged("the checksum is not a number"))?;
    if lines.len() != 7
        || !text.ends_with('\n')
        || checksum != crc32c::crc32c(&text.as_bytes()[..body])
    {
        return Err(damaged("the checksum does not match"));
    }
    let to = Level::new(version);
    let upgrade = field(2, "upgrade")?;
    let mark = (1..version)
        .map(|from| UpgradeMarker { from: Level::new(from), to })
        .chain([UpgradeMarker::at(to)])
        .find(|mark| mark.to_string() == upgrade)
        .ok_or_else(|| DataDirError::UnknownUpgrade {
            path: file.clone(),
            found: upgrade.to_owned(),
        })?;
    let state = match field(3, "state")? {
        "initialising" => DataDirState::Initialising,
        "ready" => DataDirState::Ready,
        _ => return Err(damaged("the state is unknown")),
    };
    let fleet = field(4, "fleet")?.parse().map_err(|_| damaged("the fleet ID is invalid"))?;
    let node = field(5, "node")?.parse().map_err(|_| damaged("the node ID is invalid"))?;
    Ok(Some(IdentityFile { state, identity: DataDirIdentity { fleet, node }, mark }))
}

#[cfg(test)]
mod tests {
    use proto_types::{FleetId, NodeId};

    use super::*;
    use crate::disk::RealDisk;

    #[test]
    fn home_file_format_v1_is_stable() {
        let directory = tempfile::tempdir().unwrap();
        let path = &directory.path().join("h");
        let identity =
            DataDirIdentity { fleet: FleetId::from_bytes([7; 16]), node: NodeId::new(3) };
        let dir = DataDir::create(Arc::new(RealDisk), path, identity).unwrap();
        assert_eq!(
            std::fs::read_to_string(path.join("HOME")).unwrap(),
            "strongroom coordinator data directory\n\
             version 1\n\
             upgrade none\n\
             state ready\n\
             fleet 07070707070707070707070707070707\n\
             node 3\n\
             crc32c 848246fb\n"
        );
        drop(dir);
        assert_eq!(DataDir::open_any(Arc::new(RealDisk), path).unwrap().identity(), identity);
    }

    #[test]
    fn home_file_format_v2_and_upgrade_are_stable() {
        let directory = tempfile::tempdir().unwrap();
        let path = &directory.path().join("h");
        let identity =
            DataDirIdentity { fleet: FleetId::from_bytes([7; 16]), node: NodeId::new(3) };
        let dir = DataDir::create(Arc::new(RealDisk), path, identity).unwrap();
        let text = || std::fs::read_to_string(path.join("HOME")).unwrap();
        let (one, two) = (Level::new(1), Level::new(2));
        write_identity(
            &RealDisk,
            path,
            identity,
            DataDirState::Ready,
            UpgradeMarker { from: one, to: two },
        )
        .unwrap();
        let expected = "strongroom coordinator data directory\n\
             version 2\n\
             upgrade from 1 to 2\n\
             state ready\n\
             fleet 07070707070707070707070707070707\n\
             node 3\n";
        assert!(text().starts_with(expected), "{}", text());
        drop(dir);
        // An older release leaves the directory unchanged, and a newer one resumes the upgrade.
        let older = DataDir::open_at(Arc::new(RealDisk), path, identity, one).unwrap_err();
        assert_eq!(
            older.to_string(),
            format!(
                "the data directory {} has format version 2, but this build supports up to 1: run the \
                 newer strongroom that wrote it",
                path.display()
            )
        );
        assert_eq!(older.code(), Code::UnsupportedVersion);
        let dir = DataDir::open(Arc::new(RealDisk), path, identity).unwrap();
        assert_eq!(dir.level(), two);
        assert!(text().starts_with(&expected.replace("from 1 to 2", "none")), "{}", text());
    }
}
