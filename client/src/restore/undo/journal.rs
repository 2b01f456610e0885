//! Stores the undo journals of this machine's restores, in one directory each. The format is in
//! `docs/formats-export.md`.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use backup::text::escape::{self, plain};
use proto_types::{Code, LogTime};
use rustix::fs::FlockOperation;
use serde::{Deserialize, Serialize};

use crate::files::private;
use crate::restore::agent_reinstall::RepeatedArgs;
use crate::{Error, Result, Session, datetime, shell};

/// How long a journal is kept after its restore, or after an attempt to undo that.
const LIFETIME_MILLIS: u64 = 7 * 24 * 60 * 60 * 1000;
const HEADER_FILE: &str = "restore-v1.json";
/// Lists the UIDs of the created objects.
pub(crate) const CREATED_FILE: &str = "created-v1.txt";
/// Length of an ID in hexadecimal digits.
const ID_DIGITS: usize = 8;

/// The progress of a restore and of its undo.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum JournalState {
    /// The restore is running, or it stopped before its end.
    Unfinished,
    Restored,
    /// An undo is running, stopped before its end, or kept items.
    PartlyUndone,
    Undone,
}

impl JournalState {
    /// Returns the name that JSON output uses.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unfinished => "unfinished",
            Self::Restored => "restored",
            Self::PartlyUndone => "partly-undone",
            Self::Undone => "undone",
        }
    }
}

/// The unencrypted part of a journal. It names no item.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct JournalHeader {
    pub(crate) id: String,
    /// Orders the journals, regardless of the clock.
    pub(crate) number: u64,
    pub(crate) backup: String,
    pub(crate) started_ms: LogTime,
    pub(crate) expires_ms: LogTime,
    pub(crate) state: JournalState,
    /// Whether the backup came from the coordinators.
    pub(crate) is_audited: bool,
    /// Whether the last undo ran to its end, and kept items.
    #[serde(default)]
    pub(crate) has_kept: bool,
    pub(crate) targets: Vec<JournalTarget>,
}

/// A target that a restore changed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct JournalTarget {
    /// Its position in the restore. It names the target's files in the journal.
    pub(crate) index: usize,
    pub(crate) kind: String,
    pub(crate) to: String,
    /// Whether the journal has a record from which the target can be undone.
    pub(crate) has_record: bool,
    /// The absolute path of the safety file, if the overwritten data is only there.
    pub(crate) safety_file: Option<PathBuf>,
    /// The kubeconfig and the context through which a server was reached.
    #[serde(default)]
    pub(crate) kubeconfig: Option<PathBuf>,
    #[serde(default)]
    pub(crate) context: Option<String>,
}

impl JournalTarget {
    /// Returns whether an undo has data with which to reverse the changes.
    pub(crate) fn is_covered(&self) -> bool {
        self.has_record || self.safety_file.is_some()
    }
}

/// A restore in this machine's undo journal.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct JournaledRestore {
    pub id: String,
    /// The ID of the restored backup.
    pub point: String,
    pub started: String,
    pub expires: String,
    pub state: JournalState,
    /// The destinations that it changed.
    pub to: Vec<String>,
}

impl JournalHeader {
    pub(crate) fn view(&self) -> JournaledRestore {
        JournaledRestore {
            id: self.id.clone(),
            point: self.backup.clone(),
            started: datetime::rfc3339(self.started_ms),
            expires: datetime::rfc3339(self.expires_ms),
            state: self.state,
            to: self.targets.iter().map(|target| target.to.clone()).collect(),
        }
    }
}

/// The command that undoes a restore.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct UndoCommand {
    /// The ID of the restore.
    pub id: String,
    pub command: String,
}

impl UndoCommand {
    /// Returns the command that undoes the restore `id`.
    pub fn new(id: &str, args: &RepeatedArgs) -> Self {
        // Every word other than a flag with its placeholder is a path, which must work from any directory.
        let word = |word: &String| match std::path::absolute(word) {
            Ok(path) if !word.starts_with("--") => shell::quoted(&path.to_string_lossy()),
            _ => Vec::from_iter(word.split(' ').map(shell::quoted)).join(" "),
        };
        let all_args = args.fleet.iter().chain(&args.key).map(word);
        let command =
            all_args.fold(format!("strongroom undo {id}"), |line, word| line + " " + &word);
        Self { id: id.to_owned(), command }
    }

    /// Returns the sentence that recommends the command.
    pub fn instruction(&self) -> String {
        format!("to undo this restore, run `{}`", plain(&self.command))
    }
}

