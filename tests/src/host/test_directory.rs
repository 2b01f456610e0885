//! The temporary directory of a test fixture, which is kept if the test fails.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::skip::print_uncaptured;

/// Servers sync their files constantly, so fixtures use this memory file system if it is large.
const MEMORY: &str = "/dev/shm";
const MEMORY_FREE_BYTES_MIN: u64 = 4 << 30;
/// The name of the file that marks a directory as kept.
const KEPT: &str = "KEPT";

/// A directory that is removed on drop, unless the test has failed.
pub struct TestDirectory {
    path: PathBuf,
    /// Removes the directory once this process has exited.
    _remover: Option<Child>,
}

impl TestDirectory {
    /// Creates a directory in `TMPDIR` if that is set, and otherwise preferably in memory.
    pub fn new(prefix: &str) -> Self {
        let has_room = rustix::fs::statvfs(MEMORY).is_ok_and(|space| {
            let is_usable = !space.f_flag.contains(rustix::fs::StatVfsMountFlags::NOEXEC);
            is_usable && space.f_bavail * space.f_frsize >= MEMORY_FREE_BYTES_MIN
        });
        let parent = match std::env::var_os("TMPDIR") {
            None if has_room => MEMORY.into(),
            _ => std::env::temp_dir(),
        };
        let made = tempfile::Builder::new().prefix(prefix).tempdir_in(parent);
        Self { path: made.expect("a directory can be made").keep(), _remover: None }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Keeps the directory for debugging.
    pub fn keep(&self) {
        // The test may have filled the disk or removed the directory.
        let _ = std::fs::File::create(self.path.join(KEPT));
        print_uncaptured(&format!("the failed test's files are kept in {}", self.path.display()));
    }

    /// Removes the directory after the process exits, for a fixture that is never dropped.
    pub(crate) fn remove_at_exit(&mut self) {
        // The servers stop at the same time, and may still write for a moment.
        let script =
            format!(r#"cat; for _ in 1 2 3; do [ -e "$0/{KEPT}" ] || rm -rf "$0"; sleep 1; done"#);
        let mut command = Command::new("sh");
        command.args(["-c", &script]).arg(&self.path);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        self._remover = Some(command.spawn().expect("a shell starts"));
    }
}

impl Drop for TestDirectory {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.keep();
        } else if !self.path.join(KEPT).exists() {
            // A test can leave files that it cannot remove.
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}

/// Returns a path as a command-line argument.
pub fn text(path: &Path) -> &str {
    path.to_str().expect("test paths are UTF-8")
}
