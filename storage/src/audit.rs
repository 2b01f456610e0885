//! File storage for the audit log's closed segments: naming, atomic writes and fsync. The caller
//! parses and verifies the contents.

use std::io;
use std::path::PathBuf;

use crate::data_dir::DataDir;
use crate::disk::{self, EntryKind};

const SUFFIX: &str = ".audit";
const DAMAGED_SUFFIX: &str = ".damaged";

/// A coordinator's audit segment files. Clones refer to the same directory.
#[derive(Debug, Clone)]
pub struct AuditFiles {
    data_dir: DataDir,
}

impl AuditFiles {
    /// Creates a handle without any I/O. The audit directory does not have to exist.
    pub const fn new(data_dir: DataDir) -> Self {
        Self { data_dir }
    }

    fn path(&self, number: u64) -> PathBuf {
        self.data_dir.audit_dir().join(format!("{number:016x}{SUFFIX}"))
    }

    /// Durably writes a segment, replacing any existing file. After an error, the file's state is
    /// unknown.
    pub fn put(&self, number: u64, bytes: &[u8]) -> io::Result<()> {
        let (disk, directory) = (&**self.data_dir.disk(), self.data_dir.audit_dir());
        if !disk.exists(&directory)? {
            disk.create_dir_all(&directory)?;
            disk.sync_dir(self.data_dir.path())?;
        }
        disk::replace_file(disk, &self.path(number), bytes)
    }

    /// Reads a segment. Returns `None` if the file does not exist.
    pub fn read(&self, number: u64) -> io::Result<Option<Vec<u8>>> {
        match disk::read_file(&**self.data_dir.disk(), &self.path(number)) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Renames a segment's file with the suffix `.damaged` so that it can be inspected. An earlier
    /// quarantined file for the same segment is replaced.
    pub fn quarantine(&self, number: u64) -> io::Result<PathBuf> {
        let path = self.path(number);
        let mut aside = path.clone().into_os_string();
        aside.push(DAMAGED_SUFFIX);
        let aside = PathBuf::from(aside);
        self.data_dir.disk().rename(&path, &aside)?;
        self.data_dir.disk().sync_dir(&self.data_dir.audit_dir())?;
        Ok(aside)
    }

    /// Returns the numbers of the segments on disk, in ascending order.
    pub fn numbers(&self) -> io::Result<Vec<u64>> {
        let entries = match self.data_dir.disk().list(&self.data_dir.audit_dir()) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let files = entries.iter().filter(|entry| entry.kind == EntryKind::File);
        let mut numbers: Vec<u64> = files
            .filter_map(|entry| {
                let stem = entry.name.to_str()?.strip_suffix(SUFFIX)?;
                (stem.len() == 16).then(|| u64::from_str_radix(stem, 16).ok())?
            })
            .collect();
        numbers.sort_unstable();
        Ok(numbers)
    }
}