/// One restore's journal, locked against other processes.
pub(crate) struct Journal {
    pub(crate) directory: PathBuf,
    pub(crate) header: JournalHeader,
    lock: File,
}

impl Journal {
    /// Creates the directory of a new journal in `root`. Others see it once it is saved.
    pub(crate) fn create(
        session: &Session,
        root: &Path,
        backup: String,
        is_audited: bool,
    ) -> Result<Self> {
        let id = format!("{:0ID_DIGITS$x}", session.env().random.next_u64() >> 32);
        let directory = root.join(&id);
        private::refuse_existing(&directory)?;
        private::make_directory(&directory)?;
        backup::files::sync_directory(root)?;
        let lock = lock(&directory)?;
        let others = directories(root)?.into_iter().filter_map(|it| read_header(&it).ok()?);
        let now = session.env().clock.now();
        let header = JournalHeader {
            id,
            number: others.map(|header| header.number + 1).max().unwrap_or(1),
            backup,
            started_ms: now,
            expires_ms: expiry(now),
            state: JournalState::Unfinished,
            is_audited,
            has_kept: false,
            targets: Vec::new(),
        };
        Ok(Self { directory, header, lock })
    }

    /// Opens the journal with this ID, or the newest one.
    pub(crate) fn open(session: &Session, id: Option<&str>) -> Result<Self> {
        let missing = |what: String| {
            let message = format!("{what} on this machine; journals are kept for seven days");
            Error::new(Code::NothingMatches, message).with_remedy("run `strongroom undo --list`")
        };
        let root = root(session)?;
        remove_expired_journals(session);
        let id = match id {
            Some(id) => id.to_owned(),
            None => match headers(root)?.into_iter().next() {
                Some(newest) => newest.id,
                None => return Err(missing("there is no restore to undo".to_owned())),
            },
        };
        let unknown = || missing(format!("there is no restore with the ID {}", plain(&id)));
        let directory = root.join(&id);
        if !is_id(&id) || !directory.is_dir() {
            return Err(unknown());
        }
        let lock = lock(&directory)?;
        let header = read_header(&directory)?.ok_or_else(unknown)?;
        Ok(Self { directory, header, lock })
    }

    /// Durably stores the header with a new state.
    pub(crate) fn save(&mut self, state: JournalState, now: LogTime) -> Result<()> {
        (self.header.state, self.header.expires_ms) = (state, expiry(now));
        let path = self.directory.join(HEADER_FILE);
        let bytes = serde_json::to_vec_pretty(&self.header)
            .map_err(|error| Error::io("write", &path, &error.into()))?;
        Ok(backup::files::replace(&path, &bytes)?)
    }

    /// Deletes the journal. If that fails, it expires later.
    pub(crate) fn remove(self) {
        remove(&self.directory);
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        // A child process that is being spawned has a copy of the descriptor, and would keep the lock.
        let _ = rustix::fs::flock(&self.lock, FlockOperation::Unlock);
    }
}

/// An encrypted file that a journal can have for a target.
#[derive(Clone, Copy)]
pub(crate) enum JournalFile {
    /// The record from before the first write.
    Record,
    /// The record from after the last write.
    Result,
    /// The items that were written to a server.
    Written,
}

impl JournalFile {
    pub(crate) fn path(self, directory: &Path, index: usize) -> PathBuf {
        let name = match self {
            Self::Record => "plan",
            Self::Result => "result",
            Self::Written => "written",
        };
        directory.join(format!("{index}.{name}.strongroom"))
    }
}

/// Lists the restores in the session's journal, newest first.
pub fn journaled_restores(session: &Session) -> Result<Vec<JournaledRestore>> {
    remove_expired_journals(session);
    Ok(headers(root(session)?)?.iter().map(JournalHeader::view).collect())
}

/// Deletes the session's expired journals, except those in use. Errors are ignored.
pub fn remove_expired_journals(session: &Session) {
    let Some(Ok(directories)) = session.undo_directory().map(directories) else { return };
    for directory in directories {
        let modified = || {
            let since_epoch =
                directory.metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH);
            Some(LogTime::from_millis(u64::try_from(since_epoch.ok()?.as_millis()).ok()?))
        };
        let expires = match read_header(&directory) {
            Ok(Some(header)) => Some(header.expires_ms),
            Ok(None) | Err(_) => modified().map(expiry),
        };
        if expires.is_some_and(|time| time <= session.env().clock.now())
            && let Ok(_lock) = lock(&directory)
        {
            remove(&directory);
        }
    }
}

fn expiry(time: LogTime) -> LogTime {
    LogTime::from_millis(time.as_millis() + LIFETIME_MILLIS)
}

fn remove(directory: &Path) {
    // Without its header, a partly deleted journal is never used.
    let _ = std::fs::remove_file(directory.join(HEADER_FILE));
    let _ = std::fs::remove_dir_all(directory);
}

fn root(session: &Session) -> Result<&Path> {
    session.undo_directory().ok_or_else(|| {
        Error::usage("cannot locate the undo journal: HOME is not set")
            .with_remedy("set HOME or XDG_STATE_HOME")
    })
}

fn is_id(text: &str) -> bool {
    text.len() == ID_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn directories(root: &Path) -> Result<Vec<PathBuf>> {
    let paths =
        std::fs::read_dir(root).and_then(|entries| entries.map(|it| Ok(it?.path())).collect());
    let mut paths: Vec<PathBuf> = match paths {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Vec::new()
        }
        paths => paths.map_err(|error| Error::io("list", root, &error))?,
    };
    paths.retain(|path| path.file_name().and_then(|name| name.to_str()).is_some_and(is_id));
    Ok(paths)
}

/// Returns the headers, newest first. An unreadable one is an error, because it may be the newest.
fn headers(root: &Path) -> Result<Vec<JournalHeader>> {
    let headers = directories(root)?.into_iter().filter_map(|it| read_header(&it).transpose());
    let mut headers = headers.collect::<Result<Vec<_>>>()?;
    headers.sort_by_key(|header| std::cmp::Reverse((header.number, header.started_ms)));
    Ok(headers)
}

/// Returns `None` if the restore did not reach its first write.
fn read_header(directory: &Path) -> Result<Option<JournalHeader>> {
    let path = directory.join(HEADER_FILE);
    let bytes = match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        bytes => bytes.map_err(|error| Error::io("read", &path, &error))?,
    };
    serde_json::from_slice(&bytes).map(Some).map_err(|error| {
        Error::new(
            Code::Damaged,
            format!("the undo journal {} is damaged: {error}", escape::path(&path)),
        )
        .with_remedy("delete its directory, or pass the ID of another restore")
    })
}

fn lock(directory: &Path) -> Result<File> {
    let file = File::open(directory).map_err(|error| Error::io("open", directory, &error))?;
    // Other errors mean that the file system does not support locks.
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Err(rustix::io::Errno::WOULDBLOCK) => {
            Err(Error::new(Code::Busy, "this restore, or an undo of it, is still running")
                .with_remedy("wait for it to end, or stop it"))
        }
        _ => Ok(file),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn journals_are_ordered_locked_and_expire() {
        let temp = tempfile::tempdir().unwrap();
        let session = Session::new(None, proto::env::Env::system(), Arc::new(()));
        let session = session.with_undo_directory(temp.path().to_owned());
        let now = session.env().clock.now();
        let days_ago =
            |days: u64| LogTime::from_millis(now.as_millis() - days * LIFETIME_MILLIS / 7);
        let create = |saved: Option<LogTime>| {
            let mut journal =
                Journal::create(&session, temp.path(), "a@1".to_owned(), false).unwrap();
            if let Some(time) = saved {
                journal.save(JournalState::Restored, time).unwrap();
            }
            journal
        };
        let open =
            |id| Journal::open(&session, id).map(|it| it.header.id.clone()).map_err(|it| it.code());
        assert_eq!(open(None), Err(Code::NothingMatches));

        let expired = create(Some(days_ago(8))).directory.clone();
        let first = create(Some(now)).header.id.clone();
        // The clock went back before this restore.
        let running = create(Some(days_ago(6)));
        let (second, unsaved) = (running.header.id.clone(), create(None).header.id.clone());
        assert_eq!(open(None), Err(Code::Busy));
        assert!(!expired.exists());
        drop(running);
        assert_eq!(open(None), Ok(second.clone()));
        let listed: Vec<String> =
            journaled_restores(&session).unwrap().into_iter().map(|it| it.id).collect();
        assert_eq!(listed, [&second[..], &first[..]]);
        for id in [&unsaved[..], "..", "00000000"] {
            assert_eq!(open(Some(id)), Err(Code::NothingMatches), "{id}");
        }

        std::fs::write(temp.path().join(&second).join(HEADER_FILE), "{").unwrap();
        assert_eq!(open(None), Err(Code::Damaged));
        assert_eq!(open(Some(&first)), Ok(first.clone()));
    }
}
